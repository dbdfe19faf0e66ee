//! [`Application`]: what the threads, tasks and callbacks share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use spinney::locks::Schedule;
use spinney::settings::{Guard, Live};
use spinney::{Store, Subscription, WeakStore};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use super::ledger::{Ledger, Numbers};

pub(super) struct Application {
    pub(super) store: WeakStore,
    /// `None` once the application has dropped its handles. Only the calls in progress then keep the store open.
    pub(super) settings: Mutex<Option<Live<Numbers>>>,
    pub(super) ledger: Ledger,
    /// Stands for state of the application that its edits read.
    pub(super) state: Arc<Mutex<()>>,
    calls: Arc<Mutex<CallLog>>,
    /// The content of the store, according to its events.
    watched: Arc<Mutex<Numbers>>,
    subscription: Subscription,
    _guard: Guard,
}

#[derive(Default)]
struct CallLog {
    begun: u64,
    in_progress: BTreeMap<u64, String>,
    /// The store catches the panics of callbacks, so they would not fail the test.
    has_panicked: bool,
}

/// Lists a call as in progress until it is dropped.
pub(super) struct CallInProgress {
    calls: Arc<Mutex<CallLog>>,
    number: u64,
}

impl Drop for CallInProgress {
    fn drop(&mut self) {
        let mut calls = self.calls.lock();
        calls.in_progress.remove(&self.number);
        calls.has_panicked |= thread::panicking();
    }
}

impl Application {
    pub(super) fn start(store: &Store) -> Arc<Self> {
        let weak = store.downgrade();
        let slow_check = move |_: Option<&_>| {
            let _perhaps_the_last_handle = weak.upgrade();
            thread::sleep(Duration::from_micros(500));
            Ok(())
        };

        let watched = Arc::new(Mutex::new(Numbers::new()));
        let content = Arc::clone(&watched);
        let subscription =
            store.watch("/").recursive().buffer(10_000).start().unwrap().on_event(move |event| {
                if let Some(change) = event.change()
                    && let Some(number) = change.node.parse()
                {
                    content.lock().insert(change.key().to_string(), number);
                }
            });

        Arc::new(Self {
            store: store.downgrade(),
            settings: Mutex::new(Some(store.settings("/app").start().wait().unwrap())),
            ledger: Ledger::default(),
            state: Arc::default(),
            calls: Arc::default(),
            watched,
            subscription: subscription.unwrap(),
            _guard: store.guard("/guarded", slow_check).wait().unwrap(),
        })
    }

    /// Starts the tasks that run until the store closes.
    pub(super) fn start_background_tasks(&self, store: &Store, runtime: &Runtime) -> Vec<JoinHandle<()>> {
        let mut updates = self.settings.lock().as_ref().unwrap().updates();
        let mut entries = store.watch_entries::<u64>("/app").unwrap();
        let mut leaders = store.election("/leader").leaders().unwrap();
        let job = store.job("/job", Schedule::every(Duration::from_secs(60))).unwrap().on_error(|_| {});
        vec![
            runtime.spawn(async move {
                let mut last = None;
                while let Some(settings) = updates.recv_async().await {
                    let count = settings.get("count").copied();
                    assert!(count >= last, "the settings have gone back");
                    last = count;
                }
            }),
            runtime.spawn(async move { while entries.recv_async().await.is_some() {} }),
            runtime.spawn(async move { while leaders.recv_async().await.is_some() {} }),
            runtime.spawn(async move { job.run(async |_| Ok(())).await.unwrap() }),
        ]
    }

    pub(super) fn begin_call(&self, call: impl std::fmt::Debug) -> CallInProgress {
        let mut calls = self.calls.lock();
        calls.begun += 1;
        let number = calls.begun;
        calls.in_progress.insert(number, format!("{call:?}"));
        CallInProgress { calls: Arc::clone(&self.calls), number }
    }

    pub(super) fn calls_begun(&self) -> u64 {
        self.calls.lock().begun
    }

    pub(super) fn calls_in_progress(&self) -> Vec<String> {
        self.calls.lock().in_progress.values().cloned().collect()
    }

    pub(super) fn has_panicked(&self) -> bool {
        self.calls.lock().has_panicked
    }

    pub(super) fn has_watch_ended(&self) -> bool {
        self.subscription.is_finished()
    }

    pub(super) fn watched_content(&self) -> Numbers {
        self.watched.lock().clone()
    }
}
