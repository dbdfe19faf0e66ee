//! The whole system through its public API: threads on all members edit settings, lock, register, revert and write,
//! while members are killed, partitioned and frozen, and disks stall.
//!
//! ```text
//!   nemesis ──► cluster ◄── clients ──► records ──► checker ◄── the store's history, as the order of all writes
//! ```
//! The seed chooses the faults and the calls, but not the order of threads: run a failed seed several times.
//! `SPINNEY_SEED` is the first seed of the long test, and `SPINNEY_SEEDS` their number.

mod checker;
mod clients;
#[cfg(all(feature = "connect", feature = "http"))]
mod mirrors;
mod nemesis;
mod records;
#[cfg(feature = "v3")]
mod v3;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use spinney::testing::Cluster;
use spinney::{Builder, Store};

use crate::start_cluster;
use crate::support::{Random, becomes_true, run_seeds_in_parallel, seeds};
use nemesis::{Fault, Nemesis};
use records::Records;

const MEMBERS: usize = 3;

/// Number of mirrors, in the runs that have any. Their numbers follow those of the members.
const MIRRORS: usize = 2;

/// So short that many calls fail, and their effects can come late.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(400);

const ELECTION_TIMEOUT_MAX: Duration = Duration::from_millis(300);

/// Minimum TTL of locks and leases.
const TTL: Duration = ELECTION_TIMEOUT_MAX.saturating_mul(3);

/// With more clusters, two cores would not serve requests within their timeout.
const RUNS_AT_ONCE: u64 = 3;

/// Has a message for each run of any test, so further runs wait.
static RUNNING: LazyLock<(Sender<()>, Receiver<()>)> = LazyLock::new(|| bounded(RUNS_AT_ONCE as usize));

/// One of the [`RUNS_AT_ONCE`] turns, until it is dropped.
struct Turn;

impl Turn {
    fn take() -> Self {
        RUNNING.0.send(()).unwrap();
        Self
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let _ = RUNNING.1.recv();
    }
}

/// State that the threads of a run share.
struct Run {
    seed: u64,
    cluster: Cluster,
    /// Current store of each mirror.
    mirrors: Mutex<Vec<Store>>,
    /// Number of restarts of each member and mirror.
    restarts: [AtomicU64; MEMBERS + MIRRORS],
    records: Mutex<Records>,
    /// Number of successful rounds of each client, by its name and member.
    rounds: Mutex<BTreeMap<(&'static str, usize), u64>>,
    is_over: AtomicBool,
    _turn: Turn,
}

/// Stops the clients when it is dropped, also by a panic.
struct Ending<'a>(&'a Run);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::SeqCst);
    }
}

impl Run {
    fn start(seed: u64) -> Self {
        Self::start_with(seed, |builder| builder)
    }

    fn start_with(seed: u64, configure: fn(Builder) -> Builder) -> Self {
        let turn = Turn::take();
        let cluster = start_cluster(MEMBERS, move |builder| {
            let builder = configure(builder).election_timeout(ELECTION_TIMEOUT_MAX / 2, ELECTION_TIMEOUT_MAX);
            builder.request_timeout(REQUEST_TIMEOUT).history(1_000_000)
        });
        let (mirrors, restarts, records, rounds, is_over) = Default::default();
        let run = Self { seed, cluster, mirrors, restarts, records, rounds, is_over, _turn: turn };
        run.wait_until("the first keys are written", || clients::prepare(&run.cluster.store(0)).is_ok());
        run
    }

    /// Numbers of the members and mirrors with clients. Mirrors take the place of members: more clients would be too
    /// many for two cores.
    fn processes(&self) -> Range<usize> {
        let mirrors = self.mirrors.lock().unwrap().len();
        mirrors..MEMBERS + mirrors
    }

    /// Returns the current store of a member or a mirror.
    fn store(&self, member: usize) -> Store {
        match member.checked_sub(MEMBERS) {
            Some(mirror) => self.mirrors.lock().unwrap()[mirror].clone(),
            None => self.cluster.store(member),
        }
    }

    fn wait_until(&self, what: &str, holds: impl FnMut() -> bool) {
        assert!(becomes_true(holds), "seed {}: this never came: {what}", self.seed);
    }

    fn record(&self, add: impl FnOnce(&mut Records)) {
        add(&mut self.records.lock().unwrap());
    }

    /// Waits until each member has confirmed a leader.
    fn settle(&self) {
        for member in 0..MEMBERS {
            self.wait_until("a member has a leader", || self.cluster.store(member).latest().wait().is_ok());
        }
    }

    /// Waits until each client has succeeded twice, so once from beginning to end.
    fn wait_for_progress(&self) {
        let before = self.rounds.lock().unwrap().clone();
        for member in self.processes() {
            for (name, _) in clients::ALL {
                let (client, count) = ((*name, member), before.get(&(*name, member)).unwrap_or(&0));
                self.wait_until(&format!("the {name} at member {member} succeeds"), || {
                    self.rounds.lock().unwrap().get(&client).is_some_and(|rounds| *rounds >= count + 2)
                });
            }
        }
    }

    /// Returns a store that has all writes, after the clients have exited.
    fn final_store(&self) -> Store {
        let store = self.cluster.store(0);
        self.wait_until("no lock and no registration is left", || {
            store
                .latest()
                .wait()
                .is_ok_and(|view| view.root().descendants().all(|node| node.deadline().is_none()))
        });
        store
    }
}

/// Runs the clients during `faults`, and checks what they have seen.
fn run(seed: u64, faults: &[Fault]) {
    let run = Run::start(seed);
    let mut nemesis = Nemesis { run: &run, random: Random::new(!seed) };
    run_clients(&run, faults, |fault| nemesis.inject(fault));
}

/// Runs the clients of each process while `inject` causes `faults`, and checks what they have seen.
fn run_clients<F: Copy + Debug>(run: &Run, faults: &[F], mut inject: impl FnMut(F)) {
    let seed = run.seed;
    thread::scope(|scope| {
        let _ending = Ending(run);
        for member in run.processes() {
            for (number, (name, client)) in clients::ALL.iter().enumerate() {
                let random = Random::new(seed << 8 | (member << 4 | number) as u64);
                scope.spawn(move || clients::repeat(run, name, member, random, *client));
            }
        }
        run.wait_for_progress();
        faults.iter().for_each(|fault| inject(*fault));
        run.wait_for_progress();
    });
    let (_, history) = spinney::internals::recorded_changes(&run.final_store(), &spinney::Key::root());
    let violations = checker::check(&run.records.lock().unwrap(), &history);
    assert!(violations.is_empty(), "seed {seed}, after {faults:?}:\n{}", violations.join("\n"));
}

#[test]
#[ignore = "long"]
fn many_faults_break_no_invariant() {
    let seeds = seeds(1..10);
    for first in seeds.clone().step_by(RUNS_AT_ONCE as usize) {
        run_seeds_in_parallel(first..seeds.end.min(first + RUNS_AT_ONCE), |seed| run(seed, &faults_of(seed)));
    }
}

/// Draws ten faults of a few kinds, because one kind can hide the effects of another.
fn faults_of(seed: u64) -> Vec<Fault> {
    let mut random = Random::new(seed);
    let kinds = &random.shuffled(Fault::ALL)[..2 + random.below(4) as usize];
    (0..10).map(|_| kinds[random.below(kinds.len() as u64) as usize]).collect()
}
