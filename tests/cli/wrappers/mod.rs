//! `run`, `lock`, `register` and `locks`, with real processes.
//!
//! A command is a shell script that reports through files. It ends by itself after some minutes. Locks that must not be
//! lost have a TTL of ten minutes.

mod connecting;
mod exiting;
mod lock;
mod once;
mod outages;
mod register;
mod run;
mod signals;
mod systemd;
mod terminal;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use spinney::Store;

use crate::servers::{Server, clear_variables};
use crate::support::launcher::{Launch as _, Process};
use crate::support::run::{Run as _, wait_for_exit};
use crate::support::transcripts::transcript;
use crate::support::wait_until;

const LONG: Duration = Duration::from_secs(600);

/// Functions of each script: `idle` waits while traps can run, and `await` waits for a file.
const FUNCTIONS: &str = r#"
idle() { i=0; while [ $((i+=1)) -lt 3000 ]; do sleep 0.1; done 2>/dev/null; }
await() { i=0; while [ $((i+=1)) -lt 6000 ]; do [ -e "$1" ] && return; sleep 0.05; done 2>/dev/null; }
"#;

/// A server, a mirror of it, and a directory for scripts.
struct Site {
    store: Store,
    server: Server,
}

impl Site {
    fn new() -> Self {
        Self::of(Server::spinney(&[]))
    }

    fn of(server: Server) -> Self {
        Self { store: Store::connector([&server.url]).request_timeout(LONG).connect().unwrap(), server }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.server.scratch().join(name)
    }

    /// Writes a script, which runs as `sh NAME`.
    fn script(&self, name: &str, text: &str) {
        fs::write(self.path(name), format!("{FUNCTIONS}{text}\n")).unwrap();
    }

    /// Returns a shell that runs `line` in the directory. `spinney` there waits for a busy server.
    fn shell(&self, line: &str) -> Command {
        let programs = Path::new(env!("CARGO_BIN_EXE_spinney")).parent().unwrap();
        let mut shell = Command::new("sh");
        clear_variables(&mut shell);
        shell.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()));
        shell.env("ETCDCTL_ENDPOINTS", &self.server.url).current_dir(self.server.scratch());
        shell.arg("-c").arg(line.replace("spinney ", "spinney --total-timeout 60s --timeout 60s "));
        shell
    }

    /// Runs `line`. Returns its exit code, and stdout followed by stderr.
    fn run(&self, line: &str) -> (i32, String) {
        let output = self.shell(line).run();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code().unwrap(), without_outages(&text))
    }

    /// Starts the program in `line`. Its stderr goes to the file `stderr`.
    fn start(&self, line: &str) -> Running {
        let stderr = File::options().create(true).append(true).open(self.path("stderr")).unwrap();
        let mut shell = self.shell(&format!("exec {line}"));
        Running(shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(stderr).launch())
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn touch(&self, name: &str) {
        fs::write(self.path(name), "").unwrap();
    }

    fn wait_for(&self, name: &str, text: &str) {
        let came = crate::support::becomes_true(|| self.read(name).contains(text));
        assert!(came, "{name} lacks {text:?}: {:?}; stderr: {}", self.read(name), self.read("stderr"));
    }

    /// Waits for the process id that a script writes to a file.
    fn pid(&self, name: &str) -> Pid {
        self.wait_for(name, "\n");
        Pid::from_raw(self.read(name).trim().parse().unwrap()).unwrap()
    }

    /// Returns the number of contenders for `/job`.
    fn contenders(&self) -> usize {
        self.store.get_latest("/job").map_or(0, |lock| lock.children().count())
    }

    fn wait_for_contenders(&self, count: usize) {
        wait_until(format_args!("{count} contenders"), || self.contenders() == count);
    }
}

/// A process that is killed when it is dropped.
struct Running(Process);

impl Running {
    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    fn status(&mut self) -> ExitStatus {
        wait_for_exit(&mut self.0).expect("the process ends")
    }

    fn code(&mut self) -> Option<i32> {
        self.status().code()
    }
}

/// Removes the lines that a wrapper prints when a busy machine has made it connect again.
fn without_outages(text: &str) -> String {
    let is_outage =
        |line: &str| line.contains("waiting for the cluster:") || line.contains("connected again");
    text.split_inclusive('\n').filter(|line| !is_outage(line)).collect()
}

/// Returns whether a process exists, and is no zombie.
fn is_alive(process: Pid) -> bool {
    fs::read_to_string(format!("/proc/{}/stat", process.as_raw_pid()))
        .is_ok_and(|line| !line.contains(") Z "))
}

#[test]
fn the_examples_of_the_manual_print_what_it_shows() {
    let site = Site::new();
    for (line, printed) in transcript("docs/guides/programs.md", "Examples") {
        assert_eq!(site.run(&line.replace(" lock ", " lock --ttl 600 ")), (0, printed), "{line}");
    }
}

#[test]
fn the_status_of_the_command_is_passed_on_and_those_of_the_wrapper_differ() {
    let site = Site::new();
    site.store.set("/app/a", 1).unwrap();
    for wrapper in
        ["run --env /app", "run --env /app --on-change restart", "lock --ttl 600 /job", "register /key 1"]
    {
        for (command, code, said) in [
            ("-- sh -c 'exit 3'", 3, ""),
            ("-- ./missing", 127, "spinney: cannot run ./missing: "),
            ("-- ./data", 126, "spinney: cannot run ./data: "),
            ("--kill-after soon -- true", 125, "spinney: invalid value"),
            ("--stop-signal STOP -- true", 125, "--stop-signal"),
            ("--endpoints ftp://x -- true", 125, "spinney: "),
        ] {
            let (actual, output) = site.run(&format!("spinney {wrapper} {command}"));
            assert!(actual == code && output.contains(said), "{wrapper} {command}: {actual}: {output}");
        }
    }
    assert_eq!(site.run("spinney lock --ttl 600 /job -- sh -c 'kill -9 $$'"), (137, String::new()));
    for line in [
        "lock /job",
        "lock -- true true",
        "register /key -- true",
        "run --env /app --env /none -- true",
        "lock --ttl 1 /job -- true",
        "register --ttl 1 /key 1 -- true",
        "lock /app/a -- true",
    ] {
        assert_eq!(site.run(&format!("spinney {line}")).0, 125, "{line}");
    }
}

#[test]
fn a_ttl_is_in_seconds_or_has_a_unit() {
    let site = Site::new();
    for ttl in ["600", "600s", "10m", "0.5h"] {
        let (code, said) = site.run(&format!("spinney lock --ttl {ttl} /job -- spinney -o json ls /job"));
        let listed: serde_json::Value = serde_json::from_str(&said).expect(&said);
        let left = listed["node"]["nodes"][0]["ttl"].as_u64().unwrap();
        let full = if ttl == "0.5h" { 1800 } else { 600 };
        assert!(code == 0 && left > full / 2 && left <= full, "{ttl}: {said}");
        assert_eq!(site.run(&format!("spinney register --ttl {ttl} /key 1 -- true")).0, 0, "{ttl}");
    }
    for ttl in ["soon", "-30s", "99999999999h", "1s"] {
        assert_eq!(site.run(&format!("spinney lock --ttl={ttl} /job -- true")).0, 125, "{ttl}");
    }
}
