//! [`Crew`]: the worker processes of one test, and the checks of what they have done.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use spinney::{Queue, Store, TaskState};
use tempfile::TempDir;

use super::plain_worker::{
    Ending, Event, FAILURES, FINISHES, OPTIONS_VARIABLE, Options, QUEUE, Role, Task, unless_outage,
};
use super::worker::GROUP_SIZES;
use crate::processes::journal::Journal;
use crate::processes::upgrades::OldRelease;
use crate::support::launcher::{Launch as _, Process, ignored_test, signal_process};
use crate::support::{Random, becomes_true, directory_on_disk};

/// The workers have to end this many claims before, during and after each step of a test.
const PROGRESS: usize = 10;

/// Most conditions go through the whole journal.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const EVENTS_SHOWN: usize = 30;

pub(super) struct Crew {
    running: BTreeMap<String, Process>,
    random: Random,
    journal: Journal<Event>,
    directory: TempDir,
}

impl Crew {
    pub(super) fn new(seed: u64) -> Self {
        let directory = directory_on_disk();
        let journal = Journal::open(&directory.path().join("journal"));
        Self { running: BTreeMap::new(), random: Random::new(seed), journal, directory }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts the worker of `old`, or else of this version.
    pub(super) fn start(&mut self, old: Option<&OldRelease>, name: &str, role: &Role) {
        let mut command = old.map_or_else(
            || ignored_test("processes::tasks::worker::child"),
            |old| old.program("plain_worker"),
        );
        let options = Options { name: name.to_owned(), role: role.clone(), seed: self.random.next_u64() };
        command.env(OPTIONS_VARIABLE, serde_json::to_string(&options).unwrap());
        let append = |name| File::options().create(true).append(true).open(self.path(name)).unwrap();
        command.stdin(Stdio::piped()).stdout(append("journal")).stderr(append("log"));
        self.running.insert(name.to_owned(), command.launch());
    }

    pub(super) fn kill(&mut self, name: &str) {
        self.assert_running();
        self.running.remove(name).unwrap().kill_and_wait();
    }

    pub(super) fn signal(&self, name: &str, signal: &str) {
        signal_process(&self.running[name], signal);
    }

    /// Marks the beginning of a step in the journal and in the output.
    pub(super) fn note(&self, step: String) {
        println!("{step}");
        self.journal.note(&Event::Step(step));
    }

    pub(super) fn events(&mut self) -> &[Event] {
        self.journal.events()
    }

    /// Waits until the workers whose names begin with `prefix` have together finished some more tasks.
    pub(super) fn wait_for_finishes(&mut self, prefix: &str) {
        let is_finish = |event: &Event| matches!(event, Event::Ended { by, ending: Ending::Finished, .. } if by.starts_with(prefix));
        let count = self.journal.count(is_finish) + PROGRESS;
        self.wait_until(&format!("`{prefix}*` finish tasks"), |crew| crew.journal.count(is_finish) >= count);
    }

    /// Waits until each process has pushed another task.
    pub(super) fn wait_for_pushes(&mut self) {
        let seen = self.events().len();
        for name in Vec::from_iter(self.running.keys().cloned()) {
            let is_push = |event: &Event| matches!(event, Event::Pushed { by, .. } if *by == name);
            self.wait_until(&format!("{name} pushes"), |crew| crew.events()[seen..].iter().any(is_push));
        }
    }

    /// Stops all pushes, and waits until each task is finished or has failed.
    pub(super) fn drain(&mut self, store: &Store) {
        self.running.values().for_each(|child| writeln!(child.stdin.as_ref().unwrap()).unwrap());
        self.wait_until("the pushes stop", |crew| {
            crew.journal.count(|event| matches!(event, Event::StoppedPushing { .. })) == crew.running.len()
        });

        let queue = queue(store);
        let is_empty =
            self.becomes_true(|_| unless_outage(store.latest().wait()).is_some() && queue.is_empty());
        assert!(is_empty, "these are left: {:#?}\n{}", Vec::from_iter(queue.tasks().unwrap()), self.said());
    }

    /// Checks that each task has ended exactly once, and in the order of its group. Call [`Crew::drain`] first. The workers
    /// check the other rules themselves.
    pub(super) fn check(&mut self, store: &Store) {
        let entries = |dir| store.list(dir).unwrap_or_default();
        let mut ended = BTreeMap::new();
        for entry in [FINISHES, FAILURES].into_iter().flat_map(entries) {
            let is_first = ended.insert(entry.name().to_owned(), entry.modified()).is_none();
            assert!(is_first && entry.text() == Some("1"), "{} has ended twice", entry.name());
        }

        let mut tokens = BTreeSet::new();
        for event in self.journal.events() {
            match event {
                Event::Pushed { task, .. } => assert!(ended.contains_key(task), "{task} is lost"),
                Event::NotPushed { task } => assert!(!ended.contains_key(task), "{task} was pushed"),
                Event::Ended { token, .. } => {
                    assert!(tokens.insert(token), "two claims have the token {token}")
                }
                Event::StoppedPushing { .. } | Event::Step(_) => {}
            }
        }

        assert!(!entries(GROUP_SIZES).is_empty());
        for group in entries(GROUP_SIZES) {
            let names =
                (0..group.parse::<u32>().unwrap()).map(|position| format!("{}-{position}", group.name()));
            let indexes = Vec::from_iter(names.map(|name| ended.get(&name)));
            assert!(indexes[0].is_some() && indexes.is_sorted(), "{} has ended at {indexes:?}", group.name());
        }

        let mut left = Vec::new();
        for task in queue(store).tasks().unwrap().map(Result::unwrap) {
            assert_eq!(task.state, TaskState::Failed { reason: task.value.name.clone() });
            left.push(task.value.name);
        }
        left.sort();
        let mut failed = Vec::from_iter(entries(FAILURES).iter().map(|entry| entry.name().to_owned()));
        failed.sort();
        assert_eq!(left, failed);
        println!("{} tasks had {} claims, and {} have failed", ended.len(), tokens.len(), failed.len());
        self.assert_running();
    }

    /// Waits until `holds` returns true. Fails as soon as a worker does.
    pub(super) fn wait_until(&mut self, what: &str, holds: impl FnMut(&mut Self) -> bool) {
        assert!(self.becomes_true(holds), "timed out waiting for: {what}\n{}", self.said());
    }

    fn becomes_true(&mut self, mut holds: impl FnMut(&mut Self) -> bool) -> bool {
        becomes_true(|| {
            thread::sleep(POLL_INTERVAL);
            self.assert_running();
            holds(self)
        })
    }

    fn assert_running(&mut self) {
        let has_exited = self.running.values_mut().any(|child| child.try_wait().unwrap().is_some());
        assert!(!has_exited, "a worker has exited:\n{}", self.said());
    }

    /// Returns the end of the journal, and the log of all workers.
    fn said(&mut self) -> String {
        let last = self.events().rchunks(EVENTS_SHOWN).next().unwrap_or_default();
        let lines = Vec::from_iter(last.iter().map(|event| format!("{event:?}\n")));
        lines.concat() + &fs::read_to_string(self.path("log")).unwrap()
    }
}

pub(super) fn queue(store: &Store) -> Queue<Task> {
    store.queue(QUEUE).unwrap()
}

/// Returns a mirror for the test itself, whose timeout is long enough for a busy machine.
pub(super) fn connect(urls: impl IntoIterator<Item = String>) -> Store {
    Store::connector(urls).request_timeout(Duration::from_secs(60)).connect().unwrap()
}
