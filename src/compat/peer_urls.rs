//! Checks peer URLs like etcd and etcdctl, with the messages of Go's `net/url`.

use super::url::{hex_pair, is_scheme};
use crate::base::model::url::UrlParts;

/// Parses, normalizes and sorts peer URLs.
pub(crate) fn peer_urls<T: AsRef<str>>(given: impl IntoIterator<Item = T>) -> Result<Vec<String>, String> {
    let urls: Result<Vec<_>, _> = given.into_iter().map(|url| peer_url(url.as_ref().trim())).collect();
    let mut urls = urls?;
    if urls.is_empty() {
        return Err("no valid URLs given".to_owned());
    }
    urls.sort_unstable();
    Ok(urls)
}

fn peer_url(text: &str) -> Result<String, String> {
    let url = text.split('#').next().unwrap_or_default();
    let parts = parse(url).map_err(|message| format!("parse {url:?}: {message}"))?;
    let scheme = parts.scheme.unwrap_or_default().to_ascii_lowercase();
    if !["http", "https", "unix", "unixs"].contains(&scheme.as_str()) {
        return Err(format!("URL scheme must be http, https, unix, or unixs: {text}"));
    }
    if !has_port(parts.address) {
        return Err(format!("URL address does not have the form \"host:port\": {text}"));
    }
    if !parts.path.is_empty() {
        return Err(format!("URL must not contain a path: {text}"));
    }
    Ok(format!("{scheme}{}", &url[scheme.len()..]))
}

/// Whether `host` has the form `host:port`.
fn has_port(host: &str) -> bool {
    let Some((name, port)) = host.rsplit_once(':') else { return false };
    // Only an IPv6 address in brackets may contain further colons.
    let is_valid_name = match name.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
        Some(address) => !address.contains(']'),
        None => !name.contains(':'),
    };
    is_valid_name && !port.is_empty() && !port.contains(']')
}

/// Validates a URL like Go's `url.Parse`, and splits it into its parts. The query is ignored.
fn parse(url: &str) -> Result<UrlParts<'_>, String> {
    if url.bytes().any(|byte| byte.is_ascii_control()) {
        return Err("net/url: invalid control character in URL".to_owned());
    }

    let url = url.split('?').next().unwrap_or_default();
    let (scheme, rest) = match url.split_once(':') {
        Some(("", _)) => return Err("missing protocol scheme".to_owned()),
        Some((scheme, rest)) if is_scheme(scheme) => (Some(scheme), rest),
        _ => (None, url),
    };
    if scheme.is_some() && !rest.starts_with('/') {
        // A URL without a host, such as a mail address. The caller refuses it.
        return Ok(UrlParts { scheme, ..UrlParts::default() });
    }
    if rest.split('/').next().is_some_and(|segment| segment.contains(':')) {
        return Err("first path segment in URL cannot contain colon".to_owned());
    }

    let parts = match rest.strip_prefix("//") {
        Some(rest) if scheme.is_some() || !rest.starts_with('/') => UrlParts::after_scheme(rest),
        _ => UrlParts { path: rest, ..UrlParts::default() },
    };
    check_host(parts.address)?;
    check_escapes(parts.path, |_| true)?;
    Ok(UrlParts { scheme, ..parts })
}

fn check_host(host: &str) -> Result<(), String> {
    let port = if host.starts_with('[') {
        host.rfind(']').map(|end| &host[end + 1..]).ok_or("missing ']' in host")?
    } else {
        host.rfind(':').map_or("", |colon| &host[colon..])
    };
    let digits = port.trim_prefix(':');
    let lacks_colon = digits == port && !port.is_empty();
    if lacks_colon || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!("invalid port {port:?} after host"));
    }

    // In a host, only non-ASCII bytes and the percent sign itself may be percent-encoded.
    check_escapes(host, |byte| !byte.is_ascii() || byte == b'%')?;
    match host.chars().find(|character| " \\^`{|}".contains(*character)) {
        Some(character) => Err(format!("invalid character \"{}\" in host name", character.escape_default())),
        None => Ok(()),
    }
}

/// Checks that each percent sign begins the escape of a byte for which `may_be_escaped` is true.
fn check_escapes(text: &str, may_be_escaped: impl Fn(u8) -> bool) -> Result<(), String> {
    for (at, _) in text.match_indices('%') {
        let escape: String = text[at..].chars().take(3).collect();
        if !hex_pair(&escape.as_bytes()[1..]).is_some_and(&may_be_escaped) {
            return Err(format!("invalid URL escape {escape:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_normalized_and_sorted() {
        let given = [" http://h:2 ", "HTTP://a:1", "https://[::1]:3", "http://h:2?x"];
        let expected = ["http://a:1", "http://h:2", "http://h:2?x", "https://[::1]:3"];
        assert_eq!(peer_urls(given).unwrap(), expected);
    }

    /// The messages are those of etcd 3.4.23.
    #[test]
    fn invalid_urls_have_the_messages_of_etcd() {
        let form = |url: &str| format!("URL address does not have the form \"host:port\": {url}");
        for (url, message) in [
            ("", "URL scheme must be http, https, unix, or unixs: ".to_owned()),
            ("h", "URL scheme must be http, https, unix, or unixs: h".to_owned()),
            ("h:1", "URL scheme must be http, https, unix, or unixs: h:1".to_owned()),
            ("ftp://h:1", "URL scheme must be http, https, unix, or unixs: ftp://h:1".to_owned()),
            (
                "127.0.0.1:1",
                "parse \"127.0.0.1:1\": first path segment in URL cannot contain colon".to_owned(),
            ),
            (":1", "parse \":1\": missing protocol scheme".to_owned()),
            ("%zz", "parse \"%zz\": invalid URL escape \"%zz\"".to_owned()),
            ("http://h:x", "parse \"http://h:x\": invalid port \":x\" after host".to_owned()),
            ("http://[::1", "parse \"http://[::1\": missing ']' in host".to_owned()),
            ("http://a b:1", "parse \"http://a b:1\": invalid character \" \" in host name".to_owned()),
            ("http://%41:1", "parse \"http://%41:1\": invalid URL escape \"%41\"".to_owned()),
            ("http://h", form("http://h")),
            ("http://", form("http://")),
            ("http:h:1", form("http:h:1")),
            ("http://a:1:2", form("http://a:1:2")),
            ("http://h:1/", "URL must not contain a path: http://h:1/".to_owned()),
            ("http://h:1/x", "URL must not contain a path: http://h:1/x".to_owned()),
        ] {
            assert_eq!(peer_urls([url]), Err(message), "{url}");
        }
        assert_eq!(peer_urls::<&str>([]), Err("no valid URLs given".to_owned()));
    }
}
