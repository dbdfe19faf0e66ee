//! A replica of a service: a process with a mirror, which follows settings, registers, writes and runs a job.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spinney::{Connector, Error, Store};

use super::journal::{Event, Journal};
use crate::support::launcher::{Launch as _, Process, ignored_test};

/// Variable with the [`Options`] of a child process.
const CHILD_VARIABLE: &str = "SPINNEY_TEST_REPLICA";

/// TTL of the lock and of registrations. The test waits for it, so it is close to the minimum on a mirror.
const TTL: Duration = Duration::from_secs(5);

/// Duration of a job. Other replicas try the lock meanwhile.
const JOB: Duration = Duration::from_millis(40);

/// Settings at `/app`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct App {
    /// Number of the edit.
    pub(super) edit: u64,
    /// Pause of each replica between its iterations.
    pub(super) pause_ms: u64,
    /// Whether the replicas that will be killed keep the lock until then.
    pub(super) jobs_hang: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Options {
    pub(super) number: u32,
    pub(super) urls: Vec<String>,
    pub(super) journal: PathBuf,
    /// Whether the replica ends by SIGKILL. The others end with their input.
    pub(super) is_killed: bool,
}

/// The running process. Dropping this kills it.
pub(super) struct Replica {
    options: Options,
    child: Process,
}

impl Replica {
    /// Starts the process. Its errors are appended to `log`.
    pub(super) fn start(options: Options, log: &Path) -> Self {
        let mut command = ignored_test("processes::mirrors::replica::child");
        command.env(CHILD_VARIABLE, serde_json::to_string(&options).unwrap());
        let log = File::options().create(true).append(true).open(log).unwrap();
        Self { options, child: command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).launch() }
    }

    /// Kills the process or tells it to stop, without waiting.
    pub(super) fn end(&mut self) {
        if self.options.is_killed { self.child.kill().unwrap() } else { drop(self.child.stdin.take()) }
    }

    /// Whether the process has exited.
    pub(super) fn has_exited(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    /// Whether the process has exited with an error of its own.
    pub(super) fn has_failed(&mut self) -> bool {
        self.child.try_wait().unwrap().and_then(|status| status.code()).is_some_and(|code| code != 0)
    }
}

/// Returns the options of a mirror of the settings. Its timeout is long enough for a busy machine.
pub(super) fn connector(urls: &[String]) -> Connector {
    Store::connector(urls).mirror("/app").request_timeout(Duration::from_secs(20))
}

/// Retries `call` while the cluster is unavailable, a few times.
pub(super) fn with_retries<T>(call: impl Fn() -> Result<T, Error>) -> T {
    (0..5).find_map(|_| unless_overloaded(call())).expect("the cluster stays unavailable")
}

/// Returns `None` for the errors that a busy machine can cause, and panics at all others.
#[track_caller]
fn unless_overloaded<T>(result: Result<T, Error>) -> Option<T> {
    match result {
        Err(Error::Unavailable { .. } | Error::LeaseLost { .. }) => None,
        result => Some(result.unwrap()),
    }
}

/// Runs the replica, if [`Replica::start`] has started this process.
#[test]
#[ignore = "runs in a child process"]
fn child() {
    let Ok(options) = std::env::var(CHILD_VARIABLE) else { return };
    let options: Options = serde_json::from_str(&options).unwrap();
    let (replica, key) = (options.number, format!("/services/{}", options.number));
    let (journal, end) = (Journal::open(&options.journal), end_of_input());
    let store = connector(&options.urls).mirror("/jobs").mirror(&key).connect().unwrap();
    let settings = with_retries(|| store.settings::<App>("/app").guard().start().wait());
    let here = store.announce(&key, "10.0.1.7:80", TTL).unwrap();
    with_retries(|| here.set("10.0.1.7:80").wait());

    let mut followed = None;
    for iteration in 0_u64.. {
        let app = App::clone(&settings.load());
        if followed.replace(app.edit) != Some(app.edit) {
            journal.note(&Event::Follows { replica, edit: app.edit });
        }
        write(&store, &journal, format!("{replica}-{iteration}"));
        if let Some(lock) =
            unless_overloaded(store.lock("/jobs/nightly").ttl(TTL).try_acquire().wait()).flatten()
        {
            journal.note(&Event::JobBegins { token: lock.token().get() });
            if options.is_killed && app.jobs_hang {
                journal.note(&Event::JobHangs { edit: app.edit });
                let _ = end.recv();
                return;
            }
            run_job(&store, &journal, &lock);
        }
        if end.recv_timeout(Duration::from_millis(app.pause_ms)) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}

/// Returns a channel that closes at the end of the input, which also comes if the test dies.
fn end_of_input() -> Receiver<()> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        let _ = std::io::stdin().read_line(&mut String::new());
        drop(sender);
    });
    receiver
}

/// Writes `value` to a new key, so that a write that is applied twice leaves two.
fn write(store: &Store, journal: &Journal, value: String) {
    match store.create_in_order("/written", &value) {
        Ok(_) => journal.note(&Event::Written(value)),
        Err(Error::Unavailable { may_have_applied: false, .. }) => journal.note(&Event::NotWritten(value)),
        unknown => _ = unless_overloaded(unknown),
    }
}

/// Raises a counter, which it reads from the mirror. Only the lock keeps other jobs from counting the same number.
fn run_job(store: &Store, journal: &Journal, lock: &spinney::locks::Lock) {
    let (token, count) = (lock.token().get(), store.get("/jobs/count").unwrap().parse::<u64>().unwrap() + 1);
    thread::sleep(JOB);
    match store.txn().check_held(lock).set("/jobs/count", count).commit() {
        Ok(_) => journal.note(&Event::Counted(count)),
        Err(Error::CompareFailed { .. }) => assert!(!lock.is_held(), "the lock is gone, but seems held"),
        unknown => _ = unless_overloaded(unknown),
    }
    journal.note(&Event::JobEnds { token });
    if lock.is_held() {
        journal.note(&Event::LockWasHeld { token });
    }
}
