//! [`Builder`]: the options with which a store is opened.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Store, Waiter};
use crate::base::model::ids::Index;
use crate::base::options::{self, OptionValue, StoreOption};
use crate::consensus::wal::{Disk, FileDisk};
#[cfg(feature = "testing")]
use crate::engine::ClockFaults;
#[cfg(feature = "cluster")]
use crate::engine::{ClusterConfig, ClusterEngine, RunMember, System, block_on, host::Host, start_threads};
use crate::engine::{Durability, Engine, StandaloneEngine, StoreConfig};
use crate::error::Error;
use crate::state::tree::Command;

/// Options for opening a store, from [`Store::builder`]. Call [`Builder::open`] to open the store.
///
/// ```
/// use spinney::{Durability, Store};
///
/// # let directory = tempfile::tempdir().unwrap();
/// # let path = directory.path().join("data");
/// let store = Store::builder().dir(&path).durability(Durability::Process).history(10_000).open()?;
/// # Ok::<(), spinney::Error>(())
/// ```
#[derive(Clone, Debug, Default)]
#[must_use = "call `open` to open the store"]
pub struct Builder {
    dir: Option<PathBuf>,
    pub(super) config: StoreConfig,
    #[cfg(feature = "cluster")]
    pub(super) cluster: ClusterConfig,
    #[cfg(feature = "cluster")]
    pub(super) start_calls: super::cluster_builder::StartCalls,
}

impl Builder {
    /// Path of the data directory. It is created if it is missing. Default: none, the store is in memory.
    pub fn dir(mut self, path: impl AsRef<Path>) -> Self {
        let path = path.as_ref();
        // Error messages show the path, so spell an empty one as `.`.
        self.dir = Some(if path.as_os_str().is_empty() { Path::new(".") } else { path }.to_owned());
        self
    }

    /// Names a standalone store. Unlike `Builder::member`, this does not need the feature `cluster`.
    pub(crate) fn standalone_name(mut self, name: Option<&str>) -> Self {
        self.config.name = name.map(str::to_owned);
        self
    }

    /// Chooses whether a write returns only after it is on disk, or earlier. Default: [`Durability::Disk`].
    /// In-memory stores ignore this.
    pub fn durability(mut self, durability: Durability) -> Self {
        self.config.durability = durability;
        self
    }

    /// Maximum number of recent changes that the store keeps. This history serves watches that start in the
    /// past or fall behind. Default: 1,000, as in etcd v2. [`Builder::history_bytes`] limits the history,
    /// too. Renewals of TTLs do not count, because watches do not report them.
    ///
    /// The history survives a restart, because snapshots include it. A snapshot taken on a full disk leaves
    /// it out, so after a restart the history then begins with later changes.
    ///
    /// With [`Store::enable_v3`], this also sets how many revisions are kept for v3 clients that watch or
    /// read the past. The default for revisions is 100,000.
    pub fn history(self, changes: usize) -> Self {
        self.with_option(options::HISTORY, &changes.into())
    }

    /// Maximum size of the history of recent changes, in bytes. Default: 64 MiB. The size of a change
    /// includes the keys and values that it wrote and replaced. This memory does not count towards
    /// [`Builder::tree_bytes`].
    ///
    /// ```
    /// # use spinney::{Event, Store};
    /// let store = Store::builder().history_bytes(1000).open()?;
    /// for value in ["first", "second", "third"] {
    ///     store.set("/big", value.repeat(50))?;
    /// }
    /// // The last two changes exceed the limit together, so a watch from the past gets a resync.
    /// let watch = store.watch("/big").since(1).start()?;
    /// let Some(Event::Resync(resync)) = watch.iter().next() else { panic!("a resync was expected") };
    /// assert_eq!(resync.history_from.get(), 6);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn history_bytes(self, bytes: usize) -> Self {
        self.with_option(options::HISTORY_BYTES, &bytes.into())
    }

    /// Maximum number of [edits](Store::edits) that the store remembers. Default: 10,000. The work of tables, queues and
    /// keys with a TTL is counted apart, up to the same number, so it pushes out no other edit. Beyond this number, the
    /// store keeps up to a tenth more of each sort for quiet directories, if the number is at least 1,000.
    ///
    /// Edits also have a memory limit of their own, which is half of [`Builder::history_bytes`]. That limit covers old and
    /// new values, notes, and about 200 bytes per node. Work gets what the other edits leave unused, and at least a quarter.
    ///
    /// A deleted directory that needs more than half of that memory is recorded without its content, so it
    /// cannot be restored. A transaction that exceeds the whole limit is not remembered.
    ///
    /// Snapshots and backups contain the edits, but a snapshot taken on a full disk leaves them out. A member
    /// with smaller limits keeps fewer edits, and so does any member that receives a snapshot from that
    /// member.
    pub fn edits(self, edits: usize) -> Self {
        self.with_option(options::EDITS, &edits.into())
    }

    /// Maximum size of a key in bytes. Default: 4 KiB.
    pub fn key_bytes(self, bytes: usize) -> Self {
        self.with_option(options::KEY_BYTES, &bytes.into())
    }

    /// Maximum size of a value in bytes. Default: 1 MiB. A whole write must also fit into one log file: its
    /// key, its value, and the value that its condition compares with. See [`Builder::segment_bytes`].
    pub fn value_bytes(self, bytes: usize) -> Self {
        self.with_option(options::VALUE_BYTES, &bytes.into())
    }

    /// Maximum size of a transaction in bytes. Default: 4 MiB. It must fit into a segment of the log.
    pub fn transaction_bytes(self, bytes: usize) -> Self {
        self.with_option(options::TRANSACTION_BYTES, &bytes.into())
    }

    /// Approximate maximum memory for all keys and values, in bytes. Default: 2 GiB. Each file and directory
    /// is charged for its full key, its value, and 192 bytes of overhead.
    ///
    /// A write fails with [`Error::NoSpace`] if it does not fit together with the writes in progress. It is
    /// charged for all nodes that it creates, including the directories above its key, even if it also deletes
    /// some. Dry runs and the checks of guards need the same space, and large ones can fail with
    /// [`Error::Busy`] if they run at the same time.
    ///
    /// The write that fills the tree may overshoot the limit by a margin: an eighth of the limit, but at
    /// least 4 KiB and at most 1 MiB. A full tree accepts only deletes and renewals of TTLs. In a cluster,
    /// the leader's limit applies, too, so give every member the same limit.
    pub fn tree_bytes(self, bytes: usize) -> Self {
        self.with_option(options::TREE_BYTES, &bytes.into())
    }

    /// Size of the log in bytes at which a snapshot replaces it. Default: 64 MiB plus the size of all keys
    /// and values, so that a large store is not written again after a few changes. Unless you set a size, a small
    /// store without a cluster takes snapshots earlier, and when it closes, so that it opens quickly.
    ///
    /// The log can grow to four times this size plus one segment. Writes then wait for the snapshot. If no
    /// snapshot can be taken, writes that need space fail. Deletes and expiry continue while the disk has
    /// space.
    pub fn log_bytes(self, bytes: u64) -> Self {
        self.with_option(options::LOG_BYTES, &OptionValue::Number(bytes))
    }

    /// Disables early snapshots, for a tool that opens another program's directory. A snapshot would cut that
    /// program's history down to the limits of the tool.
    #[cfg(feature = "client")]
    pub(crate) fn without_early_snapshots(mut self) -> Self {
        self.config.snapshots_early = false;
        self
    }

    /// Size of a log file (segment) in bytes: a multiple of 4096 from 64 KiB to 1 GiB. Default: 8 MiB. The first
    /// files of a new store are smaller.
    pub fn segment_bytes(self, bytes: u32) -> Self {
        self.with_option(options::SEGMENT_BYTES, &OptionValue::Number(bytes.into()))
    }

    /// Maximum total size of the writes that were submitted but have not completed, in bytes. Default: 64
    /// MiB. Further writes fail with [`Error::Busy`]. Renewals of TTLs have a separate budget of the same
    /// size, but at least 4 MiB.
    pub fn queue_bytes(self, bytes: usize) -> Self {
        self.with_option(options::QUEUE_BYTES, &bytes.into())
    }

    /// Sets an option by its row in the table, as store URLs and flags do.
    pub(crate) fn with_option(mut self, option: StoreOption, value: &OptionValue) -> Self {
        self.config.set(option, value);
        #[cfg(feature = "cluster")]
        self.cluster.set(option, value);
        self
    }

    /// Opens the store.
    ///
    /// A member of a cluster first applies everything that the cluster has committed so far. If it cannot
    /// reach a quorum within `Builder::request_timeout`, it opens with its local data. This data may be
    /// stale, and [`Status::problems`](super::Status::problems) says so. A member also opens with its local
    /// data if it learns while it waits that it was removed, or that its directory is a stale copy: see
    /// `Cluster::stop_reason`.
    ///
    /// A new member of a new cluster does not wait for the others. Writes fail until a quorum is running: see
    /// `Cluster::wait_for_leader`.
    ///
    /// # Errors
    ///
    /// - [`Error::InvalidSetting`] if an option is invalid, or points to a cluster that the data does not
    ///   belong to.
    /// - [`Error::Stopped`] if the member stopped permanently in an earlier run, or learns from its peers
    ///   that it must not take part.
    /// - The errors of [`Store::open`].
    pub fn open(self) -> Result<Store, Error> {
        let store = self.start()?;
        store.engine().catch_up()?;
        Ok(store)
    }

    /// Like [`Builder::open`], but can be awaited.
    ///
    /// If you stop waiting, the store still opens in the background, and then closes. Its directory is in use
    /// until then.
    pub fn open_async(self) -> Waiter<Store> {
        Waiter::on_thread("spinney-open", move || self.open())
    }

    /// Opens the store, but does not wait until a member of a cluster has caught up.
    pub(crate) fn start(self) -> Result<Store, Error> {
        #[cfg(feature = "cluster")]
        if self.is_member() {
            let Some(dir) = &self.dir else {
                let reason = "is missing: a member of a cluster needs a directory";
                return Err(Error::invalid_option(options::DIR, reason));
            };
            self.config.check()?;
            self.member_config()?.check()?;
            return start_on(Arc::new(FileDisk::open(dir, true)?), self);
        }

        match &self.dir {
            Some(dir) => {
                self.config.check()?;
                start_on(Arc::new(FileDisk::open(dir, true)?), self)
            }
            None => Ok(Store::new(without_cluster(StandaloneEngine::in_memory(self.config)?))),
        }
    }
}

/// Wraps the engine of a standalone store. If the store is new, this first writes [`Command::begin`], which
/// raises the index above 0. In a cluster, the first leader writes that command.
fn without_cluster(engine: Arc<StandaloneEngine>) -> Engine {
    if engine.tree().index() == Index::default() {
        // Ignore a failure, so that a store on a full disk can still be read. The next open retries the
        // command.
        let _ = engine.write(Command::begin());
    }
    engine.into()
}

/// Opens a store on any [`Disk`], such as a simulated one. The option [`Builder::dir`] is ignored.
///
/// # Errors
///
/// The errors of [`Builder::open`].
pub fn open_on(disk: Arc<dyn Disk>, builder: Builder) -> Result<Store, Error> {
    let store = start_on(disk, builder)?;
    store.engine().catch_up()?;
    Ok(store)
}

/// Opens a store on `disk`, but does not wait until a member of a cluster has caught up.
fn start_on(disk: Arc<dyn Disk>, builder: Builder) -> Result<Store, Error> {
    #[cfg(feature = "cluster")]
    if builder.is_member() {
        let host: Arc<dyn Host> = Arc::new(System);
        return block_on(start_member_blocking(&host, &start_threads, disk, builder));
    }

    let warning = disk.warning();
    let opened = Arc::downgrade(&disk);
    let engine = without_cluster(StandaloneEngine::open_on(disk, builder.config)?);
    Ok(Store::new(engine.with_warning(warning).on_disk(opened)))
}

#[cfg(feature = "cluster")]
pub(super) async fn start_member_blocking(
    host: &Arc<dyn Host>,
    run: &RunMember<'_>,
    disk: Arc<dyn Disk>,
    builder: Builder,
) -> Result<Store, Error> {
    let warning = disk.warning();
    let opened = Arc::downgrade(&disk);
    let cluster = builder.member_config()?;
    let engine = ClusterEngine::open_on_blocking(host, run, disk, builder.config, &cluster).await?;
    let engine = Engine::from(engine).with_warning(warning).on_disk(opened);
    Ok(Store::with_election_timeout(engine, cluster.election.1))
}

/// Opens a member of a test cluster, without waiting until it has caught up. The member asks `resolver` for
/// the addresses of its peers, and `clock_faults` lets the test disturb its clock.
#[cfg(feature = "testing")]
pub(crate) fn start_in_test(
    disk: Arc<dyn Disk>,
    mut builder: Builder,
    clock_faults: ClockFaults,
    resolver: crate::consensus::net::Resolver,
) -> Result<Store, Error> {
    builder.cluster.clock_faults = clock_faults;
    builder.cluster.resolver = Some(resolver);
    start_on(disk, builder)
}
