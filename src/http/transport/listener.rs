//! Listeners: they accept connections, with or without TLS, and assign them to workers.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;

use super::connection::{ServerContext, wait_for_stop};
#[cfg(feature = "tls")]
use super::tls::Tls;
#[cfg(unix)]
use super::unix_socket::{self, SocketFile};
use super::workers::WorkerPool;

/// Length of the queue of connections that wait to be accepted. The system reduces it to its own limit, which
/// is `net.core.somaxconn` on Linux.
pub(super) const BACKLOG: i32 = i32::MAX;

/// Interval between the keep-alive probes of an idle connection. After several unacknowledged probes, the
/// system closes the connection. So the server notices a client's power loss or network failure.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// Backoff after `accept` fails with a system error, such as running out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Whether the connections of a listener use TLS.
#[derive(Clone, Debug)]
pub(crate) enum Protocol {
    Plain,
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
            Self::Plain => None,
            Self::Tls(tls) | Self::Either(tls) => Some(tls),
        }
    }
}

/// A listening socket and its protocol.
#[derive(Debug)]
pub(crate) struct Listener {
    socket: Socket,
    pub(crate) protocol: Protocol,
}

#[derive(Debug)]
enum Socket {
    Tcp(TcpListener),
    #[cfg(unix)]
    Unix(SocketFile, std::os::unix::net::UnixListener),
}

/// A listener that is registered with a runtime.
pub(crate) struct BoundListener {
    socket: BoundSocket,
    protocol: Protocol,
}

enum BoundSocket {
    Tcp(tokio::net::TcpListener),
    #[cfg(unix)]
    Unix {
        _file: SocketFile,
        listener: tokio::net::UnixListener,
    },
}

/// An accepted connection. It counts towards [`Limits::connections`](crate::http::Limits::connections) until
/// it is dropped.
pub(crate) struct AcceptedConnection {
    /// The client's socket. A Unix socket is stored as a `TcpStream` too: reads and writes use the same
    /// system calls, and a second type would compile all the generic connection code once more.
    pub(crate) stream: TcpStream,
    /// The client's IP address. `None` if it connected through a Unix socket.
    pub(crate) address: Option<IpAddr>,
    pub(crate) protocol: Protocol,
    pub(crate) _permit: OwnedSemaphorePermit,
}

/// Sets the backlog of `listener` to the maximum of the system. With the standard library's backlog of 128, a
/// burst of clients finds the queue full, and those clients retry after a second or more.
pub(crate) fn widen_backlog<'a>(listener: impl Into<SockRef<'a>>) {
    // An error is ignored, because the listener also works with the shorter queue, only more slowly.
    let _ = listener.into().listen(BACKLOG);
}

impl Listener {
    pub(crate) fn tcp(socket: TcpListener, protocol: Protocol) -> Self {
        Self { socket: Socket::Tcp(socket), protocol }
    }

    /// Listens at `path`: see [`unix_socket`].
    #[cfg(unix)]
    pub(crate) fn unix(path: &std::path::Path) -> io::Result<Self> {
        let (file, socket) = unix_socket::bind(path)?;
        Ok(Self { socket: Socket::Unix(file, socket), protocol: Protocol::Plain })
    }

    /// Like [`Listener::unix`], but only this user and root can connect.
    #[cfg(unix)]
    pub(crate) fn private_unix(path: &std::path::Path) -> io::Result<Self> {
        let (file, socket) = unix_socket::bind_private(path)?;
        Ok(Self { socket: Socket::Unix(file, socket), protocol: Protocol::Plain })
    }

    /// Returns the address, or `None` for a Unix socket.
    pub(crate) fn address(&self) -> io::Result<Option<SocketAddr>> {
        match &self.socket {
            Socket::Tcp(socket) => socket.local_addr().map(Some),
            #[cfg(unix)]
            Socket::Unix(..) => Ok(None),
        }
    }

    /// Returns the client URLs to advertise for this listener in the cluster's member list. A Unix socket has
    /// no URL, because other hosts cannot reach it.
    pub(crate) fn urls(&self) -> io::Result<Vec<String>> {
        let Some(address) = self.address()? else { return Ok(Vec::new()) };
        let schemes: &[&str] = match self.protocol {
            Protocol::Plain => &["http"],
            #[cfg(feature = "tls")]
            Protocol::Tls(_) => &["https"],
            #[cfg(feature = "tls")]
            Protocol::Either(_) => &["http", "https"],
        };
        Ok(schemes.iter().map(|scheme| format!("{scheme}://{address}")).collect())
    }

    /// Registers the socket with the current runtime.
    pub(crate) fn bind(self) -> io::Result<BoundListener> {
        let socket = match self.socket {
            Socket::Tcp(socket) => {
                widen_backlog(&socket);
                socket.set_nonblocking(true)?;
                BoundSocket::Tcp(socket.try_into()?)
            }
            #[cfg(unix)]
            Socket::Unix(_file, socket) => {
                widen_backlog(&socket);
                socket.set_nonblocking(true)?;
                BoundSocket::Unix { _file, listener: socket.try_into()? }
            }
        };
        Ok(BoundListener { socket, protocol: self.protocol })
    }
}

impl BoundSocket {
    /// Accepts a connection, and returns it with the client's IP address (`None` for a Unix socket). The
    /// stream is not registered with a runtime, so that any worker can take it.
    async fn accept(&self) -> io::Result<(TcpStream, Option<IpAddr>)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, client) = listener.accept().await?;
                let stream = stream.into_std()?;
                set_options(&stream);
                Ok((stream, Some(client.ip())))
            }
            #[cfg(unix)]
            Self::Unix { listener, .. } => {
                let stream = listener.accept().await?.0.into_std()?;
                Ok((std::os::fd::OwnedFd::from(stream).into(), None))
            }
        }
    }
}

#[cfg(test)]
impl AcceptedConnection {
    /// Creates a connection without TLS and with a permit of its own.
    pub(crate) fn for_test(stream: TcpStream) -> Self {
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("the semaphore has a permit");
        Self { stream, address: None, protocol: Protocol::Plain, _permit: permit }
    }
}

/// Accepts connections at all listeners until the server stops, and assigns them to workers.
pub(crate) async fn accept_all(listeners: Vec<BoundListener>, context: ServerContext, workers: WorkerPool) {
    let permits = Semaphore::new(context.limits.connections.clamp(1, Semaphore::MAX_PERMITS));
    let permits = Arc::new(permits);
    let workers = Arc::new(workers);

    let mut tasks = JoinSet::new();
    for listener in listeners {
        tasks.spawn(accept(listener, context.stopped.clone(), Arc::clone(&permits), Arc::clone(&workers)));
    }

    // Clients are shed from this thread, because a stalled disk may block any worker.
    let ServerContext { handler, sockets, mut stopped, .. } = context;
    tokio::select! {
        () = handler.shed_clients(&sockets) => {}
        () = wait_for_stop(&mut stopped) => {}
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
            // Take the permit first, so that clients beyond the limit wait in the operating system's queue.
            let permit = Arc::clone(&permits).acquire_owned().await.expect("the semaphore is never closed");
            (listener.socket.accept().await, permit)
        };
        tokio::select! {
            biased;
            () = wait_for_stop(&mut stopped) => return,
            (accepted, permit) = accepted => match accepted {
                Ok((stream, address)) => {
                    let protocol = listener.protocol.clone();
                    workers.assign(AcceptedConnection { stream, address, protocol, _permit: permit });
                }
                Err(error) if is_connection_error(&error) => {}
                Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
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
    // Errors are ignored. Without these options the connection still works, but it is slower, or a lost
    // client is noticed later.
    let _ = SockRef::from(stream).set_tcp_keepalive(&keepalive);
    let _ = stream.set_nodelay(true);
}
