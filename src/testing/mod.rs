//! A cluster in one process, for programs that test themselves under faults.
//!
//! The members of a [`Cluster`] are real: they have directories, sockets and threads. Their faults are simulated
//! below them, at their disks, clocks and connections. So a test shows what your program does when its member
//! is killed, cut off, suspended or slow.
//!
//! A program that is a client of etcd gets an endpoint from `Etcd`, with the feature `v3`.
//!
//! Add the feature in your `dev-dependencies`, where it does not get into your program.
//!
//! ```
//! use spinney::testing::Cluster;
//!
//! let cluster = Cluster::start(3)?;
//! cluster.store(0).set("/a", "1")?;
//! cluster.kill(0);
//! cluster.store(1).set("/a", "2")?; // Two members are a majority.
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

use std::fmt;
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
use disk::MemberDisk;
#[cfg(feature = "v3")]
pub use etcd::Etcd;
use links::Links;
#[cfg(all(feature = "connect", feature = "http"))]
pub use mirrors::Mirror;

/// Maximum time until new members take part in the cluster.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Name that resolves to all members that are running, as a headless service of Kubernetes does.
const ALL_MEMBERS: &str = "members.test:2380";

/// Members of a cluster in this process, numbered from 0. Dropping it kills them, and deletes their directories.
///
/// Each call names a member by its number, and panics if there is none.
pub struct Cluster {
    members: Mutex<Vec<Arc<Member>>>,
    /// Number of members that have formed the cluster.
    initial_members: usize,
    links: Links,
    #[cfg(all(feature = "connect", feature = "http"))]
    mirrors: mirrors::Mirrors,
    configure: Box<dyn Fn(Builder) -> Builder + Send + Sync>,
    directory: TempDir,
}

struct Member {
    clock: ClockControl,
    stays_learner: bool,
    /// `None` until the member has started.
    process: Mutex<Option<Process>>,
}

impl Member {
    fn new(stays_learner: bool) -> Arc<Self> {
        Arc::new(Self { clock: ClockControl::new(), stays_learner, process: Mutex::new(None) })
    }
}

/// Member from its start until it is killed, and afterwards until it starts again.
#[derive(Clone)]
struct Process {
    store: Store,
    disk: MemberDisk,
    /// Whether the member has joined the cluster: it was added, or its first directory was lost.
    has_joined: bool,
}

impl Cluster {
    /// Starts `members` members with default settings, and waits until they are connected and have a leader.
    ///
    /// # Errors
    ///
    /// Those of [`Builder::open`]. [`Error::TimedOut`] if the members do not find each other within a minute.
    pub fn start(members: usize) -> Result<Self, Error> {
        Self::start_with(members, |builder| builder)
    }

    /// Like [`Cluster::start`], with the settings that `configure` adds. Names, addresses and directories are
    /// those of the test.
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
    /// Those of [`Cluster::start`].
    pub fn start_with(
        members: usize,
        configure: impl Fn(Builder) -> Builder + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        let directory = tempfile::Builder::new().prefix("spinney-").tempdir();
        let directory = directory.map_err(|source| WalError::io("create", std::env::temp_dir(), source))?;
        let links = Links::start(members)
            .map_err(|source| NetError::Io { action: "listen on the loopback address", source })?;
        let all = Mutex::new((0..members).map(|_| Member::new(false)).collect());
        let cluster = Self {
            members: all,
            initial_members: members,
            links,
            #[cfg(all(feature = "connect", feature = "http"))]
            mirrors: mirrors::Mirrors::new()?,
            configure: Box::new(configure),
            directory,
        };
        let stores: Result<Vec<Store>, Error> =
            (0..members).map(|member| cluster.open(member, false)).collect();
        for store in stores? {
            wait_for(&store, |status| {
                status.is_caught_up
                    && status.leader.is_some()
                    && status.peers.iter().all(|peer| peer.is_connected)
            })?;
        }
        Ok(cluster)
    }

    /// Starts a further member, which joins the cluster, and returns its number. It has a new name and an empty directory.
    ///
    /// This returns when the member has caught up and has its vote. With [`Builder::voters`], it stands by if the cluster
    /// has enough voters.
    ///
    /// ```
    /// # use spinney::testing::Cluster;
    /// let cluster = Cluster::start_with(3, |builder| builder.voters(3))?;
    /// let new = cluster.add()?;
    /// cluster.stop(0); // It hands its vote to the new member.
    /// cluster.kill(1);
    /// cluster.store(new).set("/a", "1")?;
    /// # Ok::<(), spinney::Error>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`Builder::open`]. A new member needs a majority of the voters.
    pub fn add(&self) -> Result<usize, Error> {
        self.add_member(false)
    }

    /// Like [`Cluster::add`], for a member that never gets a vote: see [`Builder::learner`].
    ///
    /// # Errors
    ///
    /// Those of [`Cluster::add`].
    pub fn add_learner(&self) -> Result<usize, Error> {
        self.add_member(true)
    }

    fn add_member(&self, stays_learner: bool) -> Result<usize, Error> {
        let mut members = self.members.lock();
        let member = members.len();
        members.push(Member::new(stays_learner));
        self.links.add_member();
        drop(members);
        let store = self.open(member, true)?;
        store.engine().catch_up()?;
        wait_for_role(&store).map(|()| member)
    }

    /// The store of a member. Its calls fail after [`Cluster::kill`] and [`Cluster::stop`], until a restart gives
    /// the member a new store.
    #[must_use]
    pub fn store(&self, member: usize) -> Store {
        self.process(member).expect("the member has started").store
    }

    /// The member that leads, if any does.
    #[must_use]
    pub fn leader(&self) -> Option<usize> {
        let term = |member: &usize| {
            let process = self.process(*member).filter(|process| process.disk.is_attached())?;
            process.store.cluster().filter(crate::store::Cluster::is_leader).map(|cluster| cluster.term())
        };
        // A leader that is cut off learns late that there is another one, with a greater term.
        (0..self.count()).filter(|member| term(member).is_some()).max_by_key(term)
    }

    /// Kills a member, as `kill -9` does: nothing more is written, sent or released. Its locks are held until
    /// their TTL ends.
    pub fn kill(&self, member: usize) {
        self.links.member_ends(member);
        #[cfg(all(feature = "connect", feature = "http"))]
        let _server = self.mirrors.member_ends(member);
        let process = self.process(member);
        if let Some(process) = &process {
            process.disk.detach();
        }
        self.member(member).clock.resume();
        if let Some(process) = process {
            process.store.engine().close();
        }
    }

    /// Closes the store of a member, as a program does that ends in order: it hands over leadership and vote first.
    pub fn stop(&self, member: usize) {
        #[cfg(all(feature = "connect", feature = "http"))]
        self.mirrors.member_stops(member);
        if let Some(process) = self.process(member) {
            process.store.engine().close();
        }
        self.kill(member);
    }

    /// Starts a member again, after killing it if it runs. If `wiped`, its directory is emptied first, and it
    /// joins the cluster in place of the lost member.
    ///
    /// Like [`Builder::open`], this returns when the member has caught up, or without a majority after
    /// [`Builder::request_timeout`].
    ///
    /// # Errors
    ///
    /// Those of [`Builder::open`]. A wiped member needs a majority of the others.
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

    /// Cuts the connections between these members and all others, as a broken network does: no connection is
    /// closed, and nothing gets through. Members on the same side still reach each other.
    pub fn isolate(&self, members: &[usize]) {
        self.links.isolate(members);
    }

    /// Repairs what [`Cluster::isolate`] has cut, and the links of isolated mirrors.
    pub fn heal(&self) {
        self.links.heal();
        #[cfg(all(feature = "connect", feature = "http"))]
        self.mirrors.heal();
    }

    /// Makes each sync of a member's disk longer by `each_sync`, until the next call.
    pub fn slow_disk(&self, member: usize, each_sync: Duration) {
        if let Some(process) = self.process(member) {
            process.disk.set_delay(each_sync);
        }
    }

    /// Freezes a member for `pause`, as `SIGSTOP` and `SIGCONT` do. With `clocks_stop` its clocks stop, too, as
    /// when a machine is suspended: afterwards the member does not know that time has passed.
    ///
    /// This returns at once. The member sends and receives nothing meanwhile. Calls of its store that need its
    /// clock wait for the end of the pause, such as writes and [`Lock::is_held`](crate::Lock::is_held).
    pub fn freeze(&self, member: usize, pause: Duration, clocks_stop: bool) {
        let end = Clock::deadline(pause);
        self.links.freeze(member, end);
        #[cfg(all(feature = "connect", feature = "http"))]
        self.mirrors.freeze_member(member, end);
        self.member(member).clock.freeze(end, clocks_stop);
    }

    /// Sets the wall clock of a member ahead of the machine's by `ahead`.
    ///
    /// While members run, keys expire no earlier by this. To let hours pass in a test, set the clocks of all members
    /// ahead, and restart all of them:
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

    fn member(&self, member: usize) -> Arc<Member> {
        Arc::clone(&self.members.lock()[member])
    }

    fn process(&self, member: usize) -> Option<Process> {
        self.member(member).process.lock().clone()
    }

    fn path(&self, member: usize) -> PathBuf {
        self.directory.path().join(name(member))
    }

    /// Opens a member. If it `joins`, it is a new member of the running cluster.
    fn open(&self, member: usize, joins: bool) -> Result<Store, Error> {
        let Member { clock, stays_learner, process } = &*self.member(member);
        let before = self.process(member);
        let has_joined = joins || before.as_ref().is_some_and(|before| before.has_joined);
        let delay = before.map_or(Duration::ZERO, |before| before.disk.delay());
        let disk = MemberDisk::open(self.path(member), delay)?;
        let builder = (self.configure)(Store::builder()).member(name(member)).listen("127.0.0.1:0");
        let builder = builder.advertise(address(member));
        let builder = if *stays_learner { builder.learner() } else { builder };
        let builder = if has_joined {
            builder.join(ALL_MEMBERS)
        } else {
            builder.peers((0..self.initial_members).map(|member| (name(member), address(member))))
        };
        let proxies = self.links.proxies(member);
        let resolver = Resolver::fixed(move |name| match name {
            ALL_MEMBERS => proxies(None),
            _ => member_at(name).map_or_else(Vec::new, |member| proxies(Some(member))),
        });
        self.links.member_starts(member);
        let store = start_in_test(Arc::new(disk.clone()), builder, clock.faults(), resolver)?;
        if let Some(cluster) = store.cluster() {
            self.links.member_listens(member, cluster.address());
        }
        *process.lock() = Some(Process { store: store.clone(), disk, has_joined });
        #[cfg(all(feature = "connect", feature = "http"))]
        self.mirrors.member_starts(member, &store)?;
        Ok(store)
    }
}

/// Waits until `condition` holds for the status of a member.
fn wait_for(store: &Store, condition: impl Fn(&ClusterStatus) -> bool) -> Result<(), Error> {
    store.engine().cluster().map_or(Ok(()), |engine| engine.wait_for(START_TIMEOUT, condition))
}

/// Waits until a member that has joined has the vote that it is due.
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

/// Name of a member.
fn name(member: usize) -> String {
    format!("n{}", member + 1)
}

/// Address of a member, which the resolver of each member maps to a proxy. No other resolver knows `.test`.
fn address(member: usize) -> String {
    format!("{}.test:2380", name(member))
}

/// Number of the member with this [`address`].
fn member_at(address: &str) -> Option<usize> {
    address.strip_prefix('n')?.strip_suffix(".test:2380")?.parse::<usize>().ok()?.checked_sub(1)
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // All links first, so that no other member becomes the leader meanwhile.
        (0..self.count()).for_each(|member| self.links.member_ends(member));
        (0..self.count()).for_each(|member| self.kill(member));
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("members", &self.count()).finish_non_exhaustive()
    }
}
