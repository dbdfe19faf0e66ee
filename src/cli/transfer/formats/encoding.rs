//! Decodes files in the encodings that editors and spreadsheets use.

use std::string::FromUtf16Error;

use crate::cli::args::TextFormat;

/// The magic bytes at the start of compressed files, each with the name of the format and the command that
/// unpacks it.
const COMPRESSED: [(&[u8], &str, &str); 5] = [
    (b"\x1f\x8b", "gzip", "gunzip"),
    (b"\x28\xb5\x2f\xfd", "zstd", "unzstd"),
    (b"\xfd7zXZ\0", "xz", "unxz"),
    (b"BZh91AY&SY", "bzip2", "bunzip2"),
    (b"PK\x03\x04", "zip", "unzip"),
];

/// Decodes a file into text, and removes its byte order mark. Line endings are converted to `\n`, so that a
/// multi-line value contains no carriage returns just because the file was saved on Windows.
///
/// Accepts UTF-8, UTF-16 with a byte order mark, and Latin-1 for `.properties` files. Other encodings are
/// rejected, because a wrong guess would silently change letters.
pub(crate) fn decode(bytes: Vec<u8>, format: TextFormat) -> Result<String, String> {
    if let Some((_, name, command)) = COMPRESSED.iter().find(|(start, ..)| bytes.starts_with(start)) {
        return Err(format!("the file is compressed with {name}; unpack it first, such as with `{command}`"));
    }

    let text = match bytes.as_slice() {
        // UTF-16 without its mark can be valid UTF-8, and UTF-32 can be valid UTF-16. Their zeros give them away.
        [0, ..] | [_, 0, ..] | [0xff, 0xfe, 0, 0, ..] => {
            return Err("the file begins with zero bytes, like UTF-32 or UTF-16 without a byte order mark; save it as \
                        UTF-8, or convert it, such as with `iconv -f UTF-16LE -t UTF-8`"
                .to_owned());
        }
        [0xff, 0xfe, units @ ..] => check_utf16(String::from_utf16le(units))?,
        [0xfe, 0xff, units @ ..] => check_utf16(String::from_utf16be(units))?,
        bytes => match str::from_utf8(bytes) {
            Ok(text) => text.trim_prefix('\u{feff}').to_owned(),
            // Java defines Latin-1 as the encoding of .properties files.
            Err(_) if format == TextFormat::Properties && is_latin1(bytes) => {
                bytes.iter().copied().map(char::from).collect()
            }
            Err(error) => return Err(not_utf8(bytes, error.valid_up_to())),
        },
    };

    // Some old editors end lines with a carriage return alone. Convert those too, or the first comment would
    // extend to the end of the file.
    Ok(if text.contains('\n') { text.replace("\r\n", "\n") } else { text.replace('\r', "\n") })
}

fn check_utf16(decoded: Result<String, FromUtf16Error>) -> Result<String, String> {
    match decoded {
        Ok(text) if !text.contains('\0') => Ok(text),
        _ => Err("the file begins like UTF-16 but is not valid; save it as UTF-8".to_owned()),
    }
}

/// Returns the message for a file whose first invalid byte is at the offset `at`.
fn not_utf8(bytes: &[u8], at: usize) -> String {
    let line = bytes[..at].iter().filter(|byte| **byte == b'\n').count() + 1;
    let byte = bytes[at];
    format!(
        "line {line} has the byte 0x{byte:02X}, which is not UTF-8; save the file as UTF-8, or convert it, such as a \
         file from Windows with `iconv -f WINDOWS-1252 -t UTF-8`"
    )
}

/// Returns whether a file that is not valid UTF-8 is plausibly Latin-1.
///
/// Two things rule Latin-1 out. The bytes 0x80 to 0x9F indicate a Windows code page, where they are letters,
/// quotes and the euro sign; in Latin-1 they are control characters. And a valid multi-byte character
/// indicates a UTF-8 file in which only some lines are corrupt.
fn is_latin1(bytes: &[u8]) -> bool {
    let has_utf8 = bytes.utf8_chunks().any(|chunk| !chunk.valid().is_ascii());
    !has_utf8 && !bytes.iter().any(|byte| matches!(byte, 0x80..0xa0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf16_is_decoded_only_with_its_byte_order_mark() {
        let text = "{\"a\": \"Grüße 😀\"}\n";
        let units: Vec<u16> = text.encode_utf16().collect();
        let little = |units: &[u16]| {
            units.iter().flat_map(|unit| [*unit as u8, (*unit >> 8) as u8]).collect::<Vec<_>>()
        };
        let big = |units: &[u16]| {
            units.iter().flat_map(|unit| [(*unit >> 8) as u8, *unit as u8]).collect::<Vec<_>>()
        };
        let marked = [&[0xfeff], &units[..]].concat();
        for bytes in
            [text.as_bytes().to_vec(), format!("\u{feff}{text}").into_bytes(), little(&marked), big(&marked)]
        {
            assert_eq!(decode(bytes, TextFormat::Json).as_deref(), Ok(text));
        }

        // Without the mark, the first two are valid UTF-8, and the others are valid Latin-1.
        for bytes in [little(&units[..4]), big(&units[..4]), little(&units[..12]), big(&units[..12])] {
            let error = decode(bytes, TextFormat::Properties).unwrap_err();
            assert!(error.contains("UTF-16 without a byte order mark") && error.contains("iconv"), "{error}");
        }
        let half_a_pair = little(&marked[..marked.len() - 4]);
        assert!(decode(half_a_pair, TextFormat::Json).unwrap_err().contains("not valid"));
    }

    #[test]
    fn carriage_returns_end_lines() {
        let text = "A=\"one\r\ntwo\"\r\nB=\"\r\"\r\n";
        assert_eq!(decode(text.into(), TextFormat::Env).as_deref(), Ok("A=\"one\ntwo\"\nB=\"\r\"\n"));
        let units = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(decode(units, TextFormat::Env).as_deref(), Ok("A=\"one\ntwo\"\nB=\"\r\"\n"));
        assert_eq!(decode(b"# c\ra=1\r".to_vec(), TextFormat::Env).as_deref(), Ok("# c\na=1\n"));
    }

    #[test]
    fn errors_for_compressed_files_name_the_command_that_unpacks_them() {
        let error = decode(b"\x1f\x8b\x08\0".to_vec(), TextFormat::Json).unwrap_err();
        assert_eq!(error, "the file is compressed with gzip; unpack it first, such as with `gunzip`");
        // These bytes are also valid in Latin-1.
        let error = decode(b"\x28\xb5\x2f\xfd\x04\x58a=1".to_vec(), TextFormat::Properties).unwrap_err();
        assert!(error.contains("`unzstd`"), "{error}");
    }

    #[test]
    fn errors_for_other_encodings_suggest_a_conversion() {
        let error = decode(b"a = 1\nb = 'Z\xfcrich'\n".to_vec(), TextFormat::Toml).unwrap_err();
        assert!(error.starts_with("line 2 has the byte 0xFC") && error.contains("iconv"), "{error}");
        assert_eq!(decode(b"b=Z\xfcrich".to_vec(), TextFormat::Properties).as_deref(), Ok("b=Zürich"));
        // A line in Latin-1 that was added to a file in UTF-8.
        let error = decode(b"a=Z\xc3\xbcrich\nb=Z\xfcrich\n".to_vec(), TextFormat::Properties).unwrap_err();
        assert!(error.starts_with("line 2 has the byte 0xFC"), "{error}");
        // The euro sign of Windows.
        let error = decode(b"a=1\nb=5 \x80\n".to_vec(), TextFormat::Properties).unwrap_err();
        assert!(error.starts_with("line 2 has the byte 0x80") && error.contains("WINDOWS-1252"), "{error}");
        assert!(decode(b"\xff\xfe\0\0a\0\0\0".to_vec(), TextFormat::Json).unwrap_err().contains("UTF-8"));
        assert!(decode(b"a\0b".to_vec(), TextFormat::Json).is_err());
    }
}
