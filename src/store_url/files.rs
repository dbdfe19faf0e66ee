//! Reads the secrets that a store URL refers to, and reports files that cannot be used.

use std::fs::File;
use std::io::{self, Read};

use super::url::StoreUrl;
use crate::base::options::StoreOption;
use crate::error::Error;

/// Maximum size of a file with a secret. Without a limit, `secret_file=/dev/urandom` would use up all memory.
const SECRET_BYTES_MAX: usize = 64 << 10;

/// Returns the secret in the option `option`, or else in the file that `file_option` names.
pub(super) fn secret(
    url: &StoreUrl,
    option: StoreOption,
    file_option: StoreOption,
) -> Result<Option<Vec<u8>>, Error> {
    match url.text(option) {
        Some(text) => Ok(Some(without_final_line_breaks(text.into()))),
        None => read_secret(url, file_option),
    }
}

/// Reads the file that `option` names. Returns `None` if the option is not set.
pub(super) fn read_secret(url: &StoreUrl, option: StoreOption) -> Result<Option<Vec<u8>>, Error> {
    let Some(path) = url.text(option) else { return Ok(None) };

    // The errors leave the path out, because the user may have given the secret itself in its place.
    let mut bytes = Vec::new();
    let read =
        File::open(path).and_then(|file| file.take(SECRET_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    read.map_err(|error| url.invalid(option, &format!("must be the path of a readable file: {error}")))?;
    if bytes.len() > SECRET_BYTES_MAX {
        return Err(url.invalid(option, &format!("names a file of more than {SECRET_BYTES_MAX} bytes")));
    }
    Ok(Some(without_final_line_breaks(bytes)))
}

/// Removes line breaks at the end, as `spinney serve` does, so that both get the same secret from one file.
fn without_final_line_breaks(mut secret: Vec<u8>) -> Vec<u8> {
    while matches!(secret.last(), Some(b'\n' | b'\r')) {
        secret.pop();
    }
    secret
}

/// Returns the error for a TLS setup that `option` has enabled, and that has failed. `error` names the file.
pub(super) fn tls_error(url: &StoreUrl, option: StoreOption, error: &io::Error) -> Error {
    url.invalid(option, &format!("asks for TLS, which cannot be set up: {error}"))
}
