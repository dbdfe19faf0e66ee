//! Opens a store without a cluster: in memory, from a directory, or read-only.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::{Condvar, Mutex};

use super::PublishedStatus;
use super::write_batch::Writer;
use super::write_queue::WriteQueue;
use crate::base::model::entry::{EntryId, Membership};
use crate::base::model::ids::{Index, MemberId};
use crate::consensus::raft::InitialState;
use crate::consensus::wal::{self, Disk, FileDisk, Identity, Recovery, Wal, WalError};
use crate::engine::clock::Clock;
use crate::engine::ids::{FIRST_MEMBER, random, random_cluster};
use crate::engine::offline::load::{damaged, recover, recover_committed, replica_config, wal_config};
use crate::engine::result::latch::NextLatch;
use crate::engine::shared::Shared;
use crate::engine::{StandaloneEngine, StoreConfig};
use crate::error::Error;
use crate::lineage::stop_file;
use crate::state::replica::{Recovered, Replica};
use crate::state::tree::Command;

impl StandaloneEngine {
    /// Opens an empty store without a directory.
    pub(crate) fn in_memory(config: StoreConfig) -> Result<Arc<Self>, Error> {
        config.check()?;
        let identity = Identity { cluster: random_cluster(), member: FIRST_MEMBER };
        let recovered = empty(&config);
        Self::start_with(identity, config, recovered, None)
    }

    /// Reads the directory at `path` into memory, for reading only. Changes nothing on disk.
    ///
    /// If the directory belongs to a member of a cluster, its data may be incomplete. In that case the second
    /// return value is a warning that says up to which index the data goes.
    pub(crate) fn open_read_only(path: &Path) -> Result<(Arc<Self>, Option<String>), Error> {
        let config = StoreConfig::default();
        let disk: Arc<dyn Disk> = Arc::new(FileDisk::open_read_only(path)?);
        let recovery = Recovery::scan(Arc::clone(&disk))?;
        let Some(identity) = recovery.identity() else {
            return Err(WalError::NoLog { path: path.to_owned() }.into());
        };
        let (recovered, left_out) = recover_committed(&disk, &recovery, &config)?;
        if recovered.raft_state.last() == EntryId::default() {
            return Err(Error::NothingToRecover { path: path.to_owned(), is_alone: false });
        }

        let membership = recovered.raft_state.membership();
        let mut extent = None;
        if !membership.is_alone(identity.member) {
            extent = Some(describe_extent(identity.member, &membership, recovered.tree.index(), left_out));
        }

        // Reading needs no quorum, so run the in-memory copy as a cluster of one.
        let engine = Self::start_with(identity, config, recovered.alone(identity.member), None)?;
        // Advances the tree's time to the present, from which the remaining TTLs are counted.
        engine.write(Command::Expire)?;
        engine.queue.lock_writer().failure = Some(Arc::new(Error::ReadOnly { path: path.to_owned() }));
        Ok((engine, extent))
    }

    /// Opens the directory on `disk`, or creates a store there.
    pub(crate) fn open_on(disk: Arc<dyn Disk>, config: StoreConfig) -> Result<Arc<Self>, Error> {
        config.check()?;
        let mut recovery = Recovery::scan(Arc::clone(&disk))?;
        if recovery.identity().is_some_and(|identity| identity.member == FIRST_MEMBER) && recovery.is_empty()
        {
            // An empty log does not tell whether the directory was created for a standalone store or for a
            // larger cluster. It contains no data, so it is safe to start over in both cases.
            recovery.discard_empty()?;
            recovery = Recovery::scan(Arc::clone(&disk))?;
        }

        let (identity, recovered, wal) = match recovery.identity() {
            None => {
                if !wal::snapshots(&disk)?.is_empty() {
                    return Err(damaged(
                        disk.path(""),
                        "there is a snapshot but no log: repeat the interrupted restore",
                    ));
                }
                stop_file::clear(&*disk)?;
                let identity = Identity { cluster: random_cluster(), member: FIRST_MEMBER };
                let wal = Wal::create(Arc::clone(&disk), wal_config(&config), identity, None)?;
                #[cfg(feature = "tracing")]
                crate::engine::trace_new_store(&*disk);
                (identity, empty(&config), wal)
            }
            Some(identity) => {
                if let Some(reason) = stop_file::read(&*disk)? {
                    return Err(Error::Stopped { why: reason.to_string() });
                }
                let recovered = recover(&disk, &recovery, &config)?;
                check_alone(&recovered.raft_state, identity.member)?;
                (identity, recovered, recovery.into_wal(wal_config(&config))?)
            }
        };

        Self::start_with(identity, config, recovered, Some(wal))
    }

    fn start_with(
        identity: Identity,
        config: StoreConfig,
        recovered: Recovered,
        wal: Option<Wal>,
    ) -> Result<Arc<Self>, Error> {
        let clock = Clock::start_behind(recovered.lag(), recovered.raft_state.time());
        let mut replica = Replica::new(identity, recovered, replica_config(&config), random());
        replica.start_log_time(clock.base());
        if let Some(wal) = wal {
            replica.attach_log(wal)?;
        }

        let engine = Arc::new_cyclic(|weak_self| Self {
            shared: Shared::new(identity, config, clock, replica.state()),
            queue: WriteQueue::new(Writer::new(replica, clock.log_reading())),
            next_latch: NextLatch::default(),
            published: PublishedStatus::default(),
            job_ended: Condvar::new(),
            expire_after: AtomicU64::new(0),
            retry_at: AtomicU64::new(0),
            applied: AtomicU64::new(0),
            term: AtomicU64::new(0),
            is_quick: AtomicBool::new(true),
            threads: Mutex::default(),
            worker: Mutex::default(),
            weak_self: weak_self.clone(),
        });

        match engine.start_threads() {
            Ok(()) => {
                // While a write is in progress, status requests get the most recently saved copy of the
                // status. Call `log_status` once now, so that such a copy exists.
                engine.log_status();
                Ok(engine)
            }
            Err(error) => {
                engine.close();
                Err(error)
            }
        }
    }

    /// Starts the threads and the first term. Fails if the first writes to the log fail.
    fn start_threads(&self) -> Result<(), Error> {
        let no_thread = |source| Error::NoThread { source };
        let mut writer = self.queue.lock_writer();
        self.start_disk_threads(&mut writer).map_err(no_thread)?;
        // Even a standalone store has to elect itself Raft leader, which writes to the log and so fails if
        // the disk is full. The store opens anyway, and stays read-only until there is space.
        let _ = self.begin_term(&mut writer);
        // The first reader must not see keys whose deadline passed while the store was closed.
        if self.shared.state.is_anything_due(self.now()) {
            self.expire(&mut writer);
        }
        if let Some(cause) = writer.failure.clone() {
            return Err(Error::Unavailable { may_have_applied: false, cause });
        }
        *self.worker.lock() = Some(self.spawn("spinney", |engine| engine.run_worker()).map_err(no_thread)?);
        Ok(())
    }
}

/// State of a new store.
fn empty(config: &StoreConfig) -> Recovered {
    Recovered::start(InitialState::new_cluster(Membership::alone(FIRST_MEMBER)), &replica_config(config))
}

/// Checks that a directory belongs to a cluster of one.
fn check_alone(known: &InitialState, member: MemberId) -> Result<(), Error> {
    let membership = known.membership();
    let has_entries = known.last() != EntryId::default();
    if has_entries && membership.is_alone(member) {
        return Ok(());
    }

    let cluster = match (has_entries, membership.contacts.len()) {
        (true, members) => format!("a cluster of {members} members"),
        (false, _) => "a cluster that has not started yet".to_owned(),
    };
    let reason = format!("is missing: the directory belongs to {cluster}");
    Err(Error::InvalidSetting { setting: "listen", reason })
}

/// Builds the warning for reading a cluster member's directory offline. It names the member, the index that
/// the data reaches, and the number of possibly uncommitted entries that were `left_out`.
fn describe_extent(member: MemberId, membership: &Membership, index: Index, left_out: u64) -> String {
    let name = membership.contacts.get(&member).map(|addresses| addresses.name.as_str());
    let name = name.filter(|name| !name.is_empty());
    let name = name.map_or_else(|| format!("member {member}"), str::to_owned);
    let count = membership.contacts.len();
    let mut extent = format!("the data is that of {name}, one of {count} members, up to index {index}");
    if left_out > 0 {
        let entries = if left_out == 1 { "entry".to_owned() } else { format!("{left_out} entries") };
        extent += &format!("; the last {entries} of its log may not be committed, and is left out");
    }
    extent
}
