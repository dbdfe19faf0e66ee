//! Parses the URLs on which a server listens for clients, and binds their sockets.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs as _};
use std::path::PathBuf;

use socket2::{Domain, Socket, Type};

use super::config::TlsFiles;
use crate::base::model::redact::without_password;
use crate::base::model::url::{UrlParts, join_port, split_port, unix_path};
use crate::cli::args::ServerTls;
use crate::cli::client::with_brackets;
use crate::http;

/// URL of a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Url {
    Tcp { is_tls: bool, address: HostAndPort },
    Unix(PathBuf),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HostAndPort {
    /// Host name or IP address. An IPv6 address is stored without its brackets.
    host: String,
    port: u16,
}

/// Socket that listens for clients.
pub(super) struct Listener {
    /// URLs that this socket serves, with the port that was actually bound. One TCP socket can serve both an
    /// `http://` and an `https://` URL.
    pub(super) urls: Vec<Url>,
    socket: BoundSocket,
}

enum BoundSocket {
    Tcp { requested: SocketAddr, socket: TcpListener },
    Unix(http::Listener),
}

impl Url {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let parts = UrlParts::of(text);
        match (unix_path(text), parts.scheme) {
            (Some(""), _) => Err("should have a path, such as unix:/run/spinney.sock".to_owned()),
            (Some(path), _) => Ok(Self::Unix(path.into())),
            (_, Some(scheme @ ("http" | "https"))) => {
                Ok(Self::Tcp { is_tls: scheme == "https", address: HostAndPort::of(parts)? })
            }
            _ if text.starts_with("unixs:") => Err("Unix sockets have no TLS; use unix:PATH".to_owned()),
            _ if text.starts_with('/') => Err(format!("is a path; for a Unix socket, write unix:{text}")),
            (_, scheme) => {
                let rest = &text[scheme.map_or(0, |scheme| scheme.len() + "://".len())..];
                let rest = with_brackets(&without_password(rest));
                Err(format!("should begin with http:// or https://, such as http://{rest}"))
            }
        }
    }

    pub(super) fn is_tls(&self) -> bool {
        matches!(self, Self::Tcp { is_tls: true, .. })
    }

    pub(super) fn is_plain_tcp(&self) -> bool {
        matches!(self, Self::Tcp { is_tls: false, .. })
    }

    pub(super) fn is_unix(&self) -> bool {
        matches!(self, Self::Unix(_))
    }

    /// Whether the host is a wildcard address, such as `0.0.0.0`, which stands for all addresses of the
    /// machine.
    pub(super) fn is_unspecified(&self) -> bool {
        let Self::Tcp { address, .. } = self else { return false };
        address.host.parse().is_ok_and(|host: IpAddr| host.is_unspecified())
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { is_tls: false, address } => write!(f, "http://{address}"),
            Self::Tcp { is_tls: true, address } => write!(f, "https://{address}"),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

impl HostAndPort {
    /// Takes the host and the port from a URL. Fails if either is missing, or if the URL contains a user or a
    /// path. The caller checks the scheme.
    pub(super) fn of(parts: UrlParts<'_>) -> Result<Self, String> {
        if parts.may_have_user() {
            return Err("should have no user and no password".to_owned());
        }
        if parts.has_path() {
            return Err("should have no path".to_owned());
        }
        let (host, Some(port)) = split_port(parts.address) else {
            return Err("should have a port, such as :2379".to_owned());
        };
        let port = port.parse().map_err(|_| format!("{port:?} is not a port"))?;
        if host.is_empty() {
            return Err("should have a host; 0.0.0.0 stands for all addresses of this machine".to_owned());
        }
        Ok(Self { host: host.to_owned(), port })
    }

    /// Resolves the host to the address to listen on. If there are several, it prefers IPv4, which every
    /// client can reach.
    fn resolve(&self) -> io::Result<SocketAddr> {
        let addresses: Vec<_> = (self.host.as_str(), self.port).to_socket_addrs()?.collect();
        let first = addresses.iter().find(|address| address.is_ipv4()).or_else(|| addresses.first());
        let first = first.copied().unwrap_or_else(|| (Ipv4Addr::LOCALHOST, self.port).into());
        // As in Go, and therefore in etcd, a wildcard address such as `0.0.0.0` covers both IPv4 and IPv6.
        Ok(if first.ip().is_unspecified() { (Ipv6Addr::UNSPECIFIED, self.port).into() } else { first })
    }
}

impl fmt::Display for HostAndPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&join_port(&self.host, self.port))
    }
}

/// Returns the URLs of all `listeners`.
pub(super) fn urls_of(listeners: &[Listener]) -> Vec<Url> {
    listeners.iter().flat_map(|listener| listener.urls.clone()).collect()
}

/// Binds a socket for each of `urls`, and adds it to `listeners`. URLs that differ only in their scheme share a
/// socket. `flag` names the flag that the URLs came from, for error messages.
///
/// A Unix socket has no TLS. So if `tls` requires certificates, only the server's own user can connect to one.
pub(super) fn bind(
    listeners: &mut Vec<Listener>,
    flag: &str,
    urls: &[Url],
    tls: &ServerTls,
) -> Result<(), String> {
    for url in urls {
        add_listener(listeners, url, tls).map_err(|error| match error.kind() {
            io::ErrorKind::AddrInUse if !url.is_unix() => {
                format!(
                    "cannot listen on {url}: another program uses the port; set another one with --{flag}"
                )
            }
            _ => format!("cannot listen on {url}: {error}"),
        })?;
    }
    Ok(())
}

fn add_listener(listeners: &mut Vec<Listener>, url: &Url, tls: &ServerTls) -> io::Result<()> {
    match url {
        Url::Unix(_) if listeners.iter().any(|listener| listener.urls.contains(url)) => {}
        Url::Unix(path) => {
            let socket = if tls.requires_certificates() {
                http::Listener::private_unix(path)?
            } else {
                http::Listener::unix(path)?
            };
            listeners.push(Listener { urls: vec![url.clone()], socket: BoundSocket::Unix(socket) });
        }
        Url::Tcp { is_tls, address } => {
            let wanted = address.resolve()?;
            let is_same = |listener: &&mut Listener| matches!(listener.socket, BoundSocket::Tcp { requested, .. } if requested == wanted);
            // Port 0 requests any free port, so two such URLs never share a socket.
            match listeners.iter_mut().find(is_same) {
                Some(listener) if wanted.port() > 0 => listener.urls.push(url.clone()),
                _ => listeners.push(Listener::tcp(*is_tls, &address.host, wanted)?),
            }
        }
    }
    Ok(())
}

impl Listener {
    fn tcp(is_tls: bool, host: &str, requested: SocketAddr) -> io::Result<Self> {
        let socket = if requested.ip().is_unspecified() {
            bind_unspecified(requested.port())?
        } else {
            TcpListener::bind(requested)?
        };
        http::widen_backlog(&socket);
        let address = HostAndPort { host: host.to_owned(), port: socket.local_addr()?.port() };
        Ok(Self { urls: vec![Url::Tcp { is_tls, address }], socket: BoundSocket::Tcp { requested, socket } })
    }

    /// Converts to a listener of the HTTP server. `tls` is used if the listener has an `https://` URL.
    pub(super) fn into_http(self, tls: Option<&TlsFiles>) -> io::Result<http::Listener> {
        let socket = match self.socket {
            BoundSocket::Tcp { socket, .. } => socket,
            BoundSocket::Unix(listener) => return Ok(listener),
        };
        let tls = match tls {
            Some(files) if self.urls.iter().any(Url::is_tls) => Some(files.read()?),
            _ => None,
        };
        let protocol = match tls {
            None => http::Protocol::Plain,
            Some(tls) if self.urls.iter().all(Url::is_tls) => http::Protocol::Tls(tls),
            Some(tls) => http::Protocol::Either(tls),
        };
        Ok(http::Listener::tcp(socket, protocol))
    }
}

/// Listens on all addresses of this machine: IPv4 and IPv6, or only IPv4 if the machine has no IPv6.
fn bind_unspecified(port: u16) -> io::Result<TcpListener> {
    let both = || -> io::Result<TcpListener> {
        let socket = Socket::new(Domain::IPV6, Type::STREAM, None)?;
        socket.set_only_v6(false)?;
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)).into())?;
        socket.listen(i32::MAX)?;
        Ok(socket.into())
    };
    both().or_else(|error| match error.kind() {
        io::ErrorKind::AddrInUse => Err(error),
        _ => TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_have_scheme_host_and_port() {
        for url in ["http://localhost:2379", "https://[::1]:1", "http://0.0.0.0:0"] {
            assert_eq!(Url::parse(url).unwrap().to_string(), url);
        }
        for url in [
            "localhost:2379",
            "http://localhost",
            "http://:1",
            "http://a:1/b",
            "ftp://a:1",
            "http://[::1]",
            "http://u:p@a:1",
        ] {
            assert!(Url::parse(url).is_err(), "{url}");
        }
        assert!(Url::parse("http://[::]:1").unwrap().is_unspecified());
        assert!(Url::parse("::1:2379").unwrap_err().ends_with("such as http://[::1]:2379"));
    }
}
