//! A member of the cluster: its connection pool, its cached IP addresses, and whether the proxy may use it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::http::header::HOST;
use axum::http::{HeaderValue, Request, Response};
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::certificates::renewed_client;
use crate::base::model::url::{UrlParts, split_port};
use crate::base::os::names::CachedName;
use crate::dial::reuse::{self, HttpConnection, HttpSendError};
use crate::dial::{self};
use crate::tls::proxy::ProxyTls;

/// Maximum time until a member sends the head of a response. Members respond to requests sooner, and send the
/// head of a watch at once.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of idle connections.
const IDLE_CONNECTIONS_MAX: usize = 64;

/// The proxy's handle to one member of the cluster, with a pool of idle connections to it.
pub(super) struct Upstream {
    url: String,
    addresses: AddressCache,
    idle: Mutex<Vec<HttpConnection>>,
    /// Whether the member has failed and gets no requests for a while.
    is_suspended: AtomicBool,
    /// Whether the last request has failed.
    is_failing: AtomicBool,
    /// Whether the URL is known to lead to the proxy's cluster.
    is_verified: AtomicBool,
    dial_timeout: Duration,
    /// The TLS options for connecting to the member. `None` if its URL is plain `http`.
    tls: Option<ProxyTls>,
}

/// Error of a request to a member.
pub(super) struct UpstreamError {
    pub(super) message: String,
    /// Whether the member may have received and executed the request.
    pub(super) may_be_executed: bool,
    /// Whether the request was sent, and no response came in time.
    pub(super) is_timeout: bool,
}

impl UpstreamError {
    pub(super) fn before_sending(error: impl ToString) -> Self {
        Self { message: error.to_string(), may_be_executed: false, is_timeout: false }
    }

    fn after_sending(error: impl ToString) -> Self {
        Self { message: error.to_string(), may_be_executed: true, is_timeout: false }
    }
}

impl Upstream {
    pub(super) fn new(url: &str, dial_timeout: Duration, tls: Option<ProxyTls>) -> Self {
        Self {
            url: url.to_owned(),
            addresses: AddressCache::default(),
            idle: Mutex::default(),
            is_suspended: AtomicBool::new(false),
            is_failing: AtomicBool::new(false),
            is_verified: AtomicBool::new(false),
            dial_timeout,
            tls: if url.starts_with("https://") { tls } else { None },
        }
    }

    pub(super) fn url(&self) -> &str {
        &self.url
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.is_suspended.load(Ordering::Relaxed)
    }

    pub(super) fn is_verified(&self) -> bool {
        self.is_verified.load(Ordering::Relaxed)
    }

    pub(super) fn set_verified(&self) {
        self.is_verified.store(true, Ordering::Relaxed);
    }

    /// Stores whether the last request has failed. Returns whether this is a change.
    pub(super) fn set_failing(&self, is_failing: bool) -> bool {
        self.is_failing.swap(is_failing, Ordering::Relaxed) != is_failing
    }

    /// Marks this member as unavailable for `duration`, and closes its idle connections. Returns `false` if
    /// it is already suspended.
    pub(super) fn suspend(self: &Arc<Self>, duration: Duration) -> bool {
        if self.is_suspended.swap(true, Ordering::Relaxed) {
            return false;
        }
        self.idle.lock().clear();
        let member = Arc::clone(self);
        tokio::spawn(async move {
            tokio::time::sleep(duration).await;
            member.is_suspended.store(false, Ordering::Relaxed);
        });
        true
    }

    /// Sends a request, and returns the response once its head has arrived.
    pub(super) async fn send(
        self: &Arc<Self>,
        mut request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, UpstreamError> {
        if !request.headers().contains_key(HOST)
            && let Ok(host) = HeaderValue::try_from(UrlParts::of(&self.url).address)
        {
            request.headers_mut().insert(HOST, host);
        }

        let idle = std::iter::from_fn(|| self.take_idle());
        match reuse::send(request, idle, || self.connect(), Some(HEAD_TIMEOUT)).await {
            Ok((response, connection)) => {
                self.reuse_later(connection);
                Ok(response)
            }
            Err(HttpSendError::Connect(error)) => Err(error),
            Err(HttpSendError::NotSent { error, .. }) => Err(UpstreamError::before_sending(error)),
            Err(HttpSendError::NoResponse(error)) => Err(UpstreamError::after_sending(error)),
            Err(HttpSendError::TimedOut) => {
                Err(UpstreamError { is_timeout: true, ..UpstreamError::after_sending("it took too long") })
            }
        }
    }

    /// Takes a connection from the pool, discarding any that are no longer usable.
    fn take_idle(&self) -> Option<HttpConnection> {
        let mut idle = self.idle.lock();
        while let Some(connection) = idle.pop() {
            if connection.is_ready() {
                return Some(connection);
            }
        }
        None
    }

    async fn connect(&self) -> Result<HttpConnection, UpstreamError> {
        let (host, port) = split_port(UrlParts::of(&self.url).address);
        let port = port.and_then(|port| port.parse().ok()).unwrap_or_default();
        let addresses = self.addresses.get(dial::look_up(host.to_owned(), port)).await;
        let addresses = addresses.map_err(UpstreamError::before_sending)?;
        let tls = match &self.tls {
            Some(tls) => Some(renewed_client(tls).await),
            None => None,
        };

        // The dial timeout starts only now, so that a slow DNS lookup does not use it up.
        let end = Instant::now() + self.dial_timeout;
        let dial = async {
            let stream = dial::connect_to(&addresses, end).await?;
            let connection = match tls {
                None => dial::http_handshake(stream).await,
                Some(tls) => dial::http_handshake(tls.connect(host, stream).await?).await,
            };
            connection.map_err(io::Error::other)
        };
        let dialled =
            timeout_at(end, dial).await.map_err(|_| UpstreamError::before_sending("connection timed out"))?;
        dialled.map_err(UpstreamError::before_sending)
    }

    /// Returns a connection to the pool once its response has been read.
    fn reuse_later(self: &Arc<Self>, mut connection: HttpConnection) {
        let member = Arc::clone(self);
        tokio::spawn(async move {
            if connection.ready().await.is_ok() && !member.is_suspended() {
                let mut idle = member.idle.lock();
                if idle.len() < IDLE_CONNECTIONS_MAX {
                    idle.push(connection);
                }
            }
        });
    }
}

/// Maximum time to wait for a lookup if no address is known. The system tries three name servers for 5 s
/// each.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum time to wait for a DNS lookup before falling back to the cached addresses. A working name server
/// responds sooner.
const REFRESH_LOOKUP_TIMEOUT: Duration = Duration::from_millis(100);

/// Cache for the addresses of one host, with at most one lookup in progress.
///
/// If the first name server is down, a lookup takes 5 s or more, which is longer than the timeout for
/// connecting. So a lookup has its own timeout, and continues in the background if its caller gives up. While
/// a lookup is slow or fails, the last known addresses are used.
#[derive(Default)]
struct AddressCache(Arc<watch::Sender<CachedName>>);

impl AddressCache {
    /// Returns the host's addresses. Runs `look_up` first if the cached result is missing or stale. Fails
    /// only if no address is known.
    async fn get(
        &self,
        look_up: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> Result<Vec<SocketAddr>, String> {
        let has_begun = self.0.send_if_modified(|name| {
            let needs_lookup = name.needs_lookup(Instant::now().into_std());
            if needs_lookup {
                name.begin_lookup();
            }
            needs_lookup
        });
        if has_begun {
            let name = Arc::clone(&self.0);
            tokio::spawn(async move {
                let found = look_up.await;
                name.send_modify(|name| name.end_lookup(found, Instant::now().into_std()));
            });
        }

        let limit =
            if self.0.borrow().result().is_none() { FIRST_LOOKUP_TIMEOUT } else { REFRESH_LOOKUP_TIMEOUT };
        let _ = timeout(limit, self.0.subscribe().wait_for(|name| !name.is_in_progress())).await;
        match self.0.borrow().result() {
            Some(Ok(addresses)) => Ok(addresses.to_vec()),
            Some(Err(error)) => Err(error.to_string()),
            None => Err("no name server has responded yet".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::sync::oneshot;

    use super::*;

    fn at(port: u16) -> Vec<SocketAddr> {
        vec![([127, 0, 0, 1], port).into()]
    }

    fn expire_cache(addresses: &AddressCache) {
        let long_ago = Instant::now().into_std() - Duration::from_secs(2);
        addresses.0.send_modify(|name| name.end_lookup(Err(io::ErrorKind::TimedOut.into()), long_ago));
    }

    #[tokio::test]
    async fn a_slow_lookup_continues_without_its_caller_and_serves_all_others() {
        let addresses = AddressCache::default();
        let (respond, response) = oneshot::channel();
        let slow = addresses.get(async { Ok(response.await.unwrap()) });
        assert!(timeout(2 * REFRESH_LOOKUP_TIMEOUT, slow).await.is_err());
        let (found, ()) =
            tokio::join!(addresses.get(ready(Ok(at(2)))), async { respond.send(at(1)).unwrap() });
        assert_eq!(found, Ok(at(1)));
    }

    #[tokio::test]
    async fn the_last_addresses_are_used_while_name_servers_fail() {
        let addresses = AddressCache::default();
        let fails = || ready(Err(io::Error::other("no such name")));
        assert_eq!(addresses.get(fails()).await, Err("no such name".to_owned()));
        for port in [1, 2] {
            expire_cache(&addresses);
            assert_eq!(addresses.get(ready(Ok(at(port)))).await, Ok(at(port)));
        }
        expire_cache(&addresses);
        assert_eq!(addresses.get(fails()).await, Ok(at(2)));
        expire_cache(&addresses);
        assert_eq!(addresses.get(pending()).await, Ok(at(2)));
    }
}
