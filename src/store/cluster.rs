//! [`Cluster`]: status of a cluster as one of its members sees it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::{Status, Store};
use crate::base::model::entry::MemberAddresses;
use crate::base::model::ids::{ClusterId, LogIndex, MemberId, Term};
#[cfg(feature = "tls")]
use crate::consensus::net::PeerTls;
use crate::consensus::net::RejectedConnections;
use crate::consensus::raft::Role;
use crate::engine::{ClusterEngine, ClusterStatus, Engine, PeerStatus, Traffic};
use crate::error::Error;
use crate::lineage::{StopKind, StopReason};

impl Store {
    /// Returns the cluster that this store is a member of. `None` if it has no cluster.
    ///
    /// ```
    /// assert!(spinney::Store::in_memory().cluster().is_none());
    /// ```
    #[must_use]
    pub fn cluster(&self) -> Option<Cluster> {
        let engine = Arc::clone(self.engine().cluster()?);
        Some(Cluster { engine, fails_fast: false, warning: self.engine().warning().map(str::to_owned) })
    }
}

/// Cluster as one of its members sees it, from [`Store::cluster`].
///
/// ```
/// use spinney::Store;
///
/// # let directory = tempfile::tempdir().unwrap();
/// let store = Store::builder().dir(directory.path()).member("n1").listen("127.0.0.1:0").open()?;
/// store.set("/a", "1")?;
/// let cluster = store.cluster().expect("a member of a cluster");
/// let members = cluster.members();
/// assert_eq!((members.len(), members[0].name.as_str()), (1, "n1"));
/// assert!(members[0].is_leader && cluster.is_leader());
/// # Ok::<(), spinney::Error>(())
/// ```
#[derive(Clone)]
pub struct Cluster {
    pub(super) engine: Arc<ClusterEngine>,
    /// Whether requests fail early: the caller has a timeout of its own, and would miss the error otherwise.
    pub(super) fails_fast: bool,
    /// Warning of the store: see [`Status::warnings`].
    warning: Option<String>,
}

/// Member of a cluster, as this member sees it.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct MemberInfo {
    /// Id. It never changes and is never reused.
    #[serde(serialize_with = "super::status::as_text")]
    pub id: MemberId,
    /// Name.
    pub name: String,
    /// Addresses for connections from other members.
    pub peer_addresses: Vec<String>,
    /// URLs for clients.
    pub client_urls: Vec<String>,
    /// Whether it has a vote. A learner has none.
    pub is_voter: bool,
    /// Whether it is the leader, as far as this member knows.
    pub is_leader: bool,
    /// Whether this member is connected to it. Always true for this member itself.
    pub is_reachable: bool,
    /// Number of log entries that it is behind. The leader knows this of all members, other members only of
    /// themselves.
    pub lag: Option<u64>,
}

impl Cluster {
    /// Id of the cluster.
    #[must_use]
    pub fn id(&self) -> ClusterId {
        self.engine.identity().cluster
    }

    /// Id of this member.
    #[must_use]
    pub fn member_id(&self) -> MemberId {
        self.engine.identity().member
    }

    /// Id of the leader, as far as this member knows.
    #[must_use]
    pub fn leader(&self) -> Option<MemberId> {
        self.head().leader
    }

    /// Time since this leader was elected, as far as this member knows.
    #[cfg(feature = "http")]
    pub(crate) fn leader_for(&self) -> Duration {
        self.engine.leader_for()
    }

    /// Whether this member is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.head().role == Role::Leader
    }

    /// Current Raft term. There was at most one leader in each term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.head().term
    }

    /// Returns the status of this member, with problems of the cluster that it can see: the same as
    /// [`Store::status`].
    ///
    /// Problems are, for example, a missing leader, unreachable members, a slow disk, a member that is far
    /// behind, or a clock that is wrong.
    ///
    /// ```
    /// use spinney::Store;
    ///
    /// # let directory = tempfile::tempdir().unwrap();
    /// let store = Store::builder().dir(directory.path()).member("n1").listen("127.0.0.1:0").open()?;
    /// let cluster = store.cluster().expect("a member of a cluster");
    /// store.set("/a", "1")?;
    /// assert!(cluster.status().problems.is_empty());
    /// cluster.add("n2", ["127.0.0.1:1"])?;
    /// // A problem shows after the next tick.
    /// std::thread::sleep(std::time::Duration::from_secs(1));
    /// assert_eq!(cluster.status().problems, ["member n2 is unreachable"]);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[must_use]
    pub fn status(&self) -> Status {
        Status::of(&Engine::from(Arc::clone(&self.engine)).with_warning(self.warning.clone()))
    }

    /// Returns the members, sorted by id.
    #[must_use]
    pub fn members(&self) -> Vec<MemberInfo> {
        let head = self.head();
        let (me, status) = (self.member_id(), self.engine.status());
        let committed = status.committed();
        let behind = |matched: LogIndex| committed.get().saturating_sub(matched.get());
        let info = |(&id, contact): (&MemberId, &MemberAddresses)| {
            let peer = head.peers.iter().find(|peer| peer.member == id);
            let lag = match peer {
                Some(PeerStatus { matched, .. }) => matched.map(behind),
                None => (id == me).then(|| behind(status.applied().index)),
            };
            MemberInfo {
                id,
                name: contact.name.clone(),
                peer_addresses: contact.peer_addresses.clone(),
                client_urls: contact.client_addresses.clone(),
                is_voter: head.membership.voters.contains(&id),
                is_leader: head.leader == Some(id),
                is_reachable: id == me || peer.is_some_and(|peer| peer.is_connected),
                lag,
            }
        };
        head.membership.contacts.iter().map(info).collect()
    }

    /// Returns replication statistics: messages sent to followers and received from leaders, and the latency
    /// of followers. They are up to 10 ms old.
    ///
    /// ```
    /// # let directory = tempfile::tempdir().unwrap();
    /// let builder = spinney::Store::builder().dir(directory.path()).member("n1");
    /// let store = builder.listen("127.0.0.1:0").open()?;
    /// // A single member has no followers.
    /// let traffic = store.cluster().expect("a member of a cluster").traffic();
    /// assert!(traffic.sent.messages == 0 && traffic.followers.is_empty());
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        Traffic::clone(&self.head().traffic)
    }

    /// Address on which this member listens for other members.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.engine.address()
    }

    /// Returns why this member no longer takes part, or `None` while it does. Its data stays readable, but gets old.
    ///
    /// If the member was removed, has lost data, was superseded or has forked, the reason is stored in its directory, and
    /// the next [`Builder::open`](super::Builder::open) fails with it.
    ///
    /// ```
    /// # let directory = tempfile::tempdir().unwrap();
    /// let store = spinney::Store::builder().dir(directory.path()).member("n1").listen("127.0.0.1:0").open()?;
    /// let cluster = store.cluster().expect("a member of a cluster");
    /// if let Some(reason) = cluster.stop_reason() {
    ///     eprintln!("{reason}");
    ///     std::process::exit(1);
    /// }
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[must_use]
    pub fn stop_reason(&self) -> Option<StopReason> {
        self.head().stop_reason()
    }

    /// Whether this member has learned that it was removed. It no longer takes part. To use it again, empty
    /// its directory and let it join as a new member.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.head().has_stopped_as(StopKind::Removed)
    }

    /// Whether this member has learned that its disk lost acknowledged data. It no longer takes part. To use
    /// it again, empty its directory and let it join as a new member.
    #[must_use]
    pub fn has_lost_data(&self) -> bool {
        self.head().has_stopped_as(StopKind::LostData)
    }

    /// Whether this initial member must join as a new one. Its directory was empty, but another member
    /// reports that it was a member before, or that the members have changed.
    /// [`Builder::open`](super::Builder::open) returns [`Error::Forgotten`] if it learns this in time.
    #[must_use]
    pub fn must_rejoin(&self) -> bool {
        self.head().has_stopped_as(StopKind::MustRejoin)
    }

    /// Whether this member has stopped, because one of its [`peers`](super::Builder::peers) runs in another cluster,
    /// or has continued theirs with other writes. Both would accept writes and grant each lock.
    /// [`stop_reason`](Self::stop_reason) names the peer and the way out.
    ///
    /// Do not empty the directory without a look: it may have the only copy of the data.
    #[must_use]
    pub fn has_found_other_cluster(&self) -> bool {
        let head = self.head();
        [StopKind::OtherCluster, StopKind::Superseded, StopKind::Forked]
            .into_iter()
            .any(|kind| head.has_stopped_as(kind))
    }

    /// Names of the initial members that this one waits for. Its directory was empty, so it takes part only
    /// when they have reported their state: see [`Builder::peers`](super::Builder::peers). Empty if this
    /// member takes part.
    ///
    /// ```
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    /// # let elsewhere = listener.local_addr().unwrap().to_string();
    /// let peers = [("n1", "127.0.0.1:0"), ("n2", elsewhere.as_str())];
    /// let builder = spinney::Store::builder().dir(directory.path().join("n1")).member("n1");
    /// let store = builder.listen("127.0.0.1:0").peers(peers).open()?;
    /// // The other initial member has not started yet.
    /// assert_eq!(store.cluster().expect("a member of a cluster").bootstrap_waiting_for(), ["n2"]);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[must_use]
    pub fn bootstrap_waiting_for(&self) -> Vec<String> {
        let head = self.head();
        head.bootstrap_waiting_for.iter().map(|&member| head.name_of(member)).collect()
    }

    /// Returns the connections that this member has rejected, the first for each [`Rejection`]. Reasons are,
    /// for example, a member of another cluster, a wrong secret, or another protocol.
    ///
    /// ```
    /// use std::{io::Write, net::TcpStream};
    /// use spinney::Store;
    ///
    /// # let directory = tempfile::tempdir().unwrap();
    /// let store = Store::builder().dir(directory.path()).member("n1").listen("127.0.0.1:0").open()?;
    /// let cluster = store.cluster().expect("a member of a cluster");
    /// assert!(cluster.rejected_connections().is_empty());
    /// let mut stream = TcpStream::connect(cluster.address()).unwrap();
    /// stream.write_all(&[b'?'; 200]).unwrap();
    /// while cluster.rejected_connections().is_empty() {}
    /// assert!(cluster.rejected_connections()[0].first.ends_with("not the protocol of cluster members"));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    ///
    /// [`Rejection`]: crate::Rejection
    #[must_use]
    pub fn rejected_connections(&self) -> Vec<RejectedConnections> {
        self.engine.rejected_connections()
    }

    /// Waits until this member knows a leader, and returns its id.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] after `timeout`.
    pub fn wait_for_leader(&self, timeout: Duration) -> Result<MemberId, Error> {
        self.engine.wait_for(timeout, |head| head.leader.is_some())?;
        self.leader().ok_or(Error::NoLeader)
    }

    /// Scheme of the URLs of members: `https` if they use TLS.
    #[cfg(feature = "http")]
    pub(crate) fn peer_url_scheme(&self) -> &'static str {
        self.engine.peer_url_scheme()
    }

    /// TLS settings of the connections between members.
    #[cfg(feature = "tls")]
    pub(crate) fn peer_tls(&self) -> Option<&PeerTls> {
        self.engine.peer_tls()
    }

    /// Publishes the URLs of a server for clients, unless [`Builder::client_url`](super::Builder::client_url) has set
    /// any.
    #[cfg(feature = "http")]
    pub(crate) fn offer_client_urls(&self, urls: &[String]) {
        self.engine.status().offer_client_urls(urls.to_vec());
    }

    /// Makes changes of the members fail early, for callers that wait only a few seconds for an answer.
    #[cfg(feature = "http")]
    pub(crate) fn failing_fast(self) -> Self {
        Self { fails_fast: true, ..self }
    }

    /// Whether this member has applied everything that the cluster had committed when it was opened.
    #[cfg(feature = "cli")]
    pub(crate) fn is_caught_up(&self) -> bool {
        let head = self.head();
        head.is_caught_up && !head.is_checking_peers && head.stopped.is_none()
    }

    /// Whether this member stands by, although its cluster lacks a voter: see [`Builder::voters`](super::Builder::voters).
    #[cfg(feature = "cli")]
    pub(crate) fn is_due_a_vote(&self) -> bool {
        self.head().votes.awaits_vote
    }

    /// Maximum time for which a member that starts waits for that vote.
    #[cfg(feature = "cli")]
    pub(crate) fn vote_timeout(&self) -> Duration {
        self.engine.vote_timeout()
    }

    /// Returns the members for clients: without absent standbys, which clients would dial in vain until they are forgotten.
    #[cfg(feature = "http")]
    pub(crate) fn members_for_clients(&self) -> Vec<MemberInfo> {
        let (head, mut members) = (self.head(), self.members());
        members.retain(|member| head.absent_standbys().all(|standby| standby != member.id));
        members
    }

    /// What this member waits for, if anything.
    #[cfg(feature = "http")]
    pub(crate) fn wait_reason(&self) -> Option<crate::lineage::WaitReason> {
        self.head().wait_reason()
    }

    /// Whether the client URLs of all connected members, including this one, are known.
    #[cfg(feature = "cli")]
    pub(crate) fn knows_client_urls(&self) -> bool {
        let head = self.head();
        let has_url = |peer: &PeerStatus| {
            head.membership
                .contacts
                .get(&peer.member)
                .is_none_or(|contact| !contact.client_addresses.is_empty())
        };
        head.has_published_addresses && head.peers.iter().filter(|peer| peer.is_connected).all(has_url)
    }

    /// Whether a member is known to have an earlier version of the protocol than `version`.
    #[cfg(feature = "cli")]
    pub(crate) fn has_member_below(&self, version: u16) -> bool {
        self.head().peers.iter().any(|peer| (1..version).contains(&peer.version))
    }

    pub(super) fn head(&self) -> ClusterStatus {
        self.engine.status().get()
    }
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster")
            .field("id", &self.id())
            .field("member", &self.member_id())
            .finish_non_exhaustive()
    }
}
