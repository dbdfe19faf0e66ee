//! Recovery of a cluster that has permanently lost its quorum.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use super::{BackupInfo, Store};
use crate::base::model::entry::MemberAddresses;
use crate::base::model::ids::{ClusterId, Index, MemberId, Term};
use crate::consensus::wal::Disk;
use crate::engine;
use crate::error::Error;

/// Prepared recovery of a cluster from one surviving member, from [`Store::recover_cluster`]. The fields show
/// what would be kept and lost. The member's data directory is locked while this value exists, and is not
/// changed until you call [`recover`](Self::recover).
#[non_exhaustive]
pub struct ClusterRecovery {
    /// Id of the lost cluster.
    pub cluster: ClusterId,
    /// Id of the surviving member. The recovery does not change it.
    pub member: MemberId,
    /// Name of this member.
    pub name: String,
    /// The other members, sorted by id. The recovered cluster does not contain them and rejects their
    /// connections.
    pub lost: Vec<LostMember>,
    /// Raft term of the last entry in this member's log. Of several survivors of the same cluster, the one
    /// with the greatest term is the newest, whatever their indexes are. A restore starts terms anew.
    pub term: Term,
    /// Index of the newest change on the surviving member. Later changes that only other members received are
    /// lost.
    pub index: Index,
    /// Number of files in the tree, that is, keys that hold a value.
    pub files: usize,
    /// Upper bound on the number of uncommitted entries at the end of the log. The recovery keeps these
    /// entries, because the other members may have committed and acknowledged them.
    pub unconfirmed: u64,
    /// Whether this member once lost its disk, and still lacks changes that it had acknowledged before. If
    /// so, recover from another member if one is left.
    pub is_incomplete: bool,
    directory: engine::RecoverableDirectory,
}

/// Member of the old cluster that the recovered cluster no longer includes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LostMember {
    /// Id of the member.
    pub id: MemberId,
    /// Name of the member.
    pub name: String,
    /// Addresses for connections from other members.
    pub peer_addresses: Vec<String>,
    /// Whether the member was a voter in the old cluster.
    pub is_voter: bool,
}

/// # Recover from quorum loss
impl Store {
    /// Prepares to recover a cluster that has permanently lost its quorum. `path` is the data directory of a
    /// surviving member. Nothing is changed until you call [`ClusterRecovery::recover`].
    ///
    /// Switch the lost machines off first. If they are only partitioned, they keep serving, which is a split
    /// brain.
    ///
    /// If several members of the [`cluster`](ClusterRecovery::cluster) are left, choose the one with the
    /// greatest [`term`](ClusterRecovery::term), and among those the greatest
    /// [`index`](ClusterRecovery::index). Let the others join it with new directories. Their old directories
    /// may hold the only copy of some writes.
    ///
    /// # Errors
    ///
    /// [`Error::NothingToRecover`] if the cluster has only one member, or if this member has never received
    /// data from its cluster. Otherwise the errors of [`Store::open`].
    ///
    /// ```no_run
    /// use spinney::Store;
    ///
    /// let recovery = Store::recover_cluster("data/n2")?;
    /// println!("{} keys at index {} are kept", recovery.files, recovery.index);
    /// for member in &recovery.lost {
    ///     println!("{} is lost", member.name);
    /// }
    /// recovery.recover()?;
    /// let store = Store::builder().dir("data/n2").member("n2").listen("127.0.0.1:7002").open()?;
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn recover_cluster(path: impl AsRef<Path>) -> Result<ClusterRecovery, Error> {
        Ok(ClusterRecovery::new(engine::RecoverableDirectory::read(path.as_ref())?))
    }
}

impl ClusterRecovery {
    pub(super) fn new(directory: engine::RecoverableDirectory) -> Self {
        let engine::BackupSummary { identity, meta, files } = directory.summary();
        let membership = directory.membership();
        let contact = |member| membership.contacts.get(&member).cloned().unwrap_or_default();
        let lost = |id| {
            let MemberAddresses { name, peer_addresses, .. } = contact(id);
            LostMember { id, name, peer_addresses, is_voter: membership.is_voter(id) }
        };
        Self {
            cluster: identity.cluster,
            member: identity.member,
            name: contact(identity.member).name,
            lost: membership.members().filter(|&id| id != identity.member).map(lost).collect(),
            term: directory.last_term(),
            index: meta.index,
            files,
            unconfirmed: directory.unconfirmed(),
            is_incomplete: directory.may_lack_more(),
            directory,
        }
    }

    /// Returns this member's peer addresses, as recorded in the cluster's membership.
    pub(crate) fn peer_addresses(&self) -> Vec<String> {
        let own = self.directory.membership().contacts.get(&self.member);
        own.map(|own| own.peer_addresses.clone()).unwrap_or_default()
    }

    /// Rewrites the data directory, so that this member is the only member of a new cluster. The old members
    /// are rejected if they return, because the cluster id changes. The index jumps beyond any that clients
    /// have seen: see [`RESTORE_INDEX_JUMP`](crate::backup::RESTORE_INDEX_JUMP).
    ///
    /// Open the directory as before. With [`Builder::listen`](crate::Builder), other members can join,
    /// including lost ones whose directories were emptied.
    ///
    /// # Errors
    ///
    /// Errors of the disk. In any case, the directory is either unchanged or completely recovered.
    pub fn recover(self) -> Result<BackupInfo, Error> {
        Ok(self.directory.recover(engine::NewTimeline::generate())?.into())
    }
}

impl fmt::Debug for ClusterRecovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, member, name, lost, term, index, files, unconfirmed, is_incomplete, .. } = self;
        f.debug_struct("ClusterRecovery")
            .field("cluster", cluster)
            .field("member", member)
            .field("name", name)
            .field("lost", lost)
            .field("term", term)
            .field("index", index)
            .field("files", files)
            .field("unconfirmed", unconfirmed)
            .field("is_incomplete", is_incomplete)
            .finish_non_exhaustive()
    }
}

/// Does the same as [`Store::recover_cluster`] on any [`Disk`].
///
/// # Errors
///
/// The errors of [`Store::recover_cluster`].
pub fn recover_cluster_on(disk: Arc<dyn Disk>) -> Result<ClusterRecovery, Error> {
    Ok(ClusterRecovery::new(engine::RecoverableDirectory::read_from(disk)?))
}
