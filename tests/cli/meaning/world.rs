//! A store with every kind of data, and the random work of the programs that own that data.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spinney::http::Running;
use spinney::internals::tree::{Value, v3};
use spinney::internals::{Random, role_of, submit_v3};
use spinney::locks::{Lease, Lock, Registration, Schedule};
use spinney::queue::Task;
use spinney::settings::{Live, Secret};
use spinney::{Claim, Index, Node, Queue, Store, Table, TaskState, Timestamp};

use super::{Kind, Tool, kind_with_role};
use crate::history::serve;
use crate::own::{Outcome, run};
use crate::servers::spinney;
use crate::support::wait_until;

/// Every secret contains this word, and no other value does.
pub(super) const SECRET_WORD: &str = "hunter";

/// So long that nothing expires or is renewed during a run.
pub(super) const HOUR: Duration = Duration::from_secs(3_600);

/// The number of edits that the history keeps.
pub(super) const EDITS: usize = 1_000;

const V3_LEASE: i64 = 7;

/// How the tools have to treat a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    Data,
    KeptAlive,
    Queue,
}

impl Kind {
    pub(super) fn class(self) -> Class {
        match self {
            Self::Plain
            | Self::WithTtl
            | Self::Settings
            | Self::FieldTable
            | Self::JsonTable
            | Self::Secrets => Class::Data,
            Self::Renewed | Self::Registration | Self::Lease | Self::Lock | Self::V3Lease | Self::Job => {
                Class::KeptAlive
            }
            Self::Queue => Class::Queue,
        }
    }

    pub(super) fn dir(self) -> String {
        format!("/shop/{self:?}").to_lowercase()
    }

    pub(super) fn of_class(class: Class) -> impl Iterator<Item = Self> {
        Self::ALL.iter().copied().filter(move |kind| kind.class() == class)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Account {
    pub(super) number: u64,
    password: Secret<String>,
}

impl Account {
    pub(super) fn new(number: u64) -> Self {
        Self { number, password: format!("{SECRET_WORD}{number:04}").into() }
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
enum Plan {
    Free,
    Paid { seats: u64 },
}

/// The value and the deadline of each file, by its key.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Files(pub(super) BTreeMap<String, (String, Option<Timestamp>)>);

impl Files {
    /// Returns the files of the kinds of one `class`. The marks of secrets are left out, because an undo keeps them.
    pub(super) fn of(store: &Store, class: Class) -> Self {
        let dirs = Vec::from_iter(Kind::of_class(class).filter_map(|kind| store.get(kind.dir()).ok()));
        let files = dirs.iter().flat_map(Node::descendants_with_hidden);
        let files = files.filter(|node| !node.is_dir() && !node.key().contains("/_secrets/"));
        Self(
            files
                .map(|file| (file.key().to_string(), (file.text().unwrap().to_owned(), file.deadline())))
                .collect(),
        )
    }

    /// A tool writes the remaining TTL, so a deadline may move by the time that it takes. TTLs differ by far more.
    #[track_caller]
    pub(super) fn assert_is(&self, expected: &Self, what: &str) {
        let shown = |files: &Self| {
            Vec::from_iter(
                files.0.iter().map(|(key, (value, ttl))| (key.clone(), value.clone(), ttl.is_some())),
            )
        };
        assert_eq!(shown(self), shown(expected), "{what}");
        for ((key, (_, found)), (_, wanted)) in self.0.iter().zip(expected.0.values()) {
            let shift =
                found.zip(*wanted).map(|(found, wanted)| found.since(wanted).max(wanted.since(found)));
            assert!(shift < Some(HOUR / 4), "{what}: the deadline of {key} has moved by {shift:?}");
        }
    }
}

/// A store that the CLI can reach.
pub(super) struct Served {
    pub(super) store: Store,
    pub(super) url: String,
    pub(super) server: Option<Running>,
}

impl Served {
    pub(super) fn new(store: Store) -> Self {
        let (server, url) = serve(&store);
        Self { store, url, server: Some(server) }
    }

    pub(super) fn run(&self, words: &[&str]) -> Outcome {
        run(
            spinney(),
            &[&["--endpoints", &self.url, "--timeout", "1m", "--total-timeout", "1m"], words].concat(),
            "",
        )
    }

    /// Runs a command that must succeed, and show no secret. Returns all its output.
    #[track_caller]
    pub(super) fn masked(&self, words: &[&str]) -> String {
        let (code, out, err) = self.run(words);
        let shown = out + &err;
        assert!(code == 0 && !shown.contains(SECRET_WORD), "{words:?} has the status {code}: {shown}");
        shown
    }

    pub(super) fn queue(&self) -> Queue<Account> {
        queue_of(&self.store)
    }
}

pub(super) fn queue_of(store: &Store) -> Queue<Account> {
    store.queue(Kind::Queue.dir()).unwrap().with_claim_ttl(HOUR)
}

/// Returns the tasks in `store` as a copy has them: a running one is ready.
pub(super) fn copied_tasks(store: &Store) -> Vec<Task<Account>> {
    let mut tasks = Vec::from_iter(queue_of(store).tasks().unwrap().map(Result::unwrap));
    for task in tasks.iter_mut().filter(|task| matches!(task.state, TaskState::Running { .. })) {
        task.state = TaskState::Ready;
    }
    tasks
}

/// Finishes all tasks that can go out, and returns their numbers. Each token must exceed the task's in `tokens`.
pub(super) fn drain(store: &Store, tokens: &BTreeMap<u64, Index>) -> Vec<u64> {
    let queue = queue_of(store);
    let finish_next = |_| {
        let claim = queue.try_claim().wait().unwrap()?;
        let number = claim.task().number;
        assert!(Some(&claim.lock().token()) > tokens.get(&number), "the token of {number} has not grown");
        store.transact(|txn| txn.finish(&claim)).wait().unwrap();
        Some(number)
    };
    (0..10_000).map_while(finish_next).collect()
}

pub(super) struct World {
    pub(super) served: Served,
    pub(super) store: Store,
    pub(super) random: Random,
    /// Makes each value new. It has four digits, so that values keep their size.
    number: u64,
    /// The numbers of the tasks that are ready or running, in order.
    pub(super) tasks: Vec<u64>,
    /// The ids of the delayed and failed tasks.
    parked: Vec<String>,
    /// The latest fencing token of each task that was claimed, by its number.
    pub(super) tokens: BTreeMap<u64, Index>,
    pub(super) claims: Vec<Claim<Account>>,
    pub(super) lock: Option<Lock>,
    registration: Registration,
    lease: Lease,
    settings: Live<Account>,
}

impl World {
    pub(super) fn new(seed: u64, tool: Tool) -> Self {
        let tree_bytes = if tool == Tool::FullStore { 256 << 10 } else { 64 << 20 };
        // A short watch history makes some runs depend on the edits alone.
        let history = if seed.is_multiple_of(2) { 5 } else { 1_000 };
        let store = Store::builder().tree_bytes(tree_bytes).edits(EDITS).history(history).open().unwrap();
        store.enable_v3().unwrap();
        submit_v3(&store, v3::Action::Grant { id: V3_LEASE, ttl_s: HOUR.as_secs() }, None)
            .wait()
            .unwrap()
            .unwrap();
        store.txn().write(Kind::Settings.dir(), &Account::new(0)).commit().unwrap();
        let renewed = format!("{}/a", Kind::Renewed.dir());
        store.put(&renewed).value("0000").ttl(HOUR).send().unwrap();
        store.put(&renewed).refresh().ttl(HOUR).send().unwrap();

        let mut world = Self {
            served: Served::new(store.clone()),
            random: Random::new(seed),
            number: 1_000,
            tasks: Vec::new(),
            parked: Vec::new(),
            tokens: BTreeMap::new(),
            claims: Vec::new(),
            lock: None,
            registration: store.announce(format!("{}/a", Kind::Registration.dir()), "0000", HOUR).unwrap(),
            lease: store.lease(HOUR).wait().unwrap(),
            settings: store.settings(Kind::Settings.dir()).start().wait().unwrap(),
            store,
        };
        world.run_job();
        Kind::ALL.iter().for_each(|kind| world.step(*kind));
        world.work(30);
        (0..3).for_each(|way| world.park(way));
        world.hold_a_claim();
        world
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    pub(super) fn files(&self, class: Class) -> Files {
        Files::of(&self.store, class)
    }

    /// Takes `steps` steps of random kinds.
    pub(super) fn work(&mut self, steps: usize) {
        for _ in 0..steps {
            let kind = *self.random.pick(Kind::ALL);
            self.step(kind);
        }
        assert_roles(&self.store);
    }

    /// Does what a program or an operator does with data of this `kind`. A change of data is one write.
    pub(super) fn step(&mut self, kind: Kind) {
        let store = self.store.clone();
        let number = self.next_number();
        let name = *self.random.pick(&["a", "b", "c"]);
        let key = format!("{}/{name}", kind.dir());
        let current = store.get(&key).ok();
        let ttl = HOUR * self.random.between(1, 9);
        let choice = self.random.below(4);

        match kind {
            Kind::Plain => match (choice, current) {
                (0, Some(_)) => {
                    let expiring = format!("{}/{name}", Kind::WithTtl.dir());
                    let both = store.txn().delete(&key);
                    let both = if store.get(&expiring).is_ok() {
                        both.delete(expiring)
                    } else {
                        both.put(expiring, |put| put.value(number).ttl(ttl))
                    };
                    both.commit().unwrap();
                }
                _ => drop(store.set(&key, number).unwrap()),
            },
            Kind::WithTtl => {
                let put = store.put(&key).value(number).ttl(ttl);
                match (choice, current) {
                    (0, Some(_)) => store.delete(&key),
                    (1, Some(old)) => put.if_value(old.value()).send(),
                    (2, Some(_)) => put.if_exists().send(),
                    _ => put.send(),
                }
                .unwrap();
            }
            Kind::Renewed => {
                let old = store.get(format!("{}/a", kind.dir())).unwrap();
                let put = store.put(old.key()).ttl(ttl);
                match choice {
                    0 => put.refresh(),
                    1 => put.value(old.value()).if_index(old.modified()),
                    _ => put.value(number).if_value(old.value()),
                }
                .send()
                .unwrap();
            }
            Kind::Registration => self.registration.set(number).wait().unwrap(),
            Kind::Lease => drop(self.lease.put(&key, number).wait().unwrap()),
            Kind::Lock => {
                self.lock.take().into_iter().for_each(|lock| lock.release().wait().unwrap());
                self.lock = Some(store.lock(kind.dir()).ttl(HOUR).acquire().wait().unwrap());
            }
            Kind::V3Lease => {
                let value = Some(Value::new(number.to_string().into_bytes()));
                let success =
                    vec![v3::Op::Put(v3::Put { key: key.into_bytes(), value, lease: Some(V3_LEASE) })];
                submit_v3(&store, v3::Action::Txn(v3::Txn { success, ..v3::Txn::default() }), None)
                    .wait()
                    .unwrap()
                    .unwrap();
            }
            Kind::Settings if choice == 0 => {
                drop(
                    store.set(format!("{}/password", kind.dir()), format!("{SECRET_WORD}{number}")).unwrap(),
                );
            }
            Kind::Settings => {
                self.settings.update(move |account| *account = Account::new(number)).wait().unwrap();
            }
            Kind::FieldTable => {
                let plans = store.table::<Plan>(kind.dir()).unwrap();
                let plans = if choice == 1 { plans.with_ttl(ttl) } else { plans };
                // The same value with another TTL would be a renewal, which is no edit.
                let is_expiring_file =
                    current.as_ref().is_some_and(|old| !old.is_dir() && old.deadline().is_some());
                let is_free = self.random.one_in(3) && !(choice == 1 && is_expiring_file);
                let plan = if is_free { Plan::Free } else { Plan::Paid { seats: number } };
                write_entry(&plans, name, (choice != 0 || current.is_none()).then_some(&plan));
            }
            Kind::JsonTable => {
                let read = |node: &Node| serde_json::from_slice::<Vec<u64>>(node.value());
                let lists = store.table_with(kind.dir(), read, serde_json::to_vec).unwrap().with_ttl(ttl);
                if choice == 1 {
                    lists.update(name, move |list| *list = Some(vec![number])).wait().unwrap();
                } else {
                    write_entry(&lists, name, (choice != 0 || current.is_none()).then_some(&vec![number]));
                }
            }
            // A child table, which goes with its parent.
            Kind::Secrets if choice == 0 && current.is_some() => {
                write_entry(&store.table::<()>(kind.dir()).unwrap(), name, None)
            }
            Kind::Secrets => write_entry(&store.table(&key).unwrap(), "main", Some(&Account::new(number))),
            // The job has run when the world began, and its next period is far away.
            Kind::Job => {}
            Kind::Queue if choice == 0 && !self.claims.is_empty() => {
                let claim = self.claims.swap_remove(self.random.index(self.claims.len()));
                store.transact(|txn| txn.finish(&claim)).wait().unwrap();
                self.tasks.retain(|task| *task != claim.task().number);
            }
            Kind::Queue if choice == 1 => self.hold_a_claim(),
            Kind::Queue if choice == 2 && !self.parked.is_empty() && self.random.one_in(3) => {
                let id = self.parked.swap_remove(self.random.index(self.parked.len()));
                assert!(self.served.queue().cancel(id).wait().unwrap());
            }
            Kind::Queue if choice == 2 => {
                let way = self.random.index(3);
                self.park(way);
            }
            Kind::Queue => self.push(),
        }
    }

    /// Pushes a task that may have an id and a group of its own. Returns its number and its id.
    fn push_after(&mut self, delay: Duration) -> (u64, String) {
        let (number, queue) = (self.next_number(), self.served.queue());
        let account = Account::new(number);
        let mut task = queue.task(&account).after(delay);
        if self.random.one_in(2) {
            task = task.id(format!("{}{number}", self.random.pick(&["a/", "%", "_", "a b", "ü"])));
        }
        if self.random.one_in(2) {
            task = task.group(format!("_g/{number}"));
        }
        (number, task.push().wait().unwrap())
    }

    pub(super) fn push(&mut self) {
        let (number, _) = self.push_after(Duration::ZERO);
        self.tasks.push(number);
    }

    pub(super) fn hold_a_claim(&mut self) {
        self.push();
        let claim = self.served.queue().claim().wait().unwrap();
        self.tokens.insert(claim.task().number, claim.lock().token());
        self.claims.push(claim);
    }

    /// Adds a task that does not go out, in one of three ways: it is pushed with a delay, is retried later, or fails.
    fn park(&mut self, way: usize) {
        if way == 0 {
            let (_, id) = self.push_after(HOUR);
            return self.parked.push(id);
        }
        self.hold_a_claim();
        let claim = self.claims.pop().unwrap();
        let end = self
            .store
            .transact(|txn| if way == 1 { txn.retry(&claim, HOUR) } else { txn.fail(&claim, "no/such") });
        end.wait().unwrap();
        self.tasks.retain(|task| *task != claim.task().number);
        self.parked.push(claim.id().to_owned());
    }

    /// Completes one period of the job, and leaves only its record.
    fn run_job(&self) {
        let job = self.store.job(Kind::Job.dir(), Schedule::every(HOUR * 24 * 365)).unwrap();
        let has_only_record = || {
            let dir = self.store.get(Kind::Job.dir());
            dir.is_ok_and(|dir| dir.descendants_with_hidden().map(Node::name).eq(["_done"]))
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let running = job.run(|_| async { Ok(()) });
        let finished = async {
            while !has_only_record() {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        runtime.block_on(async {
            tokio::select! {
                result = running => panic!("the job has ended: {result:?}"),
                result = tokio::time::timeout(Duration::from_secs(60), finished) => result.expect("the job runs"),
            }
        });
        wait_until("the job has released its lock", has_only_record);
    }
}

fn write_entry<T: PartialEq>(table: &Table<T>, name: &str, value: Option<&T>) {
    match value {
        Some(value) => table.insert(name, value).wait().unwrap(),
        None => assert!(table.remove(name).wait().unwrap()),
    }
}

/// Checks that each file in `store` records the role of its kind.
#[track_caller]
pub(super) fn assert_roles(store: &Store) {
    for class in [Class::Data, Class::KeptAlive, Class::Queue] {
        for key in Files::of(store, class).0.keys() {
            let expected = if key.contains("/workers/") { Class::KeptAlive } else { class };
            // A key belongs to a queue because the directory of its part does.
            let depth = if expected == Class::Queue { 4 } else { usize::MAX };
            let key = Vec::from_iter(key.split('/').take(depth)).join("/");
            assert_eq!(kind_with_role(role_of(&store.get(&key).unwrap())).class(), expected, "{key}");
        }
    }
}
