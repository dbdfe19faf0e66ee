//! Entry points of the parsers of files, settings and events, for the fuzz targets.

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
use crate::settings;
use crate::tls::certificate::Certificate;
use crate::tls::{pem, subject};

/// Reads a value of the settings as `T`.
///
/// # Errors
///
/// The text does not fit the type.
pub fn read_setting<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    let key = Key::parse("/setting").expect("the name is a key");
    settings::read(&Node::file(key, Index::new(1), Index::new(1), None, text.as_bytes().into()))
}

/// Formats a duration as the settings store it.
#[must_use]
pub fn write_duration(duration: Duration) -> String {
    settings::format_duration(duration)
}

/// Returns the DER of the certificates in a PEM file.
///
/// # Errors
///
/// The file has no certificate, or is damaged.
pub fn read_certificates(path: &Path) -> io::Result<Vec<Vec<u8>>> {
    Ok(pem::certificates(path)?.iter().map(|certificate| certificate.to_vec()).collect())
}

/// Returns the DER of the private key in a PEM file.
///
/// # Errors
///
/// The file has no usable key.
pub fn read_private_key(path: &Path) -> io::Result<Vec<u8>> {
    Ok(pem::private_key(path)?.secret_der().to_vec())
}

/// Returns the subject of a certificate in DER, and its common name.
#[must_use]
pub fn read_subject(der: &[u8]) -> (Option<&[u8]>, Option<String>) {
    (Certificate::parse(der).map(|certificate| certificate.subject), subject::common_name(&der.into()))
}

/// Splits the frames of a watch as the proxy does. Returns each event with its index, and whether all lines are events.
pub fn read_events<'a>(mut frames: impl Iterator<Item = &'a [u8]>) -> (Vec<(u64, Vec<u8>)>, bool) {
    let (mut decoder, mut events) = (EventDecoder::default(), Vec::new());
    let is_valid =
        frames.all(|frame| decoder.decode(frame, |index, line| events.push((index, line.to_vec()))).is_ok());
    (events, is_valid)
}
