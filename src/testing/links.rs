//! The network between the members of a test cluster. All traffic goes through TCP proxies, so that a test
//! can cut the link between any two members.
//!
//! ```text
//!   n1 ──► proxy from n1 to n2 ──► n2        one proxy for each member and each peer that it dials
//!      ◄──────── answers ─────────
//! ```
//! A cut link holds data back, but closes no connection and loses no byte. This imitates a network that drops
//! all packets, where TCP retransmits them once the network is back. The members notice a cut only through
//! their own timeouts.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::base::os::threads::spawn;
use crate::engine::Clock;

const THREAD_NAME: &str = "spinney-testing";

/// Timeout for connecting to a member on this machine.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of bytes that a proxy forwards at once.
const BUFFER_BYTES: usize = 64 << 10;

/// The simulated network between the members of a test cluster, which are numbered from 0. Dropping it closes
/// all connections.
pub(super) struct Links {
    shared: Arc<SharedLinks>,
}

struct SharedLinks {
    state: Mutex<LinksState>,
    /// Notified whenever a test changes the network, so that proxies that wait on a cut or frozen link check
    /// again.
    changed: Condvar,
}

#[derive(Default)]
struct LinksState {
    members: Vec<LinkEndpoint>,
    /// The address of each proxy. The key is `[member that dials, member that is dialed]`.
    proxies: BTreeMap<[usize; 2], SocketAddr>,
    /// Groups of members that are cut off from all others.
    groups: Vec<BTreeSet<usize>>,
    connections: Vec<Weak<ProxiedConnection>>,
    /// Threads that accept and serve connections.
    threads: Vec<JoinHandle<()>>,
    /// True once [`Links`] is being dropped, which tells all threads to exit.
    is_shutting_down: bool,
}

/// State of a member, as its peers see it.
#[derive(Clone, Copy, Default)]
struct LinkEndpoint {
    is_running: bool,
    /// Address where the member listens. `None` until it has started.
    address: Option<SocketAddr>,
    /// If the member was frozen, the time until which all traffic to and from it is held back.
    frozen_until: Option<Instant>,
}

/// A proxied connection between two members. `sockets[i]` is the proxy's socket to `members[i]`.
struct ProxiedConnection {
    members: [usize; 2],
    sockets: [TcpStream; 2],
}

impl Links {
    /// Starts the links between `count` members.
    pub(super) fn start(count: usize) -> io::Result<Self> {
        let state = LinksState { members: vec![LinkEndpoint::default(); count], ..LinksState::default() };
        let links =
            Self { shared: Arc::new(SharedLinks { state: Mutex::new(state), changed: Condvar::new() }) };
        for from in 0..count {
            for to in 0..count {
                links.shared.start_proxy(&mut links.shared.state.lock(), [from, to])?;
            }
        }
        Ok(links)
    }

    /// Adds a member with the next number. Its proxies start when they are needed.
    pub(super) fn add_member(&self) {
        self.change(|state| state.members.push(LinkEndpoint::default()));
    }

    /// Returns a function that looks up the proxy addresses through which the member `from` reaches others.
    /// Given `Some(member)`, it returns the address for that member. Given `None`, it returns the addresses
    /// for all members that are listening.
    pub(super) fn proxies(&self, from: usize) -> impl Fn(Option<usize>) -> Vec<SocketAddr> + use<> {
        let shared = Arc::clone(&self.shared);
        move |wanted| {
            let mut state = shared.state.lock();
            let mut addresses = Vec::new();
            for to in 0..state.members.len() {
                let listens = state.members[to].address.is_some() && !state.is_shutting_down;
                let is_wanted = match wanted {
                    Some(member) => member == to,
                    None => listens,
                };
                if !is_wanted {
                    continue;
                }

                // The proxies of members that were added later start on first use.
                if let Some(address) = state.proxies.get(&[from, to]) {
                    addresses.push(*address);
                } else if listens && let Ok(address) = shared.start_proxy(&mut state, [from, to]) {
                    addresses.push(address);
                }
            }
            addresses
        }
    }

    /// Starts a proxy through which `from` reaches `to`, even if `to` is not listening yet. Returns the
    /// proxy's address.
    #[cfg(all(feature = "connect", feature = "http"))]
    pub(super) fn proxy(&self, from: usize, to: usize) -> io::Result<SocketAddr> {
        self.shared.start_proxy(&mut self.shared.state.lock(), [from, to])
    }

    fn change(&self, change: impl FnOnce(&mut LinksState)) {
        change(&mut self.shared.state.lock());
        self.shared.changed.notify_all();
    }

    /// Marks `member` as running, so that the proxies accept its outgoing connections.
    pub(super) fn mark_started(&self, member: usize) {
        self.change(|state| {
            state.members[member] = LinkEndpoint { is_running: true, ..LinkEndpoint::default() }
        });
    }

    /// Records the real `address` at which `member` listens, so that the proxies can forward connections to
    /// it.
    pub(super) fn set_address(&self, member: usize, address: SocketAddr) {
        self.change(|state| state.members[member].address = Some(address));
    }

    /// Closes the sockets of `member`, as the system does when a process ends.
    pub(super) fn disconnect(&self, member: usize) {
        self.change(|state| {
            state.members[member] = LinkEndpoint::default();
            for connection in state.connections.iter().filter_map(Weak::upgrade) {
                for (owner, socket) in connection.members.iter().zip(&connection.sockets) {
                    if *owner == member {
                        let _ = socket.shutdown(Shutdown::Both);
                    }
                }
            }
        });
    }

    /// Holds back all traffic to and from `member` until `end`.
    pub(super) fn freeze(&self, member: usize, end: Instant) {
        self.change(|state| state.members[member].frozen_until = Some(end));
    }

    /// Cuts the links between `group` and all other members.
    pub(super) fn isolate(&self, group: &[usize]) {
        self.change(|state| state.groups.push(group.iter().copied().collect()));
    }

    /// Repairs all cut links.
    pub(super) fn heal(&self) {
        self.change(|state| state.groups.clear());
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        self.change(|state| {
            state.is_shutting_down = true;
            for connection in state.connections.iter().filter_map(Weak::upgrade) {
                connection.close();
            }
        });

        // The thread of each proxy is blocked in `accept`. Connect to it, so that it wakes up and exits.
        let proxies = std::mem::take(&mut self.shared.state.lock().proxies);
        for proxy in proxies.values() {
            let _ = TcpStream::connect_timeout(proxy, CONNECT_TIMEOUT);
        }

        let threads = std::mem::take(&mut self.shared.state.lock().threads);
        for thread in threads {
            let _ = thread.join();
        }
    }
}

impl LinksState {
    /// Whether the link between two members is cut.
    fn is_cut(&self, members: [usize; 2]) -> bool {
        let [from, to] = members;
        self.groups.iter().any(|group| group.contains(&from) != group.contains(&to))
    }

    /// Returns the time from which neither of the two members is frozen, or `None` if neither is frozen now.
    fn frozen_until(&self, members: [usize; 2]) -> Option<Instant> {
        let ends = members.into_iter().filter_map(|member| self.members[member].frozen_until);
        ends.max().filter(|end| !Clock::until(*end).is_zero())
    }
}

impl SharedLinks {
    /// Starts the proxy from one member to another, and returns its address.
    fn start_proxy(self: &Arc<Self>, state: &mut LinksState, members: [usize; 2]) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let shared = Arc::clone(self);
        let address = listener.local_addr()?;
        state.threads.push(spawn(THREAD_NAME, move || shared.accept(&listener, members))?);
        state.proxies.insert(members, address);
        Ok(address)
    }

    /// Waits until the link between two members is neither cut nor frozen, and returns the locked state.
    /// Returns `None` if the whole network is shutting down.
    fn wait_until_open(&self, members: [usize; 2]) -> Option<MutexGuard<'_, LinksState>> {
        let mut state = self.state.lock();
        while !state.is_shutting_down {
            if state.is_cut(members) {
                self.changed.wait(&mut state);
            } else if let Some(end) = state.frozen_until(members) {
                self.changed.wait_until(&mut state, end);
            } else {
                return Some(state);
            }
        }
        None
    }

    /// Accepts the connections from one member to another. While the link is cut, they wait in the listener's
    /// backlog.
    fn accept(self: &Arc<Self>, listener: &TcpListener, members: [usize; 2]) {
        for socket in listener.incoming() {
            let Some(mut state) = self.wait_until_open(members) else { return };
            state.threads.retain(|thread| !thread.is_finished());
            state.connections.retain(|connection| connection.strong_count() > 0);

            let [from, to] = members.map(|member| state.members[member]);
            // If either member is down, the socket is dropped, so that the dialing side sees its connection
            // fail.
            if let Ok(socket) = socket
                && from.is_running
                && let Some(address) = to.address
            {
                let shared = Arc::clone(self);
                let serving = spawn(THREAD_NAME, move || drop(shared.serve(socket, address, members)));
                if let Ok(thread) = serving {
                    state.threads.push(thread);
                }
            }
        }
    }

    /// Connects to the member at `address`, and forwards data between it and the accepted `socket` in both
    /// directions, until the connection closes.
    fn serve(&self, socket: TcpStream, address: SocketAddr, members: [usize; 2]) -> io::Result<()> {
        let sockets = [socket, TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?];
        for socket in &sockets {
            socket.set_nodelay(true)?;
        }

        // Register the connection, so that killing a member closes it. A member may have been killed already
        // while this thread was connecting.
        let connection = Arc::new(ProxiedConnection { members, sockets });
        {
            let mut state = self.state.lock();
            let has_ended = members.iter().any(|member| !state.members[*member].is_running);
            if state.is_shutting_down || has_ended {
                return Ok(());
            }
            state.connections.push(Arc::downgrade(&connection));
        }

        thread::scope(|scope| {
            let answers = thread::Builder::new().name(THREAD_NAME.to_owned());
            answers.spawn_scoped(scope, || self.forward(&connection, 1))?;
            self.forward(&connection, 0);
            Ok(())
        })
    }

    /// Forwards data from the connection's socket number `end` (0 or 1) to its other socket, until either is
    /// closed.
    fn forward(&self, connection: &ProxiedConnection, end: usize) {
        let mut from = &connection.sockets[end];
        let mut to = &connection.sockets[1 - end];
        let mut bytes = vec![0; BUFFER_BYTES];
        loop {
            let count = from.read(&mut bytes).unwrap_or(0);
            // Wait even if the sender has closed its socket, because the other side must not learn of that
            // while the link is cut.
            let is_open = self.wait_until_open(connection.members).is_some();
            if !is_open || count == 0 || to.write_all(&bytes[..count]).is_err() {
                return connection.close();
            }
        }
    }
}

impl ProxiedConnection {
    fn close(&self) {
        for socket in &self.sockets {
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}
