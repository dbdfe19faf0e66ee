//! The ways in which a request can fail. The error messages imitate etcdctl's, and thus Go's HTTP client.

use std::error::Error as _;
use std::fmt;
use std::io;
use std::net::ToSocketAddrs as _;

use serde::Deserialize;

use super::endpoint::Endpoint;
use super::request::Response;
use super::tls;

/// The reason why a request to the cluster failed.
#[derive(Debug)]
pub(crate) enum ClientError {
    /// No endpoint is known.
    NoEndpoints,
    /// Every endpoint failed, with these errors.
    Cluster(Vec<ClientError>),
    /// The deadline of the command has passed.
    Deadline,
    /// An endpoint sent no response headers within `--timeout`.
    HeaderTimeout {
        /// The URL of the endpoint.
        endpoint: String,
    },
    /// The connection could not be made, or broke.
    Connection {
        /// The error message, worded as etcdctl would print it.
        what: String,
        /// At which stage the connection failed.
        fault: ConnectionFault,
    },
    /// The endpoint responded with a status of 500 or more.
    Server {
        /// The URL of the endpoint.
        endpoint: String,
        /// The HTTP status code.
        status: u16,
        /// The reason that the response body gives, if any.
        why: Option<String>,
        /// See [`Response::is_left_behind`].
        is_left_behind: bool,
        /// See [`Response::is_not_applied`].
        is_not_applied: bool,
    },
    /// Writing a downloaded response to the local file failed.
    FileWrite(io::Error),
    /// The server sent more redirects than allowed.
    TooManyRedirects,
    /// The response has no body.
    EmptyBody,
    /// The response body is not the JSON that an etcd server would send.
    InvalidJson,
    /// The server rejected the request with one of etcd's error codes.
    Refused(ErrorBody),
    /// An error that consists only of a message, as the members and auth APIs return them.
    Message(String),
    /// The server responded with this HTTP status, which the request does not expect.
    UnexpectedStatus(u16),
}

/// At which stage a connection failed. This tells whether the server may have received the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionFault {
    /// No connection was made: the server seems to be down.
    Unreachable,
    /// The request was not delivered because of an invalid URL, a TLS failure, or a refusal by a proxy.
    Unusable,
    /// The connection broke during the request. Perhaps the server has died, or has not accepted all of a large body.
    Broken,
    /// The connection closed without a valid response.
    NoResponse,
}

/// The JSON body of an error response from the keys API.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ErrorBody {
    /// etcd's error code, such as 100 for a missing key.
    #[serde(rename = "errorCode")]
    pub(crate) code: u16,
    /// The standard description of the error code, such as `Key not found`.
    pub(crate) message: String,
    /// Cause of the error, such as the key.
    pub(crate) cause: String,
    /// The store's index (its change counter) at the time of the error.
    pub(crate) index: u64,
}

impl ClientError {
    /// Creates the error for a response with status 500 or above. If the body gives a reason, the message
    /// includes it. This differs from etcdctl, which reports `has no leader` whatever the reason is.
    pub(super) fn server(endpoint: &Endpoint, response: &Response) -> Self {
        #[derive(Deserialize)]
        struct ServerErrorBody {
            cause: Option<String>,
            message: Option<String>,
        }
        let body = serde_json::from_slice::<ServerErrorBody>(&response.body).ok();
        let why = body.and_then(|ServerErrorBody { cause, message }| cause.or(message));
        Self::Server {
            endpoint: endpoint.to_string(),
            status: response.status,
            why: why.filter(|why| !why.is_empty()),
            is_left_behind: response.is_left_behind,
            is_not_applied: response.is_not_applied,
        }
    }

    /// Returns etcd's error code, for an error of the keys API.
    pub(crate) fn code(&self) -> Option<u16> {
        match self {
            Self::Refused(refusal) => Some(refusal.code),
            _ => None,
        }
    }

    /// Returns whether all servers seem to be down.
    pub(crate) fn is_cluster_down(&self) -> bool {
        match self {
            Self::Cluster(errors) => errors.iter().all(Self::is_cluster_down),
            Self::Connection { fault, .. } => {
                matches!(fault, ConnectionFault::Unreachable | ConnectionFault::Broken)
            }
            Self::Deadline => true,
            _ => false,
        }
    }

    /// Returns whether an endpoint has sent no response headers within `--timeout`.
    pub(crate) fn is_header_timeout(&self) -> bool {
        match self {
            Self::Cluster(errors) => errors.iter().any(Self::is_header_timeout),
            _ => matches!(self, Self::HeaderTimeout { .. }),
        }
    }

    /// Returns true if the server was unreachable, or has rejected the request without executing it. Any
    /// request can then be sent to another endpoint.
    pub(super) fn is_unexecuted(&self) -> bool {
        match self {
            Self::Connection { fault, .. } => *fault == ConnectionFault::Unreachable,
            Self::Server { status, is_left_behind, .. } => *is_left_behind || *status == 501,
            _ => false,
        }
    }

    /// Returns true if the outcome of the request is unknown: despite this error, the server may have applied
    /// the write, or may still apply it.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        match self {
            Self::Cluster(errors) => errors.iter().any(Self::is_unconfirmed),
            Self::Connection { fault, .. } => {
                matches!(fault, ConnectionFault::Broken | ConnectionFault::NoResponse)
            }
            Self::Refused(refusal) => refusal.code == 300,
            Self::Deadline | Self::HeaderTimeout { .. } => true,
            Self::Server { is_not_applied, .. } => {
                !is_not_applied && self.lack_of_space().is_none() && !self.is_unexecuted()
            }
            _ => false,
        }
    }

    /// Returns the server's reason if it has refused a write for lack of space, and so has certainly not applied it. etcd's
    /// code for this also stands for writes with an unknown outcome, so only the message tells them apart.
    pub(crate) fn lack_of_space(&self) -> Option<&str> {
        match self {
            Self::Server { why: Some(why), .. } if why.starts_with("no space: ") => Some(why),
            Self::Cluster(errors) if !self.is_unconfirmed() => errors.iter().find_map(Self::lack_of_space),
            _ => None,
        }
    }

    /// If all endpoints failed, returns their errors, one per line. The main message already contains them,
    /// but etcdctl prints them a second time below it.
    pub(crate) fn detail(&self) -> Option<String> {
        let Self::Cluster(errors) = self else { return None };
        let lines = errors.iter().enumerate().map(|(number, error)| format!("error #{number}: {error}\n"));
        Some(lines.collect())
    }
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoEndpoints => f.write_str("client: no endpoints available"),
            Self::Cluster(errors) => {
                f.write_str("client: etcd cluster is unavailable or misconfigured")?;
                for (number, error) in errors.iter().enumerate() {
                    writeln!(f, "; error #{number}: {error}")?;
                }
                Ok(())
            }
            Self::Deadline => f.write_str("context deadline exceeded"),
            Self::HeaderTimeout { endpoint } => {
                write!(f, "client: endpoint {endpoint} exceeded header timeout")
            }
            Self::Connection { what, .. } => f.write_str(what),
            Self::Server { endpoint, why: Some(why), .. } => {
                write!(f, "client: etcd member {endpoint} cannot do it: {why}")
            }
            Self::Server { endpoint, status: 500 | 503, .. } => {
                write!(f, "client: etcd member {endpoint} has no leader")
            }
            Self::Server { endpoint, status: 501, .. } => write!(
                f,
                "client: etcd member {endpoint} returns server error [Not Implemented], as a read-only proxy does for a write"
            ),
            Self::Server { endpoint, status, .. } => {
                let reason = hyper::StatusCode::from_u16(*status).ok();
                let reason = reason.and_then(|status| status.canonical_reason()).unwrap_or_default();
                write!(f, "client: etcd member {endpoint} returns server error [{reason}]")
            }
            Self::FileWrite(error) => error.fmt(f),
            Self::TooManyRedirects => f.write_str("client: too many redirects"),
            Self::EmptyBody => f.write_str("client: response body is empty"),
            Self::InvalidJson => f.write_str(
                "client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint",
            ),
            Self::Refused(refusal) => {
                let ErrorBody { code, message, cause, index } = refusal;
                write!(f, "{code}: {message} ({cause}) [{index}]")
            }
            Self::Message(message) => f.write_str(message),
            Self::UnexpectedStatus(status) => write!(f, "unexpected status code {status}"),
        }
    }
}

/// Formats a failure to connect to `host` as Go's HTTP client does, and therefore as etcdctl does.
pub(super) fn dial_error(host: &str, port: u16, error: &io::Error) -> String {
    let why = match error.kind() {
        io::ErrorKind::NotFound => return format!("dial tcp: lookup {host}: no such host"),
        io::ErrorKind::ConnectionRefused => "connect: connection refused",
        io::ErrorKind::HostUnreachable => "connect: no route to host",
        io::ErrorKind::NetworkUnreachable => "connect: network is unreachable",
        io::ErrorKind::TimedOut => "i/o timeout",
        _ => return format!("dial tcp {}: {error}", address(host, port)),
    };
    format!("dial tcp {}: {why}", address(host, port))
}

/// Creates the error for a failed connection to the Unix socket at `path`, with Go's message.
pub(super) fn unix_dial_error(path: &str, error: &io::Error) -> ClientError {
    let why = match error.kind() {
        io::ErrorKind::NotFound => "no such file or directory",
        io::ErrorKind::ConnectionRefused => "connection refused",
        io::ErrorKind::PermissionDenied => {
            "permission denied; this user needs write permission for the socket"
        }
        _ => &error.to_string(),
    };
    ClientError::Connection {
        what: format!("dial unix {path}: connect: {why}"),
        fault: ConnectionFault::Unreachable,
    }
}

/// Resolves `host`, and returns its first address as `IP:port`, which is the form in Go's error messages.
/// Falls back to `host:port` if the lookup fails.
fn address(host: &str, port: u16) -> String {
    let first = (host, port).to_socket_addrs().ok().and_then(|mut addresses| addresses.next());
    first.map_or_else(|| format!("{host}:{port}"), |address| address.to_string())
}

/// Creates the error for a request that was not delivered because of its URL, TLS or a proxy.
pub(super) fn unusable(what: String) -> ClientError {
    ClientError::Connection { what, fault: ConnectionFault::Unusable }
}

/// Creates the error for status 421, with the reason in `body`: the server does not accept the host in the URL.
pub(super) fn misdirected(endpoint: &Endpoint, body: &[u8]) -> ClientError {
    const BYTES_MAX: usize = 1000;
    let reason = String::from_utf8_lossy(&body[..body.len().min(BYTES_MAX)]).replace(char::is_control, " ");
    unusable(format!("{endpoint} returned status 421: {}", reason.trim()))
}

/// Converts hyper's error for a request to `endpoint` to a [`ClientError`], worded as Go's HTTP client would
/// report it.
pub(super) fn explain(endpoint: &Endpoint, error: &hyper::Error) -> ClientError {
    let (host, port) = endpoint.host_and_port();
    let no_response = |what: String| ClientError::Connection { what, fault: ConnectionFault::NoResponse };
    let broken = |what: String| ClientError::Connection { what, fault: ConnectionFault::Broken };
    if error.is_parse() {
        return no_response(format!(
            "net/http: HTTP/1.x transport connection broken: malformed HTTP response ({error}); try \
             https://{host}"
        ));
    }

    // Find the first I/O error in the chain of causes.
    let mut source = error.source();
    let mut cause = None;
    while let Some(error) = source {
        cause = cause.or_else(|| error.downcast_ref::<io::Error>());
        source = error.source();
    }

    let read_error = |why| match endpoint.socket() {
        Some(path) => broken(format!("read unix {path}: read: {why}")),
        None => broken(format!("read tcp {}: read: {why}", address(host, port))),
    };
    match cause {
        Some(cause) => match cause.kind() {
            io::ErrorKind::ConnectionReset => read_error("connection reset by peer"),
            io::ErrorKind::TimedOut => read_error("connection timed out"),
            io::ErrorKind::BrokenPipe => broken(cause.to_string()),
            io::ErrorKind::UnexpectedEof => no_response("EOF".to_owned()),
            _ => tls::handshake_error(cause).map_or_else(|| no_response(cause.to_string()), unusable),
        },
        None if error.is_incomplete_message() || error.is_closed() || error.is_canceled() => {
            no_response("EOF".to_owned())
        }
        None => no_response(error.to_string()),
    }
}
