//! Certificates and private keys in PEM files.
//!
//! rustls parses the sections of a file. If a file has another format, the error explains how to convert it.
//!
//! Invariant: no error message quotes the content of a file, since the content may be a private key.

use std::fmt;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use rustls::Error;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::verifier::explain;

/// Maximum size of a file in bytes. The CAs that a system trusts take about 300 KB.
const FILE_BYTES_MAX: u64 = 16 << 20;

const BEGIN: &str = "-----BEGIN ";

/// Reads all certificates in a file. Fails if there is none.
pub(crate) fn certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let text = read(path, "x509")?;
    let mut certificates = Vec::new();
    for section in sections(&text).filter(|section| !section.is_private_key()) {
        certificates.extend(section.parse::<CertificateDer<'_>>(path)?);
    }
    if certificates.is_empty() {
        return Err(unusable(path, "it holds no certificate"));
    }
    Ok(certificates)
}

/// Reads the first private key in a file.
pub(crate) fn private_key(path: &Path) -> io::Result<PrivateKeyDer<'static>> {
    let text = read(path, "pkey")?;
    let Some(section) = sections(&text).find(Section::is_private_key) else {
        return Err(unusable(path, "it holds no private key"));
    };
    if section.is_encrypted() {
        let convert = format!("`openssl pkey -in {} -out new.pem`", shown(path));
        let why = format!("its private key is encrypted; {convert} writes it without its password");
        return Err(unusable(path, why));
    }
    if section.label() == "OPENSSH PRIVATE KEY" {
        return Err(unusable(
            path,
            "its private key is in OpenSSH's format; make one with `openssl genpkey`",
        ));
    }

    match section.parse(path)? {
        Some(key) if any_supported_type(&key).is_ok() => Ok(key),
        _ => Err(unusable(
            path,
            "its private key is of a kind that is not supported, or damaged; RSA of 2048 to 4096 bits, ECDSA of \
             P-256 or P-384, and Ed25519 can be used",
        )),
    }
}

/// Converts an error that rustls returned for a certificate and its private key into an error that names the
/// file at fault. The kind is `InvalidInput` if both files are valid, but do not belong together.
pub(crate) fn mismatched(certificate: &Path, key: &Path, error: Error) -> io::Error {
    match error {
        Error::InconsistentKeys(_) => {
            let certificate = shown(certificate);
            let key = shown(key);
            let why = format!("cannot use {key}: it is not the key of the certificate in {certificate}");
            io::Error::new(io::ErrorKind::InvalidInput, why)
        }
        error => unusable(certificate, explain(&error)),
    }
}

/// Creates an error about the file at `path`.
pub(crate) fn unusable(path: &Path, why: impl fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("cannot use {}: {why}", shown(path)))
}

/// Formats `path` for a message. If it looks like the content of a PEM file that was passed by mistake,
/// returns a placeholder instead, so that a private key cannot leak into logs.
pub(crate) fn shown(path: &Path) -> String {
    let text = path.to_string_lossy();
    if text.contains("-----") || text.contains('\n') || text.len() > 1000 {
        return "the text that was given in place of a file's name".to_owned();
    }
    text.into_owned()
}

/// The text between one `-----BEGIN ` and the next.
struct Section<'a>(&'a str);

/// Splits a PEM file into its sections.
///
/// If rustls got the whole file, it would silently skip a section that does not begin at the start of a line.
/// That happens if the text is indented, or if `cat` has joined files that have a byte order mark or no final
/// line break.
fn sections(text: &str) -> impl Iterator<Item = Section<'_>> {
    text.split(BEGIN).skip(1).map(Section)
}

impl Section<'_> {
    fn label(&self) -> &str {
        self.0.split('-').next().unwrap_or_default()
    }

    fn is_private_key(&self) -> bool {
        self.label().ends_with("PRIVATE KEY")
    }

    fn is_encrypted(&self) -> bool {
        self.label() == "ENCRYPTED PRIVATE KEY" || self.0.contains("Proc-Type: 4,ENCRYPTED")
    }

    /// Returns `None` if the section holds something other than a `T`. `path` is only used in error messages.
    fn parse<T: PemObject>(&self, path: &Path) -> io::Result<Option<T>> {
        // rustls knows neither an indented last line nor the old label of certificates.
        let rest = self.0.replace("-----END ", "\n-----END ").replace("X509 CERTIFICATE", "CERTIFICATE");

        // The errors of rustls quote the file, so they must not be shown.
        let why = match T::from_pem_slice(format!("{BEGIN}{rest}").as_bytes()) {
            Ok(object) => return Ok(Some(object)),
            Err(pem::Error::NoItemsFound) => return Ok(None),
            Err(pem::Error::MissingSectionEnd { .. }) => {
                "a section of it has no end, as if the file was cut off"
            }
            Err(pem::Error::IllegalSectionStart { .. }) => {
                "a BEGIN line of it is cut off, or lacks its line break; if the line breaks were removed or \
                 written as `\\n`, restore them"
            }
            Err(_) => "a section of it is damaged, and is not valid Base64; copy the file again",
        };
        Err(unusable(path, why))
    }
}

/// Reads a file as UTF-8, or as UTF-16 if it has that byte order mark. If it is DER or PKCS#12, the error
/// explains how to convert it to PEM. `command` is the openssl subcommand that converts DER.
fn read(path: &Path, command: &str) -> io::Result<String> {
    let mut bytes = Vec::new();
    let outcome = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    outcome.map_err(|error| io::Error::new(error.kind(), format!("cannot read {}: {error}", shown(path))))?;

    match bytes.as_slice() {
        // These bytes start an ASN.1 sequence with a multi-byte length, so the file is binary DER instead of
        // PEM.
        [0x30, 0x80..=0xff, ..] => {
            // A PKCS#12 file starts with its version, the integer 3.
            let is_pkcs12 =
                bytes.get(2..12).is_some_and(|start| start.windows(3).any(|field| field == [2, 1, 3]));
            let (form, convert) = if is_pkcs12 {
                ("PKCS#12", "openssl pkcs12 -nodes".to_owned())
            } else {
                ("DER", format!("openssl {command} -inform DER"))
            };
            let convert = format!("`{convert} -in {} -out new.pem`", shown(path));
            Err(unusable(path, format_args!("it is in {form}, not PEM; {convert} converts it")))
        }
        [0xff, 0xfe, units @ ..] => Ok(String::from_utf16le_lossy(units)),
        [0xfe, 0xff, units @ ..] => Ok(String::from_utf16be_lossy(units)),
        text => Ok(String::from_utf8_lossy(text).into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    /// An Ed25519 key of 48 bytes.
    const KEY: &str = "MC4CAQAwBQYDK2VwBCIEINTuctv5E1hK1bbY8fdp+K06/nwoy/HU++CXqI9EdVhC";

    fn read_key(text: &[u8]) -> Result<Vec<u8>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        let key = private_key(file.path());
        key.map(|key| key.secret_der().to_vec()).map_err(|error| {
            assert!(error.to_string().contains(&*file.path().to_string_lossy()), "{error}");
            error.to_string()
        })
    }

    #[test]
    fn keys_are_read_from_files_with_changed_line_ends_and_encodings() {
        let lines = format!("-----BEGIN PRIVATE KEY-----\n{KEY}\n-----END PRIVATE KEY-----\n");
        let right = STANDARD.decode(KEY).unwrap();
        let units = || "\u{feff}".encode_utf16().chain(lines.encode_utf16());
        for text in [
            lines.clone().into_bytes(),
            format!("Bag Attributes\n    friendlyName: Jürgen\n{lines}").into_bytes(),
            lines.replace('\n', "\r").into_bytes(),
            lines.replace('\n', "\r\n").into_bytes(),
            lines.replace('\n', "\n    ").into_bytes(),
            format!("\u{feff}{lines}").into_bytes(),
            units().flat_map(|unit| [unit as u8, (unit >> 8) as u8]).collect(),
            units().flat_map(|unit| [(unit >> 8) as u8, unit as u8]).collect(),
        ] {
            assert_eq!(read_key(&text).unwrap(), right, "{}", String::from_utf8_lossy(&text));
        }
    }

    #[test]
    fn errors_name_the_cause_but_not_the_content() {
        let begin = "-----BEGIN PRIVATE KEY-----";
        let end = "-----END PRIVATE KEY-----";
        for (text, cause) in [
            (format!("{begin}\n{KEY}"), "cut off"),
            (format!("{begin}{KEY}-----END"), "cut off"),
            (format!("{begin}{KEY}{end}"), "line break"),
            (format!("{begin} {KEY} {end}"), "line break"),
            (format!("{begin}\\n{KEY}\\n{end}\\n"), "line break"),
            (format!("{begin}\n{KEY}!\n{end}"), "damaged"),
            (format!("{begin}\n{}\n{end}", &KEY[4..]), "not supported, or damaged"),
            (KEY.to_owned(), "no private key"),
            (
                format!(
                    "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\n{KEY}\n-----END RSA PRIVATE KEY-----"
                ),
                "encrypted",
            ),
        ] {
            let error = read_key(text.as_bytes()).unwrap_err();
            assert!(error.contains(cause) && !error.contains(&KEY[8..16]), "{error}");
        }
        assert!(read_key(&STANDARD.decode(KEY).unwrap()).unwrap_err().contains("no private key"));
        assert!(read_key(&[0x30, 0x82, 0, 0]).unwrap_err().contains("DER"));
    }

    #[test]
    fn no_certificate_of_a_bundle_is_skipped() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let count = |text: String| {
            std::fs::write(file.path(), text).unwrap();
            certificates(file.path())
                .map(|certificates| certificates.len())
                .map_err(|error| error.to_string())
        };
        let one = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        let locked =
            "-----BEGIN EC PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nAAAA\n-----END EC PRIVATE KEY-----\n";
        for other in [
            format!("\u{feff}{one}"),
            format!("# Example CA\n  {}", one.replace('\n', "\n  ")),
            format!("{locked}{one}"),
            one.trim_end().to_owned(),
            one.replace("CERTIFICATE", "X509 CERTIFICATE"),
        ] {
            assert_eq!(count(format!("{other}{one}{other}")), Ok(3), "{other}");
        }
        for (other, cause) in
            [(&one[..33], "cut off"), (&one[..16], "cut off"), (&one.replace('\n', " "), "line break")]
        {
            assert!(count(format!("{one}{other}{one}")).unwrap_err().contains(cause), "{other}");
        }
    }

    #[test]
    fn a_key_in_place_of_a_path_is_not_shown() {
        let error = private_key(Path::new("-----BEGIN PRIVATE KEY-----abc")).unwrap_err().to_string();
        assert!(error.contains("in place of a file's name") && !error.contains("abc"), "{error}");
    }
}
