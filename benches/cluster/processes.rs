//! A cluster of three servers, each in its own process.
//!
//! Unlike the cluster in `tests/cli/processes`, this one also runs etcd, and builds with earlier versions.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::Result;
use crate::shared::launcher::{Launch as _, Process, etcd, signal_process, spinney};
use crate::shared::load::{self, Connection, request};
use crate::shared::servers::{free_port, own_bytes};

/// Maximum time for each operation.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout of one write after the leader has failed. After it, the write is sent again.
const TRY: Duration = Duration::from_millis(25);

/// Time to reconnect all members before the next leader fails.
const REST: Duration = Duration::from_millis(500);

/// Program of the servers. All programs accept the same flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Spinney,
    Etcd,
}

/// Three servers. Dropping this kills them.
pub(crate) struct Trio {
    kind: Kind,
    members: Vec<Member>,
}

struct Member {
    name: String,
    directory: PathBuf,
    clients: SocketAddr,
    peers: SocketAddr,
    /// The address that the other members dial.
    advertised: SocketAddr,
    child: Option<Process>,
}

impl Kind {
    /// Returns the command that starts a server, or `None` if the program is not available.
    fn command(self) -> Option<Command> {
        if self == Self::Etcd {
            return etcd();
        }
        let mut command = spinney();
        command.arg("serve");
        Some(command)
    }
}

impl Trio {
    /// Starts a new cluster below `directory`. Returns `None` if the program is not installed.
    pub(crate) fn start(kind: Kind, directory: &Path) -> Result<Option<Self>> {
        Self::start_behind(kind, directory, Ok)
    }

    /// Like [`Trio::start`], but each member advertises the address that `proxy` returns for its own.
    pub(crate) fn start_behind(
        kind: Kind,
        directory: &Path,
        mut proxy: impl FnMut(SocketAddr) -> Result<SocketAddr>,
    ) -> Result<Option<Self>> {
        if kind.command().is_none() {
            return Ok(None);
        }
        let member = |n| {
            let (name, clients, peers) = (format!("n{n}"), free_port()?, free_port()?);
            let directory = directory.join(format!("{kind:?}-{name}"));
            Ok(Member { name, directory, clients, peers, advertised: proxy(peers)?, child: None })
        };
        let members = (1..=3).map(member).collect::<Result<_>>()?;
        let mut trio = Self { kind, members };
        for member in 0..3 {
            trio.open(member)?;
        }
        (0..3).try_for_each(|member| trio.wait_until_caught_up(member))?;
        Ok(Some(trio))
    }

    fn open(&mut self, member: usize) -> Result<()> {
        let each = self.members.iter().map(|member| format!("{}=http://{}", member.name, member.advertised));
        let initial_members = each.collect::<Vec<_>>().join(",");
        let Member { name, directory, clients, peers, advertised, child } = &mut self.members[member];
        let (clients, peers) = (format!("http://{clients}"), format!("http://{peers}"));
        let mut command = self.kind.command().ok_or("the program is not installed")?;
        command.args(["--name", name, "--data-dir"]).arg(directory);
        command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
        command.args([
            "--listen-peer-urls",
            &peers,
            "--initial-advertise-peer-urls",
            &format!("http://{advertised}"),
        ]);
        command.args(["--initial-cluster", &initial_members]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        *child = Some(command.launch());
        Ok(())
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.members.iter().map(|member| member.clients).collect()
    }

    pub(crate) fn process(&self, member: usize) -> Result<&Child> {
        Ok(self.members[member].child.as_deref().ok_or("it does not run")?)
    }

    /// Returns the private memory, in bytes, of the member that has the most.
    pub(crate) fn own_bytes(&self) -> Result<f64> {
        let children = self.members.iter().filter_map(|member| member.child.as_deref());
        children.map(own_bytes).try_fold(0.0, |most: f64, bytes| Ok(most.max(bytes?)))
    }

    /// Waits until a member has all earlier writes, by writing through it.
    pub(crate) fn wait_until_caught_up(&self, member: usize) -> Result<()> {
        let address = self.members[member].clients;
        until("a member writes", || load::is_healthy(address) && writes(address, OPERATION_TIMEOUT))
    }

    /// Finds the leader. Only the leader has statistics of its followers.
    pub(crate) fn leader(&self) -> Result<usize> {
        let leads = |address| {
            let status = Connection::new(address)
                .and_then(|mut connection| connection.call(&request("GET", "/v2/stats/leader", "")));
            status.is_ok_and(|status| status == 200)
        };
        let mut leader = None;
        until("a member leads", || {
            leader = self.addresses().into_iter().position(leads);
            leader.is_some()
        })?;
        leader.ok_or_else(|| "there is no leader".into())
    }

    /// Returns the leader's Raft term.
    pub(crate) fn term(&self) -> Result<u64> {
        let mut socket = TcpStream::connect(self.members[self.leader()?].clients)?;
        socket.set_read_timeout(Some(OPERATION_TIMEOUT))?;
        socket.write_all(&request("GET", "/v2/keys/", ""))?;
        for line in BufReader::new(socket).lines() {
            if let Some(term) = line?.to_lowercase().strip_prefix("x-raft-term: ") {
                return Ok(term.parse()?);
            }
        }
        Err("the response names no term".into())
    }

    /// Kills the leader. Returns the milliseconds until another member has written.
    pub(crate) fn kill_leader(&mut self) -> Result<f64> {
        let leader = self.leader()?;
        let began = Instant::now();
        self.kill(leader)?;
        let took = self.next_write(leader, began)?;
        self.restart(leader)?;
        Ok(took)
    }

    /// Kills the leader, and restarts it once the others have elected a new one. Returns the terms that this took.
    pub(crate) fn count_terms_of_failover(&mut self) -> Result<u64> {
        let leader = self.leader()?;
        let before = self.term()?;
        self.kill(leader)?;
        self.wait_until_caught_up((leader + 1) % 3)?;
        let terms = self.term()? - before;
        self.restart(leader)?;
        Ok(terms)
    }

    /// Kills a member, without waiting for it to exit.
    pub(crate) fn kill(&mut self, member: usize) -> Result<()> {
        Ok(self.members[member].child.as_mut().ok_or("it does not run")?.kill()?)
    }

    /// Starts a member that was killed, and waits until it has caught up.
    pub(crate) fn restart(&mut self, member: usize) -> Result<()> {
        if let Some(mut child) = self.members[member].child.take() {
            child.wait()?;
        }
        self.open(member)?;
        self.rest(member)
    }

    /// Kills all members and starts them again, without waiting until they serve.
    pub(crate) fn restart_all(&mut self) -> Result<()> {
        for mut child in self.members.iter_mut().filter_map(|member| member.child.take()) {
            child.kill()?;
            child.wait()?;
        }
        (0..3).try_for_each(|member| self.open(member))
    }

    /// Freezes the leader, whose connections stay open. Returns the milliseconds until another member has
    /// written.
    pub(crate) fn freeze_leader(&mut self) -> Result<f64> {
        let leader = self.leader()?;
        signal_process(self.process(leader)?, "STOP");
        let took = self.next_write(leader, Instant::now());
        signal_process(self.process(leader)?, "CONT");
        self.rest(leader)?;
        took
    }

    fn next_write(&self, gone: usize, began: Instant) -> Result<f64> {
        let survivor = self.members[(gone + 1) % 3].clients;
        until("a survivor writes", || writes(survivor, TRY))?;
        Ok(began.elapsed().as_secs_f64() * 1e3)
    }

    fn rest(&self, member: usize) -> Result<()> {
        self.wait_until_caught_up(member)?;
        std::thread::sleep(REST);
        Ok(())
    }
}

/// Whether a write succeeds within `timeout`.
fn writes(address: SocketAddr, timeout: Duration) -> bool {
    let written = Connection::new(address).and_then(|mut connection| {
        connection.set_timeout(timeout)?;
        connection.call(&request("PUT", "/v2/keys/next", "value=now"))
    });
    written.is_ok_and(|status| matches!(status, 200 | 201))
}

pub(crate) fn until(what: &str, holds: impl FnMut() -> bool) -> Result<()> {
    until_within(OPERATION_TIMEOUT, what, holds)
}

pub(crate) fn until_within(timeout: Duration, what: &str, mut holds: impl FnMut() -> bool) -> Result<()> {
    let deadline = Instant::now() + timeout;
    while Instant::now() < deadline {
        if holds() {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Err(format!("this never came: {what}").into())
}
