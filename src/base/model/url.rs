//! The parts of a URL.

/// Parts of `scheme://user@address/path`, unchecked: each caller has its own rules and messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct UrlParts<'a> {
    /// `None` without `://`.
    pub(crate) scheme: Option<&'a str>,
    /// The user, with the password.
    pub(crate) user: Option<&'a str>,
    /// The host, with the port.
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
        let (before, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (user, address) =
            before.rsplit_once('@').map_or((None, before), |(user, rest)| (Some(user), rest));
        Self { scheme: None, user, address, path }
    }

    /// Whether the URL has a user. An `@` in the path counts, because a password may have a slash.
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

/// Splits an address into the host, without brackets, and the port.
pub(crate) fn split_port(address: &str) -> (&str, Option<&str>) {
    let split = address.rsplit_once(':').filter(|_| !address.ends_with(']'));
    let (host, port) = split.map_or((address, None), |(host, port)| (host, Some(port)));
    (host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host), port)
}

/// Joins a host and a port like Go's `net.JoinHostPort`.
pub(crate) fn join_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_urls() {
        let parts = UrlParts::of("https://u:p@ss@[::1]:7/a@b?c");
        let (scheme, user) = (Some("https"), Some("u:p@ss"));
        assert_eq!(parts, UrlParts { scheme, user, address: "[::1]:7", path: "/a@b?c" });
        assert_eq!(UrlParts::of("h:1"), UrlParts { address: "h:1", ..UrlParts::default() });
        let split = ["[::1]:7", "[::1]", "h:", "h"].map(split_port);
        assert_eq!(split, [("::1", Some("7")), ("::1", None), ("h", Some("")), ("h", None)]);
    }
}
