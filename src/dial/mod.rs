//! Opens outgoing HTTP connections. The CLI, the proxy and the web page's cluster overview
//! use them.

#[cfg(feature = "client")]
pub(crate) mod reuse;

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

/// Idle time after which the operating system sends the first TCP keepalive probe.
const KEEPALIVE_TIME: Duration = Duration::from_secs(10);

/// Interval between TCP keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Time after which the operating system closes a connection whose server acknowledges nothing, such as after
/// a power loss.
#[cfg(target_os = "linux")]
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(25);

/// Maximum size of a connection's buffer, which also limits the head of a response. It must be this large
/// because a redirect repeats the request's path and query, which can be 64 KiB before percent-encoding.
const BUFFER_BYTES_MAX: usize = 256 << 10;

/// Resolves `host`, and tries its addresses in order until one accepts a connection. `limit` is the maximum
/// time for the lookup and all attempts together.
pub(crate) async fn connect(host: &str, port: u16, limit: Duration) -> io::Result<TcpStream> {
    let deadline = Instant::now() + limit;
    let addresses = timeout(limit, look_up(host.to_owned(), port)).await??;
    connect_to(&addresses, deadline).await
}

/// Resolves a host name on a new thread, or on the current thread if no thread can be started. tokio's
/// `lookup_host` is not used, because it panics in that case.
pub(super) async fn look_up(host: String, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![(address, port).into()]);
    }

    let work = move || (host.as_str(), port).to_socket_addrs().map(Iterator::collect);
    let work_for_thread = work.clone();
    let (sender, result) = oneshot::channel();
    let found = match spawn("spinney-resolve", move || _ = sender.send(work_for_thread())) {
        Ok(_) => result.await.expect("a lookup does not panic"),
        Err(_) => work(),
    };
    found.map_err(|error| io::Error::new(io::ErrorKind::NotFound, error))
}

/// Tries `addresses` in order until one accepts a connection, or `deadline` passes. If all fail, returns
/// the last error.
pub(super) async fn connect_to(addresses: &[SocketAddr], deadline: Instant) -> io::Result<TcpStream> {
    let mut last_error = io::Error::from(io::ErrorKind::NotFound);
    for (tried, address) in addresses.iter().enumerate() {
        // Each attempt gets an equal share of the remaining time.
        let attempts_left = (addresses.len() - tried) as u32;
        let share = deadline.saturating_duration_since(Instant::now()) / attempts_left;
        match timeout(share, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => {
                set_options(&stream);
                return Ok(stream);
            }
            Ok(Err(error)) => last_error = error,
            Err(_) => last_error = io::ErrorKind::TimedOut.into(),
        }
    }
    Err(last_error)
}

fn set_options(stream: &TcpStream) {
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_TIME).with_interval(KEEPALIVE_INTERVAL);
    let socket = SockRef::from(stream);
    // Errors are ignored. Without these options the connection still works, but it is slower, or a dead
    // server is detected later.
    let _ = socket.set_tcp_keepalive(&keepalive);
    #[cfg(target_os = "linux")]
    let _ = socket.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT));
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
    // The task's result can be ignored, because hyper also reports a connection error to the request that is
    // waiting for a response.
    tokio::spawn(connection.with_upgrades());
    Ok(sender)
}
