//! Runs a command until it exits, with a timeout. For a process that keeps running beside the test, see `launcher.rs`.

use std::io::Read;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

/// Timeout of a child process. It only ends tests that would hang.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Interval between two checks whether a process has exited.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// Command or child process that can be run until it exits.
pub(crate) trait Run {
    /// Waits until the process has exited, and returns its output. After the timeout, kills it and panics.
    fn run(&mut self) -> Output;
}

impl Run for Command {
    fn run(&mut self) -> Output {
        super::raise_open_file_limit();
        let mut child =
            self.stdout(Stdio::piped()).stderr(Stdio::piped()).stdin(Stdio::null()).spawn().unwrap();
        child.run()
    }
}

impl Run for Child {
    fn run(&mut self) -> Output {
        drop(self.stdin.take());
        let (stdout, stderr) = (self.stdout.take().map(gather), self.stderr.take().map(gather));
        let status = wait_for_exit(self);
        let [stdout, stderr] =
            [stdout, stderr].map(|pipe| pipe.map_or_else(Vec::new, |pipe| output_of(&pipe)));
        let Some(status) = status else {
            let output = [&stdout, &stderr].map(|output| String::from_utf8_lossy(output));
            panic!("the process does not exit; its output is {output:?}");
        };
        Output { status, stdout, stderr }
    }
}

/// Waits for the exit status. After the timeout, kills the process and returns `None`.
pub(crate) fn wait_for_exit(child: &mut Child) -> Option<ExitStatus> {
    let mut left = TIMEOUT;
    while !left.is_zero() {
        if let Some(status) = child.try_wait().unwrap() {
            return Some(status);
        }
        thread::sleep(CHECK_INTERVAL);
        left = left.saturating_sub(CHECK_INTERVAL);
    }
    let _ = (child.kill(), child.wait());
    None
}

/// Returns the output of a process that has exited. Its own children may keep the pipe open.
fn output_of(pipe: &Receiver<Vec<u8>>) -> Vec<u8> {
    pipe.recv_timeout(TIMEOUT).expect("another process keeps the pipe open")
}

/// Reads a pipe to its end on another thread, because the end may never come.
fn gather(mut pipe: impl Read + Send + 'static) -> Receiver<Vec<u8>> {
    let (sender, receiver) = channel();
    thread::spawn(move || {
        let mut output = Vec::new();
        let _ = pipe.read_to_end(&mut output);
        let _ = sender.send(output);
    });
    receiver
}
