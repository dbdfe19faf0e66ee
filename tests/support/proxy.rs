//! A TCP proxy in front of a server. It can close connections, and hold back, delay, truncate or corrupt the data of
//! either direction.
//!
//! ```text
//!   caller ──► proxy.address() ══ ToTarget ══► target
//!          ◄═════════════════════ ToCaller ══
//! ```

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use super::faulty_line::{Connection, FaultyLine};

/// Direction of data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    ToTarget = 0,
    ToCaller = 1,
}

/// Function that chooses the lines of a connection by the first bytes of the caller. `None` rejects it.
pub(crate) type ChooseLines = dyn Fn(&TcpStream) -> Option<[Arc<FaultyLine>; 2]> + Send + Sync;

struct State {
    target: SocketAddr,
    /// Whether sockets have small buffers.
    has_small_buffers: bool,
    connections: Vec<Arc<Connection>>,
    threads: Vec<JoinHandle<()>>,
    /// Number of connections so far.
    passed: usize,
    is_over: bool,
}

struct Shared {
    lines: Box<ChooseLines>,
    state: Mutex<State>,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A running proxy. Dropping it closes its connections and joins its threads.
pub(crate) struct Proxy {
    address: SocketAddr,
    own: [Arc<FaultyLine>; 2],
    shared: Arc<Shared>,
    acceptor: Option<JoinHandle<()>>,
}

impl Proxy {
    /// Starts a proxy in front of `target`, without faults.
    pub(crate) fn start(target: SocketAddr) -> Self {
        let own: [Arc<FaultyLine>; 2] = Default::default();
        let lines = own.clone();
        Self::begin(target, own, Box::new(move |_| Some(lines.clone())))
    }

    /// Starts a proxy with a limited number of bytes per second in each direction, and with small buffers.
    pub(crate) fn throttled(target: SocketAddr, rate: u32) -> Self {
        let own: [Arc<FaultyLine>; 2] = Default::default();
        own.iter().for_each(|line| line.throttle(rate));
        let lines = own.clone();
        Self::begin_with(target, true, own, Box::new(move |_| Some(lines.clone())))
    }

    /// Starts a proxy whose connections use the lines that `lines` returns.
    pub(crate) fn with_lines(target: SocketAddr, lines: Box<ChooseLines>) -> Self {
        Self::begin(target, Default::default(), lines)
    }

    fn begin(target: SocketAddr, own: [Arc<FaultyLine>; 2], lines: Box<ChooseLines>) -> Self {
        Self::begin_with(target, false, own, lines)
    }

    fn begin_with(
        target: SocketAddr,
        has_small_buffers: bool,
        own: [Arc<FaultyLine>; 2],
        lines: Box<ChooseLines>,
    ) -> Self {
        let socket = stream_socket(has_small_buffers);
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        socket.listen(128).unwrap();
        let listener = TcpListener::from(socket);
        let address = listener.local_addr().unwrap();
        let (connections, threads) = (Vec::new(), Vec::new());
        let state =
            Mutex::new(State { target, has_small_buffers, connections, threads, passed: 0, is_over: false });
        let shared = Arc::new(Shared { lines, state });
        let accepting = Arc::clone(&shared);
        let acceptor = Some(std::thread::spawn(move || accept_all(&accepting, &listener)));
        Self { address, own, shared, acceptor }
    }

    /// Address to dial instead of the target.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Connects new callers with another target.
    pub(crate) fn retarget(&self, target: SocketAddr) {
        self.shared.lock().target = target;
    }

    /// Closes all open connections, and refuses new ones until [`Proxy::heal`] is called.
    pub(crate) fn cut(&self) {
        self.own.iter().for_each(|line| line.cut());
    }

    /// Closes all open connections, but accepts new ones.
    pub(crate) fn close_connections(&self) {
        self.own.iter().for_each(|line| line.close_connections());
    }

    /// Holds back all data of this direction, and closes no connection.
    pub(crate) fn freeze(&self, direction: Direction) {
        self.own[direction as usize].freeze();
    }

    /// Delays each piece of data of this direction.
    pub(crate) fn delay(&self, direction: Direction, delay: Duration) {
        self.own[direction as usize].delay(delay);
    }

    /// Flips a bit of the next piece of data of this direction.
    pub(crate) fn corrupt_next(&self, direction: Direction) {
        self.own[direction as usize].corrupt_next();
    }

    /// Passes on half of the next piece of data of this direction, and closes the connection.
    pub(crate) fn truncate_next(&self, direction: Direction) {
        self.own[direction as usize].truncate_next();
    }

    /// Ends all faults. Data that was held back is passed on.
    pub(crate) fn heal(&self) {
        self.own.iter().for_each(|line| line.heal());
    }

    /// Number of connections so far.
    pub(crate) fn connection_count(&self) -> usize {
        self.shared.lock().passed
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let connections = {
            let mut state = self.shared.lock();
            state.is_over = true;
            std::mem::take(&mut state.connections)
        };
        connections.iter().for_each(|connection| connection.close());
        let _ = TcpStream::connect(self.address);
        if let Some(acceptor) = self.acceptor.take() {
            let _ = acceptor.join();
        }
        let threads = std::mem::take(&mut self.shared.lock().threads);
        for thread in threads {
            let _ = thread.join();
        }
    }
}

/// Approximate size of a small receive buffer.
const SHALLOW_BYTES: usize = 16 << 10;

/// Creates a socket that is neither bound nor connected. The buffer must be set now, because the peer learns its size
/// when it connects.
fn stream_socket(has_small_buffers: bool) -> Socket {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    if has_small_buffers {
        socket.set_recv_buffer_size(SHALLOW_BYTES).unwrap();
    }
    socket
}

fn accept_all(shared: &Arc<Shared>, listener: &TcpListener) {
    for caller in listener.incoming() {
        let mut state = shared.lock();
        if state.is_over {
            return;
        }
        state.threads.retain(|thread| !thread.is_finished());
        state.connections.retain(|connection| Arc::strong_count(connection) > 1);
        let Ok(caller) = caller else { continue };
        let serving = Arc::clone(shared);
        state.threads.push(std::thread::spawn(move || serve(&serving, caller)));
    }
}

/// Connects a caller with the target, and passes on the data of both.
fn serve(shared: &Shared, caller: TcpStream) {
    let Some(lines) = (shared.lines)(&caller) else { return };
    let (target, has_small_buffers) = {
        let state = shared.lock();
        (state.target, state.has_small_buffers)
    };
    let callee = stream_socket(has_small_buffers);
    if callee.connect_timeout(&target.into(), Duration::from_secs(1)).is_err() {
        return;
    }
    let callee = TcpStream::from(callee);
    let Some(connection) = Connection::new(caller, callee, lines) else { return };
    {
        let mut state = shared.lock();
        if state.is_over {
            return;
        }
        state.connections.push(Arc::clone(&connection));
        state.passed += 1;
    }
    std::thread::scope(|scope| {
        scope.spawn(|| connection.pass_on(Direction::ToCaller as usize));
        connection.pass_on(Direction::ToTarget as usize);
    });
}
