//! Settings that make a store a member of a cluster.

use std::time::Duration;

use super::Builder;
use crate::base::model::redact::Redacted;
#[cfg(feature = "tls")]
use crate::consensus::net::PeerTls;

/// Settings of a cluster member. [`listen`](Self::listen) makes the store a member. A data directory keeps
/// its identity: when it is opened again, `peers` and `join` do not change the members.
impl Builder {
    /// Name of this member, unique in the cluster. Default: `default`. A store without a cluster is listed by this name,
    /// too.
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
    /// second before it fails.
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

    /// Adds an address at which other members reach this one. Default: the address in [`peers`](Self::peers),
    /// or the one that it listens on.
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.cluster.advertise.push(address.into());
        self
    }

    /// Adds a URL at which clients reach this member. The cluster reports it to clients. Default: none.
    pub fn client_url(mut self, url: impl Into<String>) -> Self {
        self.cluster.client_urls.push(url.into());
        self
    }

    /// Initial members of a new cluster, including this one: names with peer addresses. All initial members
    /// need the same list. A name that occurs twice has two addresses.
    ///
    /// The cluster starts when a majority of them is running. An initial member with an empty directory may
    /// be new, or may have lost a disk with acknowledged writes. So it waits until all others have reported
    /// their state, or until a majority, including itself, is new and no other initial member can be reached.
    /// [`Cluster::bootstrap_waiting_for`](super::Cluster::bootstrap_waiting_for) and
    /// [`Status::problems`](super::Status::problems) name the members that it waits for. If one of them is
    /// lost for good, empty the directory of the waiting member and let it [`join`](Self::join).
    ///
    /// If another member reports that this one was a member before, or that the members have changed, opening
    /// fails with [`Error::Forgotten`](crate::Error::Forgotten).
    ///
    /// A majority cannot know that a member which is not running has data. So use
    /// [`wait_for_peers`](Self::wait_for_peers) if one of them has run alone before. A member with data that finds one
    /// of its peers in another cluster fails to open, or stops: see
    /// [`Cluster::has_found_other_cluster`](super::Cluster::has_found_other_cluster).
    ///
    /// While a member waits, its directory can still be opened with other `peers`, or without any, to start
    /// another cluster. This is refused if it has heard that the first cluster has started.
    pub fn peers<N: Into<String>, A: Into<String>>(
        mut self,
        members: impl IntoIterator<Item = (N, A)>,
    ) -> Self {
        self.cluster.peers.extend(members.into_iter().map(|(name, address)| (name.into(), address.into())));
        self
    }

    /// Lets a member with an empty directory wait for its [`peers`](Self::peers), up to `timeout`. It joins their cluster
    /// as soon as one of them has one, and begins a cluster only when all of them are running and new. Default: a
    /// majority begins the cluster, and opening does not wait.
    ///
    /// So the same settings serve a new cluster, a store that has run alone and gets replicas, and a member that has
    /// lost its disk. The members can start in any order. A directory with data never waits.
    ///
    /// After `timeout`, opening fails with [`Error::NotJoined`](crate::Error::NotJoined), which names the peers that
    /// are missing.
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
        self.cluster.peers_timeout = Some(timeout);
        self
    }

    /// Adds an address at which the member `name` is dialled if its stored addresses fail, as those in
    /// [`peers`](Self::peers) are.
    #[cfg(feature = "cli")]
    pub(crate) fn known_peer(mut self, name: impl Into<String>, address: impl Into<String>) -> Self {
        self.cluster.known_peers.push((name.into(), address.into()));
        self
    }

    /// Calls `listener` again and again while [`wait_for_peers`](Self::wait_for_peers) delays the opening.
    #[cfg(feature = "cli")]
    pub(crate) fn on_wait(
        mut self,
        listener: impl Fn(&crate::lineage::WaitReason) + Send + Sync + 'static,
    ) -> Self {
        self.cluster.set_wait_listener(listener);
        self
    }

    /// Joins the cluster of the member at `address`. Any member of the cluster will do. The new member is a
    /// learner at first, and a voter when it has caught up. Can be called several times; the addresses are
    /// tried in order. So is each address of a host name, such as that of a headless service in Kubernetes.
    ///
    /// If the cluster has a member with the same name, the new one replaces it. So a member that has lost its
    /// disk can return. While that member is running, the new one is refused. A cluster has at most 128 members,
    /// learners included. A member that never connects after it was added is removed again.
    ///
    /// Only an empty directory can join. A store that has run alone fails to open if the member at `address` runs in
    /// another cluster.
    ///
    /// If authentication is enabled in the cluster, a new member needs the cluster's
    /// [`secret`](Self::secret), or an administrator adds it first, by [`Cluster::add`](super::Cluster::add)
    /// or `spinney member add`.
    pub fn join(mut self, address: impl Into<String>) -> Self {
        self.cluster.join.push(address.into());
        self
    }

    /// Keeps a joining member a learner: it gets all data, but has no vote. Default: it becomes a voter.
    pub fn learner(mut self) -> Self {
        self.cluster.stays_learner = true;
        self
    }

    /// Lets the cluster keep `count` voters among its live members. The others stand by as learners. `count` is odd, and
    /// the same on all members. Default: each member that joins becomes a voter, and stays one until it is removed.
    ///
    /// So replicas with ever new names, addresses and directories can replace each other, one at a time:
    ///
    /// - A member that closes hands its leadership to another voter, and its vote to a standby. Without a standby, it
    ///   keeps its vote. [`Cluster::leave`](super::Cluster::leave) removes it for good.
    /// - A voter that is absent for five times the longest [`election_timeout`](Self::election_timeout), 3 s by default,
    ///   loses its vote to a standby that has caught up. It stands by when it returns.
    /// - A standby that is absent for longer than [`forget_after`](Self::forget_after) is removed.
    /// - A new member replaces one that is not running and has its name or its address.
    /// - While the cluster lacks a voter, [`open`](Self::open) waits until the new member has that vote, for up to
    ///   those 3 s and [`request_timeout`](Self::request_timeout). Stop the next replica only after that: a cluster that
    ///   loses most of its voters at once has no majority.
    ///
    /// The first member begins the cluster, so it has no [`join`](Self::join). Give it one before it starts again with
    /// an empty directory, or it begins a second cluster. Members with different counts keep working, and
    /// [`Status::problems`](super::Status::problems) names them.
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

    /// Time of absence after which a cluster with [`voters`](Self::voters) removes a member. Default: a day. Only time
    /// with a leader counts. If more than 16 standbys are absent, those that have been so longest are removed earlier.
    ///
    /// A voter stays until a standby takes its vote, if the cluster would tolerate fewer failures without it. To shrink a
    /// cluster, call [`Cluster::leave`](super::Cluster::leave) or [`Cluster::remove`](super::Cluster::remove).
    ///
    /// A removed member joins anew by itself when it returns or is opened again, with a new id. Its store and its watches
    /// go on. It finds the cluster at the addresses of [`join`](Self::join), [`peers`](Self::peers) and the voters that it
    /// knew.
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

    /// Adds a secret that counts besides [`secret`](Self::secret). So the members can change to a new secret
    /// one after the other, while the cluster is in use: restart each with the new one as `secret` and the
    /// old one as `previous_secret`, then each with the new one alone. Default: none.
    pub fn previous_secret(mut self, secret: impl AsRef<[u8]>) -> Self {
        self.cluster.previous_secrets.push(Redacted(secret.as_ref().to_vec()));
        self
    }

    /// Encrypts the connections between members, and checks their certificates. All members need this
    /// setting, or none. Default: none.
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
    /// trip. Default: off; a majority confirms each read.
    ///
    /// With this setting, a member that hears from a leader promises not to vote for another one for most of
    /// an election timeout. While a majority has made this promise, the leader answers reads alone.
    ///
    /// Leases assume that the members' clocks run, and differ in speed by less than a tenth. A suspended
    /// machine breaks this assumption. A leader whose connections break is replaced only after its lease has
    /// ended.
    ///
    /// Members can have different settings, since only promises that were made count. A restarted member
    /// assumes that it has made a promise with its current [`election_timeout`](Builder::election_timeout).
    /// So before you reduce this timeout, restart all members without leases once.
    ///
    /// ```
    /// # use spinney::Store;
    /// let builder = Store::builder().dir("./n1").member("n1").listen("127.0.0.1:7001").leader_leases();
    /// ```
    pub fn leader_leases(mut self) -> Self {
        self.cluster.leases = true;
        self
    }

    /// Maximum time that a write, a [`get_latest`](super::Store::get_latest) or a change of the members waits
    /// for the cluster. Default: 5 s.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.cluster.request_timeout = timeout;
        self
    }
}
