//! Arithmetic of timestamps, and the clock that a test can advance.

use std::time::Duration;

use spinney::Timestamp;

#[test]
fn durations_are_added_and_subtracted_with_saturation() {
    let second = Duration::from_secs(1);
    let mut time = Timestamp::new(5_000);
    assert_eq!(time + second, Timestamp::new(6_000));
    assert_eq!(time - second, Timestamp::new(4_000));
    assert_eq!(time + Duration::MAX, Timestamp::new(u64::MAX));
    assert_eq!(time - Duration::MAX, Timestamp::new(0));
    assert_eq!((time + second) - time, second);
    assert_eq!(time - (time + second), Duration::ZERO);

    time += 3 * second;
    time -= second;
    assert_eq!(time, Timestamp::new(7_000));
}

#[cfg(feature = "testing")]
mod advancing {
    use std::assert_matches;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::mpsc::{Receiver, channel};
    use std::thread::{self, JoinHandle};
    use std::time::Duration;

    use spinney::locks::Schedule;
    use spinney::testing::{Cluster, advance_time};
    use spinney::{Action, Error, Event, Store, Timestamp};

    use crate::support::{directory, v3, wait_until};

    const HOUR: Duration = Duration::from_hours(1);
    const DAY: Duration = Duration::from_hours(24);
    const YEAR: Duration = Duration::from_hours(365 * 24);

    /// Shorter than a job's longest sleep, so a job that has missed a jump fails the test.
    const RUN_TIMEOUT: Duration = Duration::from_secs(25);

    #[test]
    fn keys_are_gone_and_their_events_published_when_the_call_returns() {
        let store = Store::in_memory();
        for (key, hours) in [("/c", 3), ("/a", 1), ("/stays", 5), ("/b", 2)] {
            store.put(key).value("").ttl(hours * HOUR).send().unwrap();
        }
        let watch = store.watch("/").recursive().start().unwrap();

        let before = store.now();
        advance_time(&store, 3 * HOUR).unwrap();
        assert!(store.now() >= before + 3 * HOUR);
        for key in ["/a", "/b", "/c"] {
            let Ok(Event::Change(change)) = watch.try_recv() else { panic!("{key} has no event") };
            assert_eq!((change.action, change.key().as_str()), (Action::Expire, key));
            let deadline = change.prev_node.as_ref().unwrap().deadline().unwrap();
            assert!((deadline..deadline + HOUR).contains(&change.time), "{change:?}");
            assert!(store.get(key).is_err());
        }
        assert!(watch.try_recv().is_err());
        assert!(store.get("/stays").unwrap().ttl_at(store.now()).unwrap() <= 2 * HOUR);

        assert!(store.set("/later", "").unwrap().time >= before + 3 * HOUR);
        assert_eq!(store.status().warnings, Vec::<String>::new());
    }

    #[test]
    fn the_time_keeps_running_after_a_jump() {
        let store = Store::in_memory();
        store.put("/a").value("").ttl(HOUR).send().unwrap();
        advance_time(&store, HOUR - Duration::from_millis(100)).unwrap();
        wait_until("the old key expires", || store.get("/a").is_err());

        store.put("/b").value("").ttl(Duration::from_millis(10)).send().unwrap();
        wait_until("a new key expires", || store.get("/b").is_err());
    }

    #[test]
    fn a_key_expires_even_if_the_application_has_renewed_it() {
        let store = Store::in_memory();
        for key in ["/refreshed", "/updated", "/rewritten"] {
            store.put(key).value("x").ttl(HOUR).send().unwrap();
        }
        store.put("/refreshed").refresh().ttl(HOUR).send().unwrap();
        store.put("/updated").refresh().if_exists().ttl(HOUR).send().unwrap();
        store.put("/rewritten").value("x").if_exists().ttl(HOUR).send().unwrap();

        // This key was held once, but belongs to the application now.
        let lease = store.lease(HOUR).wait().unwrap();
        lease.put("/taken", "x").wait().unwrap();
        store.put("/taken").value("y").ttl(HOUR).send().unwrap();

        advance_time(&store, HOUR).unwrap();
        assert_eq!(store.list("/").unwrap().len(), 0);
    }

    #[test]
    fn a_v3_lease_expires_without_a_grace_period() {
        let store = v3::open(Store::builder());
        v3::run(&store, v3::grant(1));
        v3::write(&store, v3::put_with_lease("/a", "1", 1));

        advance_time(&store, Duration::from_secs(v3::LONG_TTL_SECONDS / 5 * 4)).unwrap();
        assert!(store.get("/a").is_ok());
        advance_time(&store, Duration::from_secs(v3::LONG_TTL_SECONDS / 5)).unwrap();
        assert!(store.get("/a").is_err());
    }

    #[test]
    fn living_holders_lose_nothing() {
        let store = Store::in_memory();
        // Enough locks come and go that the store has to forget some.
        let locks: Vec<_> = (0..300)
            .map(|number| store.lock(format!("/locks/{number}")).ttl(HOUR).acquire().wait().unwrap())
            .step_by(3)
            .collect();
        let leader = store.election("/leader").ttl(HOUR).campaign("me").wait().unwrap();
        let registration = store.announce("/services/a", "here", HOUR).unwrap();
        let lease = store.lease(HOUR).wait().unwrap();
        lease.put("/leased", "1").wait().unwrap();
        let queue = store.queue::<u32>("/queue").unwrap().with_claim_ttl(HOUR);
        queue.push(&1).wait().unwrap();
        let claim = queue.claim().wait().unwrap();
        wait_until("the service is registered", || registration.problem().is_none());
        let watch = store.watch("/services").recursive().start().unwrap();

        for jump in [Duration::ZERO, HOUR, YEAR, 100 * YEAR] {
            advance_time(&store, jump).unwrap();
            for lock in locks.iter().chain([&leader, claim.lock()]) {
                store.txn().check_held(lock).set("/done", "").commit().unwrap();
            }
            assert_eq!(registration.problem(), None);
            assert!(watch.try_recv().is_err());
            assert!(store.get("/leased").unwrap().ttl_at(store.now()).unwrap() < 2 * HOUR);
            lease.put("/leased", "2").wait().unwrap();
        }

        lease.revoke().wait().unwrap();
        assert!(store.get("/leased").is_err());
        leader.release().wait().unwrap();
        assert!(store.lock("/leader").try_acquire().wait().unwrap().is_some());
    }

    #[test]
    fn locks_change_hands_while_the_time_jumps() {
        let store = Store::in_memory();
        let is_done = AtomicBool::new(false);
        let take_turns = || {
            for _ in 0..100 {
                let lock = store.lock("/lock").ttl(HOUR).acquire().wait().unwrap();
                store.txn().check_held(&lock).set("/done", "").commit().unwrap();
                lock.release().wait().unwrap();
            }
        };
        thread::scope(|scope| {
            scope.spawn(|| {
                for _ in (0..100_000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    advance_time(&store, DAY).unwrap();
                    thread::yield_now();
                }
            });
            let other = scope.spawn(take_turns);
            take_turns();
            other.join().unwrap();
            is_done.store(true, Ordering::Relaxed);
        });
    }

    #[test]
    #[ignore = "long"]
    fn a_holder_goes_on_renewing_after_a_jump() {
        let store = Store::in_memory();
        let lock = store.lock("/lock").acquire().wait().unwrap();
        advance_time(&store, YEAR).unwrap();
        let deadline = || store.get(lock.key()).unwrap().deadline();
        let extended = deadline();
        wait_until("the lock is renewed", || deadline() > extended);
        assert!(lock.is_held());
    }

    /// Starts a job whose first `failures` runs fail. Returns the period of each run.
    fn start_job(
        store: &Store,
        schedule: Schedule,
        mut failures: u32,
    ) -> (Receiver<Timestamp>, JoinHandle<()>) {
        let job = store.job("/job", schedule).unwrap().ttl(HOUR).on_error(|_| {});
        let (ran, runs) = channel();
        let thread = thread::spawn(move || {
            let result = job.run_blocking(|run| {
                ran.send(run.period())?;
                failures = match failures.checked_sub(1) {
                    Some(left) => left,
                    None => return Ok(()),
                };
                Err("planned".into())
            });
            result.unwrap();
        });
        (runs, thread)
    }

    /// Returns a store whose time is noon, far from the start of a day.
    fn store_at_noon() -> (Store, Timestamp) {
        let store = Store::in_memory();
        let now = store.now();
        let midnight = now + DAY - Duration::from_millis(now.get() % 86_400_000);
        advance_time(&store, midnight + 12 * HOUR - now).unwrap();
        (store, midnight)
    }

    #[test]
    fn a_job_runs_once_for_each_jump_into_a_new_period() {
        let (store, mut period) = store_at_noon();
        // The first jump may come before the thread has started.
        let (runs, thread) = start_job(&store, Schedule::daily_at_utc(0, 0), 0);
        for jump in [DAY; 30].into_iter().chain([YEAR, 20 * YEAR]) {
            advance_time(&store, jump).unwrap();
            period += jump;
            assert_eq!(runs.recv_timeout(RUN_TIMEOUT), Ok(period));
        }

        store.close();
        thread.join().unwrap();
        assert!(runs.try_recv().is_err());
    }

    #[test]
    fn a_jump_ends_the_backoff_of_a_failed_job() {
        let (store, period) = store_at_noon();
        // In real time, these failures would take more than ten minutes.
        let (runs, thread) = start_job(&store, Schedule::every(DAY), 10);
        for _ in 0..10 {
            assert_eq!(runs.recv_timeout(RUN_TIMEOUT), Ok(period));
            // The backoff has begun when the lock is released.
            drop(store.lock("/job").ttl(HOUR).acquire().wait().unwrap());
            advance_time(&store, Duration::from_mins(5)).unwrap();
        }
        assert_eq!(runs.recv_timeout(RUN_TIMEOUT), Ok(period));

        store.close();
        thread.join().unwrap();
    }

    #[cfg(all(feature = "connect", feature = "http"))]
    #[test]
    fn a_mirror_is_refused_and_keeps_its_lock_when_its_server_advances() {
        let store = Store::in_memory();
        let mirror = crate::on_mirror::mirror_for_this_test(store.clone());
        assert_refused(&mirror, DAY, "mirror");

        let lock = mirror.lock("/lock").ttl(HOUR).acquire().wait().unwrap();
        advance_time(&store, YEAR).unwrap();
        assert!(store.get(lock.key()).is_ok());
        assert!(lock.is_held());
        // The mirror has not learned the new time yet.
        mirror.txn().check_held(&lock).set("/done", "").commit().unwrap();
    }

    #[track_caller]
    fn assert_refused(store: &Store, jump: Duration, text: &str) {
        let before = store.now();
        assert_matches!(advance_time(store, jump), Err(Error::InvalidRequest { reason }) if reason.contains(text));
        assert!(store.now() < before + HOUR);
    }

    #[test]
    fn only_an_open_standalone_store_in_memory_can_be_advanced() {
        let directory = directory();
        let on_disk = Store::open(directory.path()).unwrap();
        on_disk.put("/a").value("").ttl(HOUR).send().unwrap();
        assert_refused(&on_disk, DAY, "on disk");
        on_disk.close();

        let read_only = Store::open_read_only(directory.path()).unwrap();
        assert_refused(&read_only, DAY, "read-only");
        assert!(read_only.get("/a").is_ok());

        assert_refused(&Cluster::start(1).unwrap().store(0), DAY, "member of a cluster");

        let store = Store::in_memory();
        assert_refused(&store, Duration::MAX, "1,000 years");
        advance_time(&store, 600 * YEAR).unwrap();
        assert_refused(&store, 600 * YEAR, "1,000 years");
        store.close();
        assert_matches!(advance_time(&store, DAY), Err(Error::Closed));
    }
}
