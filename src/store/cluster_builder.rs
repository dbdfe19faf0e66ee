//! The options of [`Builder`] that make a store a member of a cluster.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::Builder;
use crate::base::model::redact::Redacted;
use crate::base::options::{JOIN, PEERS, WAIT};
#[cfg(feature = "tls")]
use crate::consensus::net::PeerTls;
use crate::engine::{ClusterConfig, Start};
use crate::error::Error;

/// The arguments of the calls that say how a member starts. They can come in any order and can contradict each
/// other, so they become a [`Start`] only when the store is opened.
#[derive(Clone, Debug, Default)]
pub(super) struct StartCalls {
    peers: Vec<(String, String)>,
    wait_for_peers: Option<Duration>,
    join: Vec<String>,
}

impl StartCalls {
    /// Returns `None` if none of the calls was made.
    fn to_start(&self) -> Result<Option<Start>, Error> {
        let Self { peers, wait_for_peers, join } = self.clone();
        if !peers.is_empty() && !join.is_empty() {
            let reason =
                format!("cannot be combined with {PEERS}: a member either creates a cluster or joins one");
            return Err(Error::invalid_option(JOIN, reason));
        }
        if !peers.is_empty() {
            return Ok(Some(Start::InitialMembers { peers, wait: wait_for_peers }));
        }
        if wait_for_peers.is_some() {
            return Err(Error::invalid_option(WAIT, format!("needs {PEERS}, with the members to wait for")));
        }
        if !join.is_empty() {
            return Ok(Some(Start::Join { addresses: join, wait: None }));
        }
        Ok(None)
    }
}

impl Builder {
    /// Whether any option makes the store a member of a cluster rather than standalone.
    pub(super) fn is_member(&self) -> bool {
        self.cluster.is_wanted() || !self.start_calls.peers.is_empty() || !self.start_calls.join.is_empty()
    }

    /// Returns the options of the member. Fails if the calls that say how it starts contradict each other.
    pub(super) fn member_config(&self) -> Result<ClusterConfig, Error> {
        let mut config = self.cluster.clone();
        if let Some(start) = self.start_calls.to_start()? {
            config.start = start;
        }
        Ok(config)
    }
}

/// Options for a member of a cluster. [`listen`](Self::listen) makes the store a member. The data directory
/// remembers its cluster, so `peers` and `join` do not change the membership when it is opened again.
impl Builder {
    /// Name of this member, which must be unique in the cluster. Default: `default`. A standalone store also
    /// uses this name, when it lists itself as the only member.
    ///
    /// ```no_run
    /// use std::time::Duration;
    /// use spinney::Store;
    ///
    /// let store = Store::builder()
    ///     .dir("n1")
    ///     .member("n1")
    ///     .listen("127.0.0.1:7001")
    ///     .peers([("n1", "127.0.0.1:7001"), ("n2", "127.0.0.1:7002"), ("n3", "127.0.0.1:7003")])
    ///     .open()?;
    /// // A second member has to start before there is a leader.
    /// store.cluster().expect("a member of a cluster").wait_for_leader(Duration::from_secs(60))?;
    /// store.set("/message1", "Book1")?;
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn member(mut self, name: impl Into<String>) -> Self {
        self.cluster.name = name.into();
        self.config.name = Some(self.cluster.name.clone());
        self
    }

    /// Address for connections from other members, such as `127.0.0.1:7001`. Port 0 selects a free port.
    /// Default: none, the store is not a member of a cluster. If the address is in use, opening waits up to a
    /// second before it fails. A member that listens on `0.0.0.0` also accepts IPv6 connections.
    ///
    /// Without [`peers`](Self::peers) and [`join`](Self::join), the store becomes the first member of a new
    /// cluster, which others can join. An address beyond loopback needs a [`secret`](Self::secret),
    /// certificates (`peer_tls`), or [`allow_insecure_peers`](Self::allow_insecure_peers).
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.cluster.listen = Some(address.into());
        self
    }

    /// Adds an address for connections from other members, besides the one of [`listen`](Self::listen). Can
    /// be called several times.
    ///
    /// ```no_run
    /// # use spinney::Store;
    /// let builder = Store::builder().dir("n1").member("n1").listen("10.0.0.1:2380").also_listen("10.0.0.1:7001");
    /// ```
    pub fn also_listen(mut self, address: impl Into<String>) -> Self {
        self.cluster.also_listen.push(address.into());
        self
    }

    /// Adds an address at which other members reach this member. Default: the address in
    /// [`peers`](Self::peers), or the address that it listens on.
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.cluster.advertise.push(address.into());
        self
    }

    /// Adds a URL at which clients reach this member. The cluster reports it to clients. Default: none.
    pub fn client_url(mut self, url: impl Into<String>) -> Self {
        self.cluster.client_urls.push(url.into());
        self
    }

    /// Lists the initial members, which form a new cluster together, as pairs of name and peer address. The
    /// list includes this member, and must be the same on all of them. Repeat a name to give a member several
    /// addresses.
    ///
    /// The cluster starts when all of them have answered each other, because a member with an empty directory cannot
    /// tell whether it is new, or has lost a disk with acknowledged writes. Opening does not wait for that, but reads fail
    /// until then. [`Cluster::bootstrap_waiting_for`](super::Cluster::bootstrap_waiting_for) and
    /// [`Status::problems`](super::Status::problems) name the members that it waits for. If one of them is
    /// permanently lost, empty the directory of the waiting member and let it [`join`](Self::join).
    ///
    /// If another member reports that this member was a member before, or that the members have changed,
    /// opening fails with [`Error::Forgotten`].
    ///
    /// If one of the members has run alone before and contains data, use [`wait_for_peers`](Self::wait_for_peers), so
    /// that the others join it. A member with data that finds one of its peers in another cluster fails to open, or
    /// stops: see [`Cluster::stop_reason`](super::Cluster::stop_reason).
    ///
    /// If a member was still waiting when it was closed, you can reopen its directory with other `peers`, or
    /// with none, to start a different cluster. This is refused if the member has heard that the first
    /// cluster has started.
    ///
    /// If one process runs several members, open each on its own thread. Otherwise, after a restart, the
    /// first [`open`](Self::open) waits for members that the process has not opened yet.
    pub fn peers<N: Into<String>, A: Into<String>>(
        mut self,
        members: impl IntoIterator<Item = (N, A)>,
    ) -> Self {
        self.start_calls
            .peers
            .extend(members.into_iter().map(|(name, address)| (name.into(), address.into())));
        self
    }

    /// Makes a member with an empty directory wait for its [`peers`](Self::peers), for up to `timeout`. As
    /// soon as it finds a peer that already belongs to a cluster, it joins that cluster. Default: opening does not wait, and
    /// fails if the cluster exists already.
    ///
    /// With this option, one configuration works in three situations: starting a new cluster, adding members
    /// to a store that has run alone, and bringing back a member that has lost its disk. The members can
    /// start in any order. A member whose directory contains data never waits.
    ///
    /// The list of peers may be longer or newer than the one that formed the cluster. The member then joins
    /// through a peer that has the listed name, the same secret and the same
    /// [`cluster_token`](Self::cluster_token).
    ///
    /// After `timeout`, opening fails with [`Error::NotJoined`], which names the
    /// peers that are missing.
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// let store = spinney::Store::builder()
    ///     .dir("n2")
    ///     .member("n2")
    ///     .listen("127.0.0.1:7002")
    ///     .peers([("n1", "127.0.0.1:7001"), ("n2", "127.0.0.1:7002"), ("n3", "127.0.0.1:7003")])
    ///     .wait_for_peers(Duration::from_secs(600))
    ///     .open()?;
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn wait_for_peers(mut self, timeout: Duration) -> Self {
        self.start_calls.wait_for_peers = Some(timeout);
        self
    }

    /// Adds a fallback address for the member `name`, which is tried if the addresses stored in the
    /// membership do not work. The addresses in [`peers`](Self::peers) serve as fallbacks in the same way.
    pub(crate) fn known_peer(mut self, name: impl Into<String>, address: impl Into<String>) -> Self {
        self.cluster.known_peers.push((name.into(), address.into()));
        self
    }

    /// While [`wait_for_peers`](Self::wait_for_peers) delays the opening, calls `listener` repeatedly with
    /// the current reason.
    pub(crate) fn on_wait(
        mut self,
        listener: impl Fn(&crate::lineage::WaitReason) + Send + Sync + 'static,
    ) -> Self {
        self.cluster.set_wait_listener(listener);
        self
    }

    /// Joins the cluster of the member at `address`. Any member of the cluster will do. The new member starts
    /// as a learner, which does not vote, and becomes a voter when it has caught up. If you call this several
    /// times, the addresses are tried in order. If a host name resolves to several addresses, as a headless
    /// service in Kubernetes does, each of them is tried.
    ///
    /// A new member replaces an old member with the same name, so that a member that has lost its disk can
    /// return. While the old member is still running, the new member is refused, unless neither the leader nor
    /// the member at `address` can reach the old member. A cluster is limited to 128 members, including
    /// learners. A new member that does not connect within 20 s is removed again.
    ///
    /// Only an empty directory can join. A store that has run alone fails to open if the member at `address`
    /// runs in another cluster.
    ///
    /// If authentication is enabled in the cluster, a new member needs the cluster's
    /// [`secret`](Self::secret), or an administrator adds it first, by [`Cluster::add`](super::Cluster::add)
    /// or `spinney member add`.
    pub fn join(mut self, address: impl Into<String>) -> Self {
        self.start_calls.join.push(address.into());
        self
    }

    /// Sets the way to start, in place of [`peers`](Self::peers), [`wait_for_peers`](Self::wait_for_peers) and
    /// [`join`](Self::join). Initial members without a `wait` are founded by a quorum, as in etcd.
    pub(crate) fn first_start(mut self, start: Start) -> Self {
        self.cluster.needs_all_peers = !matches!(start, Start::InitialMembers { wait: None, .. });
        self.cluster.start = start;
        self
    }

    /// Makes a new member stop waiting for its cluster when `is_cancelled` becomes true. Opening then fails.
    pub(crate) fn cancel_flag(mut self, is_cancelled: Arc<AtomicBool>) -> Self {
        self.cluster.is_open_cancelled = is_cancelled;
        self
    }

    /// Makes a joining member remain a learner, which receives all data but does not vote. Default: it
    /// becomes a voter when it has caught up.
    pub fn learner(mut self) -> Self {
        self.cluster.stays_learner = true;
        self
    }

    /// Lets the cluster choose `count` voters among its running members automatically. The other members are
    /// *standbys*: they receive all data, and are promoted when a voter is missing. `count` must be odd and
    /// at most 9, and should be the same on all members. Default: each member that joins becomes a voter, and
    /// stays one until it is removed.
    ///
    /// This allows rolling deployments, in which service replicas are replaced one at a time by others with
    /// new names, addresses and directories:
    ///
    /// - A member that closes transfers its leadership to another voter, and its vote to a standby. Without a
    ///   standby, it keeps its vote. [`Cluster::leave`](super::Cluster::leave) removes it permanently.
    /// - A voter that is unreachable for five times the longest [`election_timeout`](Self::election_timeout),
    ///   3 s by default, loses its vote to a standby that has caught up. If it returns, it is a standby.
    ///   A frozen voter keeps its vote for 5 s, because its silent connections stay open that long.
    /// - A standby that is unreachable for longer than [`forget_after`](Self::forget_after) is removed.
    /// - A new member replaces a stopped member with the same name or address.
    /// - If the cluster is short of voters, [`open`](Self::open) waits until the new member is promoted, for
    ///   up to those 3 s plus [`request_timeout`](Self::request_timeout). Stop the next replica only after
    ///   that, because a cluster that loses most of its voters at once cannot form a quorum.
    ///
    /// The first member creates the cluster, so it is opened without [`join`](Self::join). Add `join` before
    /// that member restarts with an empty directory, or it creates a second cluster. Members that disagree
    /// about `count` keep working, and [`Status::problems`](super::Status::problems) names them.
    ///
    /// ```no_run
    /// # let (name, ip, secret) = ("web-x7k2p", "10.0.0.7", "at least 16 bytes");
    /// let builder = spinney::Store::builder().dir("data").member(name).listen(format!("{ip}:2380")).secret(secret);
    /// let store = builder.join("web-members:2380").voters(3).open()?;
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn voters(mut self, count: usize) -> Self {
        self.cluster.voters = Some(count);
        self
    }

    /// How long a member may be unreachable before a cluster that uses [`voters`](Self::voters) removes it.
    /// Default: a day. Time without a leader does not count. If more than 16 standbys are unreachable, those
    /// that have been gone longest are removed earlier.
    ///
    /// If removing a voter would make the cluster tolerate fewer failures, that voter stays until a standby
    /// takes its vote. To shrink a cluster, call [`Cluster::leave`](super::Cluster::leave) or
    /// [`Cluster::remove`](super::Cluster::remove).
    ///
    /// When a removed member reconnects or is opened again, it rejoins automatically with a new id. Its store
    /// and its watches keep working. It looks for the cluster at the addresses in [`join`](Self::join) and
    /// [`peers`](Self::peers), and at the voters that it knew.
    ///
    /// A running member that an operator removes, or that another member replaces, does not rejoin until it
    /// is opened again. The others remember the last 64 such removals, and only in memory. So a member that
    /// is partitioned during 64 further removals, or while all others are down at once, rejoins after all.
    pub fn forget_after(mut self, absence: Duration) -> Self {
        self.cluster.forget_after = Some(absence);
        self
    }

    /// Text that distinguishes clusters with the same initial members. Default: `spinney-cluster`.
    pub fn cluster_token(mut self, token: impl Into<String>) -> Self {
        self.cluster.token = token.into();
        self
    }

    /// Shared secret of all members: at least 16 bytes, preferably random. Connections without it are
    /// rejected. It authenticates members, but does not encrypt their traffic: see `peer_tls`, with the
    /// feature `tls`. Default: none.
    pub fn secret(mut self, secret: impl AsRef<[u8]>) -> Self {
        self.cluster.secret = Some(Redacted(secret.as_ref().to_vec()));
        self
    }

    /// Adds a secret that is accepted in addition to [`secret`](Self::secret), so that you can change the
    /// secret without downtime. First restart each member with the new secret as `secret` and the old one as
    /// `previous_secret`. Then restart each with only the new one. Default: none.
    pub fn previous_secret(mut self, secret: impl AsRef<[u8]>) -> Self {
        self.cluster.previous_secrets.push(Redacted(secret.as_ref().to_vec()));
        self
    }

    /// Encrypts the connections between members, and checks their certificates. Either all members use TLS,
    /// or none does. Default: no TLS.
    #[cfg(feature = "tls")]
    pub fn peer_tls(mut self, tls: PeerTls) -> Self {
        self.cluster.tls = Some(tls);
        self
    }

    /// Allows addresses beyond loopback without a secret or certificates. Every program that can reach the
    /// address can then read and change all data. Default: not allowed.
    pub fn allow_insecure_peers(mut self) -> Self {
        self.cluster.allow_insecure = true;
        self
    }

    /// Interval between heartbeats of the leader. Default: 50 ms.
    pub fn heartbeat(mut self, interval: Duration) -> Self {
        self.cluster.heartbeat = interval;
        self
    }

    /// Time without a message from the leader after which a member starts an election. Each member draws it
    /// at random from `shortest` to `longest`. Default: 300 to 600 ms. If the leader's connections break, an
    /// election starts earlier.
    pub fn election_timeout(mut self, shortest: Duration, longest: Duration) -> Self {
        self.cluster.election = (shortest, longest);
        self
    }

    /// Enables leader leases, so that [`get_latest`](super::Store::get_latest) on the leader needs no round
    /// trip. Default: off; a quorum confirms each read.
    ///
    /// With this option, a member that hears from a leader promises not to vote for another candidate for
    /// most of an election timeout. While a quorum has made this promise, the leader serves reads locally.
    ///
    /// Leases assume that the members' clocks run, and differ in speed by less than a tenth. A suspended
    /// machine breaks this assumption. A leader whose connections break is replaced only after its lease has
    /// ended.
    ///
    /// Members need not agree on this option, because the leader relies only on promises that it has
    /// received. A restarted member assumes that it made a promise before the restart, and derives its length
    /// from the current [`election_timeout`](Builder::election_timeout). So before you reduce that timeout,
    /// restart all members once without leases.
    ///
    /// ```
    /// # use spinney::Store;
    /// let builder = Store::builder().dir("./n1").member("n1").listen("127.0.0.1:7001").leader_leases();
    /// ```
    pub fn leader_leases(mut self) -> Self {
        self.cluster.leases = true;
        self
    }

    /// Maximum time that a write, a [`get_latest`](super::Store::get_latest) or a membership change waits for
    /// the cluster. Default: 5 s.
    ///
    /// The time counts from the call. It includes queues and the checks of [guards](super::Store::guard),
    /// although a check that is already running is not interrupted.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.cluster.request_timeout = timeout;
        self
    }
}
