//! Links between the members of a cluster in a test. A link can be cut, and then passes nothing on.
//!
//! ```text
//!   n1 ──► proxy from n1 to n2 ──► n2        one proxy for each member and each peer that it dials
//!      ◄──────── answers ─────────
//! ```
//! A cut link closes no connection and loses no byte, like a network that drops all packets: TCP sends them
//! again when the link is back. The members notice the cut by their own timeouts.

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

/// Maximum number of bytes that a proxy passes on at once.
const BUFFER_BYTES: usize = 64 << 10;

/// Links between all members, which are numbered from 0. Dropping them closes all connections.
pub(super) struct Links {
    shared: Arc<Shared>,
}

struct Shared {
    state: Mutex<State>,
    /// Notified when a link may be open again.
    changed: Condvar,
}

#[derive(Default)]
struct State {
    members: Vec<Process>,
    /// Addresses of the proxies, by the member that dials and the one that it reaches.
    proxies: BTreeMap<[usize; 2], SocketAddr>,
    /// Groups of members that are cut off from all others.
    groups: Vec<BTreeSet<usize>>,
    connections: Vec<Weak<Connection>>,
    /// Threads that accept and serve connections.
    threads: Vec<JoinHandle<()>>,
    is_over: bool,
}

/// State of a member, as its peers see it.
#[derive(Clone, Copy, Default)]
struct Process {
    is_running: bool,
    /// Address where the member listens. `None` until it has started.
    address: Option<SocketAddr>,
    /// End of the pause in which the member neither sends nor receives.
    frozen_until: Option<Instant>,
}

/// Connection between two members, with a socket to each.
struct Connection {
    members: [usize; 2],
    sockets: [TcpStream; 2],
}

impl Links {
    /// Starts the links between `count` members.
    pub(super) fn start(count: usize) -> io::Result<Self> {
        let state = State { members: vec![Process::default(); count], ..State::default() };
        let links = Self { shared: Arc::new(Shared { state: Mutex::new(state), changed: Condvar::new() }) };
        for from in 0..count {
            for to in 0..count {
                links.shared.start_proxy(&mut links.shared.state.lock(), [from, to])?;
            }
        }
        Ok(links)
    }

    /// Adds a member with the next number. Its proxies start when they are needed.
    pub(super) fn add_member(&self) {
        self.change(|state| state.members.push(Process::default()));
    }

    /// Returns a function that finds the addresses at which `from` reaches one member, or all that listen.
    pub(super) fn proxies(&self, from: usize) -> impl Fn(Option<usize>) -> Vec<SocketAddr> + use<> {
        let shared = Arc::clone(&self.shared);
        move |wanted| {
            let mut state = shared.state.lock();
            let count = state.members.len();
            let proxy = |to: usize| {
                let listens = state.members[to].address.is_some() && !state.is_over;
                match state.proxies.get(&[from, to]) {
                    _ if wanted.map_or(!listens, |wanted| wanted != to) => None,
                    Some(proxy) => Some(*proxy),
                    None => listens.then(|| shared.start_proxy(&mut state, [from, to]).ok())?,
                }
            };
            (0..count).filter_map(proxy).collect()
        }
    }

    /// Starts a proxy from one member to another, whether that listens or not, and returns its address.
    #[cfg(all(feature = "connect", feature = "http"))]
    pub(super) fn proxy(&self, from: usize, to: usize) -> io::Result<SocketAddr> {
        self.shared.start_proxy(&mut self.shared.state.lock(), [from, to])
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.shared.state.lock());
        self.shared.changed.notify_all();
    }

    /// Lets `member` dial its peers.
    pub(super) fn member_starts(&self, member: usize) {
        self.change(|state| state.members[member] = Process { is_running: true, ..Process::default() });
    }

    /// Lets the peers reach `member`.
    pub(super) fn member_listens(&self, member: usize, address: SocketAddr) {
        self.change(|state| state.members[member].address = Some(address));
    }

    /// Closes the sockets of `member`, as the system does when a process ends.
    pub(super) fn member_ends(&self, member: usize) {
        self.change(|state| {
            state.members[member] = Process::default();
            for connection in state.connections.iter().filter_map(Weak::upgrade) {
                let sockets = connection.members.iter().zip(&connection.sockets);
                for (_, socket) in sockets.filter(|(end, _)| **end == member) {
                    let _ = socket.shutdown(Shutdown::Both);
                }
            }
        });
    }

    /// Holds back everything to and from `member` until `end`.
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
            state.is_over = true;
            state.connections.iter().filter_map(Weak::upgrade).for_each(|connection| connection.close());
        });
        // Each acceptor waits for a connection.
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

impl State {
    /// Whether the link between two members is cut.
    fn is_cut(&self, members: [usize; 2]) -> bool {
        let [from, to] = members;
        self.groups.iter().any(|group| group.contains(&from) != group.contains(&to))
    }

    /// End of the pauses of two members, if one of them is frozen.
    fn frozen_until(&self, members: [usize; 2]) -> Option<Instant> {
        let ends = members.into_iter().filter_map(|member| self.members[member].frozen_until);
        ends.max().filter(|end| !Clock::until(*end).is_zero())
    }
}

impl Shared {
    /// Starts the proxy from one member to another, and returns its address.
    fn start_proxy(self: &Arc<Self>, state: &mut State, members: [usize; 2]) -> io::Result<SocketAddr> {
        let (listener, shared) = (TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?, Arc::clone(self));
        let address = listener.local_addr()?;
        state.threads.push(spawn(THREAD_NAME, move || shared.accept(&listener, members))?);
        state.proxies.insert(members, address);
        Ok(address)
    }

    /// Waits until the link between two members passes data on. Returns `None` when all links end.
    fn wait_until_open(&self, members: [usize; 2]) -> Option<MutexGuard<'_, State>> {
        let mut state = self.state.lock();
        while !state.is_over {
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
            // Without a listening peer, dropping the socket tells the member that nothing is there.
            if let (Ok(socket), true, Some(address)) = (socket, from.is_running, to.address) {
                let shared = Arc::clone(self);
                let serving = spawn(THREAD_NAME, move || drop(shared.serve(socket, address, members)));
                state.threads.extend(serving);
            }
        }
    }

    /// Connects a member with the peer at `address`, and passes on what both send.
    fn serve(&self, socket: TcpStream, address: SocketAddr, members: [usize; 2]) -> io::Result<()> {
        let sockets = [socket, TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?];
        sockets.iter().try_for_each(|socket| socket.set_nodelay(true))?;
        let connection = Arc::new(Connection { members, sockets });
        {
            let mut state = self.state.lock();
            let has_ended = members.iter().any(|member| !state.members[*member].is_running);
            if state.is_over || has_ended {
                return Ok(());
            }
            state.connections.push(Arc::downgrade(&connection));
        }
        thread::scope(|scope| {
            let answers = thread::Builder::new().name(THREAD_NAME.to_owned());
            answers.spawn_scoped(scope, || self.pass_on(&connection, 1))?;
            self.pass_on(&connection, 0);
            Ok(())
        })
    }

    /// Passes on what the member at one end sends, until a socket is closed.
    fn pass_on(&self, connection: &Connection, end: usize) {
        let (mut from, mut to) = (&connection.sockets[end], &connection.sockets[1 - end]);
        let mut bytes = vec![0; BUFFER_BYTES];
        loop {
            let count = from.read(&mut bytes).unwrap_or(0);
            // The end of a connection does not get through a cut link either.
            let is_open = self.wait_until_open(connection.members).is_some();
            if !is_open || count == 0 || to.write_all(&bytes[..count]).is_err() {
                return connection.close();
            }
        }
    }
}

impl Connection {
    fn close(&self) {
        for socket in &self.sockets {
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}
