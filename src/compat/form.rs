//! Parses the parameters of a request from its form body and its query string, with the same rules and error
//! messages as Go.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::strconv::quote;
use super::url;

/// Maximum number of parameters in a request. Each one uses 48 bytes of memory, even if it is a single byte
/// in the request.
const PARAMETERS_MAX: usize = 10_000;

/// The parameters of a request: first those from the form body, then those from the query string. If a name
/// occurs more than once, its first value is used.
#[derive(Debug, Default)]
pub(crate) struct Parameters<'a>(Vec<Parameter<'a>>);

/// A name and its value.
type Parameter<'a> = (Cow<'a, [u8]>, Cow<'a, [u8]>);

impl<'a> Parameters<'a> {
    /// Parses a form body and a query string. On failure, returns the message that Go gives for the first
    /// error.
    pub(crate) fn parse(form: &'a [u8], query: &'a [u8]) -> Result<Self, Vec<u8>> {
        let mut pairs = Vec::new();
        parse_pairs(form, &mut pairs)?;
        parse_pairs(query, &mut pairs)?;
        Ok(Self(pairs))
    }

    /// Returns the names of all parameters.
    #[cfg(feature = "http")]
    pub(crate) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().map(|(name, _)| &**name)
    }

    /// Returns the first value of `name`.
    pub(crate) fn first(&self, name: &str) -> Option<&[u8]> {
        self.0.iter().find(|(found, _)| **found == *name.as_bytes()).map(|(_, value)| &**value)
    }
}

fn parse_pairs<'a>(text: &'a [u8], pairs: &mut Vec<Parameter<'a>>) -> Result<(), Vec<u8>> {
    for pair in text.split(|&byte| byte == b'&').filter(|pair| !pair.is_empty()) {
        if pair.contains(&b';') {
            return Err(b"invalid semicolon separator in query".to_vec());
        }
        if pairs.len() == PARAMETERS_MAX {
            return Err(format!("a request may have at most {PARAMETERS_MAX} parameters").into_bytes());
        }

        let end = pair.iter().position(|&byte| byte == b'=').unwrap_or(pair.len());
        let value = pair.get(end + 1..).unwrap_or_default();
        let invalid_escape = |escape| format!("invalid URL escape {}", quote(escape)).into_bytes();
        let unescape = |text| url::unescape(text, true).map_err(invalid_escape);
        pairs.push((unescape(&pair[..end])?, unescape(value)?));
    }
    Ok(())
}

/// Whether a `Content-Type` denotes a URL-encoded form. If it is malformed, returns the same error message as
/// Go.
pub(crate) fn is_form(content_type: &[u8]) -> Result<bool, &'static str> {
    let content_type = String::from_utf8_lossy(content_type);
    if content_type.is_empty() {
        return Ok(false);
    }

    let end = content_type.find(';').unwrap_or(content_type.len());
    let (media_type, parameters) = content_type.split_at(end);
    let media_type = media_type.trim().to_ascii_lowercase();
    check_media_type(&media_type)?;
    check_media_parameters(parameters)?;
    Ok(media_type == "application/x-www-form-urlencoded")
}

fn check_media_type(media_type: &str) -> Result<(), &'static str> {
    let (kind, rest) = token(media_type);
    if kind.is_empty() {
        return Err("mime: no media type");
    }
    if rest.is_empty() {
        return Ok(());
    }
    let Some(rest) = rest.strip_prefix('/') else {
        return Err("mime: expected slash after first token");
    };
    let (subtype, rest) = token(rest);
    if subtype.is_empty() {
        return Err("mime: expected token after slash");
    }
    if rest.is_empty() { Ok(()) } else { Err("mime: unexpected content after media subtype") }
}

/// Checks the syntax of the parameters of a media type, such as `; charset=utf-8`.
fn check_media_parameters(text: &str) -> Result<(), &'static str> {
    const INVALID: &str = "mime: invalid media parameter";
    let mut names = BTreeSet::new();
    let mut rest = text;
    // A semicolon at the end is ignored.
    while !matches!(rest.trim(), "" | ";") {
        let (name, after) = token(rest.trim_start().strip_prefix(';').ok_or(INVALID)?.trim_start());
        let after = after.trim_start().strip_prefix('=').ok_or(INVALID)?.trim_start();
        let (value, after) = match after.strip_prefix('"') {
            // A quoted value may be empty, so a placeholder stands in for it in the check below.
            Some(quoted) => ("\"", after_quote(quoted).ok_or(INVALID)?),
            None => token(after),
        };
        if name.is_empty() || value.is_empty() {
            return Err(INVALID);
        }
        if !names.insert(name.to_ascii_lowercase()) {
            return Err("mime: duplicate parameter name");
        }
        rest = after;
    }
    Ok(())
}

/// Skips the rest of a quoted string, and returns the text after its closing quote. `None` if the quote is
/// never closed.
fn after_quote(text: &str) -> Option<&str> {
    let bytes = text.as_bytes();
    let mut at = 0;
    while *bytes.get(at)? != b'"' {
        at += if bytes[at] == b'\\' { 2 } else { 1 };
    }
    Some(&text[at + 1..])
}

/// Splits a text after its first token (RFC 1521).
fn token(text: &str) -> (&str, &str) {
    let is_token = |c: char| c.is_ascii_graphic() && !"()<>@,;:\\\"/[]?=".contains(c);
    text.split_at(text.find(|c| !is_token(c)).unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(query: &str) -> String {
        String::from_utf8(Parameters::parse(b"", query.as_bytes()).unwrap_err()).unwrap()
    }

    #[test]
    fn the_first_value_counts_and_the_form_precedes_the_query() {
        let parameters = Parameters::parse(b"ttl=&a=1&a=2", b"ttl=5&&b&c=%20+%ff&=x").unwrap();
        let first = |name| parameters.first(name);
        assert_eq!((first("ttl"), first("a"), first("b")), (Some(&b""[..]), Some(&b"1"[..]), Some(&b""[..])));
        assert_eq!((first("c"), first(""), first("d")), (Some(&b"  \xff"[..]), Some(&b"x"[..]), None));
    }

    #[test]
    fn errors_quote_invalid_escapes() {
        for (query, quoted) in [
            ("a=%zz", r#""%zz""#),
            ("a=%", r#""%""#),
            ("a=%4", r#""%4""#),
            ("a=%%", r#""%%""#),
            ("a=%u0041", r#""%u0""#),
            ("%\"=1", r#""%\"""#),
        ] {
            assert_eq!(error(query), format!("invalid URL escape {quoted}"));
        }
        assert_eq!(error("a=1;b=2"), "invalid semicolon separator in query");
        let both = Parameters::parse(b"x=%1", b"y=%2").unwrap_err();
        assert_eq!(both, br#"invalid URL escape "%1""#);
    }

    #[test]
    fn content_types_are_parsed_like_in_go() {
        for (content_type, expected) in [
            ("", Ok(false)),
            ("application/json", Ok(false)),
            ("application/x-www-form-urlencoded", Ok(true)),
            ("Application/X-WWW-Form-Urlencoded; charset=utf-8", Ok(true)),
            ("application/x-www-form-urlencoded;", Ok(true)),
            ("application/x-www-form-urlencoded; a=\"b;c\"; d=e", Ok(true)),
            ("multipart/form-data; boundary=x", Ok(false)),
            ("application/", Err("mime: expected token after slash")),
            (";", Err("mime: no media type")),
            ("a b", Err("mime: expected slash after first token")),
            ("a/b c", Err("mime: unexpected content after media subtype")),
            ("a/b; C=1; c=1", Err("mime: duplicate parameter name")),
        ] {
            assert_eq!(is_form(content_type.as_bytes()), expected, "{content_type}");
        }
        for valid in ["; ", "; a = b", ";a=\"\";", ";a=\"\\\";\"", "; a=b; "] {
            assert_eq!(is_form(format!("a/b{valid}").as_bytes()), Ok(false), "{valid}");
        }
        for invalid in
            [";;", "; a", ";a=", ";=b", ";a=\"x", ";a=\"x\"y", ";a=b c", ";a=b;;", ";a=b; ;", ";a=\"\\\""]
        {
            let result = is_form(format!("a/b{invalid}").as_bytes());
            assert_eq!(result, Err("mime: invalid media parameter"), "{invalid}");
        }
    }
}
