//! Periodic jobs on the members and mirrors of a real cluster.

use std::sync::mpsc;
use std::time::Duration;

use spinney::testing::Cluster;

use crate::support::jobs::{JobThread, LONG_TTL, YEARLY, completed_periods, may_have_timed_out};
use crate::support::{wait_until, with_quick_sizes};

/// A TTL that is just long enough for a mirror.
const SHORT_TTL: Duration = Duration::from_secs(5);

#[test]
fn a_mirror_follows_the_clock_of_a_cluster_that_nobody_else_writes_to() {
    let cluster = Cluster::start_with(1, with_quick_sizes).unwrap();
    cluster.set_clock_ahead(0, Duration::from_secs(5 * 3600));
    let member = cluster.restart(0, false).unwrap();
    let started = member.set("/started", "").unwrap().time;

    let mirror = cluster.mirror().unwrap();
    let replica = JobThread::start(&mirror.store(), "every 100ms".parse().unwrap(), LONG_TTL, |_| Ok(()));
    wait_until("three periods are complete", || completed_periods(&member).len() >= 3);
    assert!(completed_periods(&member)[0] > started.get() - 3_600_000, "the mirror has used its own clock");

    mirror.store().close();
    replica.join().unwrap();
}

#[test]
fn the_next_run_begins_only_after_the_work_of_a_replica_that_shuts_down() {
    let cluster = Cluster::start_with(1, with_quick_sizes).unwrap();
    let mirror = cluster.mirror().unwrap();
    let (sender, events) = mpsc::channel();
    let reporter = sender.clone();
    let leaving = JobThread::start(&mirror.store(), YEARLY, LONG_TTL, move |run| {
        reporter.send("first begins")?;
        run.lock().lost().wait()?;
        // This stands for the rest of a step.
        std::thread::sleep(Duration::from_millis(200));
        reporter.send("first ends")?;
        Err("another replica takes over".into())
    });
    assert_eq!(events.recv_timeout(LONG_TTL), Ok("first begins"));

    let member = cluster.store(0);
    let first_lock = member.list("/job").unwrap()[0].key().clone();
    let next = JobThread::start(&member, YEARLY, LONG_TTL, move |_| Ok(sender.send("second begins")?));
    let has_stalled = may_have_timed_out(|| mirror.store().shutdown().wait().unwrap());
    leaving.join().unwrap();
    if has_stalled {
        // This stands for the expiry of the lock, if it was left behind.
        drop(member.delete(first_lock));
    }
    wait_until("the period is complete", || completed_periods(&member).len() == 1);
    assert_eq!(events.try_iter().collect::<Vec<_>>(), ["first ends", "second begins"]);

    member.close();
    next.join().unwrap();
}

#[test]
#[ignore = "long"]
fn a_mirror_takes_over_when_the_leader_dies_during_its_run() {
    let cluster = Cluster::start_with(3, with_quick_sizes).unwrap();
    let leader = cluster.leader().unwrap_or_default();
    let mirror = cluster.mirror().unwrap();
    let (sender, runs) = mpsc::channel();
    let doomed = JobThread::start(&cluster.store(leader), YEARLY, SHORT_TTL, move |run| {
        sender.send(run.period())?;
        run.lock().lost().wait()?;
        Ok(())
    });
    let period = runs.recv_timeout(LONG_TTL).unwrap();

    let successor = JobThread::start(&mirror.store(), YEARLY, 3 * SHORT_TTL, |_| Ok(()));
    cluster.kill(leader);
    wait_until("the period is complete", || completed_periods(&mirror.store()) == [period.get()]);

    // A killed member counts either as closed or as failed, but its job must end.
    drop(doomed.join());
    mirror.store().close();
    successor.join().unwrap();
}

#[test]
#[ignore = "long"]
fn members_and_mirrors_continue_after_an_outage() {
    let cluster = Cluster::start_with(3, with_quick_sizes).unwrap();
    let mirror = cluster.mirror().unwrap();
    let stores = [mirror.store(), cluster.store(0), cluster.store(1)];
    let schedule = "every 100ms".parse().unwrap();
    let replicas = stores.each_ref().map(|store| JobThread::start(store, schedule, SHORT_TTL, |_| Ok(())));
    wait_until("the job runs", || completed_periods(&stores[1]).len() >= 3);

    cluster.kill(2);
    cluster.isolate(&[0]);
    wait_until("all report the outage", || replicas.iter().all(|replica| replica.has_reported("is waiting")));
    let count = completed_periods(&stores[1]).len();
    cluster.heal();
    wait_until("the job runs again", || completed_periods(&stores[1]).len() >= count + 5);

    for (store, replica) in stores.iter().zip(replicas) {
        store.close();
        replica.join().unwrap();
    }
}
