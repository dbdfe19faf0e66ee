//! Checks peer URLs like etcd and etcdctl, with the messages of Go's `net/url`.

/// Parses, normalizes and sorts peer URLs.
///
/// # Errors
///
/// etcd's message for the first invalid URL.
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
    let Parts { scheme, authority, path, rest } = Parts::of(text.split('#').next().unwrap_or_default())?;
    let scheme = scheme.to_ascii_lowercase();
    if !["http", "https", "unix", "unixs"].contains(&scheme.as_str()) {
        return Err(format!("URL scheme must be http, https, unix, or unixs: {text}"));
    }
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    if !has_port(host) {
        return Err(format!("URL address does not have the form \"host:port\": {text}"));
    }
    if !path.is_empty() {
        return Err(format!("URL must not contain a path: {text}"));
    }
    Ok(format!("{scheme}://{authority}{rest}"))
}

/// Whether `host` has the form `host:port`.
fn has_port(host: &str) -> bool {
    let Some((name, port)) = host.rsplit_once(':') else { return false };
    let inside = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
    !port.is_empty() && inside.map_or(!name.contains(':'), |name| !name.contains(']')) && !port.contains(']')
}

/// Parts of a URL.
struct Parts<'a> {
    scheme: &'a str,
    authority: &'a str,
    path: &'a str,
    /// The query, with its question mark.
    rest: &'a str,
}

impl<'a> Parts<'a> {
    fn of(text: &'a str) -> Result<Self, String> {
        let error = |message: &str| format!("parse {text:?}: {message}");
        if text.bytes().any(|byte| byte.is_ascii_control()) {
            return Err(error("net/url: invalid control character in URL"));
        }
        let (scheme, after) = scheme(text).ok_or_else(|| error("missing protocol scheme"))?;
        let (before, rest) = after.split_at(after.find('?').unwrap_or(after.len()));
        if !before.starts_with('/') && !scheme.is_empty() {
            // A URL without an authority, such as a mail address. The caller refuses it.
            return Ok(Self { scheme, authority: "", path: "", rest });
        }
        if before.split('/').next().is_some_and(|segment| segment.contains(':')) {
            return Err(error("first path segment in URL cannot contain colon"));
        }
        let (authority, path) = match before.strip_prefix("//") {
            Some(hierarchy) if !scheme.is_empty() || !hierarchy.starts_with('/') => {
                hierarchy.split_at(hierarchy.find('/').unwrap_or(hierarchy.len()))
            }
            _ => ("", before),
        };
        check_host(authority.rsplit_once('@').map_or(authority, |(_, host)| host))
            .map_err(|message| error(&message))?;
        match invalid_escape(path, |_| false) {
            Some(escape) => Err(error(&format!("invalid URL escape {escape:?}"))),
            None => Ok(Self { scheme, authority, path, rest }),
        }
    }
}

/// Splits a URL after its scheme, which is empty if there is none. Returns `None` for a URL that begins with
/// a colon.
fn scheme(text: &str) -> Option<(&str, &str)> {
    let end = text.find(|character: char| !(character.is_ascii_alphanumeric() || "+-.".contains(character)));
    match end {
        Some(0) if text.starts_with(':') => None,
        Some(end)
            if text[end..].starts_with(':')
                && text.starts_with(|first: char| first.is_ascii_alphabetic()) =>
        {
            Some((&text[..end], &text[end + 1..]))
        }
        _ => Some(("", text)),
    }
}

fn check_host(host: &str) -> Result<(), String> {
    let port = if host.starts_with('[') {
        host.rfind(']').map(|end| &host[end + 1..]).ok_or("missing ']' in host")?
    } else {
        host.rfind(':').map_or("", |colon| &host[colon..])
    };
    let digits = port.strip_prefix(':').unwrap_or(port);
    if (digits == port && !port.is_empty()) || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!("invalid port {port:?} after host"));
    }
    // In a host, only bytes beyond ASCII may be escaped.
    if let Some(escape) = invalid_escape(host, |byte| byte < 0x80) {
        return Err(format!("invalid URL escape {escape:?}"));
    }
    match host.chars().find(|character| " \\^`{|}".contains(*character)) {
        Some(character) => Err(format!("invalid character \"{}\" in host name", character.escape_default())),
        None => Ok(()),
    }
}

/// Returns the first invalid escape. An escape of a byte for which `may_not` is true is invalid.
fn invalid_escape(text: &str, may_not: impl Fn(u8) -> bool) -> Option<&str> {
    text.match_indices('%').map(|(at, _)| &text[at..]).find_map(|from| {
        let escape = &from[..from.char_indices().nth(3).map_or(from.len(), |(end, _)| end)];
        let byte = escape.get(1..3).filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
        let byte = byte.and_then(|digits| u8::from_str_radix(digits, 16).ok());
        let is_valid = byte.is_some_and(|byte| !may_not(byte) || byte == b'%');
        (!is_valid).then_some(escape)
    })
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
