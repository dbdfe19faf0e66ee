//! Builders of initial members, for tests about how members open: in which order, with which options and addresses,
//! or in which process. The test owns the stores. For a cluster that just runs, see `cluster.rs`.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use spinney::{Builder, Store};
use tempfile::TempDir;

use super::addresses::free_addresses;
use super::launcher::{Launch as _, Process, ignored_test};
use super::{directory, wait_until, with_quick_sizes};

/// Variable with the options of a child process: number, directory, address and peers, each on a line.
const CHILD_VARIABLE: &str = "SPINNEY_TEST_MEMBER";

/// Directories, loopback addresses and options of initial members, which are numbered from 0.
pub(crate) struct MemberBuilders {
    /// Address where each member listens.
    pub(crate) listening: Vec<SocketAddr>,
    /// Name and address of each member, for the option `peers`. A test can replace an address by that of a proxy.
    pub(crate) peers: Vec<(String, String)>,
    directories: Vec<TempDir>,
    configure: Box<dyn Fn(Builder) -> Builder + Sync>,
}

impl MemberBuilders {
    /// Prepares members with the options that `configure` adds.
    pub(crate) fn new(count: usize, configure: impl Fn(Builder) -> Builder + Sync + 'static) -> Self {
        let listening = free_addresses(count);
        let peers = (1..).zip(&listening).map(|(n, address)| (format!("n{n}"), address.to_string()));
        Self {
            peers: peers.collect(),
            listening,
            directories: (0..count).map(|_| directory()).collect(),
            configure: Box::new(configure),
        }
    }

    /// Opens all members at the same time, and waits until each has a vote and knows a leader. Only then can one
    /// stop while the others continue.
    pub(crate) fn open_all(&self) -> Vec<Store> {
        let stores: Vec<Store> = std::thread::scope(|scope| {
            let opening: Vec<_> = (0..self.peers.len()).map(|n| scope.spawn(move || self.open(n))).collect();
            opening.into_iter().map(|opening| opening.join().unwrap()).collect()
        });
        for cluster in stores.iter().filter_map(Store::cluster) {
            wait_until("the member has a vote", || cluster.bootstrap_waiting_for().is_empty());
            wait_until("the member knows a leader", || cluster.leader().is_some());
        }
        stores
    }

    pub(crate) fn open(&self, n: usize) -> Store {
        self.builder(n).open().unwrap()
    }

    pub(crate) fn builder(&self, n: usize) -> Builder {
        let builder = with_quick_sizes(Store::builder()).dir(self.path(n)).member(&self.peers[n].0);
        (self.configure)(builder.listen(self.listening[n].to_string()).peers(self.peers.clone()))
    }

    /// Runs the ignored test `name` of this binary in a child process, with pipes as its standard input and error.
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
}

/// Returns the number and the options of the member, if [`MemberBuilders::spawn`] has started this process.
pub(crate) fn spawned_member() -> Option<(usize, Builder)> {
    let options = std::env::var(CHILD_VARIABLE).ok()?;
    let lines: Vec<&str> = options.lines().collect();
    let [n, directory, address, ref peers @ ..] = lines[..] else { panic!("{options}") };
    let peers: Vec<_> = peers.iter().filter_map(|peer| peer.split_once('=')).collect();
    let n: usize = n.parse().unwrap();
    Some((n, Store::builder().dir(directory).member(peers[n].0).listen(address).peers(peers)))
}
