//! Reads the transcripts in README.md and docs/, and plays them in a real shell.

use std::fs;
use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use super::http_client::Client;
use super::launcher::{Launch as _, Process};
use super::{becomes_true, directory, wait_until};

/// Backoff before a command is retried, so that the retries leave the CPUs to the servers.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The script `spinney`. It gives client commands enough time for a busy machine, where hashing a password takes seconds.
const SPINNEY: &str = r#"case $1 in serve | proxy) ;; *) set -- --timeout 30s --total-timeout 30s "$@" ;; esac
exec "$PROGRAM" "$@""#;

/// A command, and the output that follows it.
pub(crate) type Step = (String, String);

/// The transcript in the section `title` of `page`, which is a path from the root of the project. `^C` counts as a command.
pub(crate) fn transcript(page: &str, title: &str) -> Vec<Step> {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(page)).unwrap();
    let section = text.split(&format!("\n## {title}\n")).nth(1);
    let section = section.unwrap_or_else(|| panic!("{page} has no section {title:?}"));
    let section = section.split("\n## ").next().unwrap();
    let blocks = section.split("```console\n").skip(1).map(|block| block.split("```").next().unwrap());
    let mut steps: Vec<Step> = Vec::new();
    for line in blocks.flat_map(str::lines) {
        match line.strip_prefix("$ ") {
            Some(command) => steps.push((command.to_owned(), String::new())),
            None if line == "^C" => steps.push((line.to_owned(), String::new())),
            None => steps.last_mut().unwrap().1.push_str(&format!("{line}\n")),
        }
    }
    assert!(!steps.is_empty(), "{page} has no transcript in section {title:?}");
    steps
}

/// A running `sh` in an empty directory. Dropping it kills everything that it has started.
///
/// `$PROGRAM` is the path of the `spinney` binary, and `$TESTS` the path of this test binary.
pub(crate) struct Shell {
    process: Process,
    directory: TempDir,
    /// Texts of the manual, each with its replacement in this run.
    replacements: Vec<(&'static str, String)>,
    mask: fn(&str) -> String,
    server: Option<SocketAddr>,
}

impl Shell {
    pub(crate) fn start() -> Self {
        let directory = directory();
        let mut command = Command::new("sh");
        command.current_dir(directory.path()).stdin(Stdio::piped()).process_group(0).env_clear();
        command.env("PATH", format!("{}:{}", directory.path().display(), std::env::var("PATH").unwrap()));
        command.env("TESTS", std::env::current_exe().unwrap());
        #[cfg(feature = "client")]
        command.env("PROGRAM", env!("CARGO_BIN_EXE_spinney"));

        let process = command.launch();
        let mut shell =
            Self { process, directory, replacements: Vec::new(), mask: str::to_owned, server: None };
        shell.install("spinney", SPINNEY);
        shell
    }

    /// Starts a shell in which `server` takes the place of the default endpoint.
    pub(crate) fn with_server(server: SocketAddr) -> Self {
        let mut shell = Self::start();
        shell.server = Some(server);
        shell.mask(without_deadlines);
        shell.replace("127.0.0.1:2379", &server.to_string());
        shell.run("export ETCDCTL_ENDPOINTS=http://127.0.0.1:2379");
        shell
    }

    /// Replaces `shown` by `actual` in all later commands, and in their expected output.
    pub(crate) fn replace(&mut self, shown: &'static str, actual: &str) {
        self.replacements.push((shown, actual.to_owned()));
    }

    /// Sets the function that removes what differs between runs from both sides of each comparison.
    pub(crate) fn mask(&mut self, mask: fn(&str) -> String) {
        self.mask = mask;
    }

    /// Runs each command once, and compares its output.
    ///
    /// A command before `^C` keeps running until the shell is dropped. A watch runs beside the commands that follow
    /// it, and needs [`Shell::with_server`].
    pub(crate) fn play(&mut self, steps: &[Step]) {
        let mut watches = Vec::new();
        for (n, (command, printed)) in steps.iter().enumerate() {
            let in_background = format!("{{ {command}; }} > {n}.log 2> {n}.stderr.log & job{n}=$!");
            if steps.get(n + 1).is_some_and(|(next, _)| next == "^C") {
                self.run(&in_background);
                self.expect(&format!("cat {n}.log"), printed);
            } else if command.contains("wait=true") || command.contains(" watch ") {
                let server = self.server.expect("the shell has a server");
                let before = watchers(server);
                self.run(&in_background);
                wait_until("the watch has begun", || watchers(server) > before);
                watches.push((n, printed));
            } else if command != "^C" {
                self.assert_prints(command, printed);
            }
        }
        for (n, printed) in watches {
            self.assert_prints(&format!("wait $job{n}; cat {n}.log {n}.stderr.log"), printed);
        }
    }

    /// Runs the transcript in the section `title` of `page`. Unlike [`Shell::play`], this retries each command that
    /// has output, for transcripts whose servers start in the background.
    pub(crate) fn follow(&mut self, page: &str, title: &str) {
        for (command, printed) in transcript(page, title) {
            if printed.is_empty() {
                self.run(&command);
            } else {
                self.expect(&command, &printed);
            }
        }
    }

    /// Creates a script. The shell writes it, because a file that this process has open can be inherited by the
    /// child of another test, and cannot be executed during that time.
    pub(crate) fn install(&mut self, name: &str, script: &str) {
        self.run(&format!("echo '#!/bin/sh\n{script}' > {name} && chmod +x {name}"));
    }

    /// Runs a command once, and checks that it succeeds without printing anything.
    pub(crate) fn run(&mut self, command: &str) {
        self.assert_prints(&format!("{command} || echo failed with $?"), "");
    }

    /// Runs a command once, and compares its output.
    pub(crate) fn assert_prints(&mut self, command: &str, expected: &str) {
        let expected = &self.with_replacements(expected);
        let output = self.output_of(command);
        assert_eq!((self.mask)(&output), (self.mask)(expected), "$ {command}\n{}", self.logs());
    }

    /// Retries a command until it prints `expected`. In each line, one `…` can stand for any text.
    pub(crate) fn expect(&mut self, command: &str, expected: &str) {
        let expected = &self.with_replacements(expected);
        let mut output = String::new();
        let has_matched = becomes_true(|| {
            output = self.output_of(command);
            if matches_output(&(self.mask)(expected), &(self.mask)(&output)) {
                return true;
            }
            std::thread::sleep(RETRY_BACKOFF);
            false
        });
        assert!(has_matched, "$ {command}\n{output}\nexpected:\n{expected}\n{}", self.logs());
    }

    /// Runs a command once, and returns what it has printed to stdout and stderr.
    pub(crate) fn output_of(&mut self, command: &str) -> String {
        let command = self.with_replacements(command);
        let input = self.process.stdin.as_mut().unwrap();
        writeln!(input, "{{ {command}\n}} < /dev/null > partial 2>&1; mv partial output").unwrap();

        let path = self.directory.path().join("output");
        assert!(becomes_true(|| path.exists()), "this does not exit: {command}\n{}", self.logs());
        let output = fs::read_to_string(&path).unwrap();
        fs::remove_file(path).unwrap();
        output
    }

    fn with_replacements(&self, text: &str) -> String {
        self.replacements.iter().fold(text.to_owned(), |text, (shown, actual)| text.replace(shown, actual))
    }

    /// Returns the content of all log files, for the message of a failure.
    fn logs(&self) -> String {
        let mut logs = String::new();
        for entry in fs::read_dir(self.directory.path()).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_some_and(|extension| extension == "log") {
                logs += &format!("{}:\n{}", path.display(), fs::read_to_string(&path).unwrap());
            }
        }
        logs
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // The shell leads a process group of its own, which contains its background commands.
        let group = format!("-{}", self.process.id());
        let _ = Command::new("kill").args(["-s", "KILL", "--", &group]).status();
    }
}

fn matches_output(expected: &str, output: &str) -> bool {
    let matches_line = |(expected, line): (&str, &str)| match expected.split_once('…') {
        Some((start, end)) => line.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => line == expected,
    };
    expected.lines().count() == output.lines().count()
        && expected.lines().zip(output.lines()).all(matches_line)
}

/// Number of watches that wait on a server.
fn watchers(address: SocketAddr) -> u64 {
    let mut client = Client::new(address).unwrap();
    let response = client.call("GET", "/v2/stats/store", None).unwrap();
    let stats: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
    stats["watchers"].as_u64().unwrap()
}

/// Removes timestamps and remaining TTLs from `text`, because they differ from run to run.
fn without_deadlines(text: &str) -> String {
    let text = match text.split_once("\"expiration\":\"") {
        Some((before, after)) => format!("{before}{}", after.split_once('"').unwrap().1),
        None => text.to_owned(),
    };
    match text.split_once(" s left)") {
        Some((before, after)) => format!("{}{after}", before.trim_end_matches(|c: char| c.is_ascii_digit())),
        None => text,
    }
}
