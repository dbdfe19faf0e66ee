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
use crate::engine::{ClusterEngine, ClusterStatus, Engine, PeerStatus, Traffic, block_on};
use crate::error::Error;
use crate::lineage::StopReason;

/// # Cluster membership
impl Store {
    /// Returns the cluster that this store is a member of. `None` if it has no cluster.
    ///
    /// ```
    /// assert!(spinney::Store::in_memory().cluster().is_none());
    /// ```
    #[must_use]
    pub fn cluster(&self) -> Option<Cluster> {
        let engine = Arc::clone(self.engine().cluster()?);
        Some(Cluster { engine, fails_fast: false })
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
    pub(crate) engine: Arc<ClusterEngine>,
    /// Whether membership changes give up after about a second without a leader or with only refusals. This
    /// is for callers with a short timeout of their own, which would otherwise expire before they see the
    /// error.
    pub(super) fails_fast: bool,
}

/// Member of a cluster, as this member sees it.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct MemberInfo {
    /// Id of the member. It never changes and is never reused.
    #[serde(serialize_with = "super::status::as_text")]
    pub id: MemberId,
    /// Name of the member, from [`Builder::member`](super::Builder::member).
    pub name: String,
    /// Addresses for connections from other members.
    pub peer_addresses: Vec<String>,
    /// URLs at which the member serves clients.
    pub client_urls: Vec<String>,
    /// Whether the member votes. If not, it is a learner, which only receives the data.
    pub is_voter: bool,
    /// Whether the member is the leader, as far as the local member knows.
    pub is_leader: bool,
    /// Whether the local member is connected to the member. Always true for the local member itself.
    pub is_reachable: bool,
    /// Number of committed log entries by which the member is behind, or `None` if that is unknown. The
    /// leader knows the lag of all members, while any other member knows only its own.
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
        self.engine_status().leader
    }

    /// Time since the current leader was elected, as far as this member knows.
    pub(crate) fn time_since_election(&self) -> Duration {
        self.engine.time_since_election()
    }

    /// Whether this member is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.engine_status().role == Role::Leader
    }

    /// Current Raft term. There was at most one leader in each term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.engine_status().term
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
    /// let problems = cluster.status().problems;
    /// assert!(problems.len() == 1 && problems[0].starts_with("member n2 is unreachable"));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[must_use]
    pub fn status(&self) -> Status {
        Status::of(&Engine::from(Arc::clone(&self.engine)))
    }

    /// Returns the members, sorted by id.
    #[must_use]
    pub fn members(&self) -> Vec<MemberInfo> {
        let status = self.engine_status();
        let me = self.member_id();
        let progress = self.engine.status();
        let committed = progress.committed();
        let behind = |matched: LogIndex| committed.get().saturating_sub(matched.get());

        let info = |(&id, contact): (&MemberId, &MemberAddresses)| {
            let peer = status.peers.iter().find(|peer| peer.member == id);
            let lag = match peer {
                Some(PeerStatus { matched, .. }) => matched.map(behind),
                None if id == me => Some(behind(progress.applied().index)),
                None => None,
            };
            MemberInfo {
                id,
                name: contact.name.clone(),
                peer_addresses: contact.peer_addresses.clone(),
                client_urls: contact.client_addresses.clone(),
                is_voter: status.membership.voters.contains(&id),
                is_leader: status.leader == Some(id),
                is_reachable: id == me || peer.is_some_and(|peer| peer.is_connected),
                lag,
            }
        };
        status.membership.contacts.iter().map(info).collect()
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
        Traffic::clone(&self.engine_status().traffic)
    }

    /// Address on which this member listens for other members.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.engine.address()
    }

    /// Returns why this member has stopped taking part in the cluster, or `None` if it has not stopped. A
    /// stopped member can still be read, but its data becomes stale.
    ///
    /// Some reasons are permanent: the member was removed, it has lost data, its cluster was superseded, or
    /// its log has diverged from that of its peers. Such a reason is stored in the data directory, and the
    /// next [`Builder::open`](super::Builder::open) fails with it.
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
    #[doc(alias("is_removed", "has_lost_data", "must_rejoin", "has_found_other_cluster"))]
    #[must_use]
    pub fn stop_reason(&self) -> Option<StopReason> {
        self.engine_status().stop_reason()
    }

    /// Returns the names of the peers that this member is waiting for before it helps to form the cluster. A
    /// member that starts with an empty directory takes part only after they have reported their state: see
    /// [`Builder::peers`](super::Builder::peers). Empty if this member is not waiting.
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
        let status = self.engine_status();
        status.bootstrap_waiting_for.iter().map(|&member| status.name_of(member)).collect()
    }

    /// Returns a summary of the peer connections that this member has rejected. There is one entry for each
    /// reason ([`Rejection`]), which describes the first such connection. Typical reasons are a member of
    /// another cluster, a wrong secret, or another protocol.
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
    /// [`Rejection`]: crate::cluster::Rejection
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
        block_on(self.engine.wait_for_blocking(timeout, |status| status.leader.is_some()))?;
        self.leader().ok_or(Error::NoLeader)
    }

    /// Returns the scheme of the members' peer URLs: `https` if they use TLS between them, and otherwise
    /// `http`.
    pub(crate) fn peer_url_scheme(&self) -> &'static str {
        self.engine.peer_url_scheme()
    }

    /// TLS options of the connections between members.
    #[cfg(feature = "tls")]
    pub(crate) fn peer_tls(&self) -> Option<&PeerTls> {
        self.engine.peer_tls()
    }

    /// Tells the cluster that this member serves clients at `urls`. URLs set with
    /// [`Builder::client_url`](super::Builder::client_url) take precedence.
    pub(crate) fn offer_client_urls(&self, urls: &[String]) {
        self.engine.status().offer_client_urls(urls.to_vec());
    }

    /// Returns a handle whose membership changes stop retrying after about a second, for callers that wait
    /// only a few seconds for a response.
    pub(crate) fn failing_fast(self) -> Self {
        Self { fails_fast: true, ..self }
    }

    /// Whether this member has applied everything that the cluster had committed when it was opened.
    pub(crate) fn is_caught_up(&self) -> bool {
        let status = self.engine_status();
        status.is_caught_up && !status.is_checking_peers && status.stopped.is_none()
    }

    /// True while this member cannot vote but is about to be promoted, because the cluster is short of the
    /// number set with [`Builder::voters`](super::Builder::voters).
    pub(crate) fn awaits_promotion(&self) -> bool {
        self.engine_status().votes.awaits_vote
    }

    /// Maximum time that a starting member waits to be promoted, if the cluster is short of voters.
    pub(crate) fn vote_timeout(&self) -> Duration {
        self.engine.vote_timeout()
    }

    /// Returns the members that are listed to clients. Standbys (spare members without a vote) that are down
    /// are left out, because clients would keep trying to connect to them until the cluster removes them.
    pub(crate) fn members_for_clients(&self) -> Vec<MemberInfo> {
        let status = self.engine_status();
        let mut members = self.members();
        members.retain(|member| status.absent_standbys().all(|standby| standby != member.id));
        members
    }

    /// Returns what this member is waiting for before it takes part in the cluster, or `None` if it is not
    /// waiting.
    pub(crate) fn wait_reason(&self) -> Option<crate::lineage::WaitReason> {
        self.engine_status().wait_reason()
    }

    /// Whether the client URLs of all connected members, including this one, are known.
    pub(crate) fn knows_client_urls(&self) -> bool {
        let status = self.engine_status();
        let has_url = |peer: &PeerStatus| {
            status
                .membership
                .contacts
                .get(&peer.member)
                .is_none_or(|contact| !contact.client_addresses.is_empty())
        };
        status.has_published_addresses && status.peers.iter().filter(|peer| peer.is_connected).all(has_url)
    }

    /// Returns a copy of the status that the engine has published last.
    pub(super) fn engine_status(&self) -> ClusterStatus {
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
