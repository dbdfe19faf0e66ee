//! Listeners: they accept connections, with or without TLS, and assign them to workers.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;

use super::connection::{ServerContext, wait_for_stop};
#[cfg(feature = "tls")]
use super::tls::Tls;
use super::workers::WorkerPool;

/// Length of the queue of connections that wait to be accepted. The system reduces it to its own limit, which
/// is `net.core.somaxconn` on Linux.
const BACKLOG: i32 = i32::MAX;

/// Interval between the keep-alive probes of an idle connection. After several without a reply, the system
/// closes the connection. So the server notices a client that has lost its power or its network.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// Pause after a system error, such as a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Protocol below HTTP.
#[derive(Clone, Debug)]
pub(crate) enum Protocol {
    Tcp,
    #[cfg(feature = "tls")]
    Tls(Tls),
    /// TLS or plain TCP, as each client chooses.
    #[cfg(feature = "tls")]
    Either(Tls),
}

#[cfg(feature = "tls")]
impl Protocol {
    pub(crate) fn tls(&self) -> Option<&Tls> {
        match self {
            Self::Tcp => None,
            Self::Tls(tls) | Self::Either(tls) => Some(tls),
        }
    }
}

/// A listening socket and its protocol.
#[derive(Debug)]
pub(crate) struct Listener {
    pub(crate) socket: TcpListener,
    pub(crate) protocol: Protocol,
}

/// A listener that is registered with a runtime.
pub(crate) struct BoundListener {
    socket: tokio::net::TcpListener,
    protocol: Protocol,
}

/// An accepted connection. It counts towards [`Limits::connections`](crate::http::Limits::connections) until it is
/// dropped.
pub(crate) struct AcceptedConnection {
    pub(crate) stream: std::net::TcpStream,
    pub(crate) address: IpAddr,
    pub(crate) protocol: Protocol,
    pub(crate) _permit: OwnedSemaphorePermit,
}

/// Sets the backlog of `listener` to the maximum of the system. With the 128 of the standard library, a burst
/// of clients finds the queue full, and those clients try again after a second or more.
pub(crate) fn widen_backlog(listener: &TcpListener) {
    // After an error, the shorter queue works too, only more slowly.
    let _ = SockRef::from(listener).listen(BACKLOG);
}

impl Listener {
    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Returns the URLs of this listener, whose address is `address`.
    pub(crate) fn urls(&self, address: SocketAddr) -> Vec<String> {
        let schemes: &[&str] = match self.protocol {
            Protocol::Tcp => &["http"],
            #[cfg(feature = "tls")]
            Protocol::Tls(_) => &["https"],
            #[cfg(feature = "tls")]
            Protocol::Either(_) => &["http", "https"],
        };
        schemes.iter().map(|scheme| format!("{scheme}://{address}")).collect()
    }

    /// Registers the socket with the current runtime.
    pub(crate) fn bind(self) -> io::Result<BoundListener> {
        let Self { socket, protocol } = self;
        widen_backlog(&socket);
        socket.set_nonblocking(true)?;
        Ok(BoundListener { socket: tokio::net::TcpListener::from_std(socket)?, protocol })
    }
}

#[cfg(test)]
impl AcceptedConnection {
    /// Creates a connection without TLS and with a permit of its own.
    pub(crate) fn for_test(stream: std::net::TcpStream) -> Self {
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("the semaphore has a permit");
        Self {
            stream,
            address: std::net::Ipv4Addr::LOCALHOST.into(),
            protocol: Protocol::Tcp,
            _permit: permit,
        }
    }
}

/// Accepts connections at all listeners until the server stops, and assigns them to workers.
pub(crate) async fn accept_all<H>(
    listeners: Vec<BoundListener>,
    context: ServerContext<H>,
    workers: WorkerPool,
) {
    let permits = Semaphore::new(context.limits.connections.clamp(1, Semaphore::MAX_PERMITS));
    let (permits, workers) = (Arc::new(permits), Arc::new(workers));
    let mut tasks = JoinSet::new();
    for listener in listeners {
        tasks.spawn(accept(listener, context.stopped.clone(), Arc::clone(&permits), Arc::clone(&workers)));
    }
    while tasks.join_next().await.is_some() {}
}

async fn accept(
    listener: BoundListener,
    mut stopped: watch::Receiver<bool>,
    permits: Arc<Semaphore>,
    workers: Arc<WorkerPool>,
) {
    loop {
        let accepted = async {
            let permit = Arc::clone(&permits).acquire_owned().await.expect("the semaphore is never closed");
            (listener.socket.accept().await, permit)
        };
        tokio::select! {
            biased;
            () = wait_for_stop(&mut stopped) => return,
            (accepted, permit) = accepted => match accepted {
                Ok((stream, client)) => {
                    set_options(&stream);
                    // A connection that cannot be moved to another runtime is closed.
                    if let Ok(stream) = stream.into_std() {
                        let (address, protocol) = (client.ip(), listener.protocol.clone());
                        workers.assign(AcceptedConnection { stream, address, protocol, _permit: permit });
                    }
                }
                Err(error) if is_connection_error(&error) => {}
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            },
        }
    }
}

/// Whether an error of `accept` concerns only the connection, not the listener.
fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}

fn set_options(stream: &TcpStream) {
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL);
    // After an error the connection works too, but is slower, or the loss of the client is noticed later.
    let _ = SockRef::from(stream).set_tcp_keepalive(&keepalive);
    let _ = stream.set_nodelay(true);
}
