//! Errors of requests, with etcdctl's messages.

use std::error::Error as _;
use std::fmt;
use std::io;
use std::net::ToSocketAddrs as _;

use serde::Deserialize;

use super::endpoint::Endpoint;
use super::tls;

/// Error of a request.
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
        /// Its URL.
        endpoint: String,
    },
    /// The connection could not be made, or broke.
    Connection {
        /// etcdctl's message.
        what: String,
        /// Kind of the failure.
        fault: ConnectionFault,
    },
    /// The endpoint answered with a status of 500 or more.
    Server {
        /// Its URL.
        endpoint: String,
        /// The status.
        status: u16,
        /// Reason in the response, if there is one.
        why: Option<String>,
    },
    /// A download cannot be written to its file.
    Unwritten(io::Error),
    /// The server sent more redirections than allowed.
    TooManyRedirects,
    /// The response has no body.
    EmptyBody,
    /// The body of the response is not that of an etcd server.
    InvalidJson,
    /// The keys API returned an error.
    Refused(Refusal),
    /// Another API returned an error with this message.
    Message(String),
    /// Another API returned an unexpected status.
    UnexpectedStatus(u16),
}

/// Kind of a failed connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionFault {
    /// No connection was made: the server seems to be down.
    Unreachable,
    /// The URL, TLS or a proxy does not allow a connection, so the request was not sent.
    Unusable,
    /// The connection broke during the request. Perhaps the server has died, or has not accepted all of a large body.
    Broken,
    /// The connection ended without a valid response.
    NoResponse,
}

/// Body of an error of the keys API.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Refusal {
    /// etcd's error code, such as 100 for a missing key.
    #[serde(rename = "errorCode")]
    pub(crate) code: u16,
    /// Text for the code.
    pub(crate) message: String,
    /// Cause of the error, such as the key.
    pub(crate) cause: String,
    /// Index of the store.
    pub(crate) index: u64,
}

impl ClientError {
    /// Creates the error for a response with status 500 or more. If the body has a reason, it is part of the
    /// message. etcdctl reports `has no leader` for every reason.
    pub(super) fn server(endpoint: String, status: u16, body: &[u8]) -> Self {
        #[derive(Deserialize)]
        struct Answer {
            cause: Option<String>,
            message: Option<String>,
        }
        let answer = serde_json::from_slice::<Answer>(body).ok();
        let why = answer.and_then(|Answer { cause, message }| cause.or(message));
        Self::Server { endpoint, status, why: why.filter(|why| !why.is_empty()) }
    }

    /// Returns etcd's error code, for an error of the keys API.
    pub(crate) fn code(&self) -> Option<u16> {
        match self {
            Self::Refused(refusal) => Some(refusal.code),
            _ => None,
        }
    }

    /// Returns whether all servers seem to be down.
    pub(crate) fn is_absence(&self) -> bool {
        match self {
            Self::Cluster(errors) => errors.iter().all(Self::is_absence),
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

    /// Returns whether the server may have made the changes of the request, or may still make them.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        match self {
            Self::Cluster(errors) => errors.iter().any(Self::is_unconfirmed),
            Self::Connection { fault, .. } => {
                matches!(fault, ConnectionFault::Broken | ConnectionFault::NoResponse)
            }
            Self::Refused(refusal) => refusal.code == 300,
            Self::Deadline | Self::HeaderTimeout { .. } | Self::Server { .. } => true,
            _ => false,
        }
    }

    /// Returns the errors of all endpoints, one in each line. etcdctl prints them a second time after the
    /// message.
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
                let mut errors = errors.iter().enumerate();
                errors.try_for_each(|(number, error)| writeln!(f, "; error #{number}: {error}"))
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
            Self::Server { endpoint, status, .. } => {
                let reason = hyper::StatusCode::from_u16(*status).ok();
                let reason = reason.and_then(|status| status.canonical_reason()).unwrap_or_default();
                write!(f, "client: etcd member {endpoint} returns server error [{reason}]")
            }
            Self::Unwritten(error) => error.fmt(f),
            Self::TooManyRedirects => f.write_str("client: too many redirects"),
            Self::EmptyBody => f.write_str("client: response body is empty"),
            Self::InvalidJson => f.write_str(
                "client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint",
            ),
            Self::Refused(refusal) => {
                let Refusal { code, message, cause, index } = refusal;
                write!(f, "{code}: {message} ({cause}) [{index}]")
            }
            Self::Message(message) => f.write_str(message),
            Self::UnexpectedStatus(status) => write!(f, "unexpected status code {status}"),
        }
    }
}

/// Returns Go's message for a failed connection to `host`.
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

/// Returns the first address of `host`, as Go's messages have it.
fn address(host: &str, port: u16) -> String {
    let first = (host, port).to_socket_addrs().ok().and_then(|mut addresses| addresses.next());
    first.map_or_else(|| format!("{host}:{port}"), |address| address.to_string())
}

pub(super) fn unusable(what: String) -> ClientError {
    ClientError::Connection { what, fault: ConnectionFault::Unusable }
}

/// Creates the error for status 421, with the reason in `body`: the server does not accept the host in the URL.
pub(super) fn misdirected(endpoint: &Endpoint, body: &[u8]) -> ClientError {
    const BYTES_MAX: usize = 1000;
    let reason = String::from_utf8_lossy(&body[..body.len().min(BYTES_MAX)]).replace(char::is_control, " ");
    unusable(format!("{endpoint} returned status 421: {}", reason.trim()))
}

/// Converts an error of a request to `endpoint`, with the message of Go's client.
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
