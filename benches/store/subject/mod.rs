//! All calls of this benchmark to Spinney.

mod crowds;
pub(crate) mod growth;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(crate) use crowds::Queue;
use spinney::{Action, Change, Event, Timestamp};
pub(crate) use spinney::{Durability, View};

use crate::Result;

/// An open store.
pub(crate) struct Store(spinney::Store);

/// A submitted write.
pub(crate) struct Pending(spinney::Pending<Arc<Change>>);

/// Watchers of one key.
pub(crate) struct Watchers(Vec<spinney::Watch>);

/// A recursive watcher, and a clock for the delays of its events.
pub(crate) struct WatcherBelow {
    watch: spinney::Watch,
    clock: LogClock,
}

/// Log time with a higher resolution than a millisecond: one millisecond of it, and the instant at which that
/// began.
struct LogClock {
    millisecond: Timestamp,
    begin: Instant,
}

/// Number that follows a key of the store.
pub(crate) struct Settings(spinney::settings::Live<u64>);

impl Settings {
    pub(crate) fn load(&self) -> u64 {
        *self.0.load()
    }
}

impl Store {
    /// Creates a store in memory.
    pub(crate) fn in_memory() -> Self {
        Self(spinney::Store::in_memory())
    }

    /// Creates a store in memory that keeps the revisions of etcd's v3 API.
    #[cfg(feature = "v3")]
    pub(crate) fn with_v3() -> Result<Self> {
        let store = spinney::Store::in_memory();
        store.enable_v3()?;
        Ok(Self(store))
    }

    /// Creates a store in memory that allows transactions with hundreds of thousands of keys.
    pub(crate) fn for_large_transactions() -> Result<Self> {
        Ok(Self(
            spinney::Store::builder()
                .segment_bytes(128 << 20)
                .log_bytes(1 << 30)
                .transaction_bytes(30 << 20)
                .open()?,
        ))
    }

    /// Opens a store in `directory` with default options.
    pub(crate) fn open(directory: &Path, durability: Durability) -> Result<Self> {
        Ok(Self(spinney::Store::builder().dir(directory).durability(durability).open()?))
    }

    /// Opens a store in `directory` that takes no automatic snapshots.
    pub(crate) fn open_without_snapshots(directory: &Path) -> Result<Self> {
        Ok(Self(spinney::Store::builder().dir(directory).log_bytes(u64::MAX).open()?))
    }

    /// Opens a store in `directory` whose histories each keep `scale` times 10,000 items and 64 MiB.
    pub(crate) fn with_scaled_histories(directory: &Path, scale: usize) -> Result<Self> {
        let builder = spinney::Store::builder().dir(directory).durability(Durability::Process);
        Ok(Self(
            builder.history_bytes(scale * (64 << 20)).history(scale * 10_000).edits(scale * 10_000).open()?,
        ))
    }

    /// Opens a mirror of the server at `socket`, with a cache.
    #[cfg(all(feature = "connect", feature = "http"))]
    pub(crate) fn mirror(socket: &Path, cache: &Path) -> Result<Self> {
        Ok(Self(spinney::Store::connector([format!("unix:{}", socket.display())]).cache(cache).connect()?))
    }

    /// Serves mirrors at `socket`.
    #[cfg(all(feature = "connect", feature = "http"))]
    pub(crate) fn serve(&self, socket: &Path) -> Result<spinney::http::Running> {
        Ok(spinney::http::Server::new(self.0.clone()).listen_unix(socket)?.start()?)
    }

    #[cfg(feature = "v3")]
    pub(crate) fn enable_v3(&self) -> Result<()> {
        Ok(self.0.enable_v3()?)
    }

    pub(crate) fn backup(&self, file: &Path) -> Result<()> {
        self.0.backup(std::fs::File::create(file)?)?;
        Ok(())
    }

    pub(crate) fn restore(backup: &Path, directory: &Path) -> Result<()> {
        spinney::Store::restore(std::fs::File::open(backup)?, directory)?;
        Ok(())
    }

    /// Writes a key, and waits until the write is durable.
    pub(crate) fn set(&self, key: &str, value: &[u8]) -> Result<()> {
        self.0.set(key, value)?;
        Ok(())
    }

    /// Writes a key with a TTL, and waits until the write is durable.
    pub(crate) fn set_with_ttl(&self, key: &str, value: &[u8], ttl: Duration) -> Result<()> {
        self.0.put(key).value(value).ttl(ttl).send()?;
        Ok(())
    }

    /// Writes keys in one transaction.
    pub(crate) fn set_together(&self, keys: &[String], value: &[u8]) -> Result<()> {
        keys.iter().fold(self.0.txn(), |txn, key| txn.set(key, value)).commit()?;
        Ok(())
    }

    /// Starts a guard whose check takes no time.
    pub(crate) fn guard(&self, dir: &str) -> Result<spinney::settings::Guard> {
        let check = |dir: Option<&spinney::Node>| dir.map(drop).ok_or_else(|| "it is missing".to_owned());
        Ok(self.0.guard(dir, check).wait()?)
    }

    /// Follows a key.
    pub(crate) fn settings(&self, key: &str) -> Result<Settings> {
        Ok(Settings(self.0.settings(key).start().wait()?))
    }

    /// Follows a directory of flags.
    pub(crate) fn flags(&self, dir: &str) -> Result<spinney::settings::Live<BTreeMap<String, bool>>> {
        Ok(self.0.settings(dir).start().wait()?)
    }

    /// Submits a write without waiting.
    pub(crate) fn submit(&self, key: &str, value: &[u8]) -> Pending {
        Pending(self.0.put(key).value(value).submit())
    }

    /// Submits a write with a TTL without waiting.
    pub(crate) fn submit_with_ttl(&self, key: &str, value: &[u8], ttl: Duration) -> Pending {
        Pending(self.0.put(key).value(value).ttl(ttl).submit())
    }

    /// Writes keys that all expire at the same time.
    pub(crate) fn set_all_with_ttl(
        &self,
        keys: impl Iterator<Item = String>,
        value: &[u8],
        ttl: Duration,
    ) -> Result<()> {
        let txn = keys.fold(self.0.txn(), |txn, key| txn.put(key, |put| put.value(value).ttl(ttl)));
        txn.commit()?;
        Ok(())
    }

    /// Deletes a directory with its contents.
    pub(crate) fn delete_all(&self, key: &str) -> Result<()> {
        self.0.remove(key).recursive().send()?;
        Ok(())
    }

    /// Returns the number of keys with a TTL.
    pub(crate) fn timers(&self) -> usize {
        self.0.status().timers
    }

    /// Reads the value of a file.
    pub(crate) fn get(&self, key: &str) -> Result<()> {
        std::hint::black_box(self.0.get(key)?.value().first());
        Ok(())
    }

    /// Starts `count` watchers of `key`, and calls `after_each` after each start.
    pub(crate) fn watch(&self, key: &str, count: usize, mut after_each: impl FnMut()) -> Result<Watchers> {
        let mut watchers = Vec::with_capacity(count);
        for _ in 0..count {
            watchers.push(self.0.watch(key).start()?);
            after_each();
        }
        Ok(Watchers(watchers))
    }

    /// Starts a recursive watcher of `key`.
    pub(crate) fn watch_below(&self, key: &str) -> Result<WatcherBelow> {
        Ok(WatcherBelow { watch: self.0.watch(key).recursive().start()?, clock: LogClock::of(&self.0) })
    }

    pub(crate) fn view(&self) -> View {
        self.0.view()
    }

    /// Takes a snapshot, and waits until it is on the disk.
    pub(crate) fn snapshot(&self) -> Result<()> {
        self.0.snapshot()?;
        Ok(())
    }
}

impl Pending {
    /// Waits until the write is durable.
    pub(crate) fn wait(self) -> Result<()> {
        self.0.wait()?;
        Ok(())
    }
}

impl Watchers {
    /// Gives each watcher a thread, which waits for events until the store is closed, and returns their number.
    pub(crate) fn follow(self) -> Vec<std::thread::JoinHandle<usize>> {
        self.0.into_iter().map(|watch| std::thread::spawn(|| watch.into_iter().count())).collect()
    }

    /// Takes all queued events. Returns their number.
    pub(crate) fn drain(&self) -> usize {
        self.0.iter().map(|watch| watch.try_iter().count()).sum()
    }
}

impl WatcherBelow {
    /// Waits for the next event. For an expiry, returns the milliseconds since the deadline.
    pub(crate) fn next_expiry(&self) -> Result<Option<f64>> {
        let event = self.watch.recv()?;
        let now = Instant::now();
        let Event::Change(change) = event else {
            return Err("the watcher fell behind what history keeps".into());
        };
        let expired = change.prev_node.as_ref().filter(|_| change.action == Action::Expire);
        let deadline = expired.and_then(spinney::Node::deadline);
        let late = |deadline| now.saturating_duration_since(self.clock.instant_of(deadline));
        Ok(deadline.map(|deadline| late(deadline).as_secs_f64() * 1e3))
    }
}

impl LogClock {
    /// Waits until the next millisecond of log time begins.
    fn of(store: &spinney::Store) -> Self {
        // The instant is from before the last read of the old millisecond, so it is never too late. If this
        // thread is delayed, the measured delays are longer, not shorter.
        let mut earlier = (Instant::now(), store.now());
        loop {
            let later = (Instant::now(), store.now());
            if later.1 > earlier.1 {
                return Self { millisecond: later.1, begin: earlier.0 };
            }
            earlier = later;
        }
    }

    /// Returns the instant at which `moment` begins. `moment` must not precede the first millisecond of this
    /// clock.
    fn instant_of(&self, moment: Timestamp) -> Instant {
        self.begin + moment.since(self.millisecond)
    }
}
