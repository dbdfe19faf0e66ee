//! Exposes the crate's private parsers of files, settings and events, so that the fuzz targets can call them.

use std::io;
use std::path::Path;
use std::time::Duration;

use serde::de::DeserializeOwned;

use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
pub use crate::cli::plain_files::{Document, read_file, write_file, write_variables};
use crate::error::Error;
use crate::http::EventDecoder;
use crate::tls::certificate::Certificate;
use crate::tls::{certificate, pem};
use crate::typed::convert::de;

/// Deserializes `text` as `T`, in the way that typed settings read the value of a key.
///
/// # Errors
///
/// The text does not fit the type.
pub fn read_setting<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    let key = Key::parse("/setting").expect("the name is a key");
    de::read(&Node::file(key, Index::new(1), Index::new(1), None, text.as_bytes().into()))
}

/// Formats a duration as the settings store it.
#[must_use]
pub fn write_duration(duration: Duration) -> String {
    crate::base::model::duration::format(duration)
}

/// Reads a PEM file, and returns each of its certificates in DER encoding.
///
/// # Errors
///
/// The file has no certificate, or is corrupt.
pub fn read_certificates(path: &Path) -> io::Result<Vec<Vec<u8>>> {
    Ok(pem::certificates(path)?.iter().map(|certificate| certificate.to_vec()).collect())
}

/// Reads a PEM file, and returns its private key in DER encoding.
///
/// # Errors
///
/// The file has no usable key.
pub fn read_private_key(path: &Path) -> io::Result<Vec<u8>> {
    Ok(pem::private_key(path)?.secret_der().to_vec())
}

/// Parses a DER-encoded certificate. Returns its raw subject and its common name, each if it can be read.
#[must_use]
pub fn read_subject(der: &[u8]) -> (Option<Vec<u8>>, Option<String>) {
    (Certificate::parse(der).map(|certificate| certificate.subject), certificate::common_name(&der.into()))
}

/// Splits the chunks of a streamed watch response into events, as the proxy does.
///
/// Returns the index and the line of each event, and `true` if the whole input was valid. Parsing stops at
/// the first invalid chunk.
pub fn read_events<'a>(frames: impl Iterator<Item = &'a [u8]>) -> (Vec<(u64, Vec<u8>)>, bool) {
    let mut decoder = EventDecoder::default();
    let mut events = Vec::new();
    for frame in frames {
        if decoder.decode(frame, |index, line| events.push((index, line.to_vec()))).is_err() {
            return (events, false);
        }
    }
    (events, true)
}
