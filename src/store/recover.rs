//! Recovery of a cluster that has permanently lost its majority.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use super::{BackupInfo, Store};
use crate::base::model::entry::MemberAddresses;
use crate::base::model::ids::{ClusterId, Index, MemberId};
use crate::consensus::wal::Disk;
use crate::engine;
use crate::error::Error;

/// Data directory of a member whose cluster is lost, from [`Store::recover_cluster`]. The directory is locked
/// while this value exists. Nothing in it has been changed yet.
#[non_exhaustive]
pub struct ClusterRecovery {
    /// Id of the lost cluster.
    pub cluster: ClusterId,
    /// Id of this member. It stays the same.
    pub member: MemberId,
    /// Name of this member.
    pub name: String,
    /// The other members, sorted by id. The recovered cluster does not contain them and rejects their
    /// connections.
    pub lost: Vec<LostMember>,
    /// Index of the newest change on this member. Later changes of the other members are lost.
    pub index: Index,
    /// Number of files.
    pub files: usize,
    /// Maximum number of entries at the end of the log that may not be committed. They are kept, because the
    /// other members may have committed and acknowledged them.
    pub unconfirmed: u64,
    /// Whether this member lacks changes that it had acknowledged before it lost its disk. If another member
    /// is left, recover from that one instead.
    pub is_incomplete: bool,
    directory: engine::RecoverableDirectory,
}

/// Member that is lost when a cluster is recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LostMember {
    /// Id of the member.
    pub id: MemberId,
    /// Name of the member.
    pub name: String,
    /// Addresses for connections from other members.
    pub peer_addresses: Vec<String>,
    /// Whether it had a vote.
    pub is_voter: bool,
}

impl Store {
    /// Opens the data directory at `path`, of a member whose cluster has permanently lost its majority. Nothing
    /// is changed before [`ClusterRecovery::recover`].
    ///
    /// If several members are left, choose the one with the greatest [`index`](ClusterRecovery::index). Empty
    /// the directories of the others and let them join again.
    ///
    /// # Errors
    ///
    /// [`Error::NothingToRecover`] if the cluster has only one member, or if this member has never got data
    /// from its cluster. Otherwise those of [`Store::open`].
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
    fn new(directory: engine::RecoverableDirectory) -> Self {
        let engine::BackupFacts { identity, meta, files } = directory.summary();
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
            index: meta.index,
            files,
            unconfirmed: directory.unconfirmed(),
            is_incomplete: directory.may_lack_more(),
            directory,
        }
    }

    /// Returns the addresses that the cluster has for this member.
    #[cfg(feature = "cli")]
    pub(crate) fn peer_addresses(&self) -> Vec<String> {
        let own = self.directory.membership().contacts.get(&self.member);
        own.map(|own| own.peer_addresses.clone()).unwrap_or_default()
    }

    /// Turns the directory into that of a new cluster with one member. Lost members that return are rejected,
    /// because the cluster has a new id. The index jumps beyond all that clients have seen: see
    /// [`RESTORE_INDEX_JUMP`](crate::RESTORE_INDEX_JUMP).
    ///
    /// Open the directory as before. With [`Builder::listen`](crate::Builder), other members can join,
    /// including lost ones whose directories were emptied.
    ///
    /// # Errors
    ///
    /// Errors of the disk. In any case, the directory is either unchanged or completely recovered.
    pub fn recover(self) -> Result<BackupInfo, Error> {
        Ok(self.directory.recover(engine::NewHistory::draw())?.into())
    }
}

impl fmt::Debug for ClusterRecovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, member, name, lost, index, files, unconfirmed, is_incomplete, .. } = self;
        f.debug_struct("ClusterRecovery")
            .field("cluster", cluster)
            .field("member", member)
            .field("name", name)
            .field("lost", lost)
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
/// Those of [`Store::recover_cluster`].
pub fn recover_cluster_on(disk: Arc<dyn Disk>) -> Result<ClusterRecovery, Error> {
    Ok(ClusterRecovery::new(engine::RecoverableDirectory::read_from(disk)?))
}
