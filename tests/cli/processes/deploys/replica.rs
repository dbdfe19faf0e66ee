//! [`Replica`]: one running process of the [service](super::service).

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use super::service::{self, OPTIONS_VARIABLE, Options, RESPONSE_PREFIX, Response};
use crate::processes::upgrades::OldRelease;
use crate::support::launcher::{Launch as _, Process, ignored_test};
use crate::support::wait_until;

/// Maximum wait for a response. It only keeps a replica that hangs from blocking the test forever.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// The version of Spinney that a replica or a server is built with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Release {
    Current,
    /// The previous release, which `.ci/run` provides.
    Earlier,
}

/// A running process. Dropping this kills it.
pub(super) struct Replica {
    child: Process,
    responses: Receiver<Response>,
}

impl Replica {
    /// Starts the process. Its settings start with the first call of [`Replica::request_state`].
    pub(super) fn spawn(release: Release, options: &Options) -> Self {
        let mut command = match release {
            Release::Earlier => OldRelease::from_env().unwrap().program("service"),
            Release::Current => ignored_test("processes::deploys::replica::child"),
        };
        command.env(OPTIONS_VARIABLE, serde_json::to_string(options).unwrap());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).launch();

        // A pipe cannot be read with a timeout, so a thread passes the responses on.
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, responses) = mpsc::channel();
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                if let Some((_, response)) = line.split_once(RESPONSE_PREFIX) {
                    let _ = sender.send(serde_json::from_str(response).unwrap());
                }
            }
        });
        Self { child, responses }
    }

    pub(super) fn request_state(&self) -> Response {
        writeln!(self.child.stdin.as_ref().unwrap()).expect("the replica has crashed");
        self.responses.recv_timeout(RESPONSE_TIMEOUT).expect("the replica does not answer")
    }

    /// Shuts the process down cleanly, and waits until it has exited.
    pub(super) fn stop(mut self) {
        drop(self.child.stdin.take());
        wait_until("the replica exits", || self.child.try_wait().unwrap().is_some());
        assert!(self.child.wait().unwrap().success());
    }
}

/// Runs the service, if [`Replica::spawn`] has started this process.
#[test]
#[ignore = "runs in a child process"]
fn child() {
    if std::env::var_os(OPTIONS_VARIABLE).is_some() {
        service::main().unwrap();
    }
}
