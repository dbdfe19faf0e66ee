//! A cluster in one process, for programs that test themselves under faults.
//!
//! The members of a [`Cluster`] are real: they have directories, sockets and threads. Their faults are simulated
//! below them, at their disks, clocks and connections. So a test shows what your program does when its member
//! is killed, cut off, suspended or slow.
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
mod links;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tempfile::TempDir;

use crate::engine::{Clock, ClockControl, ClusterStatus};
use crate::error::Error;
use crate::net::NetError;
use crate::store::{Builder, Store, start_in_test};
use crate::wal::WalError;
use disk::MemberDisk;
use links::Links;

/// Maximum time until new members take part in the cluster.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Members of a cluster in this process, numbered from 0. Dropping it kills them, and deletes their directories.
///
/// Each call names a member by its number, and panics if there is none.
pub struct Cluster {
    members: Vec<Member>,
    links: Links,
    configure: Box<dyn Fn(Builder) -> Builder + Send + Sync>,
    directory: TempDir,
}

struct Member {
    clock: ClockControl,
    /// `None` until the cluster has started.
    process: Mutex<Option<Process>>,
}

/// Member from its start until it is killed, and afterwards until it starts again.
#[derive(Clone)]
struct Process {
    store: Store,
    disk: MemberDisk,
    /// Whether the member has joined the cluster, because its first directory was lost.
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
        let member = || Member { clock: ClockControl::new(), process: Mutex::new(None) };
        let members: Vec<_> = std::iter::repeat_with(member).take(members).collect();
        let cluster = Self { members, links, configure: Box::new(configure), directory };
        let stores: Result<Vec<Store>, Error> =
            (0..cluster.members.len()).map(|member| cluster.open(member, false)).collect();
        for store in stores? {
            wait_for(&store, |status| {
                status.is_caught_up
                    && status.leader.is_some()
                    && status.peers.iter().all(|peer| peer.is_connected)
            })?;
        }
        Ok(cluster)
    }

    /// The store of a member. Its calls fail after [`Cluster::kill`] and [`Cluster::stop`], until a restart gives
    /// the member a new store.
    #[must_use]
    pub fn store(&self, member: usize) -> Store {
        self.process(member).expect("all members have started").store
    }

    /// The member that leads, if any does.
    #[must_use]
    pub fn leader(&self) -> Option<usize> {
        let term = |member: &usize| {
            let process = self.process(*member).filter(|process| process.disk.is_attached())?;
            process.store.cluster().filter(crate::store::Cluster::is_leader).map(|cluster| cluster.term())
        };
        // A leader that is cut off learns late that there is another one, with a greater term.
        (0..self.members.len()).filter(|member| term(member).is_some()).max_by_key(term)
    }

    /// Kills a member, as `kill -9` does: nothing more is written, sent or released. Its locks are held until
    /// their TTL ends.
    pub fn kill(&self, member: usize) {
        self.links.member_ends(member);
        let process = self.process(member);
        if let Some(process) = &process {
            process.disk.detach();
        }
        self.members[member].clock.resume();
        if let Some(process) = process {
            process.store.engine().close();
        }
    }

    /// Closes the store of a member, as a program does that ends in order: a leader hands over first.
    pub fn stop(&self, member: usize) {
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
        let store = self.open(member, wiped && self.members.len() > 1)?;
        store.engine().catch_up()?;
        if wiped {
            let id = store.engine().identity().member;
            wait_for(&store, |status| {
                let members = &status.membership;
                status.is_membership_committed && !members.is_joint() && members.voters.contains(&id)
            })?;
        }
        Ok(store)
    }

    /// Cuts the connections between these members and all others, as a broken network does: no connection is
    /// closed, and nothing gets through. Members on the same side still reach each other.
    pub fn isolate(&self, members: &[usize]) {
        self.links.isolate(members);
    }

    /// Repairs what [`Cluster::isolate`] has cut.
    pub fn heal(&self) {
        self.links.heal();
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
        self.members[member].clock.freeze(end, clocks_stop);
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
        self.members[member].clock.set_ahead(ahead);
    }

    fn process(&self, member: usize) -> Option<Process> {
        self.members[member].process.lock().clone()
    }

    fn path(&self, member: usize) -> PathBuf {
        self.directory.path().join(name(member))
    }

    /// Opens a member. If it `joins`, it is a new member of the running cluster.
    fn open(&self, member: usize, joins: bool) -> Result<Store, Error> {
        let Member { clock, process } = &self.members[member];
        let before = self.process(member);
        let has_joined = joins || before.as_ref().is_some_and(|before| before.has_joined);
        let delay = before.map_or(Duration::ZERO, |before| before.disk.delay());
        let disk = MemberDisk::open(self.path(member), delay)?;
        let all = 0..self.members.len();
        let builder = (self.configure)(Store::builder()).member(name(member)).listen("127.0.0.1:0");
        let builder = builder.advertise(address(member));
        let builder = if has_joined {
            all.clone().filter(|other| *other != member).map(address).fold(builder, Builder::join)
        } else {
            builder.peers(all.clone().map(|member| (name(member), address(member))))
        };
        let proxies = all.map(address).zip(self.links.proxies(member).iter().copied());
        self.links.member_starts(member);
        let store = start_in_test(Arc::new(disk.clone()), builder, clock.faults(), proxies.collect())?;
        if let Some(cluster) = store.cluster() {
            self.links.member_listens(member, cluster.address());
        }
        *process.lock() = Some(Process { store: store.clone(), disk, has_joined });
        Ok(store)
    }
}

/// Waits until `condition` holds for the status of a member.
fn wait_for(store: &Store, condition: impl Fn(&ClusterStatus) -> bool) -> Result<(), Error> {
    store.engine().cluster().map_or(Ok(()), |engine| engine.wait_for(START_TIMEOUT, condition))
}

/// Name of a member.
fn name(member: usize) -> String {
    format!("n{}", member + 1)
}

/// Address of a member, which the resolver of each member maps to a proxy. No other resolver knows `.test`.
fn address(member: usize) -> String {
    format!("{}.test:2380", name(member))
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // All links first, so that no other member becomes the leader meanwhile.
        (0..self.members.len()).for_each(|member| self.links.member_ends(member));
        (0..self.members.len()).for_each(|member| self.kill(member));
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("members", &self.members.len()).finish_non_exhaustive()
    }
}
