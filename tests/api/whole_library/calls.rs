//! The calls that the application makes, and the threads, tasks and callbacks that make them.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use spinney::{Error, Store};

use super::application::Application;
use super::ledger::{GUARDED_KEY, Numbers};
use crate::support::Random;

/// No expiry may hide a hang.
const TTL: Duration = Duration::from_secs(600);

/// The keys of the submitted writes. The first makes updates lose their races.
const KEYS: [&str; 4] = ["/app/rival", "/plain/a", "/plain/b", GUARDED_KEY];

/// More writes than the queue holds.
const BURST_WRITES: usize = 70;

/// Each thread and task makes this many more calls once the store is about to close.
const LATE_CALLS: usize = 2;

#[derive(Clone, Copy, Debug)]
enum Call {
    Submit {
        writes: usize,
    },
    Update,
    /// An update that loses all races, until it makes the other writers wait.
    ContendedUpdate,
    UpdateTable,
    WaitUntilApplied,
    IncrementUnderLock,
    Campaign,
    Register,
    Lease,
    StartSettings,
    Read,
    Snapshot,
}

impl Call {
    fn choose(random: &mut Random) -> Self {
        match random.below(26) {
            0..6 => Self::Submit { writes: 3 },
            6 => Self::Submit { writes: BURST_WRITES },
            7..10 => Self::Update,
            10..12 => Self::ContendedUpdate,
            12..14 => Self::WaitUntilApplied,
            14..17 => Self::IncrementUnderLock,
            17 => Self::Campaign,
            18 => Self::Register,
            19 => Self::Lease,
            20 => Self::StartSettings,
            21 => Self::Read,
            22..24 => Self::UpdateTable,
            _ => Self::Snapshot,
        }
    }

    async fn run(self, application: &Application, store: &Store, random: &mut Random) -> Result<(), Error> {
        let ledger = &application.ledger;
        let settings = || application.settings.lock().clone().ok_or(Error::Closed);
        match self {
            Self::Submit { writes } => {
                for _ in 0..writes {
                    ledger.submit(store, KEYS[random.index(KEYS.len())]);
                }
            }
            Self::Update | Self::ContendedUpdate => {
                let state = Arc::clone(&application.state);
                let rival = store.clone();
                let runs = std::cell::Cell::new(0);
                let edit = move |numbers: &mut Numbers| {
                    match (self, runs.replace(runs.get() + 1)) {
                        (Self::ContendedUpdate, ..3) => drop(rival.put("/app/race").value(1).submit()),
                        // The update holds its directory by now. Give other writes time to wait for it.
                        (Self::ContendedUpdate, 3) => thread::sleep(Duration::from_millis(3)),
                        _ => {}
                    }
                    let _state = state.lock();
                    *numbers.entry("count".to_owned()).or_default() += 1;
                };
                ledger.count("/app/count", settings()?.update(edit)).await;
            }
            Self::UpdateTable => {
                let table = store.table::<u64>("/table")?;
                ledger
                    .count("/table/count", table.update("count", |count| *count.get_or_insert(0) += 1))
                    .await;
            }
            Self::WaitUntilApplied => {
                let settings = settings()?;
                let edit = store.put("/app/edited").value(1).await?;
                settings.applied(edit.index()).await?;
                assert!(settings.load().index() >= edit.index() || ledger.is_closing());
            }
            Self::IncrementUnderLock => {
                let lock = store.lock("/locks/counter").ttl(TTL).acquire().await?;
                let count = store.get_as::<u64>("/counter")?.unwrap_or(0);
                ledger
                    .count("/counter", store.txn().check_held(&lock).set("/counter", count + 1).submit())
                    .await;
                lock.release().await?;
            }
            Self::Campaign => drop(store.election("/leader").ttl(TTL).campaign("here").await?),
            Self::Register => {
                store.announce(format!("/services/{}", random.next_u64()), "up", TTL)?.set("down").await?;
            }
            Self::Lease => {
                let lease = store.lease(TTL).await?;
                lease.put(format!("/leased/{}", random.next_u64()), "up").await?;
                lease.revoke().await?;
            }
            Self::StartSettings => {
                let tenant = store.settings::<Numbers>("/tenant").guard().start().await?;
                let edit = |numbers: &mut Numbers| *numbers.entry("count".to_owned()).or_default() += 1;
                ledger.count("/tenant/count", tenant.update(edit)).await;
            }
            Self::Read => {
                let before = store.index();
                assert!(store.latest().await?.index() >= before);
                store.edits("/app").await?;
            }
            Self::Snapshot => {
                if store.status().mirror.is_none() {
                    store.snapshot_async().await?;
                    store.backup_async(std::io::sink()).await?;
                }
            }
        }
        Ok(())
    }
}

async fn make_any_call(application: &Application, random: &mut Random) {
    let call = Call::choose(random);
    let _in_progress = application.begin_call(call);
    if let Some(store) = application.store.upgrade() {
        application.ledger.accept(call.run(application, &store, random).await);
    }
}

fn block_on(call: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(call);
}

/// Yields one item for each call that a thread or task should make.
fn turns(application: &Application) -> impl Iterator<Item = usize> {
    (0..).take_while(|_| !application.ledger.is_closing()).chain(0..LATE_CALLS)
}

/// Makes calls, and cancels some of them.
pub(super) async fn run_task(application: Arc<Application>, mut random: Random) {
    for _ in turns(&application) {
        let patience = if random.one_in(3) { Duration::from_millis(random.below(4)) } else { TTL };
        let _ = tokio::time::timeout(patience, make_any_call(&application, &mut random)).await;
        tokio::task::yield_now().await;
    }
}

/// Makes the calls of a task, and those that block.
pub(super) fn run_thread(application: &Arc<Application>, mut random: Random) {
    for _ in turns(application) {
        let result = match random.below(12) {
            0 => release_under_mutex(application),
            1 | 2 => write_blocking(application, &mut random),
            3 | 4 => call_from_callback(application, Random::new(random.next_u64())),
            _ => {
                block_on(make_any_call(application, &mut random));
                Ok(())
            }
        };
        application.ledger.accept(result);
    }
}

fn release_under_mutex(application: &Application) -> Result<(), Error> {
    let _in_progress = application.begin_call("release under a mutex");
    let store = application.store.upgrade().ok_or(Error::Closed)?;
    let lock = store.lock("/locks/state").ttl(TTL).acquire().wait()?;
    let _state = application.state.lock();
    lock.release().wait()
}

fn write_blocking(application: &Application, random: &mut Random) -> Result<(), Error> {
    let _in_progress = application.begin_call("blocking write");
    let store = application.store.upgrade().ok_or(Error::Closed)?;
    let key = random.pick(&["/app/set", "/plain/set", "/guarded/set"]);
    let change = store.set(key, 1)?;
    assert!(store.get(key)?.modified() >= change.index());
    Ok(())
}

fn call_from_callback(application: &Arc<Application>, mut random: Random) -> Result<(), Error> {
    let in_progress = application.begin_call("callback");
    let store = application.store.upgrade().ok_or(Error::Closed)?;
    let application = Arc::clone(application);
    store.put("/plain/trigger").value(1).submit().on_done(move |_| {
        block_on(make_any_call(&application, &mut random));
        drop(in_progress);
    });
    Ok(())
}
