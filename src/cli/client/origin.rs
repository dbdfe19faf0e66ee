//! The destination of a single HTTP request, which is either an endpoint or the target of a redirect.

use super::endpoint::Endpoint;
use super::error::{ClientError, unusable};
use crate::base::model::url::UrlParts;

/// A request URL, split into the server to connect to and the path to request.
pub(super) struct Origin<'a> {
    pub(super) is_tls: bool,
    /// The URL up to its path: scheme, host and port.
    pub(super) text: &'a str,
    pub(super) endpoint: Endpoint,
    /// The rest of the URL: path and query.
    pub(super) target: &'a str,
}

impl<'a> Origin<'a> {
    /// Parses `url`, which either points to `endpoint` or is the target of a redirect from there.
    pub(super) fn parse(endpoint: &Endpoint, url: &'a str) -> Result<Self, ClientError> {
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
    pub(super) fn is_same_server(&self, endpoint: &Endpoint) -> bool {
        let (host, port) = self.endpoint.host_and_port();
        let (other_host, other_port) = endpoint.host_and_port();
        self.endpoint.scheme() == endpoint.scheme()
            && self.endpoint.socket() == endpoint.socket()
            && host.eq_ignore_ascii_case(other_host)
            && port == other_port
    }

    /// Returns the absolute URL for the `Location` header of a redirect. A plain path refers to the same
    /// server.
    pub(super) fn redirected(&self, location: &str) -> String {
        if location.starts_with('/') { format!("{}{location}", self.text) } else { location.to_owned() }
    }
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
