//! Tools for the tests of your application: a cluster with faults, and a clock that a test can advance.
//!
//! [`advance_time`] moves the time of a store in memory, so that TTLs, jobs and delayed tasks need no sleep.
//!
//! [`Cluster`] runs a cluster inside one process. Its members are real stores with their own directories, sockets and threads.
//! Faults are injected into their disks, clocks and connections, so a test shows what your application does
//! when its member is killed, partitioned, suspended or slow.
//!
//! If your application uses an etcd client instead, `Etcd` gives it a server to connect to. That requires the
//! feature `v3`.
//!
//! Enable the feature `testing` in your `dev-dependencies` only, so that this module stays out of your
//! release builds.
//!
//! ```
//! use spinney::testing::Cluster;
//!
//! let cluster = Cluster::start(3)?;
//! cluster.store(0).set("/a", "1")?;
//! cluster.kill(0);
//! cluster.store(1).set("/a", "2")?; // Two members are a quorum.
//! let restarted = cluster.restart(0, false)?;
//! assert_eq!(restarted.get("/a")?.text(), Some("2"));
//! # Ok::<(), spinney::Error>(())
//! ```

mod disk;
#[cfg(feature = "v3")]
mod etcd;
mod links;
#[cfg(all(feature = "connect", feature = "http"))]
mod mirrors;
mod time;

use std::fmt;
use std::net::UdpSocket;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tempfile::TempDir;

use crate::consensus::net::{NetError, Resolver};
use crate::consensus::wal::WalError;
use crate::engine::{Clock, ClockControl, ClusterStatus};
use crate::error::Error;
use crate::store::{Builder, Store, start_in_test};
use disk::{FaultyDisk, Syncs};
#[cfg(feature = "v3")]
pub use etcd::Etcd;
use links::Links;
#[cfg(all(feature = "connect", feature = "http"))]
pub use mirrors::Mirror;
pub use time::advance_time;

/// Fault injection for Spinney's own tests. It is not part of the API, and may change in any release.
#[doc(hidden)]
pub mod internals {
    pub use crate::testing::disk::{FaultyDisk, Syncs};
    pub use crate::testing::links::{Link, Links, Proxy};

    /// Raises the soft limit on open files, as [`Cluster::start`](super::Cluster::start) does.
    pub fn raise_open_file_limit() {
        #[cfg(unix)]
        crate::base::os::calls::raise_open_file_limit();
    }
}

/// How long to wait for a newly started member to take part in the cluster before giving up.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Name that resolves to all members that are running, as a headless service of Kubernetes does.
const ALL_MEMBERS: &str = "members.test:2380";

/// A test cluster whose members all run in this process. Dropping it kills them and deletes their
/// directories.
///
/// Members are identified by numbers, starting at 0. Methods panic if there is no member with the given
/// number.
pub struct Cluster {
    members: Mutex<Vec<Arc<TestMember>>>,
    /// Number of members that the cluster was started with, not counting those that were added later.
    initial_members: usize,
    links: Links,
    #[cfg(all(feature = "connect", feature = "http"))]
    mirrors: mirrors::Mirrors,
    configure: Box<dyn Fn(Builder) -> Builder + Send + Sync>,
    directory: TempDir,
}

struct TestMember {
    clock: ClockControl,
    stays_learner: bool,
    /// `None` until the member has started.
    process: Mutex<Option<MemberProcess>>,
}

impl TestMember {
    fn new(stays_learner: bool) -> Arc<Self> {
        Arc::new(Self { clock: ClockControl::new(), stays_learner, process: Mutex::new(None) })
    }
}

/// One run of a member, which stands for an operating system process. After the member is killed, this value
/// is kept until a restart replaces it.
#[derive(Clone)]
struct MemberProcess {
    store: Store,
    disk: FaultyDisk,
    /// True if the member joined a running cluster instead of helping to form it, because it was added later
    /// or its directory was wiped.
    has_joined: bool,
}

impl Cluster {
    /// Starts `members` members with default options, and waits until they are connected and have a leader.
    ///
    /// A cluster needs dozens of sockets, so this raises the process's soft limit on open files to 10,240.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`Builder::open`], and with [`Error::TimedOut`] if the members do not
    /// find each other within a minute.
    pub fn start(members: usize) -> Result<Self, Error> {
        Self::start_with(members, |builder| builder)
    }

    /// Like [`Cluster::start`], but calls `configure` to adjust the [`Builder`] of each member. The test
    /// cluster still chooses the members' names, addresses and directories.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use spinney::testing::Cluster;
    /// let cluster = Cluster::start_with(1, |builder| builder.request_timeout(Duration::from_secs(1)))?;
    /// # Ok::<(), spinney::Error>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`Cluster::start`].
    pub fn start_with(
        members: usize,
        configure: impl Fn(Builder) -> Builder + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        internals::raise_open_file_limit();

        let directory = tempfile::Builder::new().prefix("spinney-").tempdir();
        let directory = directory.map_err(|source| WalError::io("create", std::env::temp_dir(), source))?;
        let links = Links::start(members)
            .map_err(|source| NetError::Io { action: "listen on the loopback address", source })?;
        let all = Mutex::new((0..members).map(|_| TestMember::new(false)).collect());
        let cluster = Self {
            members: all,
            initial_members: members,
            links,
            #[cfg(all(feature = "connect", feature = "http"))]
            mirrors: mirrors::Mirrors::default(),
            configure: Box::new(configure),
            directory,
        };

        // Start all members before waiting for any, because they need each other to elect a leader.
        let mut stores = Vec::new();
        for member in 0..members {
            stores.push(cluster.open(member, false)?);
        }
        for store in stores {
            wait_for(&store, |status| {
                status.is_caught_up
                    && status.leader.is_some()
                    && status.peers.iter().all(|peer| peer.is_connected)
            })?;
        }
        Ok(cluster)
    }

    /// Adds a member with a new name and an empty directory to the running cluster, and returns its number.
    ///
    /// This returns when the member has caught up and has become a voter. If the cluster already has as many
    /// voters as [`Builder::voters`] asks for, the member becomes a standby instead, which gets a vote when a
    /// voter is missing.
    ///
    /// ```
    /// # use spinney::testing::Cluster;
    /// let cluster = Cluster::start_with(3, |builder| builder.voters(3))?;
    /// let new = cluster.add()?;
    /// cluster.stop(0); // It transfers its vote to the new member.
    /// cluster.kill(1);
    /// cluster.store(new).set("/a", "1")?;
    /// # Ok::<(), spinney::Error>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`Builder::open`]. Joining requires that a quorum is reachable.
    pub fn add(&self) -> Result<usize, Error> {
        self.add_member(false)
    }

    /// Like [`Cluster::add`], for a member that never gets a vote: see [`Builder::learner`].
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`Cluster::add`].
    pub fn add_learner(&self) -> Result<usize, Error> {
        self.add_member(true)
    }

    fn add_member(&self, stays_learner: bool) -> Result<usize, Error> {
        let mut members = self.members.lock();
        let member = members.len();
        members.push(TestMember::new(stays_learner));
        self.links.add_member();
        drop(members);

        let store = self.open(member, true)?;
        store.engine().catch_up()?;
        wait_for_role(&store)?;
        Ok(member)
    }

    /// Returns the store of a member. After [`Cluster::kill`] or [`Cluster::stop`], writes to this store
    /// fail, but local reads such as [`Store::get`] still return its last data.
    /// [`Cluster::restart`] gives the member a new store.
    #[must_use]
    pub fn store(&self, member: usize) -> Store {
        self.process(member).expect("the member has started").store
    }

    /// Returns the number of the current leader, or `None` if no running member considers itself the leader.
    #[must_use]
    pub fn leader(&self) -> Option<usize> {
        let term = |member: &usize| {
            let process = self.process(*member).filter(|process| process.disk.is_attached())?;
            process.store.cluster().filter(crate::store::Cluster::is_leader).map(|cluster| cluster.term())
        };
        // A partitioned leader may not know yet that it was replaced. If several members claim to lead,
        // choose the one with the highest term.
        (0..self.count()).filter(|member| term(member).is_some()).max_by_key(term)
    }

    /// Kills a member, as `kill -9` does: it writes and sends nothing more. It does not release its
    /// distributed locks, so they stay held until their TTL expires.
    pub fn kill(&self, member: usize) {
        // Detach the network and the disk first, so that closing the store has no effect on the outside.
        self.links.disconnect(member);
        #[cfg(all(feature = "connect", feature = "http"))]
        let _server = self.mirrors.disconnect(member);
        let process = self.process(member);
        if let Some(process) = &process {
            process.disk.detach();
        }

        // If the member is frozen, its threads can exit only once its clock runs again.
        self.member(member).clock.resume();
        if let Some(process) = process {
            process.store.engine().give_up_on_cluster();
            process.store.engine().close();
        }
    }

    /// Shuts a member down cleanly, as an application does when it exits normally. The member first transfers
    /// its leadership and its vote to other members.
    pub fn stop(&self, member: usize) {
        #[cfg(all(feature = "connect", feature = "http"))]
        self.mirrors.stop_server(member);
        if let Some(process) = self.process(member) {
            process.store.engine().close();
        }
        self.kill(member);
    }

    /// Restarts a member and returns its new store. If the member is still running, it is killed first. With
    /// `wiped`, its directory is emptied to simulate a lost disk, and it joins the cluster as a replacement
    /// for its former self.
    ///
    /// Like [`Builder::open`], this returns when the member has caught up. If no quorum is reachable, it
    /// returns after [`Builder::request_timeout`].
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`Builder::open`]. A wiped member can rejoin only if the other running
    /// members form a quorum.
    pub fn restart(&self, member: usize, wiped: bool) -> Result<Store, Error> {
        self.kill(member);
        if wiped {
            let path = self.path(member);
            std::fs::remove_dir_all(&path).map_err(|source| WalError::io("remove", path, source))?;
        }
        let store = self.open(member, wiped && self.count() > 1)?;
        store.engine().catch_up()?;
        if wiped {
            wait_for_role(&store)?;
        }
        Ok(store)
    }

    /// Partitions these members from all others, as a broken network does: no connection is
    /// closed, and nothing gets through. Members on the same side still reach each other.
    pub fn isolate(&self, members: &[usize]) {
        self.links.isolate(members);
    }

    /// Ends all partitions that were caused by [`Cluster::isolate`] or by isolating a mirror.
    pub fn heal(&self) {
        self.links.heal();
        #[cfg(all(feature = "connect", feature = "http"))]
        self.mirrors.heal();
    }

    /// Delays every fsync of a member's disk by `each_sync`. The delay applies until another call changes it.
    pub fn slow_disk(&self, member: usize, each_sync: Duration) {
        if let Some(process) = self.process(member) {
            process.disk.set_syncs(Syncs::Delayed(each_sync));
        }
    }

    /// Freezes a member for `pause`, as `SIGSTOP` and `SIGCONT` do. With `clocks_stop` its clocks stop, too, as
    /// when a machine is suspended: afterwards the member does not know that time has passed.
    ///
    /// This returns at once. During the pause, the member sends and receives nothing. Calls on its store that
    /// read its clock, such as writes and [`Lock::is_held`](crate::locks::Lock::is_held), block until the pause
    /// ends.
    pub fn freeze(&self, member: usize, pause: Duration, clocks_stop: bool) {
        let end = Clock::deadline(pause);
        self.links.freeze(member, end);
        #[cfg(all(feature = "connect", feature = "http"))]
        self.mirrors.freeze_member(member, end);
        self.member(member).clock.freeze(end, clocks_stop);
    }

    /// Sets the wall clock of a member ahead of the machine's by `ahead`.
    ///
    /// This does not make keys expire earlier while the members keep running. To simulate that hours have
    /// passed, set the clocks of all members ahead, and then restart all of them:
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use spinney::testing::Cluster;
    /// const HOUR: Duration = Duration::from_secs(3600);
    ///
    /// let cluster = Cluster::start(1)?;
    /// cluster.store(0).put("/session").ttl(HOUR).send()?;
    /// cluster.set_clock_ahead(0, 2 * HOUR);
    /// let store = cluster.restart(0, false)?;
    /// while store.get("/session").is_ok() {
    ///     std::thread::sleep(Duration::from_millis(1));
    /// }
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn set_clock_ahead(&self, member: usize, ahead: Duration) {
        self.member(member).clock.set_ahead(ahead);
    }

    fn count(&self) -> usize {
        self.members.lock().len()
    }

    fn member(&self, member: usize) -> Arc<TestMember> {
        Arc::clone(&self.members.lock()[member])
    }

    fn process(&self, member: usize) -> Option<MemberProcess> {
        self.member(member).process.lock().clone()
    }

    /// Starts a member and returns its store. If `joins` is set, it joins the running cluster as a new
    /// member.
    fn open(&self, member: usize, joins: bool) -> Result<Store, Error> {
        let TestMember { clock, stays_learner, process } = &*self.member(member);

        // A restarted member keeps its disk delay, and finds the cluster in the same way as before.
        let before = self.process(member);
        let has_joined = joins || before.as_ref().is_some_and(|before| before.has_joined);
        let disk = FaultyDisk::open(&self.path(member))?;
        disk.set_syncs(before.map_or(Syncs::Normal, |before| before.disk.syncs()));

        let builder = (self.configure)(Store::builder()).member(name(member)).listen("127.0.0.1:0");
        let builder = builder.advertise(address(member));
        let builder = if *stays_learner { builder.learner() } else { builder };
        let builder = if has_joined {
            builder.join(ALL_MEMBERS)
        } else {
            builder.peers((0..self.initial_members).map(|member| (name(member), address(member))))
        };

        // Resolve the names of peers to proxies, so that the test controls all traffic between members.
        let proxies = self.links.proxies(member);
        let resolver = Resolver::fixed(move |name| match name {
            ALL_MEMBERS => proxies(None),
            _ => member_at(name).map_or_else(Vec::new, |member| proxies(Some(member))),
        });

        self.links.mark_started(member);
        let store = start_in_test(Arc::new(disk.clone()), builder, clock.faults(), resolver)?;
        if let Some(cluster) = store.cluster() {
            self.links.set_address(member, cluster.address());
        }
        *process.lock() = Some(MemberProcess { store: store.clone(), disk, has_joined });
        #[cfg(all(feature = "connect", feature = "http"))]
        self.mirrors.mark_started(member, &store)?;
        Ok(store)
    }
}

/// Access for Spinney's own tests. Like [`internals`], these methods are not part of the API.
#[doc(hidden)]
impl Cluster {
    /// Returns the data directory of a member.
    pub fn path(&self, member: usize) -> PathBuf {
        self.directory.path().join(name(member))
    }

    /// Returns the disk of a member. A restart replaces it.
    pub fn disk(&self, member: usize) -> FaultyDisk {
        self.process(member).expect("the member has started").disk
    }

    /// Returns the network between the members.
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// Returns the stores of the members that were neither stopped nor killed.
    pub fn running(&self) -> impl Iterator<Item = Store> {
        let processes = (0..self.count()).filter_map(|member| self.process(member));
        processes.filter(|process| process.disk.is_attached()).map(|process| process.store)
    }
}

/// Waits until `condition` holds for the status of a member.
fn wait_for(store: &Store, condition: impl Fn(&ClusterStatus) -> bool) -> Result<(), Error> {
    let Some(engine) = store.engine().cluster() else { return Ok(()) };
    let waited = crate::engine::block_on(engine.wait_for_blocking(START_TIMEOUT, condition));
    if waited.is_err() {
        check_spare_sockets()?;
    }
    waited
}

/// Fails if the process has run out of file descriptors. Members that cannot connect for this reason only time out.
fn check_spare_sockets() -> Result<(), NetError> {
    const SPARE_SOCKETS_MIN: usize = 16;
    const ACTION: &str =
        "open enough sockets for a test cluster (raise `ulimit -n`, or lower `--test-threads`)";

    let sockets: Result<Vec<_>, _> = (0..SPARE_SOCKETS_MIN).map(|_| UdpSocket::bind("127.0.0.1:0")).collect();
    sockets.map(drop).map_err(|source| NetError::Io { action: ACTION, source })
}

/// Waits until a new member has finished joining: it is part of the committed membership, and it has been
/// promoted to voter if it is meant to be one.
fn wait_for_role(store: &Store) -> Result<(), Error> {
    let id = store.engine().identity().member;
    wait_for(store, |status| {
        let members = &status.membership;
        status.is_membership_committed
            && !members.is_joint()
            && members.contains(id)
            && !status.awaits_vote(id)
    })
}

/// Returns the name of a member: `n1` for member 0, `n2` for member 1, and so on.
fn name(member: usize) -> String {
    format!("n{}", member + 1)
}

/// Returns the address that a member advertises, such as `n1.test:2380`. The test cluster resolves it to a
/// proxy. It cannot refer to a real host, because the domain `.test` is reserved.
fn address(member: usize) -> String {
    format!("{}.test:2380", name(member))
}

/// Returns the number of the member that advertises `address`. This is the inverse of [`address`].
fn member_at(address: &str) -> Option<usize> {
    let digits = address.strip_prefix('n')?.strip_suffix(".test:2380")?;
    digits.parse::<usize>().ok()?.checked_sub(1)
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Disconnect all members before killing any, so that the remaining ones do not elect a new leader.
        for member in 0..self.count() {
            self.links.disconnect(member);
        }
        for member in 0..self.count() {
            self.kill(member);
        }
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("members", &self.count()).finish_non_exhaustive()
    }
}
