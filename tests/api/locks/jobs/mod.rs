//! Periodic jobs on a real store. Threads stand for the replicas of a service.

mod model;
mod planner;

use std::pin::pin;
use std::sync::{Arc, Barrier, mpsc};
use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

use spinney::locks::{Loss, Schedule};
use spinney::{Error, Store};

use super::{TIMEOUT, queue};
use crate::any_store;
use crate::support::jobs::{JobThread, LONG_TTL, YEARLY, completed_periods, may_have_timed_out};
use crate::support::{register, wait_until};

#[test]
fn bad_input_names_the_part_and_shows_a_valid_form() {
    for (text, part) in [
        ("every 0s", "from 1ms to 366d"),
        ("every 400d", "from 1ms to 366d"),
        ("every 10", "the unit"),
        ("daily at 24:00 UTC", "to 23:59"),
        ("daily at 2pm UTC", "HH:MM"),
        ("daily at 02:00 CET", "followed by UTC"),
        ("0 2 * * *", "not known"),
    ] {
        let message = text.parse::<Schedule>().unwrap_err().to_string();
        assert!(message.contains(part) && message.contains("`every 10m`"), "{message}");
    }

    let store = any_store();
    for schedule in
        [Schedule::every(Duration::ZERO), Schedule::every(Duration::MAX), Schedule::daily_at_utc(2, 60)]
    {
        assert!(matches!(store.job("/job", schedule), Err(Error::InvalidSetting { .. })));
    }
    store.set("/app/port", 80).unwrap();
    for key in ["/", "/app", "/app/port"] {
        assert!(matches!(store.job(key, YEARLY), Err(Error::InvalidLock { .. })), "{key}");
    }
    let hasty = JobThread::start(&store, YEARLY, Duration::ZERO, |_| Ok(()));
    assert!(matches!(hasty.join(), Err(Error::InvalidLock { .. })));
}

#[test]
fn replicas_complete_each_period_once_and_add_no_edits() {
    let store = any_store();
    let schedule = "every 20ms".parse().unwrap();
    let replicas = [(); 3].map(|()| JobThread::start(&store, schedule, LONG_TTL, |_| Ok(())));
    wait_until("five periods are complete", || completed_periods(&store).len() >= 5);
    assert!(store.edits("/job").wait().unwrap().is_empty());

    store.set("/job/note", "other keys do not stop a job that exists").unwrap();
    let count = completed_periods(&store).len();
    wait_until("the job continues", || completed_periods(&store).len() >= count + 5);

    store.close();
    for replica in replicas {
        replica.join().unwrap();
    }
}

#[test]
fn a_healthy_replica_takes_over_from_those_that_fail() {
    let store = any_store();
    let failing = JobThread::start(&store, YEARLY, LONG_TTL, |_| Err("no database".into()));
    let panicking = JobThread::start(&store, YEARLY, LONG_TTL, |_| panic!("a bug"));
    let writer = store.clone();
    let refused = JobThread::start(&store, YEARLY, LONG_TTL, move |run| {
        Ok(run.write_when_done(writer.txn().check("/missing").exists())?)
    });
    wait_until("the error is reported", || failing.has_reported("job /job has failed: no database"));
    wait_until("the panic is reported", || panicking.has_reported("it panicked: a bug"));
    wait_until("the refusal is reported", || refused.has_reported("/missing"));
    wait_until("it is called a failure", || refused.has_reported("has failed to commit"));
    assert!(completed_periods(&store).is_empty());

    JobThread::start(&store, YEARLY, LONG_TTL, |_| Ok(()));
    wait_until("the job is idle", || {
        completed_periods(&store).len() == 1 && queue(&store, "/job").is_empty()
    });
    store.close();
}

#[test]
fn a_runner_that_has_lost_its_lock_commits_nothing() {
    let store = any_store();
    let operator = store.clone();
    let replica = JobThread::start(&store, YEARLY, LONG_TTL, move |run| {
        operator.delete(run.lock().key())?;
        Ok(())
    });
    wait_until("the loss is reported", || replica.has_reported("was deleted"));
    assert!(completed_periods(&store).is_empty());
    store.close();
}

#[test]
fn a_corrupt_record_is_restored_and_an_earlier_time_runs_the_job_again() {
    let store = any_store();
    let before = store.set("/other", "").unwrap().index();
    let (sender, runs) = mpsc::channel();
    let replica = JobThread::start(&store, YEARLY, LONG_TTL, move |run| Ok(sender.send(run.period())?));
    let period = runs.recv_timeout(TIMEOUT).unwrap();
    let is_recorded = || store.get("/job/_done").is_ok_and(|node| node.text() == Some(&period.to_string()));
    wait_until("the period is recorded", is_recorded);

    assert!(store.revert("/job", before).wait().unwrap().is_empty());
    store.remove("/job").recursive().send().unwrap();
    wait_until("the deleted record is back", is_recorded);
    for text in ["yesterday", "2999-01-01T00:00:00Z"] {
        store.set("/job/_done", text).unwrap();
        wait_until("the record is corrected", is_recorded);
    }
    assert!(replica.has_reported("has reset /job/_done"));
    assert!(runs.try_recv().is_err());

    store.set("/job/_done", "2000-01-01T00:00:00Z").unwrap();
    assert_eq!(runs.recv_timeout(TIMEOUT), Ok(period));
    store.close();
}

#[test]
fn a_job_fails_on_a_store_that_can_never_write() {
    let directory = crate::support::directory();
    drop(crate::support::small_builder().dir(directory.path()).open().unwrap());
    let store = crate::support::retry_while_locked(|| Store::open_read_only(directory.path())).unwrap();
    let error = JobThread::start(&store, YEARLY, LONG_TTL, |_| Ok(())).join().unwrap_err();
    assert!(matches!(error.root_cause(), Error::ReadOnly { .. }), "{error}");
}

#[test]
fn a_closing_store_releases_the_lock_only_when_the_work_has_returned() {
    let endings: [fn(&Store); 2] = [Store::close, |store| store.shutdown().wait().unwrap()];
    for end in endings {
        let store = Store::in_memory();
        let reader = store.clone();
        let (sender, reports) = mpsc::channel();
        let replica = JobThread::start(&store, YEARLY, LONG_TTL, move |run| {
            let closing = reader.clone();
            let closer = thread::spawn(move || may_have_timed_out(|| end(&closing)));
            let loss = run.lock().lost().wait()?;
            // This fails if the store has given up waiting. The lock must be there in that case, too.
            drop(reader.set("/last", "a release would be applied before this write"));
            Ok(sender.send((closer, loss, queue(&reader, "/job").len()))?)
        });

        let (closer, loss, holders) = reports.recv_timeout(TIMEOUT).unwrap();
        assert_eq!((loss, holders), (Loss::Closed, 1));
        let has_stalled = closer.join().unwrap();
        assert!(has_stalled || queue(&store, "/job").is_empty());
        assert!(completed_periods(&store).is_empty(), "work that was told to stop may be incomplete");
        replica.join().unwrap();
    }
}

/// Retries `attempt` until it returns false. A stall delays some attempts, but a futile wait delays them all.
fn assert_no_timeout(attempt: impl Fn() -> bool) {
    assert!((0..10).any(|_| !attempt()), "the store waits for work that cannot end");
}

#[test]
fn jobs_that_close_their_store_wait_neither_for_themselves_nor_for_each_other() {
    assert_no_timeout(|| {
        let store = Store::in_memory();
        let barrier = Arc::new(Barrier::new(2));
        let (sender, reports) = mpsc::channel();
        for key in ["/one", "/two"] {
            let job = store.job(key, YEARLY).unwrap().ttl(LONG_TTL).on_error(|_| {});
            let (store, barrier, sender) = (store.clone(), Arc::clone(&barrier), sender.clone());
            thread::spawn(move || {
                job.run_blocking(|_| {
                    barrier.wait();
                    Ok(sender.send((may_have_timed_out(|| store.close()), queue(&store, key).len()))?)
                })
            });
        }

        let reports = [(); 2].map(|()| reports.recv_timeout(TIMEOUT).unwrap());
        assert_eq!(reports.map(|(_, holders)| holders), [1, 1], "work that continues keeps its lock");
        reports.iter().any(|(has_timed_out, _)| *has_timed_out)
    });
}

/// Polls an async job on this thread until its work has begun. Then calls `end` with a function that polls the job
/// again, and returns true when it has ended.
fn during_async_work(end: impl FnOnce(&Store, &mut dyn FnMut() -> bool) -> bool) -> bool {
    let store = Store::in_memory();
    let (sender, runs) = mpsc::channel();
    let mut job = pin!(store.job("/job", YEARLY).unwrap().ttl(LONG_TTL).run(async move |_| {
        sender.send(()).unwrap();
        std::future::pending().await
    }));
    let mut poll = || job.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
    wait_until("the work begins", || !poll() && runs.try_recv().is_ok());
    end(&store, &mut poll)
}

#[test]
fn close_does_not_block_the_thread_that_polls_a_job() {
    assert_no_timeout(|| {
        during_async_work(|store, poll| {
            let has_timed_out = may_have_timed_out(|| store.close());
            assert_eq!(queue(store, "/job").len(), 1, "work that is not dropped yet keeps its lock");
            wait_until("the job ends", poll);
            has_timed_out
        })
    });
}

#[test]
fn a_shutdown_releases_the_lock_of_async_work() {
    assert_no_timeout(|| {
        during_async_work(|store, poll| {
            let closing = store.clone();
            let closer = thread::spawn(move || may_have_timed_out(|| closing.shutdown().wait().unwrap()));
            wait_until("the job ends", poll);
            let has_stalled = closer.join().unwrap();
            assert!(has_stalled || queue(store, "/job").is_empty());
            has_stalled
        })
    });
}

#[test]
#[ignore = "long"]
fn a_shutdown_leaves_the_lock_to_expire_if_the_work_does_not_return() {
    let store = Store::in_memory();
    let _here = register(&store, "/here", "", LONG_TTL);
    let closing = store.clone();
    JobThread::start(&store, YEARLY, LONG_TTL, move |_| Ok(closing.shutdown().wait()?)).join().unwrap();
    assert_eq!(queue(&store, "/job").len(), 1);
    assert!(store.get("/here").is_err());
}

/// The feature `http` provides tokio.
#[cfg(feature = "http")]
#[test]
fn a_spawned_job_cancels_its_work_when_the_lock_is_lost_or_the_store_closes() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
    let store = any_store();
    let (sender, runs) = mpsc::channel();
    let job = store.job("/job", YEARLY).unwrap().ttl(LONG_TTL).on_error(|_| {});

    // The work borrows from the task around it, which must not keep that task from being spawned.
    let reader = store.clone();
    let task = runtime.spawn(async move {
        job.run(async |run| {
            reader.latest().await?;
            let (_alive, dropped) = mpsc::channel::<()>();
            sender.send((run.lock().key().clone(), dropped)).unwrap();
            std::future::pending().await
        })
        .await
    });

    let (key, dropped) = runs.recv_timeout(TIMEOUT).unwrap();
    store.delete(key).unwrap();
    assert_eq!(dropped.recv_timeout(TIMEOUT), Err(mpsc::RecvTimeoutError::Disconnected));

    runs.recv_timeout(TIMEOUT).expect("the period is tried again");
    store.close();
    wait_until("the job ends", || task.is_finished());
    runtime.block_on(task).unwrap().unwrap();
}
