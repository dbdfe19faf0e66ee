//! Initial members of a cluster that a test opens one by one, with any options. Each has a directory and a loopback
//! address, and runs in this process or in a child. For a cluster that just runs, use `spinney::testing::Cluster`.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use spinney::{Builder, Cluster, Store};
use tempfile::TempDir;

use super::addresses::free_addresses;
use super::launcher::{Launch as _, Process, ignored_test};
use super::links::Links;
use super::{directory, wait_until, with_quick_sizes};

/// Variable with the options of a child process: number, directory, address and peers, each on a line.
const CHILD_VARIABLE: &str = "SPINNEY_TEST_MEMBER";

/// Initial members of a cluster, numbered from 0, and the stores of those that run.
pub(crate) struct Members {
    /// Address where each member listens.
    pub(crate) listening: Vec<SocketAddr>,
    /// Name and address of each member, for the setting `peers`. A test can replace an address by that of a proxy.
    pub(crate) peers: Vec<(String, String)>,
    pub(crate) stores: Vec<Option<Store>>,
    directories: Vec<TempDir>,
    configure: Box<dyn Fn(Builder) -> Builder + Sync>,
}

impl Members {
    /// Prepares members with the options that `configure` adds, and starts none.
    pub(crate) fn prepare(count: usize, configure: impl Fn(Builder) -> Builder + Sync + 'static) -> Self {
        let listening = free_addresses(count);
        let peers = (1..).zip(&listening).map(|(n, address)| (format!("n{n}"), address.to_string()));
        Self {
            peers: peers.collect(),
            listening,
            stores: vec![None; count],
            directories: (0..count).map(|_| directory()).collect(),
            configure: Box::new(configure),
        }
    }

    /// Routes the connections between the members through links that the test controls. Call it before they start.
    pub(crate) fn link(&mut self) -> Links {
        let links = Links::between(&self.listening);
        for (n, (_, address)) in self.peers.iter_mut().enumerate() {
            *address = links.address(n).to_string();
        }
        links
    }

    /// Starts all members.
    pub(crate) fn start(count: usize) -> Self {
        let mut members = Self::prepare(count, |builder| builder);
        members.start_all();
        members
    }

    /// Starts all members at the same time, and waits until each of them has a vote, and one leads. Only then can one
    /// stop while the others continue.
    pub(crate) fn start_all(&mut self) {
        let members = &*self;
        let stores = std::thread::scope(|scope| {
            let starting: Vec<_> =
                (0..members.peers.len()).map(|n| scope.spawn(move || members.open(n))).collect();
            starting.into_iter().map(|starting| Some(starting.join().unwrap())).collect()
        });
        self.stores = stores;
        let votes = |store: &Store| store.cluster().unwrap().bootstrap_waiting_for().is_empty();
        wait_until("all members have a vote", || self.running().all(votes));
        self.leader();
    }

    /// Grows a single store into a cluster. Unlike a cluster that its members have created together, it accepts
    /// earlier versions, so it uses a newer command only if each member is known to support it.
    pub(crate) fn grow_from_one(count: usize) -> Self {
        let mut members = Self::prepare(count, |builder| builder.wait_for_peers(Duration::from_secs(60)));
        drop(super::small_builder().dir(members.path(0)).open().unwrap());
        for n in 0..count {
            members.start_member(n);
        }

        let voters = |n| members.cluster(n).members().iter().filter(|member| member.is_voter).count();
        wait_until("all members are voters", || (0..count).all(|n| voters(n) == count));
        members
    }

    /// Stops all three members, and starts the first two. They do not know the version of the last one afterwards.
    pub(crate) fn restart_without_the_last(&mut self) {
        self.stores.fill(None);
        let members = &*self;
        let open = |n| Some(super::retry_while_locked(|| members.builder(n).open()).unwrap());
        let stores = std::thread::scope(|scope| {
            [0, 1].map(|n| scope.spawn(move || open(n))).map(|opening| opening.join().unwrap())
        });
        self.stores.splice(..2, stores);
    }

    pub(crate) fn start_member(&mut self, n: usize) {
        self.stores[n] = Some(self.open(n));
    }

    /// Opens a member, and returns its store.
    pub(crate) fn open(&self, n: usize) -> Store {
        self.builder(n).open().unwrap()
    }

    pub(crate) fn builder(&self, n: usize) -> Builder {
        let builder = with_quick_sizes(Store::builder()).dir(self.path(n)).member(&self.peers[n].0);
        (self.configure)(builder.listen(self.listening[n].to_string()).peers(self.peers.clone()))
    }

    /// Runs the ignored test `name` of this program in a child process, with pipes as its standard input and error.
    /// That test opens member `n` with [`spawned_member`], and adds its own options.
    pub(crate) fn spawn(&self, n: usize, name: &str) -> Process {
        let mut options = format!("{n}\n{}\n{}", self.path(n).display(), self.listening[n]);
        self.peers.iter().for_each(|(name, address)| options += &format!("\n{name}={address}"));
        let mut command = ignored_test(name);
        command.env(CHILD_VARIABLE, options);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).launch()
    }

    pub(crate) fn path(&self, n: usize) -> &Path {
        self.directories[n].path()
    }

    /// Deletes the directory of a member that does not run.
    pub(crate) fn lose_disk(&self, n: usize) {
        std::fs::remove_dir_all(self.path(n)).unwrap();
    }

    pub(crate) fn store(&self, n: usize) -> &Store {
        self.stores[n].as_ref().unwrap()
    }

    pub(crate) fn cluster(&self, n: usize) -> Cluster {
        self.store(n).cluster().unwrap()
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = &Store> {
        self.stores.iter().flatten()
    }

    /// Waits for a leader, and returns its number.
    pub(crate) fn leader(&self) -> usize {
        let leads =
            |store: &Option<Store>| store.as_ref().is_some_and(|store| store.cluster().unwrap().is_leader());
        let mut leader = None;
        wait_until("a leader", || {
            leader = self.stores.iter().position(leads);
            leader.is_some()
        });
        leader.unwrap()
    }
}

/// Returns the number and the options of the member, if [`Members::spawn`] has started this process.
pub(crate) fn spawned_member() -> Option<(usize, Builder)> {
    let options = std::env::var(CHILD_VARIABLE).ok()?;
    let lines: Vec<&str> = options.lines().collect();
    let [n, directory, address, ref peers @ ..] = lines[..] else { panic!("{options}") };
    let peers: Vec<_> = peers.iter().filter_map(|peer| peer.split_once('=')).collect();
    let n: usize = n.parse().unwrap();
    Some((n, Store::builder().dir(directory).member(peers[n].0).listen(address).peers(peers)))
}
