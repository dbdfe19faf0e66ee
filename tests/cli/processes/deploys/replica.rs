//! [`Replica`]: one running process of the [service](super::service).

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use super::service::{self, OPTIONS_VARIABLE, Options, RESPONSE_PREFIX, Response};
use crate::support::launcher::{Launch as _, Process, ignored_test};
use crate::support::run::Run as _;
use crate::support::wait_until;

/// Maximum wait for a response. It only keeps a replica that hangs from blocking the test forever.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// The version of Spinney that a replica or a server is built with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Release {
    Current,
    /// A version from 0.3 on, whichever `.ci/run` has provided.
    Earlier,
}

impl Release {
    /// Version 0.3 has mirrors, but no verdicts, no first values, and no limit on how far back a start may go.
    pub(super) fn is_0_3(self) -> bool {
        static EARLIER_IS_0_3: LazyLock<bool> = LazyLock::new(|| {
            let output =
                Command::new(std::env::var_os("SPINNEY_OLD_PROGRAM").unwrap()).arg("--version").run();
            String::from_utf8(output.stdout).unwrap().contains(" 0.3.")
        });
        self == Self::Earlier && *EARLIER_IS_0_3
    }
}

/// Returns the path of the service as built with the earlier version, if there is one.
pub(super) fn earlier_service() -> Option<PathBuf> {
    std::env::var_os("SPINNEY_OLD_SERVICE").map(PathBuf::from)
}

/// A running process. Dropping this kills it.
pub(super) struct Replica {
    pub(super) release: Release,
    child: Process,
    responses: Receiver<Response>,
}

impl Replica {
    /// Starts the process. Its settings start with the first call of [`Replica::request_state`].
    pub(super) fn spawn(release: Release, options: &Options) -> Self {
        let mut command = match release {
            Release::Earlier => Command::new(earlier_service().unwrap()),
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
        Self { release, child, responses }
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
