//! The parts of a URL.

/// The parts of `scheme://user@address/path`. They are not validated, because each caller applies its own
/// rules and reports its own errors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct UrlParts<'a> {
    /// The text before `://`, or `None` if the URL does not contain `://`.
    pub(crate) scheme: Option<&'a str>,
    /// The text before the `@`: the user name, and the password if one is given.
    pub(crate) user: Option<&'a str>,
    /// The host, including the port if one is given.
    pub(crate) address: &'a str,
    /// Everything from the first slash on.
    pub(crate) path: &'a str,
}

impl<'a> UrlParts<'a> {
    pub(crate) fn of(url: &'a str) -> Self {
        match url.split_once("://") {
            Some((scheme, rest)) => Self { scheme: Some(scheme), ..Self::after_scheme(rest) },
            None => Self::after_scheme(url),
        }
    }

    /// Splits the part of a URL after `://`.
    pub(crate) fn after_scheme(rest: &'a str) -> Self {
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        match authority.rsplit_once('@') {
            Some((user, address)) => Self { scheme: None, user: Some(user), address, path },
            None => Self { scheme: None, user: None, address: authority, path },
        }
    }

    /// Returns whether the URL may contain credentials. An `@` in the path counts too, because a slash in a
    /// password makes the rest of it look like a path.
    pub(crate) fn may_have_user(&self) -> bool {
        self.user.is_some() || self.path.contains('@')
    }

    /// Whether the path is more than a slash.
    pub(crate) fn has_path(&self) -> bool {
        self.path.len() > 1
    }
}

/// Returns the path of a Unix socket in `unix:PATH`, or in etcd's form `unix://PATH`.
pub(crate) fn unix_path(url: &str) -> Option<&str> {
    url.strip_prefix("unix://").or_else(|| url.strip_prefix("unix:"))
}

/// Returns whether a client of the URL `given` may also use a URL that a member has `advertised`.
///
/// Requests carry passwords and values, so they must not leave TLS or a Unix socket, and a server must not direct them
/// to a local socket. The caller still has to check the cluster id at `advertised` before it sends a password there.
pub(crate) fn may_follow(given: &str, advertised: &str) -> bool {
    let has_tls =
        |url: &str| url.split_once(':').is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("https"));
    let has_socket = unix_path(given).is_some() || unix_path(advertised).is_some();
    !has_socket && (has_tls(advertised) || !has_tls(given))
}

/// Splits an address into the host, without brackets, and the port.
pub(crate) fn split_port(address: &str) -> (&str, Option<&str>) {
    let (host, port) = match address.rsplit_once(':') {
        // In an IPv6 address without a port, such as `[::1]`, the last colon is part of the host.
        Some((host, port)) if !address.ends_with(']') => (host, Some(port)),
        _ => (address, None),
    };
    (host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host), port)
}

/// Joins a host and a port, and puts an IPv6 address in brackets, like Go's `net.JoinHostPort`.
pub(crate) fn join_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_advertised_url_cannot_lead_out_of_tls_or_to_a_socket() {
        let urls = ["http://a:1", "HTTPS://a:1", "unix:/s"];
        let allowed = urls.map(|given| urls.map(|advertised| may_follow(given, advertised)));
        assert_eq!(allowed, [[true, true, false], [false, true, false], [false; 3]]);
    }

    #[test]
    fn splits_urls() {
        let parts = UrlParts::of("https://u:p@ss@[::1]:7/a@b?c");
        let scheme = Some("https");
        let user = Some("u:p@ss");
        assert_eq!(parts, UrlParts { scheme, user, address: "[::1]:7", path: "/a@b?c" });
        assert_eq!(UrlParts::of("h:1"), UrlParts { address: "h:1", ..UrlParts::default() });
        let split = ["[::1]:7", "[::1]", "h:", "h"].map(split_port);
        assert_eq!(split, [("::1", Some("7")), ("::1", None), ("h", Some("")), ("h", None)]);
    }
}
