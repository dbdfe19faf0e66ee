//! Percent-encodes the bytes of a request's path and query that Go's server accepts but hyper rejects. These
//! are the backtick, `"`, `#`, `<`, `>`, `{`, `}` and all non-ASCII bytes. The meaning of the path and the
//! query stays the same.

/// Parser state: the position in the head of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RequestLine {
    /// In the method, or in empty lines before it.
    #[default]
    Method,
    /// In the request target, which is the path and the query.
    Target,
    /// Past the request target. Nothing more needs escaping in this request.
    Finished,
}

impl RequestLine {
    /// Parses the next bytes of a connection. Returns them with the target escaped, or `None` if nothing
    /// needs an escape.
    pub(super) fn escape(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut escaped: Option<Vec<u8>> = None;
        for (at, &byte) in bytes.iter().enumerate() {
            match (*self, byte) {
                (Self::Method, b' ') => *self = Self::Target,
                (Self::Target, b' ' | b'\n') => *self = Self::Finished,
                (Self::Target, byte) if needs_escape(byte) => {
                    let out = escaped.get_or_insert_with(|| bytes[..at].to_vec());
                    out.extend_from_slice(format!("%{byte:02X}").as_bytes());
                    continue;
                }
                _ => {}
            }
            if *self == Self::Finished {
                if let Some(out) = &mut escaped {
                    out.extend_from_slice(&bytes[at..]);
                }
                break;
            }
            if let Some(out) = &mut escaped {
                out.push(byte);
            }
        }
        escaped
    }
}

/// Whether hyper refuses a byte in a target that Go accepts. Both refuse control characters.
const fn needs_escape(byte: u8) -> bool {
    matches!(byte, b'"' | b'#' | b'<' | b'>' | b'`' | b'{' | b'}' | 0x80..)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the result for a head that arrives in these chunks.
    fn escaped(chunks: &[&[u8]]) -> String {
        let mut line = RequestLine::default();
        let chunks = chunks.iter().map(|chunk| line.escape(chunk).unwrap_or_else(|| chunk.to_vec()));
        String::from_utf8(chunks.collect::<Vec<_>>().concat()).unwrap()
    }

    #[test]
    fn only_the_target_is_escaped() {
        let head = b"PUT /a<b?prevValue={\"a\":1}#\xfc HTTP/1.1\r\nX: <{\"\r\n\r\n{\"b\"}";
        let expected = "PUT /a%3Cb?prevValue=%7B%22a%22:1%7D%23%FC HTTP/1.1\r\nX: <{\"\r\n\r\n{\"b\"}";
        assert_eq!(escaped(&[head]), expected);
        for cut in 0..head.len() {
            assert_eq!(escaped(&[&head[..cut], &head[cut..]]), expected, "cut at {cut}");
        }
    }

    #[test]
    fn heads_without_such_bytes_are_unchanged() {
        for head in [
            &b"GET /v2/keys/a%3C?wait=true HTTP/1.1\r\nX: <\r\n\r\n"[..],
            b"\r\n\r\nGET / HTTP/1.0\r\n",
            b"\0\xff\xff",
        ] {
            assert_eq!(RequestLine::default().escape(head), None);
        }
    }
}
