//! The ledger of leases against the real tree, in random orders of calls, cancellations, responses and refusals.
//!
//! ```text
//!   callers ──► ledger ──► log ──► tree ◄── other clients        `store`
//!                 ▲  ▲              │
//!                 │  └─ responses ◄─┤   in any order
//!                 └───── views ◄────┘   behind the tree; those of a mirror without renewals
//! ```
//! A run is calm or stormy. In a calm run each write completes soon, so a lease may end only for its own
//! reasons. A stormy run has timeouts, stalls and faulty clocks: a lease may expire, but never outlives a key.
//! If other clients disturb a stormy run, they also restore backups. `ending` adds a shutdown and an outage.
//! `invariants` has all checks. `SPINNEY_SEED` and `SPINNEY_SEEDS` choose the runs.

mod ending;
mod invariants;
mod rare;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::catch_unwind;
use std::time::Duration;

use spinney::cluster::ClusterId;
use spinney::internals::ledger::{CallId, Input, LeaseId, LeaseKind, Ledger, Now, Output, Target, Time};
use spinney::locks::Loss;
use spinney::{Key, Timestamp};

use crate::support::{Random, quick_and_long, seeds};
use store::{Interference, Store};

const STEPS: usize = 600;
const LEASES_MAX: usize = 6;
const TTLS: [Duration; 2] = [Duration::from_secs(6), Duration::from_secs(9)];

/// Maximum time step in a calm run. A write completes within two steps.
const TIME_STEP: Duration = Duration::from_millis(200);

/// Number of keys of a large lease: more than a put renews.
const KEYS_OF_LARGE_LEASE: u64 = 40;

fn leases_keep_their_invariants(count: u64) {
    for seed in seeds(0..count) {
        for is_mirror in [false, true] {
            let result = catch_unwind(|| World::new(seed, is_mirror).run());
            assert!(
                result.is_ok(),
                "mirror: {is_mirror}; repeat it with SPINNEY_SEED={seed} SPINNEY_SEEDS=1"
            );
        }
    }
}

quick_and_long!(leases_keep_their_invariants, 20, 700);

/// Returns a mirror with one lease of many keys.
fn mirror_with_a_large_lease() -> (World, LeaseId) {
    let mut world = World::new(0, true);
    (world.transaction_bytes, world.ledger, world.is_stormy) = (1 << 20, Ledger::new(1 << 20), true);
    loop {
        world.open();
        if let Some((&id, _)) = world.leases.iter().find(|(_, lease)| lease.is_large) {
            world.pass_calmly(TTLS[1]);
            return (world, id);
        }
        let (other, _) = world.leases.pop_first().unwrap();
        world.step(Input::Forget(other));
    }
}

#[test]
fn a_mirror_recovers_from_a_lost_response_with_one_refused_renewal() {
    let (mut world, id) = mirror_with_a_large_lease();
    while !world.store.has_write_from(world.store.time()) {
        world.pass(TIME_STEP, true);
    }
    world.apply();
    world.store.fail(&mut world.random);
    let before = world.store.conflicts;
    world.pass_calmly(TTLS[1]);
    assert_eq!((world.store.conflicts - before, &world.leases[&id].loss), (1, &None));
}

#[test]
fn leases_end_when_the_cluster_of_a_mirror_is_restored() {
    let (mut world, id) = mirror_with_a_large_lease();
    world.cluster = ClusterId::new(7);
    world.step(Input::Check(id));
    world.check_leases();
    assert_eq!(world.leases[&id].loss, Some(Loss::Expired));
}

struct World {
    random: Random,
    is_stormy: bool,
    /// Whether a clock fault stops the monotonic clock. Otherwise it sets the wall clock back.
    suspends: bool,
    /// Measure of how seldom callers put and release. Leases that are left alone depend on their renewals.
    idleness: u64,
    clocks: Time,
    cluster: ClusterId,
    transaction_bytes: usize,
    ledger: Ledger,
    store: Store,
    leases: BTreeMap<LeaseId, Lease>,
    /// Calls without a result, and whether they are puts.
    calls: BTreeMap<CallId, (LeaseId, bool)>,
    count: u64,
    /// Whether other clients change the keys of leases.
    is_disturbed: bool,
    /// Whether registrations start with a write in the background, as those of `Store::announce` do.
    announces: bool,
}

/// Knowledge of a lease's holder, and what others have done to the lease.
struct Lease {
    kind: LeaseKind,
    ttl: Duration,
    /// Keys whose put has succeeded.
    keys: BTreeSet<Key>,
    /// Puts whose value a key may have: the last successful one, and later ones.
    puts: Vec<(CallId, Key, Vec<u8>)>,
    loss: Option<Loss>,
    was_woken: bool,
    is_large: bool,
    is_announced: bool,
    is_released: bool,
    /// Whether it is the lock of a job whose work has not returned.
    is_working: bool,
    /// Whether the store refuses to write or renew its keys.
    is_refused: bool,
    /// Last time at which another client has changed one of its keys.
    disturbed: Option<Timestamp>,
}

impl World {
    fn new(seed: u64, is_mirror: bool) -> Self {
        let mut random = Random::new(seed);
        let transaction_bytes = [500, 1_500, 1 << 20][random.below(3) as usize];
        let store = Store::new(is_mirror);
        Self {
            is_stormy: random.one_in(2),
            suspends: random.one_in(2),
            idleness: 1 + random.below(4),
            is_disturbed: random.one_in(2),
            random,
            clocks: Time { monotonic: Duration::ZERO, wall: store.time() },
            cluster: ClusterId::default(),
            transaction_bytes,
            ledger: Ledger::new(transaction_bytes),
            store,
            leases: BTreeMap::new(),
            calls: BTreeMap::new(),
            count: 0,
            announces: seed.is_multiple_of(2),
        }
    }

    fn run(mut self) {
        for _ in 0..STEPS {
            self.act();
            self.check_leases();
        }
        // In this time, the keys of other clients expire, and registrations notice that.
        self.pass_calmly(TTLS[1] + TTLS[1] / 2);
        self.check_registrations();
        self.end();
    }

    fn act(&mut self) {
        let lease = self.random.below(LEASES_MAX as u64) as usize;
        match (self.random.below(100), self.leases.keys().nth(lease).copied()) {
            (0..25, _) => {
                let step = self.up_to(TIME_STEP);
                self.pass(step, !self.is_stormy);
            }
            (25..43, _) => self.apply(),
            (43..61, _) => self.respond(),
            (61..65, _) => self.store.catch_up(),
            (65..71, _) if self.is_stormy => self.storm(),
            (65..71, _) => {}
            (_, None) => self.open(),
            (71..86, Some(lease)) if self.random.one_in(self.idleness.pow(3)) => self.put(lease),
            (86..89, _) => self.cancel(),
            (89..94, Some(lease)) => self.check_problem(lease),
            (94..97, Some(lease)) if self.is_disturbed => self.interfere(lease),
            (97, Some(lease)) => self.refuse(lease),
            (98.., Some(lease)) if self.random.one_in(self.idleness) => self.release(lease),
            _ => {}
        }
    }

    fn step(&mut self, input: Input) {
        let (root, index) = self.store.view();
        let mut outputs = Vec::new();
        let now = Now { time: self.clocks, root, index, cluster: self.cluster, is_mirror: false };
        self.ledger.step(&now, input, &mut outputs);
        for output in outputs {
            match output {
                Output::Write(id, transaction) => {
                    self.check_size(&transaction);
                    self.store.submit(id, transaction);
                }
                Output::Done(call, result) => self.check_result(call, result),
                Output::Notice(_) | Output::Warning(..) => {}
                Output::Changed(id) => {
                    if let Some(lease) = self.leases.get_mut(&id) {
                        lease.was_woken |= self.ledger.status(id, self.clocks).loss.is_some();
                    }
                }
            }
        }
    }

    fn up_to(&mut self, limit: Duration) -> Duration {
        Duration::from_millis(1 + self.random.below(limit.as_millis() as u64))
    }
}

/// Callers.
impl World {
    /// Opens a lease without keys.
    fn open_empty(&mut self, kind: LeaseKind, ttl: Duration) -> LeaseId {
        self.count += 1;
        let id = LeaseId(self.count);
        let lease = Lease {
            kind,
            ttl,
            keys: BTreeSet::new(),
            puts: Vec::new(),
            loss: None,
            was_woken: false,
            is_large: false,
            is_announced: false,
            is_released: false,
            is_working: false,
            is_refused: false,
            disturbed: None,
        };
        self.leases.insert(id, lease);
        self.step(Input::Open(id, kind, ttl));
        id
    }

    fn open(&mut self) {
        let ttl = TTLS[usize::from(self.random.one_in(4))];
        let kind =
            [LeaseKind::Keys, LeaseKind::Contender, LeaseKind::Registration][self.random.below(3) as usize];
        let is_large = kind == LeaseKind::Keys && self.random.one_in(6);
        let is_announced = kind == LeaseKind::Registration && self.announces;
        let id = self.open_empty(kind, ttl);
        let lease = self.leases.get_mut(&id).unwrap();
        lease.is_large = is_large;
        lease.is_announced = is_announced;

        if is_announced {
            return self.step(Input::Announce(id, key_of(id, 0), b"announced".to_vec()));
        }
        if kind == LeaseKind::Contender {
            let lock = format!("/locks/{}/{}", self.random.below(2), self.random.below(2));
            self.start_put(id, Target::InOrder(Key::parse(&lock).unwrap()), format!("contender {}", id.0));
        }
        for n in (0..KEYS_OF_LARGE_LEASE).filter(|_| is_large) {
            self.start_put(id, Target::Key(key_of(id, n)), "first".to_owned());
        }
        self.put(id);
    }

    /// Starts up to three puts, which overlap.
    fn put(&mut self, id: LeaseId) {
        let keys = match self.leases[&id].kind {
            LeaseKind::Keys => 4,
            LeaseKind::Registration => 1,
            LeaseKind::Contender | LeaseKind::Worker => return,
        };
        for _ in 0..=self.random.below(3) {
            let value = match self.random.below(20) {
                0 => "large".repeat(100),
                1..5 => "the same".to_owned(),
                _ => format!("value {}", self.count),
            };
            let key = key_of(id, self.random.below(keys));
            self.start_put(id, Target::Key(key), value);
        }
    }

    fn start_put(&mut self, id: LeaseId, target: Target, value: String) {
        self.count += 1;
        let (call, Target::Key(key) | Target::InOrder(key)) = (CallId(self.count), target.clone());
        self.leases.get_mut(&id).unwrap().puts.push((call, key, value.clone().into_bytes()));
        self.calls.insert(call, (id, true));
        self.step(Input::Put(id, call, target, value.into_bytes()));
    }

    fn cancel(&mut self) {
        let nth = self.random.below(self.calls.len().max(1) as u64) as usize;
        if let Some((&call, &(lease, true))) = self.calls.iter().nth(nth)
            && self.leases.contains_key(&lease)
        {
            self.calls.remove(&call);
            self.step(Input::Cancel(lease, call));
        }
    }

    fn release(&mut self, id: LeaseId) {
        if self.leases[&id].is_released || self.random.one_in(2) {
            self.leases.remove(&id);
            return self.step(Input::Forget(id));
        }
        self.leases.get_mut(&id).unwrap().is_released = true;
        self.count += 1;
        self.calls.insert(CallId(self.count), (id, false));
        self.step(Input::Release(id, Some(CallId(self.count))));
    }
}

/// The store, other clients, and time.
impl World {
    fn apply(&mut self) {
        for change in self.store.apply() {
            self.check_change(&change);
        }
    }

    fn respond(&mut self) {
        if let Some((write, response)) = self.store.take_response(&mut self.random) {
            self.step(Input::Response(write, response));
        }
    }

    /// Completes the writes that were submitted up to `time`.
    fn respond_until(&mut self, time: Timestamp) {
        for _ in 0..10_000 {
            if !self.store.has_write_from(time) {
                return;
            }
            self.apply();
            self.respond();
            self.check_leases();
        }
        panic!("the writes do not end");
    }

    fn interfere(&mut self, id: LeaseId) {
        let lease = self.leases.get_mut(&id).unwrap();
        let nth = self.random.below(lease.keys.len().max(1) as u64) as usize;
        let Some(key) = lease.keys.iter().nth(nth) else { return };
        let all = [Interference::Delete, Interference::Replace, Interference::Copy, Interference::Renew];
        self.store.interfere(key, all[self.random.below(4) as usize], lease.ttl);
        lease.disturbed = Some(self.store.time());
    }

    fn refuse(&mut self, id: LeaseId) {
        let lease = self.leases.get_mut(&id).unwrap();
        if lease.kind != LeaseKind::Contender {
            lease.is_refused = true;
            self.store.refuse(key_of(id, 0).parent().unwrap());
        }
    }

    fn storm(&mut self) {
        let period = self.up_to(TTLS[0]);
        match self.random.below(16) {
            0 => self.pass(period, false),
            1 if self.suspends => {
                self.store.pass(period);
                self.clocks.wall = self.clocks.wall.after(period);
            }
            1 => self.clocks.wall = Timestamp::new(self.clocks.wall.get() - period.as_millis() as u64),
            2 if self.is_disturbed => self.restore(),
            _ => self.store.fail(&mut self.random),
        }
    }

    fn restore(&mut self) {
        self.store.restore(&mut self.random);
        for (id, lease) in &mut self.leases {
            lease.disturbed = Some(self.store.time());
            self.store.taken.insert(key_of(*id, 0));
        }
        self.count += 1;
        self.cluster = ClusterId::new(self.count.into());
        self.step(Input::Tick);
    }

    /// Advances the time. If `is_calm`, earlier writes complete first, and no tick is late.
    fn pass(&mut self, period: Duration, is_calm: bool) {
        if is_calm {
            self.respond_until(Timestamp::new(self.store.time().get() - TIME_STEP.as_millis() as u64));
        }
        self.store.pass(period);
        self.clocks =
            Time { monotonic: self.clocks.monotonic + period, wall: self.clocks.wall.after(period) };
        if self.ledger.time_left(self.clocks) == Some(Duration::ZERO) && (is_calm || !self.random.one_in(4)) {
            self.step(Input::Tick);
        }
    }

    fn pass_calmly(&mut self, period: Duration) {
        for _ in 0..period.div_duration_f64(TIME_STEP) as u32 + 1 {
            self.respond_until(self.store.time());
            self.store.catch_up();
            self.pass(TIME_STEP, true);
            self.check_leases();
        }
        self.respond_until(self.store.time());
    }
}

fn key_of(lease: LeaseId, n: u64) -> Key {
    Key::parse(&format!("/leases/{}/{n}", lease.0)).unwrap()
}
