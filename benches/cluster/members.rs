//! A cluster of three members in this process.
//!
//! `spinney::testing::Cluster` does not suit measurements: its members talk through proxies, and it chooses their
//! directories, and so their disk.

use std::cell::RefCell;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use spinney::{Builder, Store};

use crate::Result;

/// Value of all keys.
pub(crate) const VALUE: [u8; 64] = [b'x'; 64];

/// Maximum time for the election of a leader.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Number of entries that a member misses. The leader has them in its log, but most of them not in memory.
const MISSED_ENTRIES: usize = 200_000;

/// The members, with their addresses and directories.
pub(crate) struct Members {
    peers: Vec<(String, String)>,
    configure: fn(Builder) -> Builder,
    directory: PathBuf,
    stores: RefCell<Vec<Option<Store>>>,
}

/// Keys of the reads and writes.
pub(crate) fn keys() -> Vec<String> {
    (0..10_000).map(|n| format!("/svc/{:04}/{:04}", n % 100, n / 100)).collect()
}

pub(crate) fn set(store: &Store, key: &str) -> Result<()> {
    store.set(key, VALUE)?;
    Ok(())
}

/// Submits a write for each key, and then waits for all of them.
fn set_all(store: &Store, keys: &[String]) -> Result<()> {
    let writes: Vec<_> = keys.iter().map(|key| store.put(key).value(VALUE).submit()).collect();
    Ok(writes.into_iter().try_for_each(|write| write.wait().map(drop))?)
}

impl Members {
    pub(crate) fn start(directory: &Path) -> Result<Self> {
        Self::start_empty(directory, |builder| builder)?.with_keys()
    }

    /// Starts members with leader leases, so that linearizable reads need no messages.
    pub(crate) fn start_with_leases(directory: &Path) -> Result<Self> {
        Self::start_empty(directory, |builder| builder.leader_leases())?.with_keys()
    }

    /// Starts members with the options that `configure` adds, and writes no keys.
    pub(crate) fn start_empty(directory: &Path, configure: fn(Builder) -> Builder) -> Result<Self> {
        let listeners: Vec<_> =
            (0..3).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<std::io::Result<_>>()?;
        let addresses = listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string()));
        let addresses = addresses.collect::<Result<Vec<_>>>()?;
        drop(listeners);
        let peers = addresses.into_iter().zip(1..).map(|(address, n)| (format!("n{n}"), address)).collect();
        let stores = RefCell::new(vec![None, None, None]);
        let members = Self { peers, configure, directory: directory.to_owned(), stores };
        for n in 0..3 {
            members.open(n)?;
        }
        Ok(members)
    }

    /// Creates all keys before the measurement, so that each write does the same work.
    fn with_keys(self) -> Result<Self> {
        set_all(&self.leader()?, &keys())?;
        Ok(self)
    }

    fn open(&self, n: usize) -> Result<()> {
        let (name, address) = &self.peers[n];
        let builder = Store::builder().dir(self.directory.join(name)).member(name).listen(address);
        let builder = (self.configure)(builder);
        self.stores.borrow_mut()[n] = Some(builder.peers(self.peers.clone()).open()?);
        Ok(())
    }

    fn leading(&self) -> Result<usize> {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            let leads = |store: &Option<Store>| {
                store.as_ref().and_then(Store::cluster).is_some_and(|cluster| cluster.is_leader())
            };
            if let Some(leader) = self.stores.borrow().iter().position(leads) {
                return Ok(leader);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Err("there is no leader".into())
    }

    /// Returns the member that leads.
    pub(crate) fn leader(&self) -> Result<Store> {
        let leader = self.leading()?;
        self.stores.borrow()[leader].clone().ok_or_else(|| "it was closed".into())
    }

    /// Closes a follower, writes without it, and opens it again. Returns three times in milliseconds: that of
    /// the missed writes, that of catching up, and that of the longest write while the follower catches up.
    pub(crate) fn catch_up(&self) -> Result<[f64; 3]> {
        let (leader, follower, keys) = (self.leader()?, (self.leading()? + 1) % 3, keys());
        self.stores.borrow_mut()[follower] = None;
        let began = Instant::now();
        for _ in 0..MISSED_ENTRIES / keys.len() {
            set_all(&leader, &keys)?;
        }
        let writing = began.elapsed();

        let has_caught_up = AtomicBool::new(false);
        let write = || -> Result<Duration> {
            let mut longest = Duration::ZERO;
            while !has_caught_up.load(Ordering::Relaxed) {
                let began = Instant::now();
                set(&leader, &keys[0])?;
                longest = longest.max(began.elapsed());
            }
            Ok(longest)
        };
        std::thread::scope(|scope| {
            let (writer, began) = (scope.spawn(write), Instant::now());
            let took = self.open(follower).map(|()| began.elapsed());
            has_caught_up.store(true, Ordering::Relaxed);
            let longest = writer.join().map_err(|_| "the writer has panicked")?;
            Ok([writing, took?, longest?].map(|time| time.as_secs_f64() * 1e3))
        })
    }

    /// Closes the leader, which transfers its leadership, and opens it again. Returns the milliseconds until another
    /// member has written, and those of an ordinary write by that member.
    pub(crate) fn close_leader(&self) -> Result<[f64; 2]> {
        let leader = self.leading()?;
        let survivor = self.stores.borrow()[(leader + 1) % 3].clone().ok_or("it was closed")?;
        let began = Instant::now();
        survivor.set("/failover", "before")?;
        let ordinary = began.elapsed();

        let lost = self.stores.borrow_mut()[leader].take();
        let began = Instant::now();
        let closing = std::thread::spawn(move || drop(lost));
        survivor.set("/failover", "after")?;
        let took = began.elapsed();
        closing.join().map_err(|_| "closing failed")?;

        // The member has to catch up before the next leader is closed.
        self.open(leader)?;
        self.stores.borrow()[leader].as_ref().ok_or("it was closed")?.get_latest("/failover")?;
        Ok([took, ordinary].map(|time| time.as_secs_f64() * 1e3))
    }
}
