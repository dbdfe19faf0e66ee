//! Locks of several members: one holder at a time, whatever happens to clocks, links and processes.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

use spinney::locks::{Lock, Loss};
use spinney::testing::Cluster;
use spinney::{Builder, Error, Key, Store};

use crate::start_three;
use crate::support::launcher::{Process, signal_process};
use crate::support::member_builders::{MemberBuilders, spawned_member};
use crate::support::{make_leader, now, quick_and_long, register, retry_while_locked, wait_until};

/// Timeout of waits that must end earlier.
const TIMEOUT: Duration = Duration::from_secs(60);

const TTL: Duration = Duration::from_secs(4);

fn all_members_take_turns_while_the_leadership_moves(rounds: usize) {
    let (_cluster, stores) = start_three();
    let (inside, last_token) = (AtomicUsize::new(0), AtomicU64::new(0));
    thread::scope(|scope| {
        for store in &stores {
            let (inside, last_token) = (&inside, &last_token);
            scope.spawn(move || {
                for round in 0..rounds {
                    let lock = store.lock("/lock").acquire().wait().unwrap();
                    assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two holders");
                    let token = lock.token().get();
                    assert!(last_token.swap(token, Ordering::SeqCst) < token, "the token must rise");
                    if round % 5 == 2 {
                        let cluster = store.cluster().unwrap();
                        // The others may not be ready for the transfer.
                        let _ = cluster.transfer(Some(cluster.member_id()));
                    }
                    assert!(lock.is_held());
                    inside.fetch_sub(1, Ordering::SeqCst);
                }
            });
        }
    });
    wait_until("no contender is left", || stores.iter().all(|store| store.get("/lock").is_err()));
}

quick_and_long!(all_members_take_turns_while_the_leadership_moves, 6, 200);

/// The key of a contender can be created after its call was cancelled.
#[test]
fn a_cancelled_acquire_at_a_follower_leaves_no_contender() {
    let (_cluster, stores) = start_three();
    make_leader(&stores[0]);
    for polls in 0..12 {
        // So long that no key expires during the test.
        let mut call = stores[1].lock("/lock").ttl(Duration::from_secs(900)).acquire();
        for _ in 0..polls {
            if Pin::new(&mut call).poll(&mut Context::from_waker(Waker::noop())).is_ready() {
                break;
            }
            thread::sleep(Duration::from_millis(1));
        }
    }
    // Writes of a member are applied in order, so all keys have been created by then.
    stores[1].set("/last", "").unwrap();
    wait_until("the queue is empty", || stores[1].get("/lock").is_err());
}

#[test]
fn a_registration_survives_two_sets_whose_tasks_run_in_the_other_order() {
    let cluster = Cluster::start(1).unwrap();
    let store = cluster.store(0);
    let here = register(&store, "/web/1", "starting", TTL);
    cluster.slow_disk(0, Duration::from_millis(60));
    let mut first = here.set("busy");
    let polled = Pin::new(&mut first).poll(&mut Context::from_waker(Waker::noop()));
    here.set("idle").wait().unwrap();
    if polled.is_pending() {
        first.wait().unwrap();
    }
    let written = store.get("/web/1").unwrap();
    assert_eq!(written.text(), Some("idle"));
    wait_until("the key is renewed", || store.get("/web/1").unwrap().deadline() > written.deadline());
    assert_eq!(here.lost().wait_timeout(Duration::ZERO).unwrap(), None);
}

#[test]
#[ignore = "long"]
fn a_lease_lasts_while_its_key_is_written() {
    let cluster = Cluster::start(1).unwrap();
    cluster.slow_disk(0, Duration::from_millis(60));
    let lease = cluster.store(0).lease(TTL).wait().unwrap();
    lease.put("/name", "import").wait().unwrap();
    let began = now();
    while began.elapsed() < TTL * 3 / 2 {
        lease.put("/progress", began.elapsed().as_secs()).wait().unwrap();
    }
    assert!(cluster.store(0).get("/name").is_ok());
}

#[test]
#[ignore = "long"]
fn a_removed_member_learns_that_its_lock_has_ended() {
    let (_cluster, stores) = start_three();
    make_leader(&stores[0]);
    let lock = stores[1].lock("/lock").ttl(TTL).acquire().wait().unwrap();
    stores[0].cluster().unwrap().remove(stores[1].cluster().unwrap().member_id()).unwrap();
    let loss = lock.lost().wait_timeout(TIMEOUT).unwrap();
    assert_eq!(loss, Some(Loss::Closed));
    assert!(!lock.is_held());
    drop(lock);
    let next = stores[0].lock("/lock").acquire().wait_timeout(TIMEOUT).unwrap();
    assert!(next.is_some(), "the key of the removed member expires");
}

#[test]
#[ignore = "long"]
fn a_registered_key_returns_after_its_member_was_partitioned() {
    let (cluster, stores) = start_three();
    let here = register(&stores[0], "/web/1", "10.0.0.1:80", TTL);
    cluster.isolate(&[0]);
    wait_until("the key has expired", || stores[1].get_latest("/web/1").is_err());
    cluster.heal();
    wait_until("the key is back", || stores[1].get_latest("/web/1").is_ok());
    drop(here);
    wait_until("the key is deleted", || stores[1].get_latest("/web/1").is_err());
}

#[test]
#[ignore = "long"]
fn a_holder_without_a_quorum_learns_of_its_loss_before_the_next_one_holds_the_lock() {
    // The holder learns of its loss a tenth of the TTL early, which has to outlast a pause of a busy machine.
    const TTL: Duration = Duration::from_secs(10);
    let (cluster, stores) = start_three();
    let first = stores[0].lock("/lock").ttl(TTL).acquire().wait().unwrap();
    let next = stores[1].lock("/lock").ttl(TTL).acquire();
    let next = thread::spawn(move || next.wait().map(|lock| (lock, now())));
    wait_until("both contend", || stores[0].list("/lock").unwrap().len() == 2);

    cluster.isolate(&[0]);
    thread::sleep(TTL / 2);
    cluster.heal();
    wait_until("the lock is renewed", || first.remaining() > TTL / 2);
    assert!(first.is_held() && !next.is_finished(), "no lock is lost in half a TTL");

    cluster.isolate(&[0]);
    assert_eq!(first.lost().wait_timeout(TIMEOUT).unwrap(), Some(Loss::Expired));
    let lost_at = now();
    let (next, held_at) = next.join().unwrap().unwrap();
    assert!(lost_at < held_at, "the next one held it {:?} earlier", lost_at - held_at);
    assert!(!first.is_held() && next.token() > first.token());

    cluster.heal();
    wait_until("the member is back", || stores[0].get_latest("/").is_ok());
    let late = stores[0].txn().check_held(&first).set("/work", "old").commit();
    assert!(matches!(late, Err(Error::CompareFailed { .. })), "{late:?}");
    assert_eq!(first.lost().wait().unwrap(), Loss::Expired);
}

#[test]
#[ignore = "long"]
fn frozen_and_killed_holders_are_replaced_and_fenced() {
    let (cluster, stores) = start_three();
    let acquire = |member: usize| stores[member].lock("/lock").ttl(TTL).acquire().wait().unwrap();
    let write = |member: usize, lock: &Lock| {
        stores[member].txn().check_held(lock).set("/work", lock.token().get()).commit()
    };
    let mut held = acquire(0);
    write(0, &held).unwrap();
    for (holder, next, clocks_stop) in [(0, 1, false), (1, 0, true), (0, 1, false)] {
        cluster.freeze(holder, 2 * TTL, clocks_stop);
        let lock = acquire(next);
        assert!(lock.token() > held.token());
        write(next, &lock).unwrap();
        // The frozen member knows nothing of its loss until it resumes.
        assert_eq!(held.is_held(), clocks_stop, "without its clocks, it cannot know that the TTL has ended");
        wait_until("the member has caught up", || stores[holder].get_latest("/work").is_ok());
        let late = write(holder, &held);
        assert!(matches!(late, Err(Error::CompareFailed { .. })), "{late:?}");
        assert!(held.lost().wait_timeout(TIMEOUT).unwrap().is_some());
        assert_eq!(stores[2].get_latest("/work").unwrap().parse(), Some(lock.token().get()));
        held = lock;
    }

    // Dropping a lock of a killed member releases nothing.
    cluster.kill(1);
    let killed_at = now();
    let last = held.token();
    drop(held);
    assert!(acquire(0).token() > last);
    assert!(killed_at.elapsed() > TTL / 2, "the lock was released");
}

/// Lock and election that each contender wants to hold.
const CONTESTED: [&str; 2] = ["/lock", "/leader"];

/// Pause between two writes of a holder.
const PAUSE: Duration = Duration::from_millis(50);

/// Process that is a member of the cluster, is registered, and contends for all of [`CONTESTED`].
struct Contender(Process);

impl Contender {
    /// Starts member `n`. It sends each loss of a lock to `losses`.
    fn start(members: &MemberBuilders, n: usize, losses: &Sender<String>) -> Self {
        let mut process = members.spawn(n, "locks::frozen_and_killed_processes_are_replaced_and_fenced");
        let lines = BufReader::new(process.stderr.take().unwrap()).lines().map_while(Result::ok);
        let losses = losses.clone();
        thread::spawn(move || {
            for line in lines {
                match line.strip_prefix("lost ") {
                    Some(loss) => drop(losses.send(loss.to_owned())),
                    None => println!("{line}"),
                }
            }
        });
        Self(process)
    }

    fn signal(&self, signal: &str) {
        signal_process(&self.0, signal);
    }
}

/// Runs a contender until the test ends.
fn contend(name: &str, builder: &Builder) {
    let store = retry_while_locked(|| builder.clone().open()).unwrap();
    let cluster = store.cluster().unwrap();
    wait_until("all members have a vote", || cluster.bootstrap_waiting_for().is_empty());
    let _here = register(&store, format!("/web/{name}"), "here", TTL);
    thread::scope(|scope| {
        let store = &store;
        CONTESTED.iter().for_each(|key| drop(scope.spawn(move || hold(store, key, name))));
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        std::process::exit(0);
    });
}

/// Holds the lock at `key` until its loss, again and again.
fn hold(store: &Store, key: &str, name: &str) {
    loop {
        let call = match key {
            "/leader" => store.election(key).ttl(TTL).campaign(name),
            _ => store.lock(key).ttl(TTL).value(name).acquire(),
        };
        // A contender that was frozen has lost its position in the queue.
        let Ok(lock) = call.wait() else {
            thread::sleep(PAUSE);
            continue;
        };
        let work = format!("{} {name}", lock.token());
        let write = || store.txn().check_held(&lock).set(format!("/work{key}"), &work).commit();
        let loss = loop {
            drop(write());
            if let Some(loss) = lock.lost().wait_timeout(PAUSE).unwrap() {
                break loss;
            }
        };
        assert!(!lock.is_held());
        // The holder learns of the loss before its key expires.
        while !matches!(write(), Err(Error::CompareFailed { .. })) {
            thread::sleep(PAUSE);
        }
        eprintln!("lost {key} {work} {loss}");
    }
}

#[test]
#[ignore = "long"]
fn frozen_and_killed_processes_are_replaced_and_fenced() {
    if let Some((n, builder)) = spawned_member() {
        return contend(&format!("n{}", n + 1), &builder);
    }
    let members = MemberBuilders::new(3, |builder| builder);
    let (sender, losses) = channel();
    // This process is the first member, and only observes.
    let mut contenders = [1, 2].map(|n| Contender::start(&members, n, &sender));
    let store = members.open(0);
    let work = store.watch("/work").recursive().start().unwrap();
    let observer = thread::spawn(move || {
        let mut newest: BTreeMap<Key, (u64, String)> = BTreeMap::new();
        for event in work.iter() {
            let change = event.change().expect("no change is missed");
            let (token, name) = change.node.text().unwrap().split_once(' ').unwrap();
            let holder = (token.parse().unwrap(), name.to_owned());
            let before = newest.insert(change.key().clone(), holder.clone());
            let is_next = before.as_ref().is_none_or(|before| *before == holder || before.0 < holder.0);
            assert!(is_next, "{holder:?} wrote {} after {before:?}", change.key());
        }
        newest.len()
    });

    // The holder of the lock at `key`, once it has written with its token.
    let holder = |key: &str| {
        let holder = store.election(key).try_leader().unwrap()?;
        let written = store.get(format!("/work{key}")).ok()?;
        let work = format!("{} {}", holder.token, holder.value);
        (written.text() == Some(&work)).then_some((holder.value, work))
    };
    let is_registered = |name: &str| store.get(format!("/web/{name}")).is_ok();
    let mut told: Vec<String> = Vec::new();
    for (signal, key) in [("STOP", "/lock"), ("KILL", "/leader"), ("STOP", "/leader"), ("KILL", "/lock")] {
        wait_until("both contend, and all is held", || {
            let is_waiting = |key| store.list(key).is_ok_and(|queue| queue.len() == 2);
            ["n2", "n3"].into_iter().all(is_registered)
                && CONTESTED.into_iter().all(|key| is_waiting(key) && holder(key).is_some())
        });
        let (name, _) = holder(key).unwrap();
        let held = CONTESTED.into_iter().filter_map(|key| Some((key, holder(key)?)));
        let held = held.filter(|(_, (holder, _))| *holder == name);
        let lost: Vec<String> =
            held.map(|(key, (_, work))| format!("{key} {work} {}", Loss::Expired)).collect();
        let n = if name == "n2" { 1 } else { 2 };
        contenders[n - 1].signal(signal);
        wait_until("the other process holds all", || {
            let is_replaced = |key| holder(key).is_some_and(|(holder, _)| holder != name);
            !is_registered(&name) && CONTESTED.into_iter().all(is_replaced)
        });
        if signal == "STOP" {
            contenders[n - 1].signal("CONT");
            wait_until("each loss is told", || {
                told.extend(losses.try_iter());
                lost.iter().all(|loss| told.contains(loss))
            });
        } else {
            contenders[n - 1] = Contender::start(&members, n, &sender);
        }
    }
    wait_until("the last process is back", || ["n2", "n3"].into_iter().all(is_registered));
    drop(contenders);
    drop(store);
    assert_eq!(observer.join().unwrap(), CONTESTED.len());
    told.extend(losses.try_iter());
    let count = told.len();
    told.sort();
    told.dedup();
    assert_eq!(told.len(), count, "a loss was told twice: {told:?}");
}
