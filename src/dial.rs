//! Outgoing HTTP connections, for commands, the proxy and the view of the cluster.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::base::os::threads::spawn;

/// Idle time after which the system sends the first keep-alive probe.
const KEEPALIVE_TIME: Duration = Duration::from_secs(10);

/// Interval between keep-alive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Time after which the system closes a connection whose server acknowledges nothing, such as after a power
/// failure.
#[cfg(target_os = "linux")]
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(25);

/// Maximum size of a connection's buffer in bytes, and so of the head of a response. A redirection repeats the target
/// of the request, which has up to 64 KiB before it is escaped.
const BUFFER_BYTES_MAX: usize = 256 << 10;

/// Connects to the first address of a host that accepts. `limit` is the maximum time for all attempts
/// together.
pub(crate) async fn connect(host: &str, port: u16, limit: Duration) -> io::Result<TcpStream> {
    let end = Instant::now() + limit;
    let addresses = timeout(limit, look_up(host.to_owned(), port)).await??;
    connect_to(&addresses, end).await
}

/// Looks up the addresses of a host, on a thread of its own. At the system's limit of threads, this thread does it:
/// tokio's `lookup_host` panics there.
pub(super) async fn look_up(host: String, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![(address, port).into()]);
    }
    let work = move || (host.as_str(), port).to_socket_addrs().map(Iterator::collect);
    let (there, (sender, result)) = (work.clone(), oneshot::channel());
    let found = match spawn("spinney-resolve", move || _ = sender.send(there())) {
        Ok(_) => result.await.expect("a lookup does not panic"),
        Err(_) => work(),
    };
    found.map_err(|error| io::Error::new(io::ErrorKind::NotFound, error))
}

/// Connects to the first of `addresses` that accepts before `end`.
pub(super) async fn connect_to(addresses: &[SocketAddr], end: Instant) -> io::Result<TcpStream> {
    let mut last = io::Error::from(io::ErrorKind::NotFound);
    for (address, left) in addresses.iter().zip((1..=addresses.len() as u32).rev()) {
        // Each attempt gets an equal share of the remaining time.
        let share = end.saturating_duration_since(Instant::now()) / left;
        match timeout(share, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => {
                set_options(&stream);
                return Ok(stream);
            }
            Ok(Err(error)) => last = error,
            Err(_) => last = io::ErrorKind::TimedOut.into(),
        }
    }
    Err(last)
}

fn set_options(stream: &TcpStream) {
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_TIME).with_interval(KEEPALIVE_INTERVAL);
    let socket = SockRef::from(stream);
    // After an error the connection works too, but is slower, or the loss of the server is noticed later.
    let _ = socket.set_tcp_keepalive(&keepalive);
    #[cfg(target_os = "linux")]
    let _ = socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX));
    let _ = stream.set_nodelay(true);
}

/// Starts an HTTP/1.1 client connection over `stream`.
pub(crate) async fn http_handshake<B>(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> hyper::Result<http1::SendRequest<B>>
where
    B: http_body::Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let mut builder = http1::Builder::new();
    builder.title_case_headers(true).max_buf_size(BUFFER_BYTES_MAX);
    let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
    // The request that waits for a response gets the errors of the connection.
    tokio::spawn(connection.with_upgrades());
    Ok(sender)
}
