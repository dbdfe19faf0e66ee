//! Sends one request to one endpoint, over TCP, TLS or a Unix socket.
//!
//! This uses hyper's connections directly, because a ready-made HTTP client would not tell whether a failed
//! request was sent, and could not reproduce etcdctl's error messages.

use std::cell::{OnceCell, RefCell};
use std::fmt::Display;
use std::io::{self, Write};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::header::{
    AUTHORIZATION, CONTENT_TYPE, HOST, HeaderName, LOCATION, PROXY_AUTHORIZATION, USER_AGENT,
};
use hyper::{HeaderMap, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use super::endpoint::{Credentials, Endpoint};
use super::error::{
    ClientError, ConnectionFault, dial_error, explain, misdirected, unix_dial_error, unusable,
};
use super::keys::X_SPINNEY_FACTS;
use super::proxies::{HttpProxy, Proxies};
use super::request::{Deadline, Request, Response};
use super::settings::{VerdictHint, X_SPINNEY_VERDICT};
use super::tls::{self, ClientTlsFiles};
use crate::base::model::lineage::Lineage;
use crate::base::model::redact::without_password;
use crate::base::model::url::{UrlParts, join_port};
use crate::compat::strconv::quote;
use crate::dial::reuse::{self, HttpConnection, HttpSendError};
use crate::dial::{connect, http_handshake};
use crate::engine::mirror::protocol::check_succession;
use crate::tls::client::TlsClient;

/// Maximum time to open a connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);
/// A download waits at least this long for the response headers, even if `--timeout` is shorter. The server
/// may first have to contact its leader, which can take up to 5 seconds.
const DOWNLOAD_BEGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// A download fails if no data arrives for this long.
const DOWNLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of redirects that one request follows.
const REDIRECTS_MAX: usize = 10;
/// Maximum size of a response: 4 GiB, or the largest allocation of a 32-bit machine. A store with default limits never
/// sends as much.
const RESPONSE_BYTES_MAX: usize = if usize::BITS > 32 { (4_u64 << 30) as usize } else { isize::MAX as usize };

/// The header behind [`Response::is_left_behind`].
const X_SPINNEY_LEFT_BEHIND: &str = "x-spinney-left-behind";

/// A client sends this header to request the server's lineage. The response returns the lineage in the same
/// header.
const X_SPINNEY_LINEAGE: HeaderName = HeaderName::from_static("x-spinney-lineage");

/// Any byte stream that can carry HTTP, such as a TCP connection, a TLS session or a proxy tunnel.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// HTTP client for one request at a time.
pub(crate) struct Transport {
    runtime: Runtime,
    files: ClientTlsFiles,
    /// The TLS configuration. If the user gave no certificate files, it is created lazily, at the first
    /// `https://` request.
    tls: OnceCell<Result<TlsClient, String>>,
    proxies: Proxies,
    credentials: Option<Credentials>,
    /// The servers that may receive a password after a redirect: the endpoints that the user gave, and the
    /// members of the cluster.
    trusted: RefCell<Vec<Endpoint>>,
    /// How long to wait for the response headers (`--timeout`). Zero disables the timeout.
    header_timeout: Duration,
    dial_timeout: Duration,
    debug: bool,
    lineage: LineageTracker,
    /// The connection of the last request, kept for reuse, and the server to which it leads.
    idle: RefCell<Option<(Endpoint, HttpConnection)>>,
}

impl Transport {
    /// Creates a transport. Reads the certificate files and the environment variables for proxies.
    pub(crate) fn new(
        files: &ClientTlsFiles,
        header_timeout: Duration,
        total_timeout: Duration,
    ) -> Result<Self, String> {
        let tls = OnceCell::new();
        if files.are_set() {
            let _ = tls.set(Ok(tls::client(files)?));
        }
        let dial_timeout =
            if total_timeout.is_zero() { DIAL_TIMEOUT } else { DIAL_TIMEOUT.min(total_timeout) };
        let runtime =
            Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string())?;
        Ok(Self {
            runtime,
            files: files.clone(),
            tls,
            proxies: Proxies::from_env()?,
            credentials: None,
            trusted: RefCell::default(),
            header_timeout,
            dial_timeout,
            debug: false,
            lineage: LineageTracker::default(),
            idle: RefCell::default(),
        })
    }

    pub(crate) fn set_credentials(&mut self, credentials: Credentials) {
        self.credentials = Some(credentials);
    }

    pub(super) fn has_credentials(&self) -> bool {
        self.credentials.is_some()
    }

    /// Adds `endpoints` to the servers that may receive a password when a request is redirected to them.
    pub(super) fn trust(&self, endpoints: &[Endpoint]) {
        self.trusted.borrow_mut().extend_from_slice(endpoints);
    }

    /// Returns true if a server has reported its lineage, with which later responses are compared.
    pub(super) fn knows_lineage(&self) -> bool {
        self.lineage.is_known()
    }

    /// Prints each request to stderr from now on.
    pub(crate) fn enable_debug(&mut self) {
        self.debug = true;
    }

    /// Sends a request to `endpoint` and follows redirects.
    pub(crate) fn send(
        &self,
        endpoint: &Endpoint,
        request: &Request,
        deadline: Deadline,
    ) -> Result<Response, ClientError> {
        let remaining = deadline.remaining();
        let exchange = async {
            let response = self.send_following_redirects(endpoint, request).await?;
            self.lineage.check(endpoint, response.headers())?;
            if response.status() == StatusCode::OK
                && let Some(index) = index_of(response.headers())
            {
                request.record_start(index);
            }
            self.read(endpoint, response).await
        };
        self.runtime.block_on(async {
            match remaining {
                None => exchange.await,
                Some(time) if time.is_zero() => Err(ClientError::Deadline),
                Some(time) => timeout(time, exchange).await.unwrap_or(Err(ClientError::Deadline)),
            }
        })
    }

    /// Sends a request, and streams the response body to `out`, so that the body need not fit in memory. If
    /// the status is not 200, nothing is written, and the returned response contains the body instead.
    pub(crate) fn download(
        &self,
        endpoint: &Endpoint,
        request: &Request,
        out: &mut dyn Write,
    ) -> Result<Response, ClientError> {
        let begin_timeout = self.header_timeout.max(DOWNLOAD_BEGIN_TIMEOUT);
        self.runtime.block_on(async {
            let timed_out = |_| ClientError::HeaderTimeout { endpoint: endpoint.to_string() };
            let response = timeout(begin_timeout, self.send_following_redirects(endpoint, request))
                .await
                .map_err(timed_out)??;
            if response.status() != StatusCode::OK {
                return timeout(begin_timeout, self.read(endpoint, response)).await.map_err(timed_out)?;
            }

            let (head, mut body) = response.into_parts();
            let mut received = 0;
            let broken = |received: usize, why: &dyn Display| {
                let what = format!("the connection broke after {received} bytes: {why}");
                ClientError::Connection { what, fault: ConnectionFault::Broken }
            };
            loop {
                let frame = timeout(DOWNLOAD_IDLE_TIMEOUT, body.frame()).await;
                let Some(frame) = frame.map_err(|_| broken(received, &"nothing more came"))? else { break };
                let frame = frame.map_err(|error| broken(received, &explain(endpoint, &error)))?;
                if let Some(data) = frame.data_ref() {
                    out.write_all(data).map_err(ClientError::FileWrite)?;
                    received += data.len();
                }
            }
            Ok(to_response(head.status, &head.headers, Vec::new()))
        })
    }

    /// Sends the request, and follows redirects. Returns the final response, whose body has not yet been
    /// read.
    async fn send_following_redirects(
        &self,
        endpoint: &Endpoint,
        request: &Request,
    ) -> Result<hyper::Response<Incoming>, ClientError> {
        let mut url = endpoint.url(&request.path, &request.full_query());
        for _ in 0..=REDIRECTS_MAX {
            if self.debug {
                print_curl_command(request, endpoint, &url);
            }
            let origin = Origin::parse(endpoint, &url)?;
            if endpoint.scheme() == "https" && !origin.is_tls {
                return Err(unusable(format!(
                    "{endpoint} redirects to {}, which has no TLS; to send the request unencrypted, name that URL in \
                     --endpoints",
                    without_password(origin.text)
                )));
            }

            // A redirect can point anywhere. Send a password, in the body or in a header, only to known
            // servers.
            let is_trusted = origin.is_same_server(endpoint)
                || self.trusted.borrow().iter().any(|known| origin.is_same_server(known));
            let withheld = || {
                unusable(format!(
                    "{endpoint} redirects to {}, which is neither an endpoint nor a member, so the password was not sent; add it to \
                     --endpoints if it belongs to the cluster",
                    without_password(origin.text)
                ))
            };
            if !is_trusted && request.body.as_ref().is_some_and(|body| body.redacted.is_some()) {
                return Err(withheld());
            }
            let credentials = self.credentials.as_ref().filter(|_| is_trusted && !request.is_anonymous);
            let response = self.send_to_origin(endpoint, &origin, request, credentials).await?;
            if !is_trusted && self.credentials.is_some() && response.status() == StatusCode::UNAUTHORIZED {
                return Err(withheld());
            }

            match response.headers().get(LOCATION).and_then(|location| location.to_str().ok()) {
                Some(location) if response.status().is_redirection() => url = origin.redirected(location),
                _ => return Ok(response),
            }
        }
        Err(ClientError::TooManyRedirects)
    }

    /// Sends the request to `origin`, and returns as soon as the response headers arrive. Reuses the previous
    /// connection if possible.
    async fn send_to_origin(
        &self,
        endpoint: &Endpoint,
        origin: &Origin<'_>,
        request: &Request,
        credentials: Option<&Credentials>,
    ) -> Result<hyper::Response<Incoming>, ClientError> {
        let (host, port) = origin.endpoint.host_and_port();
        let proxy = self.proxies.for_server(origin.is_tls, host, port);
        let message = Self::build_request(origin, proxy, request, credentials);
        let limit = if request.skips_header_timeout || self.header_timeout.is_zero() {
            None
        } else {
            Some(self.header_timeout)
        };
        let timed_out = || ClientError::HeaderTimeout { endpoint: endpoint.to_string() };

        let exchange = async {
            let idle = self.take_idle(origin).await;
            // No timeout is passed here, because `limit` also has to cover the time to connect.
            let sent = reuse::send(message, idle.into_iter(), || self.dial(origin, proxy, limit), None).await;
            let (response, connection) = sent.map_err(|error| match error {
                HttpSendError::Connect(error) => error,
                HttpSendError::NotSent { error, .. } | HttpSendError::NoResponse(error) => {
                    explain(&origin.endpoint, &error)
                }
                HttpSendError::TimedOut => timed_out(),
            })?;
            self.idle.replace(Some((origin.endpoint.clone(), connection)));
            Ok(response)
        };
        let response = match limit {
            Some(limit) => timeout(limit, exchange).await.unwrap_or_else(|_| Err(timed_out()))?,
            None => exchange.await?,
        };

        // Report an error page of the proxy as a connection failure. `/health` is exempt, because its
        // responses lack etcd's headers, and would be mistaken for the proxy's.
        if let Some(proxy) = proxy
            && request.path != b"/health"
            && is_proxy_error(&response)
        {
            let what =
                format!("{proxy} returned {} instead of a response of {}", response.status(), origin.text);
            // If the status is 500 or above, the proxy may already have forwarded the request.
            let is_sent = response.status().is_server_error();
            let fault = if is_sent { ConnectionFault::NoResponse } else { ConnectionFault::Unusable };
            return Err(ClientError::Connection { what, fault });
        }
        Ok(response)
    }

    /// Converts `request` to hyper's type, and adds all headers.
    fn build_request(
        origin: &Origin<'_>,
        proxy: Option<&HttpProxy>,
        request: &Request,
        credentials: Option<&Credentials>,
    ) -> hyper::Request<Full<Bytes>> {
        let mut headers = HeaderMap::new();
        let mut add = |name, value: &str| {
            if let Ok(value) = value.try_into() {
                headers.insert(name, value);
            }
        };
        add(HOST, UrlParts::of(origin.text).address);
        add(USER_AGENT, concat!("spinney/", env!("CARGO_PKG_VERSION")));
        // No page can send this header, so the server accepts any name under which the user reaches it.
        add(HeaderName::from_static("sec-spinney-host-checked"), "1");
        if let Some(credentials) = credentials {
            add(AUTHORIZATION, &credentials.header());
        }
        if request.skips_header_timeout {
            add(X_SPINNEY_LINEAGE, "ask");
        }
        if request.is_edit {
            add(X_SPINNEY_VERDICT, "ask");
        }
        if request.wait_index.is_none() {
            add(X_SPINNEY_FACTS, "ask");
        }

        // For plain HTTP, the proxy reads the request, which must contain the full URL and the proxy's
        // credentials. For HTTPS, the proxy only forwards bytes through a tunnel.
        let http_proxy = if origin.is_tls { None } else { proxy };
        if let Some(user) = http_proxy.and_then(HttpProxy::user) {
            add(PROXY_AUTHORIZATION, &user.header());
        }
        let mut body = Bytes::new();
        if let Some(sent) = &request.body {
            add(CONTENT_TYPE, sent.content_type);
            body = sent.text.clone().into();
        }

        let mut message = hyper::Request::new(Full::new(body));
        *message.method_mut() = request.method.parse().expect("the methods are those of HTTP");
        let target = if http_proxy.is_some() {
            format!("{}{}", origin.text, origin.target)
        } else {
            origin.target.to_owned()
        };
        *message.uri_mut() = target.parse().unwrap_or_default();
        *message.headers_mut() = headers;
        message
    }

    /// Takes the connection of the last request for reuse, if it leads to the same server and is still open.
    async fn take_idle(&self, origin: &Origin<'_>) -> Option<HttpConnection> {
        let (known, mut connection) = self.idle.take()?;
        if known == origin.endpoint && connection.ready().await.is_ok() { Some(connection) } else { None }
    }

    /// Connects to the server, directly or through a proxy. `limit` is the request's timeout for response
    /// headers, which also limits the time to connect.
    async fn dial(
        &self,
        origin: &Origin<'_>,
        proxy: Option<&HttpProxy>,
        limit: Option<Duration>,
    ) -> Result<HttpConnection, ClientError> {
        if let Some(path) = origin.endpoint.socket() {
            let stream = UnixStream::connect(path).await.map_err(|error| unix_dial_error(path, &error))?;
            return http_handshake(stream).await.map_err(|error| explain(&origin.endpoint, &error));
        }

        let (host, port) = origin.endpoint.host_and_port();
        let (first_host, first_port) = proxy.map_or((host, port), HttpProxy::host_and_port);
        let dial_timeout = limit.map_or(self.dial_timeout, |limit| limit.min(self.dial_timeout));
        let stream = connect(first_host, first_port, dial_timeout).await;
        let stream = stream.map_err(|error| match proxy {
            Some(proxy) => {
                let what = format!(
                    "proxyconnect tcp: {}; this is {proxy}",
                    dial_error(first_host, first_port, &error)
                );
                ClientError::Connection { what, fault: ConnectionFault::Unreachable }
            }
            None if error.kind() == io::ErrorKind::TimedOut
                && limit.is_some_and(|limit| limit <= self.dial_timeout) =>
            {
                ClientError::HeaderTimeout { endpoint: origin.endpoint.to_string() }
            }
            None => ClientError::Connection {
                what: dial_error(host, port, &error),
                fault: ConnectionFault::Unreachable,
            },
        })?;

        // Add the layers that are needed on top of TCP: TLS to the proxy, a tunnel through it, and TLS to the
        // server.
        let mut stream: Box<dyn Stream> = Box::new(stream);
        let tls_error = |error: io::Error| {
            let what = tls::handshake_error(&error).unwrap_or_else(|| error.to_string());
            unusable(what)
        };
        if let Some(proxy) = proxy {
            if proxy.is_tls() {
                stream = Box::new(self.tls()?.connect(first_host, stream).await.map_err(tls_error)?);
            }
            if origin.is_tls {
                stream = tunnel(stream, origin, proxy).await?;
            }
        }
        if origin.is_tls {
            stream = Box::new(self.tls()?.connect(host, stream).await.map_err(tls_error)?);
        }
        http_handshake(stream).await.map_err(|error| explain(&origin.endpoint, &error))
    }

    fn tls(&self) -> Result<&TlsClient, ClientError> {
        let tls = self.tls.get_or_init(|| tls::client(&self.files));
        tls.as_ref().map_err(|what| unusable(what.clone()))
    }

    /// Reads the whole response body into memory.
    async fn read(
        &self,
        endpoint: &Endpoint,
        response: hyper::Response<Incoming>,
    ) -> Result<Response, ClientError> {
        let (head, body) = response.into_parts();
        let collected = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
        let body = collected.map_err(|error| match error.downcast::<hyper::Error>() {
            Ok(error) => explain(endpoint, &error),
            Err(error) if error.is::<LengthLimitError>() => {
                ClientError::Message(format!("the response has more than {RESPONSE_BYTES_MAX} bytes"))
            }
            Err(error) => ClientError::Message(error.to_string()),
        })?;
        let body = body.to_bytes();
        if head.status == StatusCode::MISDIRECTED_REQUEST {
            return Err(misdirected(endpoint, &body));
        }
        if head.headers.get("x-spinney-v2").is_some_and(|state| state == "off") {
            return Err(unusable(format!(
                "this command needs the v2 API, but {endpoint} runs with --enable-v2=false; use etcdctl, or remove that flag"
            )));
        }
        Ok(to_response(head.status, &head.headers, body.into()))
    }
}

fn to_response(status: StatusCode, headers: &HeaderMap, body: Vec<u8>) -> Response {
    Response {
        status: status.as_u16(),
        index: index_of(headers),
        cluster_id: headers.get("x-etcd-cluster-id").cloned(),
        is_not_applied: headers.contains_key("x-spinney-not-applied"),
        is_left_behind: headers.get(X_SPINNEY_LEFT_BEHIND).is_some_and(|value| value == "true"),
        hint: VerdictHint::parse(headers),
        body,
    }
}

/// Opens a tunnel through a proxy to the server at `origin`, with the method CONNECT.
async fn tunnel(
    stream: Box<dyn Stream>,
    origin: &Origin<'_>,
    proxy: &HttpProxy,
) -> Result<Box<dyn Stream>, ClientError> {
    let failed = |why: String| unusable(format!("{proxy} {why}"));
    let broken = |error: hyper::Error| failed(format!("cannot connect to {}: {error}", origin.text));
    let (host, port) = origin.endpoint.host_and_port();
    let address = join_port(host, port);
    let mut request = hyper::Request::connect(address.as_str()).header(HOST, address.as_str());
    if let Some(user) = proxy.user() {
        request = request.header(PROXY_AUTHORIZATION, user.header());
    }
    let request = request.body(Full::new(Bytes::new())).map_err(|error| failed(error.to_string()))?;
    let mut connection: HttpConnection = http_handshake(stream).await.map_err(broken)?;
    let response = connection.send_request(request).await.map_err(broken)?;
    if response.status() != StatusCode::OK {
        return Err(failed(format!("refused to connect to {}: {}", origin.text, response.status())));
    }
    Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await.map_err(broken)?)))
}

/// Returns the store's index from the `X-Etcd-Index` header, if present.
fn index_of(headers: &HeaderMap) -> Option<u64> {
    headers.get("x-etcd-index").and_then(|index| index.to_str().ok()?.parse().ok())
}

/// Returns true if `response` is an error that the HTTP proxy generated itself. Errors from a server are
/// recognised by their headers, or by the status 421.
fn is_proxy_error(response: &hyper::Response<Incoming>) -> bool {
    let is_error = response.status().is_client_error() || response.status().is_server_error();
    is_error
        && response.status() != StatusCode::MISDIRECTED_REQUEST
        && !response.headers().contains_key(X_SPINNEY_LEFT_BEHIND)
        && !response
            .headers()
            .keys()
            .any(|name| name.as_str().starts_with("x-etcd") || name == "x-raft-index")
}

/// The URL of one request, split into the server to connect to and the path to request. The server is either
/// an endpoint or the target of a redirect.
struct Origin<'a> {
    is_tls: bool,
    /// The URL up to its path: scheme, host and port.
    text: &'a str,
    endpoint: Endpoint,
    /// The rest of the URL: path and query.
    target: &'a str,
}

impl<'a> Origin<'a> {
    /// Parses `url`, which either points to `endpoint` or is the target of a redirect from there.
    fn parse(endpoint: &Endpoint, url: &'a str) -> Result<Self, ClientError> {
        let invalid = |what: String| {
            let hint = endpoint.correction().map(|url| format!("; write {url}")).unwrap_or_default();
            unusable(what + &hint)
        };
        let is_tls = url.starts_with("https://");
        if !is_tls && !url.starts_with("http://") {
            return Err(invalid(format!("unsupported protocol scheme \"{}\"", endpoint.scheme())));
        }

        let target = UrlParts::of(url).path;
        let text = &url[..url.len() - target.len()];
        if text.ends_with("://") {
            return Err(invalid("http: no Host in request URL".to_owned()));
        }

        // URLs for a Unix socket use `localhost` as a placeholder, so keep the socket's path for them.
        let endpoint = match endpoint.socket() {
            Some(_) if text == "http://localhost" => endpoint.clone(),
            _ => Endpoint::parse(text).map_err(invalid)?,
        };
        Ok(Self { is_tls, text, endpoint, target: if target.is_empty() { "/" } else { target } })
    }

    /// Returns true if this URL points to the same server as `endpoint`, with the same scheme, host and port.
    fn is_same_server(&self, endpoint: &Endpoint) -> bool {
        let (host, port) = self.endpoint.host_and_port();
        let (other_host, other_port) = endpoint.host_and_port();
        self.endpoint.scheme() == endpoint.scheme()
            && self.endpoint.socket() == endpoint.socket()
            && host.eq_ignore_ascii_case(other_host)
            && port == other_port
    }

    /// Returns the absolute URL for the `Location` header of a redirect. A plain path refers to the same
    /// server.
    fn redirected(&self, location: &str) -> String {
        if location.starts_with('/') { format!("{}{location}", self.text) } else { location.to_owned() }
    }
}

/// Remembers the lineage of the store that this command has watched so far.
///
/// This prevents a watch from failing over to a foreign cluster. A watch resumes at an index, which is only
/// meaningful on one timeline of one store. So servers report the *lineage* of their data, which identifies
/// that timeline, and the client compares the lineage between responses.
#[derive(Default)]
struct LineageTracker(RefCell<Option<Lineage>>);

impl LineageTracker {
    fn is_known(&self) -> bool {
        self.0.borrow().as_ref().is_some_and(Lineage::is_known)
    }

    /// Checks that a response comes from the same store as the earlier responses, or from a later restore or
    /// recovery of it, and remembers the store. Responses of etcd always pass, because
    /// they do not identify their store.
    fn check(&self, endpoint: &Endpoint, headers: &HeaderMap) -> Result<(), ClientError> {
        let offered = headers.get(X_SPINNEY_LINEAGE).and_then(|value| value.to_str().ok()?.parse().ok());
        let Some(offered) = offered else { return Ok(()) };

        let mut seen = self.0.borrow_mut();
        if let Err(foreign) = check_succession(seen.as_ref(), Some(&offered)) {
            // Print a warning now, because the returned error is shown only if all other endpoints fail too.
            eprintln!("spinney: skipping {endpoint}: it has {foreign}");
            let remedy = "check --endpoints, or start the command again to watch that data";
            return Err(ClientError::Message(format!("{endpoint} has other data; {remedy}")));
        }
        *seen = Some(offered);
        Ok(())
    }
}

/// Prints a curl command that is equivalent to `request` to stderr. A password in the body is redacted.
fn print_curl_command(request: &Request, endpoint: &Endpoint, url: &str) {
    let body = request.body.as_ref().map(|body| body.redacted.as_ref().unwrap_or(&body.text));
    let body = body.map(|text| format!(" -d {}", quote(text))).unwrap_or_default();
    let socket = endpoint.socket().map(|path| format!(" --unix-socket {}", quote(path))).unwrap_or_default();
    eprintln!("cURL Command: curl{socket} -X {} {url}{body}", request.method);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_the_same_only_with_its_scheme_host_and_port() {
        let endpoint = Endpoint::parse("https://db.example/etcd").unwrap();
        for (url, is_same) in [
            ("https://DB.example:443/a", true),
            ("http://db.example:443/a", false),
            ("https://db.example:2379/a", false),
            ("https://db.example.other/a", false),
            ("https://a.db.example/a", false),
            ("https://db.example@other/a", false),
            ("https://db.example?@other/a", false),
        ] {
            assert_eq!(Origin::parse(&endpoint, url).unwrap().is_same_server(&endpoint), is_same, "{url}");
        }
    }
}
