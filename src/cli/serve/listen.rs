//! Listeners for clients.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs as _};

use socket2::{Domain, Socket, Type};

use super::config::Tls;
use super::log;
use crate::cli::client::with_brackets;
use crate::compat::url::{UrlParts, join_port, split_port};
use crate::http;
use crate::model::redact::without_password;

/// URL of a listener or of a member: scheme, host and port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Url {
    is_tls: bool,
    /// Without brackets.
    host: String,
    port: u16,
}

/// Socket that listens for clients.
pub(super) struct Listener {
    /// URLs of the socket, with its actual port: `http://`, `https://` or both.
    pub(super) urls: Vec<Url>,
    address: SocketAddr,
    socket: TcpListener,
}

impl Url {
    /// Parses a URL.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let parts = UrlParts::of(text);
        match parts.scheme {
            Some("http" | "https") => Self::from_parts(parts),
            Some("unix" | "unixs") => Err("Unix sockets are not supported".to_owned()),
            scheme => {
                let rest = &text[scheme.map_or(0, |scheme| scheme.len() + "://".len())..];
                let rest = with_brackets(&without_password(rest));
                Err(format!("should begin with http:// or https://, such as http://{rest}"))
            }
        }
    }

    /// Checks all parts but the scheme.
    pub(super) fn from_parts(parts: UrlParts<'_>) -> Result<Self, String> {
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
        Ok(Self { is_tls: parts.scheme == Some("https"), host: host.to_owned(), port })
    }

    pub(super) fn host_and_port(&self) -> String {
        join_port(&self.host, self.port)
    }

    pub(super) fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// Returns whether the host stands for all addresses of the machine.
    pub(super) fn is_unspecified(&self) -> bool {
        self.host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_unspecified())
    }

    /// Resolves the host to the address to listen on. If there are several, it prefers IPv4, which every
    /// client can reach.
    fn address(&self) -> io::Result<SocketAddr> {
        let addresses: Vec<_> = (self.host.as_str(), self.port).to_socket_addrs()?.collect();
        let first = addresses.iter().find(|address| address.is_ipv4()).or_else(|| addresses.first());
        let first = first.copied().unwrap_or_else(|| (Ipv4Addr::LOCALHOST, self.port).into());
        // As in Go, an unspecified address stands for IPv4 and IPv6.
        Ok(if first.ip().is_unspecified() { (Ipv6Addr::UNSPECIFIED, self.port).into() } else { first })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_tls { "https" } else { "http" };
        write!(f, "{scheme}://{}", self.host_and_port())
    }
}

/// Listens for clients: see [`bind_flag`].
pub(super) fn bind(urls: &[Url]) -> Result<Vec<Listener>, String> {
    bind_flag("listen-client-urls", urls)
}

/// Listens on all `urls`, the value of `flag`. URLs that differ only in their scheme share a socket.
pub(super) fn bind_flag(flag: &str, urls: &[Url]) -> Result<Vec<Listener>, String> {
    let mut listeners: Vec<Listener> = Vec::new();
    for url in urls {
        let bound = url.address().and_then(|address| {
            let has_address = |listener: &&mut Listener| address.port() > 0 && listener.address == address;
            match listeners.iter_mut().find(has_address) {
                Some(listener) => listener.urls.push(url.clone()),
                None => listeners.push(Listener::bind(url, address)?),
            }
            Ok(())
        });
        bound.map_err(|error| match error.kind() {
            io::ErrorKind::AddrInUse => {
                format!(
                    "cannot listen on {url}: another program uses the port; set another one with --{flag}"
                )
            }
            _ => format!("cannot listen on {url}: {error}"),
        })?;
    }
    Ok(listeners)
}

impl Listener {
    fn bind(url: &Url, address: SocketAddr) -> io::Result<Self> {
        let socket = if address.ip().is_unspecified() {
            bind_unspecified(address.port())?
        } else {
            TcpListener::bind(address)?
        };
        http::widen_backlog(&socket);
        let port = socket.local_addr()?.port();
        Ok(Self { urls: vec![Url { port, ..url.clone() }], address, socket })
    }

    /// Converts to a listener of the HTTP server. `tls` is used if the listener has an `https://` URL.
    pub(super) fn into_http(self, tls: Option<&Tls>) -> io::Result<http::Listener> {
        let tls = tls.filter(|_| self.urls.iter().any(Url::is_tls)).map(Tls::read).transpose()?;
        let is_plain = self.urls.iter().any(|url| !url.is_tls);
        let protocol = match tls {
            None => http::Protocol::Tcp,
            Some(tls) if is_plain => http::Protocol::Either(tls),
            Some(tls) => http::Protocol::Tls(tls),
        };
        Ok(http::Listener { socket: self.socket, protocol })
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

impl Tls {
    /// Reads the certificate files.
    fn read(&self) -> io::Result<http::Tls> {
        let Self { certificate, key, client_ca_file, names_users } = self;
        let tls = match client_ca_file {
            Some(ca_file) => http::Tls::with_client_auth(certificate, key, ca_file),
            None => http::Tls::new(certificate, key),
        };
        let tls = tls?.on_report(log);
        Ok(if *names_users { tls.users_by_common_name() } else { tls })
    }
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
