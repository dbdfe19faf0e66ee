//! The model on three members and a mirror. A seed chooses the calls and the faults, but not the order of threads.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use spinney::testing::{Cluster, Mirror};
use spinney::{Error, Store};

use super::calls::contend;
use super::model::{TableModel, guard_for_seed, is_outage};
use super::{DIR, Format, HOUR, counter, deadline, increment};
use crate::support::cluster::{restart, restart_without_the_last, start_cluster, wait_for_leader};
use crate::support::{Random, quick_and_long, run_seeds_in_parallel, seeds, wait_until};

/// Timeout that only a failure can reach.
const LONG_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for tests that let any call fail.
const SHORT_TIMEOUT: Duration = Duration::from_millis(700);

/// Position of the mirror in [`Fleet::stores`].
const MIRROR: usize = 3;

/// Directory of the list to which all stores append, under the name `""`.
const JOURNAL: &str = "/journal";

/// Directory of the table that has the position of each token in the journal.
const POSITIONS: &str = "/positions";

struct Fleet {
    mirror: Mirror,
    cluster: Cluster,
}

impl Fleet {
    fn start(timeout: Duration) -> Self {
        let cluster = start_cluster(3, move |mut builder| {
            // Where no call may fail, a pause of the machine must not change the leader.
            if timeout == LONG_TIMEOUT {
                builder = builder.election_timeout(Duration::from_secs(2), Duration::from_secs(3));
            }
            builder.request_timeout(timeout)
        });
        let mut mirror = None;
        wait_until("the mirror connects", || {
            mirror = cluster.mirror_with(|connector| connector.request_timeout(timeout)).ok();
            mirror.is_some()
        });
        Self { mirror: mirror.unwrap(), cluster }
    }

    fn stores(&self) -> [Store; 4] {
        [self.cluster.store(0), self.cluster.store(1), self.cluster.store(2), self.mirror.store()]
    }
}

fn no_call_fails_on_lagging_stores(count: u64) {
    for seed in seeds(0..count) {
        let fleet = Fleet::start(LONG_TIMEOUT);
        let leader = wait_for_leader(&fleet.cluster);
        fleet.cluster.links().link(leader, (leader + 1) % 3).delay(Duration::from_millis(3));
        let _guards = fleet.stores().map(|store| guard_for_seed(seed, &store));

        let mut model = TableModel::new(seed);
        let mut clients = fleet.stores().map(|store| model.client(&store));
        let mut random = Random::new(!seed);
        for _ in 0..60 {
            assert!(model.step(&mut clients[random.index(4)]), "seed {seed}");
        }
    }
}

quick_and_long!(no_call_fails_on_lagging_stores, 1, 8);

#[test]
#[ignore = "long"]
fn contended_writes_all_succeed() {
    let fleet = Fleet::start(LONG_TIMEOUT);
    contend(&fleet.stores());
}

/// The two members that restart never learn the version of the third.
#[test]
fn after_the_first_kept_deadline_an_update_needs_only_a_quorum() {
    let cluster = start_cluster(3, |builder| builder);
    let open = |store: &Store| Format::Json.open(store, DIR).with_ttl(HOUR);
    let update_through = |store: &Store| {
        wait_until("the entry is updated", || open(store).update("a", increment).wait().is_ok());
        deadline(store, &open(store), "a")
    };
    wait_until("the entry is inserted", || open(&cluster.store(0)).insert("a", &counter(1)).wait().is_ok());
    let first = update_through(&cluster.store(0));

    restart_without_the_last(&cluster);
    assert_eq!(update_through(&cluster.store(1)), first);
    let mut mirror = None;
    wait_until("the mirror connects", || {
        mirror = cluster.mirror().ok();
        mirror.is_some()
    });
    assert_eq!(update_through(&mirror.unwrap().store()), first);
}

fn a_table_is_a_map_under_kills_and_partitions((count, rounds): (u64, u64)) {
    run_seeds_in_parallel(seeds(0..count), |seed| run_with_faults(seed, rounds));
}

quick_and_long!(a_table_is_a_map_under_kills_and_partitions, (1, 2), (6, 4));

/// Each round kills or isolates one store while all stores append to the journal, and then runs the model.
fn run_with_faults(seed: u64, rounds: u64) {
    let fleet = Fleet::start(SHORT_TIMEOUT);
    let mut random = Random::new(!seed);
    let mut model = TableModel::new(seed);
    let mut clients = fleet.stores().map(|store| model.client(&store));
    let mut appends = Vec::new();

    for round in 0..rounds {
        let is_kill = round % 2 == 0;
        let candidates = if is_kill { 3 } else { 4 };
        let victim =
            if random.one_in(2) { wait_for_leader(&fleet.cluster) } else { random.index(candidates) };

        thread::scope(|scope| {
            let mut writers = Vec::new();
            for (number, store) in fleet.stores().into_iter().enumerate() {
                writers.push(
                    scope.spawn(move || append_until_failure(seed, &store, &format!("{round}.{number}"))),
                );
            }
            model.step(&mut clients[victim]);
            match victim {
                MIRROR => fleet.mirror.isolate(),
                member if is_kill => fleet.cluster.kill(member),
                member => fleet.cluster.isolate(&[member]),
            }

            model.step(&mut clients[victim]);
            for _ in 0..6 {
                wait_until(format_args!("seed {seed}: the other stores serve"), || {
                    model.step(&mut clients[(victim + 1 + random.index(3)) % 4])
                });
            }
            appends.extend(writers.into_iter().flat_map(|writer| writer.join().unwrap()));
        });

        fleet.cluster.heal();
        if is_kill {
            clients[victim] = model.client(&restart(&fleet.cluster, victim));
        }
        // The victim writes before it is known to have caught up.
        model.step(&mut clients[victim]);
        for (store, client) in fleet.stores().iter().zip(&mut clients) {
            wait_until(format_args!("seed {seed}: each store catches up"), || store.latest().wait().is_ok());
            model.check(client);
            check_journal(seed, store, &appends);
        }
    }
}

/// A transaction that appends a unique `token` to the journal, and returns the token's position.
struct Append {
    token: String,
    result: Result<usize, Error>,
}

fn append_until_failure(seed: u64, store: &Store, writer: &str) -> Vec<Append> {
    let journal = Format::of_seed(seed).open::<Vec<String>>(store, JOURNAL);
    let positions = Format::of_seed(seed).open::<usize>(store, POSITIONS);
    let mut appends = Vec::new();
    for number in 0..4 {
        let token = format!("{writer}.{number}");
        let append = store.transact(|txn| {
            let position = txn.update(&journal, "", |tokens| {
                let tokens = tokens.get_or_insert_default();
                tokens.push(token.clone());
                tokens.len() - 1
            })?;
            // Even a run that is going to conflict sees both tables at one index.
            assert_eq!(txn.range(&positions, ..)?.count(), position, "seed {seed}");
            txn.insert(&positions, &token, &position)?;
            Ok(position)
        });

        let result = append.wait();
        let has_failed = result.is_err();
        appends.push(Append { token, result });
        if has_failed {
            break;
        }
    }
    appends
}

/// Checks that no append was lost, applied twice, or applied although its error denies that.
fn check_journal(seed: u64, store: &Store, appends: &[Append]) {
    let tokens: Vec<String> = Format::of_seed(seed).open(store, JOURNAL).get("").unwrap().unwrap_or_default();
    assert_eq!(BTreeSet::from_iter(&tokens).len(), tokens.len(), "seed {seed}: {tokens:?}");
    for Append { token, result } in appends {
        match result {
            Ok(position) => assert_eq!(tokens.get(*position), Some(token), "seed {seed}"),
            Err(error) => {
                assert!(is_outage(error), "seed {seed}: {error}");
                assert!(error.may_have_applied() || !tokens.contains(token), "seed {seed}: {token}: {error}");
            }
        }
    }
}
