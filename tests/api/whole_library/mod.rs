//! One application that uses the whole library at once, and closes its store in the middle.
//!
//! A seed chooses the kind of store, the [calls](calls) that threads, tasks and callbacks make, and when and how the
//! store closes. Each run checks that:
//!
//! - no call hangs;
//! - counters add up, writes keep their order, and submitted writes complete: see [`ledger`];
//! - the directory reopens with those writes;
//! - no thread is left.
//!
//! The system schedules the threads, so a seed may need many runs to fail again.

mod application;
mod calls;
mod deployment;
mod ledger;

use std::sync::Arc;
use std::thread;

use spinney::{Error, Store};

use crate::support::{Random, becomes_true, in_own_process, quick_and_long, seeds, wait_until};
use application::Application;
use deployment::{Deployment, StoreKind};

const THREADS: usize = 3;
const TASKS: usize = 3;

/// The store closes after at most this many calls. Short runs spend more of their time on closing.
const CALLS_MAX: u64 = 120;

/// How the application closes its store.
#[derive(Clone, Copy, Debug)]
enum Ending {
    Shutdown,
    /// Any thread, task or callback may hold the last handle.
    Drop,
    /// `close` in `on_done`, beside a shutdown.
    InCallback,
    /// `close` in `on_event`, beside a shutdown.
    InSubscription,
    /// `close` in the check of a guard, beside a shutdown.
    InCheck,
}

impl Ending {
    const ALL: [Self; 5] =
        [Self::Shutdown, Self::Drop, Self::InCallback, Self::InSubscription, Self::InCheck];

    fn close(self, store: Store, kind: StoreKind) {
        let closing = store.clone();
        let quit = || store.put("/quit").value(1).submit();
        let mut _subscription = None;
        let mut _guard = None;
        match self {
            Self::Shutdown => {}
            Self::Drop => return,
            Self::InCallback => quit().on_done(move |_| closing.close()),
            Self::InSubscription => {
                let watch = store.watch("/").recursive().start().unwrap();
                _subscription = Some(watch.on_event(move |_| closing.close()).unwrap());
                let _ = quit().wait();
            }
            Self::InCheck => {
                let check = move |_: Option<&_>| {
                    closing.close();
                    Ok(())
                };
                _guard = Some(store.guard("/quit", check).wait().unwrap());
                drop(quit());
            }
        }
        let Err(error) = store.shutdown().wait() else { return };
        let may_lose_writes = match error.root_cause() {
            // A check that closes the store cannot wait for the writes behind it.
            Error::Closed => matches!(self, Self::InCheck),
            // The small queue of the server refuses writes that the mirror has accepted.
            Error::Busy => matches!(kind, StoreKind::Mirror),
            _ => false,
        };
        assert!(may_lose_writes && matches!(error, Error::Unavailable { .. }), "{error:?}");
    }
}

fn run(seed: u64) {
    let mut random = Random::new(seed);
    // Any 20 seeds in a row have all combinations.
    let kind = StoreKind::ALL[(seed % 4) as usize];
    let ending = Ending::ALL[(seed % 5) as usize];
    eprintln!("SPINNEY_SEED={seed} SPINNEY_SEEDS=1: {kind:?}, {ending:?}");

    let (deployment, store) = Deployment::start(kind);
    let application = Application::start(&store);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_time().build().unwrap();

    let mut threads = Vec::new();
    let mut tasks = application.start_background_tasks(&store, &runtime);
    for _ in 0..THREADS {
        let application = Arc::clone(&application);
        let random = Random::new(random.next_u64());
        threads.push(thread::spawn(move || calls::run_thread(&application, random)));
    }
    for _ in 0..TASKS {
        tasks.push(runtime.spawn(calls::run_task(Arc::clone(&application), Random::new(random.next_u64()))));
    }

    let calls = random.below(CALLS_MAX);
    wait_or_exit(&application, || application.calls_begun() > calls);
    application.ledger.begin_closing();
    if let Ending::Drop = ending {
        // Like all handles, the settings and the handles of the tasks keep the store open.
        *application.settings.lock() = None;
        tasks.iter().for_each(|task| task.abort());
    }
    threads.push(thread::spawn(move || ending.close(store, kind)));
    wait_or_exit(&application, || threads.iter().all(|thread| thread.is_finished()));
    wait_or_exit(&application, || tasks.iter().all(|task| task.is_finished()));
    wait_or_exit(&application, || application.calls_in_progress().is_empty());
    deployment.drop_handles();
    wait_or_exit(&application, || application.ledger.has_all_results());

    threads.into_iter().for_each(|thread| thread.join().unwrap());
    for task in tasks {
        assert!(!runtime.block_on(task).is_err_and(|error| error.is_panic()));
    }
    assert!(!application.has_panicked());
    application.ledger.check_writes(kind.close_timeout());
    wait_until("the watch ends", || application.has_watch_ended());
    application.ledger.check_content(&deployment.reopen().unwrap_or_else(|| application.watched_content()));
}

/// Ends the process if `is_done` stays false. A panic would drop the runtime and the store, which would hang too.
fn wait_or_exit(application: &Application, is_done: impl FnMut() -> bool) {
    if !becomes_true(is_done) {
        eprintln!(
            "the application hangs, with these calls in progress: {:?}",
            application.calls_in_progress()
        );
        std::process::exit(1);
    }
}

fn nothing_hangs_and_no_result_is_wrong(default_seeds: u64) {
    if !in_own_process() {
        return;
    }
    for seed in seeds(0..default_seeds) {
        run(seed);

        #[cfg(target_os = "linux")]
        {
            use crate::support::store_threads;
            assert!(becomes_true(|| store_threads().is_empty()), "threads are left: {:?}", store_threads());
        }
    }
}

quick_and_long!(nothing_hangs_and_no_result_is_wrong, 8, 60);
