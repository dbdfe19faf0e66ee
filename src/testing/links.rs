//! The network between the members of a test cluster. All traffic goes through TCP proxies, which inject the
//! faults.
//!
//! ```text
//!   n1 ──► proxy from n1 to n2 ──► n2        one proxy for each member and each peer that it dials
//!      ◄─────── responses ────────
//! ```
//! A partition holds data back, but closes no connection and loses no byte. This imitates a network that drops
//! all packets, where TCP retransmits them once the network is back. The members notice a partition only through
//! their own timeouts.
//!
//! Spinney's own tests also inject faults into a single direction, which is a [`Link`]. A [`Proxy`] is the
//! smallest such network: one client and one server.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use socket2::{Domain, Socket, Type};

use crate::base::os::threads::spawn;
use crate::consensus::net::wire::{GREETING_BYTES, Hello};
use crate::engine::Clock;

const THREAD_NAME: &str = "spinney-testing";

/// Timeout for connecting to a member on this machine.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Keeps a proxy from spinning while the process has no free file descriptor.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(10);

/// Maximum number of bytes that a proxy forwards at once.
const BUFFER_BYTES: usize = 64 << 10;

/// Size of the receive buffers of a throttled proxy. Larger buffers would hide the backpressure from the sender.
const SMALL_RECEIVE_BUFFER_BYTES: usize = 16 << 10;

/// Maximum number of connections that wait at a proxy, as for a listener of the standard library.
const BACKLOG: i32 = 128;

/// Timeout for the first message of a handshake.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// The simulated network between the members of a test cluster, which are numbered from 0. Dropping it closes
/// all connections.
#[derive(Default)]
pub struct Links {
    shared: Arc<SharedLinks>,
}

#[derive(Default)]
struct SharedLinks {
    has_small_buffers: bool,
    state: Mutex<LinksState>,
    /// Notified whenever a test changes the network or a connection closes, so that proxies that hold data
    /// back check again.
    changed: Condvar,
}

#[derive(Default)]
struct LinksState {
    members: Vec<LinkEndpoint>,
    proxies: BTreeMap<Route, SocketAddr>,
    /// Groups of members that are partitioned from all others.
    groups: Vec<BTreeSet<usize>>,
    /// The key is `[sender, receiver]`.
    faults: BTreeMap<[usize; 2], LinkFaults>,
    connections: Vec<Weak<ProxiedConnection>>,
    /// Number of connections so far, including closed ones.
    connection_count: usize,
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

/// The members that one proxy connects.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    /// The member that dials. `None` if all members share the proxy, which then reads the handshake.
    from: Option<usize>,
    to: usize,
}

/// The faults of one [`Link`], whose methods describe them.
#[derive(Clone, Copy, Default)]
struct LinkFaults {
    is_cut: bool,
    is_frozen: bool,
    delay: Duration,
    bytes_per_second: Option<u32>,
    corrupts_next: bool,
    truncates_next: bool,
}

/// A proxied connection between two members. `sockets[i]` is the proxy's socket to `members[i]`.
struct ProxiedConnection {
    members: [usize; 2],
    sockets: [TcpStream; 2],
    is_closed: AtomicBool,
}

impl Links {
    /// Starts the links between `count` members.
    pub(super) fn start(count: usize) -> io::Result<Self> {
        let links = Self::default();
        links.change(|state| state.members.resize(count, LinkEndpoint::default()));
        for from in 0..count {
            for to in 0..count {
                links.proxy(from, to)?;
            }
        }
        Ok(links)
    }

    /// Starts the links between initial members in other processes, which listen at `addresses`. Returns the
    /// addresses that the members must advertise.
    ///
    /// A test cannot replace the resolver of another process, so each member has one proxy for all its peers.
    pub fn between(addresses: &[SocketAddr]) -> io::Result<(Self, Vec<SocketAddr>)> {
        let links = Self::default();
        let mut proxies = Vec::new();
        for (to, address) in addresses.iter().enumerate() {
            let mut state = links.shared.state.lock();
            state.members.push(LinkEndpoint::running(Some(*address)));
            proxies.push(links.shared.start_proxy(&mut state, Route { from: None, to })?);
        }
        Ok((links, proxies))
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
                let route = Route { from: Some(from), to };
                if let Some(address) = state.proxies.get(&route) {
                    addresses.push(*address);
                } else if listens && let Ok(address) = shared.start_proxy(&mut state, route) {
                    addresses.push(address);
                }
            }
            addresses
        }
    }

    /// Starts a proxy through which `from` reaches `to`, even if `to` is not listening yet. Returns the
    /// proxy's address.
    pub(super) fn proxy(&self, from: usize, to: usize) -> io::Result<SocketAddr> {
        self.shared.start_proxy(&mut self.shared.state.lock(), Route { from: Some(from), to })
    }

    fn change(&self, change: impl FnOnce(&mut LinksState)) {
        change(&mut self.shared.state.lock());
        self.shared.changed.notify_all();
    }

    /// Marks `member` as running, so that the proxies accept its outgoing connections.
    pub(super) fn mark_started(&self, member: usize) {
        self.change(|state| state.members[member] = LinkEndpoint::running(None));
    }

    /// Records the real `address` at which `member` listens, so that the proxies can forward connections to
    /// it.
    pub(super) fn set_address(&self, member: usize, address: SocketAddr) {
        self.change(|state| state.members[member].address = Some(address));
    }

    /// Closes the sockets of `member`, as the system does when a process exits.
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

    /// Partitions `group` from all other members.
    pub(super) fn isolate(&self, group: &[usize]) {
        self.change(|state| state.groups.push(group.iter().copied().collect()));
    }

    /// Returns the link from `sender` to `receiver`.
    pub fn link(&self, sender: usize, receiver: usize) -> Link<'_> {
        Link { links: self, direction: [sender, receiver] }
    }

    /// Returns the links from each of `senders` to each of `receivers`.
    pub fn each(&self, senders: &[usize], receivers: &[usize]) -> impl Iterator<Item = Link<'_>> {
        senders.iter().flat_map(move |&sender| {
            let others = receivers.iter().filter(move |&&receiver| receiver != sender);
            others.map(move |&receiver| self.link(sender, receiver))
        })
    }

    /// Ends all partitions and the faults of all links. Data that was held back is forwarded.
    pub fn heal(&self) {
        self.change(|state| {
            state.groups.clear();
            state.faults.clear();
        });
    }

    /// Returns the number of connections so far.
    pub fn connection_count(&self) -> usize {
        self.shared.state.lock().connection_count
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
        let mut are_all_awake = true;
        for proxy in proxies.values() {
            if let Err(error) = TcpStream::connect_timeout(proxy, CONNECT_TIMEOUT) {
                // A proxy that refuses the connection has exited already.
                are_all_awake &= error.kind() == io::ErrorKind::ConnectionRefused;
            }
        }
        // At the limit of open files, joining would hang, and hide the error that names the limit.
        if !are_all_awake {
            return;
        }

        let threads = std::mem::take(&mut self.shared.state.lock().threads);
        for thread in threads {
            let _ = thread.join();
        }
    }
}

/// One direction between two members. Its faults affect all their connections, no matter which member dialed,
/// and last until [`Links::heal`].
#[derive(Clone, Copy)]
pub struct Link<'a> {
    links: &'a Links,
    direction: [usize; 2],
}

impl Link<'_> {
    /// Closes all connections between the two members, and refuses new ones.
    pub fn cut(self) {
        self.inject(|faults| faults.is_cut = true);
        self.close_connections();
    }

    /// Holds back all data, and closes no connection.
    pub fn freeze(self) {
        self.inject(|faults| faults.is_frozen = true);
    }

    /// Delays each chunk of data.
    pub fn delay(self, delay: Duration) {
        self.inject(|faults| faults.delay = delay);
    }

    /// Flips a bit of the next chunk.
    pub fn corrupt_next(self) {
        self.inject(|faults| faults.corrupts_next = true);
    }

    /// Forwards half of the next chunk, and closes its connection.
    pub fn truncate_next(self) {
        self.inject(|faults| faults.truncates_next = true);
    }

    fn inject(self, change: impl FnOnce(&mut LinkFaults)) {
        self.links.change(|state| change(state.faults.entry(self.direction).or_default()));
    }

    fn close_connections(self) {
        self.links.change(|state| {
            for connection in state.connections.iter().filter_map(Weak::upgrade) {
                if both_directions(connection.members).contains(&self.direction) {
                    connection.close();
                }
            }
        });
    }
}

/// A TCP proxy in front of any server. Dropping it closes its connections.
pub struct Proxy {
    links: Links,
    address: SocketAddr,
}

impl Proxy {
    const CLIENT: usize = 0;
    const SERVER: usize = 1;

    /// Starts a proxy without faults. Panics if it cannot listen.
    pub fn start(server: SocketAddr) -> Self {
        Self::start_in(Links::default(), server)
    }

    /// Like [`Proxy::start`], but limits the bandwidth of each connection in each direction.
    pub fn throttled(server: SocketAddr, bytes_per_second: u32) -> Self {
        let shared = Arc::new(SharedLinks { has_small_buffers: true, ..SharedLinks::default() });
        let proxy = Self::start_in(Links { shared }, server);
        for link in [proxy.upstream(), proxy.downstream()] {
            link.inject(|faults| faults.bytes_per_second = Some(bytes_per_second));
        }
        proxy
    }

    fn start_in(links: Links, server: SocketAddr) -> Self {
        links.change(|state| state.members.extend([None, Some(server)].map(LinkEndpoint::running)));
        let address = links.proxy(Self::CLIENT, Self::SERVER).expect("a loopback port is free");
        Self { links, address }
    }

    /// Returns the address that clients dial instead of the server's.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Forwards new connections to another server.
    pub fn retarget(&self, server: SocketAddr) {
        self.links.set_address(Self::SERVER, server);
    }

    /// Returns the link from the clients to the server.
    pub fn upstream(&self) -> Link<'_> {
        self.links.link(Self::CLIENT, Self::SERVER)
    }

    /// Returns the link from the server to the clients.
    pub fn downstream(&self) -> Link<'_> {
        self.links.link(Self::SERVER, Self::CLIENT)
    }

    /// Closes all connections, and refuses new ones until [`Proxy::heal`].
    pub fn cut(&self) {
        self.upstream().cut();
    }

    /// Closes all connections, but accepts new ones.
    pub fn close_connections(&self) {
        self.upstream().close_connections();
    }

    /// Ends all faults. Data that was held back is forwarded.
    pub fn heal(&self) {
        self.links.heal();
    }

    /// Returns the number of connections so far.
    pub fn connection_count(&self) -> usize {
        self.links.connection_count()
    }
}

impl LinkEndpoint {
    fn running(address: Option<SocketAddr>) -> Self {
        Self { is_running: true, address, frozen_until: None }
    }
}

impl LinksState {
    fn faults(&self, direction: [usize; 2]) -> LinkFaults {
        self.faults.get(&direction).copied().unwrap_or_default()
    }

    /// Whether both members exist and are running, and neither link between them is cut.
    fn can_connect(&self, members: [usize; 2]) -> bool {
        members.iter().all(|member| self.members.get(*member).is_some_and(|member| member.is_running))
            && both_directions(members).iter().all(|direction| !self.faults(*direction).is_cut)
    }

    fn is_partitioned(&self, members: [usize; 2]) -> bool {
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
    /// Starts the proxy for `route`, and returns its address.
    fn start_proxy(self: &Arc<Self>, state: &mut LinksState, route: Route) -> io::Result<SocketAddr> {
        let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let socket = self.socket(any_port)?;
        socket.bind(&any_port.into())?;
        socket.listen(BACKLOG)?;
        let listener = TcpListener::from(socket);

        let shared = Arc::clone(self);
        let address = listener.local_addr()?;
        state.threads.push(spawn(THREAD_NAME, move || shared.accept(&listener, route))?);
        state.proxies.insert(route, address);
        Ok(address)
    }

    /// Creates a socket that is neither bound nor connected. The receive buffer must be set at this point,
    /// because the other side learns its size when it connects.
    fn socket(&self, address: SocketAddr) -> io::Result<Socket> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        if self.has_small_buffers {
            socket.set_recv_buffer_size(SMALL_RECEIVE_BUFFER_BYTES)?;
        }
        Ok(socket)
    }

    /// Waits until two members are neither partitioned nor frozen, and returns the locked state. Returns `None`
    /// if the whole network is shutting down.
    fn wait_until_open(&self, members: [usize; 2]) -> Option<MutexGuard<'_, LinksState>> {
        let mut state = self.state.lock();
        while !state.is_shutting_down {
            if state.is_partitioned(members) {
                self.changed.wait(&mut state);
            } else if let Some(end) = state.frozen_until(members) {
                self.changed.wait_until(&mut state, end);
            } else {
                return Some(state);
            }
        }
        None
    }

    /// Accepts the connections of one proxy. During a partition, they wait in the listener's backlog.
    fn accept(self: &Arc<Self>, listener: &TcpListener, route: Route) {
        let members = [route.from.unwrap_or(route.to), route.to];
        for socket in listener.incoming() {
            if socket.is_err() {
                thread::sleep(ACCEPT_BACKOFF);
            }
            let Some(mut state) = self.wait_until_open(members) else { return };
            state.threads.retain(|thread| !thread.is_finished());
            state.connections.retain(|connection| connection.strong_count() > 0);

            // In all other cases, the socket is dropped, so that the dialing side sees its connection fail.
            if let Ok(socket) = socket
                && state.can_connect(members)
                && let Some(address) = state.members[route.to].address
            {
                let shared = Arc::clone(self);
                let serving = spawn(THREAD_NAME, move || drop(shared.serve(socket, address, route)));
                if let Ok(thread) = serving {
                    state.threads.push(thread);
                }
            }
        }
    }

    /// Connects to the member at `address`, and forwards data between it and the `accepted` socket in both
    /// directions, until the connection closes.
    fn serve(&self, accepted: TcpStream, address: SocketAddr, route: Route) -> io::Result<()> {
        let members = match route.from {
            Some(from) => [from, route.to],
            // A server without an id uses the link from the dialed member to itself, which has no faults.
            None => [peek_dialer(&accepted)?.unwrap_or(route.to), route.to],
        };
        let dialed = self.socket(address)?;
        dialed.connect_timeout(&address.into(), CONNECT_TIMEOUT)?;
        let sockets = [accepted, dialed.into()];
        for socket in &sockets {
            // On macOS, this fails after a reset, although there may still be data to forward.
            let _ = socket.set_nodelay(true);
        }

        // Register the connection, so that killing a member closes it. A member may have been killed already
        // while this thread was connecting.
        let connection = Arc::new(ProxiedConnection { members, sockets, is_closed: AtomicBool::new(false) });
        {
            let mut state = self.state.lock();
            if state.is_shutting_down || !state.can_connect(members) {
                return Ok(());
            }
            state.connections.push(Arc::downgrade(&connection));
            state.connection_count += 1;
        }

        thread::scope(|scope| {
            let responses = thread::Builder::new().name(THREAD_NAME.to_owned());
            responses.spawn_scoped(scope, || self.forward(&connection, 1))?;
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
        while let Ok(count @ 1..) = from.read(&mut bytes)
            && let Some(faults) = self.next_faults(connection, end)
        {
            thread::sleep(faults.delay);
            if let Some(rate) = faults.bytes_per_second {
                thread::sleep(Duration::from_secs(count as u64) / rate);
            }
            if faults.corrupts_next {
                bytes[count / 2] ^= 1;
            }
            let count = if faults.truncates_next { count / 2 } else { count };
            if to.write_all(&bytes[..count]).is_err() || faults.truncates_next {
                break;
            }
        }

        // During a partition, the other side must not learn that the sender has closed its socket.
        let _state = self.wait_until_open(connection.members);
        connection.close();
        self.changed.notify_all();
    }

    /// Waits while the data from the socket number `end` is held back, and returns the faults for its next
    /// chunk. Returns `None` if the whole network is shutting down.
    fn next_faults(&self, connection: &ProxiedConnection, end: usize) -> Option<LinkFaults> {
        let direction = both_directions(connection.members)[end];
        loop {
            let mut state = self.wait_until_open(connection.members)?;
            let faults = state.faults(direction);
            if !faults.is_frozen || connection.is_closed.load(Ordering::Relaxed) {
                let remaining = LinkFaults { corrupts_next: false, truncates_next: false, ..faults };
                state.faults.insert(direction, remaining);
                return Some(faults);
            }
            self.changed.wait(&mut state);
        }
    }
}

impl ProxiedConnection {
    /// Closes both sockets. Hold the lock of the state and notify afterwards, so that a thread that waits on a
    /// frozen link exits.
    fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        for socket in &self.sockets {
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}

fn both_directions([one, other]: [usize; 2]) -> [[usize; 2]; 2] {
    [[one, other], [other, one]]
}

/// Reads the number of the dialing member from its handshake, and leaves the bytes in the socket. Returns `None`
/// for a server that joins or probes the initial members, because it has no id yet.
fn peek_dialer(socket: &TcpStream) -> io::Result<Option<usize>> {
    let deadline = Clock::deadline(HELLO_TIMEOUT);
    let mut bytes = [0; GREETING_BYTES];
    socket.set_read_timeout(Some(HELLO_TIMEOUT))?;
    loop {
        match socket.peek(&mut bytes)? {
            GREETING_BYTES => break,
            // `peek` does not wait for the rest of a partial message.
            1.. if !Clock::until(deadline).is_zero() => thread::sleep(Duration::from_millis(1)),
            _ => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
    socket.set_read_timeout(None)?;

    // Initial members have consecutive ids, starting at 1.
    let id = Hello::decode(&bytes).map_err(|_| io::ErrorKind::InvalidData)?.from.get();
    Ok(usize::try_from(id).map_err(io::Error::other)?.checked_sub(1))
}
