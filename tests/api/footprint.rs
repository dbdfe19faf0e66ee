//! What a small use of the store costs the application: files and threads. Times are measured in
//! `benches/store`.

#[cfg(target_os = "linux")]
use std::collections::BTreeMap;
#[cfg(target_os = "linux")]
use std::sync::Arc;
#[cfg(target_os = "linux")]
use std::sync::atomic::{AtomicUsize, Ordering};
#[cfg(target_os = "linux")]
use std::task::{Context, Waker};
use std::time::Duration;

use crossbeam_channel::unbounded;
use spinney::Store;
#[cfg(target_os = "linux")]
use spinney::locks::Schedule;

use crate::support::{directory, directory_bytes, retry_while_locked};
#[cfg(target_os = "linux")]
use crate::support::{in_own_process, store_threads, wait_until};

const LONG_TIMEOUT: Duration = Duration::from_secs(60);

/// Number of jobs, directories or subscriptions. It is far above the number of threads that they may have.
#[cfg(target_os = "linux")]
const MANY: usize = 50;

#[cfg(target_os = "linux")]
fn threads_called(name: &str) -> usize {
    store_threads().iter().filter(|(_, other)| other == name).count()
}

#[test]
fn a_store_with_one_key_takes_less_than_a_megabyte_and_grows_for_a_large_value() {
    let directory = directory();
    let open = || retry_while_locked(|| Store::open(directory.path())).unwrap();
    for _ in 0..3 {
        open().set("/a", "1").unwrap();
    }
    assert!(directory_bytes(directory.path()) < 1_000_000);

    let large = vec![7; 1 << 20];
    open().set("/large", &large).unwrap();
    assert!(open().get("/large").unwrap().value() == large);
}

#[cfg(target_os = "linux")]
#[test]
fn idle_async_jobs_share_one_timer_thread() {
    if !in_own_process() {
        return;
    }
    let store = Store::in_memory();
    let runs = Arc::new(AtomicUsize::new(0));
    let mut jobs = Vec::new();
    for number in 0..MANY {
        // The period is so long that no second one begins during the test.
        let job = store
            .job(format!("/jobs/{number}"), Schedule::every(Duration::from_secs(365 * 24 * 3600)))
            .unwrap();
        let runs = Arc::clone(&runs);
        jobs.push(Box::pin(job.run(async move |_| {
            runs.fetch_add(1, Ordering::Relaxed);
            Ok(())
        })));
    }

    wait_until("all jobs are idle, with one timer", || {
        for job in &mut jobs {
            assert!(job.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        }
        let is_released = |number| store.list(format!("/jobs/{number}")).is_ok_and(|keys| keys.is_empty());
        runs.load(Ordering::Relaxed) == MANY
            && (0..MANY).all(is_released)
            && threads_called("spinney-timer") == 1
    });
    drop(jobs);
    wait_until("the timer ends", || threads_called("spinney-timer") == 0);
}

#[cfg(target_os = "linux")]
#[test]
fn idle_settings_share_their_threads_and_slow_checks_delay_no_other_directory() {
    if !in_own_process() {
        return;
    }
    let store = Store::in_memory();
    let (entered, checking) = unbounded();
    let (proceed, allowed) = unbounded::<()>();
    let start = |number| {
        let (entered, allowed) = (entered.clone(), allowed.clone());
        let check = move |values: &BTreeMap<String, u32>| {
            if values.contains_key("slow") {
                entered.send(()).unwrap();
                let _ = allowed.recv();
            }
            Ok::<(), &str>(())
        };
        store.settings(format!("/tenants/{number}")).check(check).start().wait().unwrap()
    };
    let tenants: Vec<_> = (0..MANY).map(start).collect();
    // If the test fails, `proceed` is dropped before the settings, which would otherwise wait for their checks.
    let proceed = proceed;
    wait_until("few threads", || threads_called("spinney-watch") <= 2);

    // All directories but the first are blocked in their checks at the same time.
    for number in 1..MANY {
        store.set(format!("/tenants/{number}/slow"), 1).unwrap();
    }
    for _ in 1..MANY {
        checking.recv_timeout(LONG_TIMEOUT).unwrap();
    }
    store.set("/tenants/0/rate", 7).unwrap();
    wait_until("the first directory follows its edit", || tenants[0].load().get("rate") == Some(&7));
    assert!(tenants.iter().all(|tenant| !tenant.load().contains_key("slow")));

    drop(proceed);
    wait_until("the additional threads end", || threads_called("spinney-watch") <= 2);
    drop(tenants);
    wait_until("the last threads end", || threads_called("spinney-watch") == 0);
}

#[test]
fn subscriptions_that_come_and_go_get_each_event_once_and_in_order() {
    const WRITES: u64 = 200;

    let store = Store::in_memory();
    let subscribe = || {
        let (sender, received) = unbounded();
        let watch = store.watch("/a").since(1).buffer(2).start().unwrap();
        (watch.on_event(move |event| _ = sender.send(event.index().get())).unwrap(), received)
    };
    let lasting: Vec<_> = (0..8).map(|_| subscribe()).collect();
    for number in 0..WRITES {
        let (brief, received) = subscribe();
        store.set("/a", number).unwrap();
        drop(brief);
        // The callback was dropped with its subscription, or this iterator would never end.
        assert!(received.iter().is_sorted_by(|a, b| a + 1 == *b));
    }

    let last = store.index().get();
    for (_subscription, received) in lasting {
        for index in last + 1 - WRITES..=last {
            assert_eq!(received.recv_timeout(LONG_TIMEOUT), Ok(index));
        }
    }
}
