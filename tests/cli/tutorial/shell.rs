//! A terminal in which `./service` and `spinney` work as they do for a reader of the manual.

use std::fs;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use crate::servers::LONG_TIMEOUTS;
use crate::support::addresses::unique_host;
use crate::support::launcher::{Launch as _, Process, ignored_test};
use crate::support::transcripts::transcript;
use crate::support::{becomes_true, directory};

#[path = "../../../examples/service.rs"]
mod example;

/// Variable that tells this test program to run the example.
const CHILD_VARIABLE: &str = "RUN_SERVICE_EXAMPLE";

/// Pause before a command is repeated, so that the repetitions leave the processors to the service.
const REPEAT_PAUSE: Duration = Duration::from_millis(100);

/// Runs the example, if a [`Shell`] has started this process. `cargo test --tests` does not build examples.
#[test]
#[ignore = "runs in a child process"]
fn service() {
    if std::env::var_os(CHILD_VARIABLE).is_some() {
        example::main().unwrap();
    }
}

/// A running `sh` in an empty directory. Dropping it kills everything that it has started.
pub(crate) struct Shell {
    process: Process,
    directory: TempDir,
    /// The loopback address that takes the place of 127.0.0.1, so that all ports are free.
    host: String,
}

impl Shell {
    pub(crate) fn start() -> Self {
        let directory = directory();
        let (_, module) = module_path!().split_once("::").unwrap();
        let service = ignored_test(&format!("{module}::service"));
        let arguments: Vec<_> = service.get_args().map(|argument| argument.to_str().unwrap()).collect();

        let mut command = Command::new("sh");
        command.current_dir(directory.path()).stdin(Stdio::piped()).process_group(0).env_clear();
        command.env("PATH", format!("{}:{}", directory.path().display(), std::env::var("PATH").unwrap()));
        command.env("TESTS", service.get_program()).env("PROGRAM", env!("CARGO_BIN_EXE_spinney"));
        command.env(CHILD_VARIABLE, "1");

        let mut shell = Self { process: command.launch(), directory, host: unique_host() };
        shell.install("service", &format!(r#"exec "$TESTS" {} > /dev/null"#, arguments.join(" ")));
        let timeouts = LONG_TIMEOUTS.join(" ");
        shell.install(
            "spinney",
            &format!(r#"[ "$1" = serve ] || set -- {timeouts} "$@"; exec "$PROGRAM" "$@""#),
        );
        shell
    }

    /// Returns the address that takes the place of 127.0.0.1 in all commands.
    pub(crate) fn host(&self) -> &str {
        &self.host
    }

    /// Runs the transcript in the section `title` of `page`.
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
        let output = self.output_of(&format!("{command} || echo failed with $?"));
        assert_eq!(output, "", "$ {command}\n{}", self.logs());
    }

    /// Repeats a command until it prints `expected`. In each line, one `…` can stand for any text.
    pub(crate) fn expect(&mut self, command: &str, expected: &str) {
        let mut output = String::new();
        let has_come = becomes_true(|| {
            output = self.output_of(command);
            if matches_output(expected, &output) {
                return true;
            }
            std::thread::sleep(REPEAT_PAUSE);
            false
        });
        assert!(has_come, "$ {command}\n{output}\nexpected:\n{expected}\n{}", self.logs());
    }

    pub(crate) fn output_of(&mut self, command: &str) -> String {
        let command = command.replace("127.0.0.1", &self.host);
        let input = self.process.stdin.as_mut().unwrap();
        writeln!(input, "{{ {command}\n}} < /dev/null > partial 2>&1; mv partial output").unwrap();

        let path = self.directory.path().join("output");
        assert!(becomes_true(|| path.exists()), "this does not end: {command}\n{}", self.logs());
        let output = fs::read_to_string(&path).unwrap();
        fs::remove_file(path).unwrap();
        output.replace(&self.host, "127.0.0.1")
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
