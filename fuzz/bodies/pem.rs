//! Reads certificates and keys. A file is refused or read, and the content of a section survives a round trip.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use spinney::internals::parsers::{read_certificates, read_private_key, read_subject};

/// Line endings that editors and YAML produce.
const LINE_ENDS: [&str; 4] = ["\n", "\r\n", "\r", "\n    "];

pub(crate) fn run(bytes: &[u8]) {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path();
    std::fs::write(path, bytes).unwrap();
    let _ = read_private_key(path);
    let certificates = read_certificates(path).unwrap_or_default();
    for der in certificates.iter().map(Vec::as_slice).chain([bytes]) {
        let (subject, name) = read_subject(der);
        assert!(subject.is_none_or(|subject| subject.len() < der.len()));
        assert!(name.is_none_or(|name| name.chars().count() < der.len()));
    }

    let end = LINE_ENDS[bytes.len() % LINE_ENDS.len()];
    let lines: String = bytes.chunks(48).map(|line| STANDARD.encode(line) + end).collect();
    let section = |label| format!("-----BEGIN {label}-----{end}{lines}-----END {label}-----{end}");
    std::fs::write(path, ["CERTIFICATE", "PRIVATE KEY", "CERTIFICATE"].map(section).concat()).unwrap();
    assert_eq!(read_certificates(path).unwrap(), [bytes, bytes]);
    match read_private_key(path) {
        Ok(key) => assert_eq!(key, bytes),
        Err(error) => {
            let is_shown = |line: &[u8; 24]| error.to_string().contains(&STANDARD.encode(line));
            assert!(!bytes.as_chunks().0.iter().any(is_shown), "{error}");
        }
    }
}
