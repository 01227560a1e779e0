//! Turns the bytes of a file that a person has saved into UTF-8.

use std::io::{self, Read};

use encoding_rs_io::DecodeReaderBytesBuilder;

/// Returns a reader that removes a byte order mark, and converts UTF-16 that has one. Other bytes are unchanged.
pub fn decoded<R: Read>(bytes: R) -> impl Read + use<R> {
    DecodeReaderBytesBuilder::new()
        .utf8_passthru(true)
        .strip_bom(true)
        .build(bytes)
}

/// Reads all of the [`decoded`] text.
///
/// # Errors
///
/// Fails with [`io::ErrorKind::InvalidData`] if the result is not UTF-8.
pub fn read(bytes: impl Read) -> io::Result<String> {
    io::read_to_string(decoded(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_encodings_give_the_same_text() {
        for text in ["", "a", "key: café\r\n"] {
            let marked = format!("\u{feff}{text}");
            let little = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
            let big = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_be_bytes));
            for bytes in [text.as_bytes(), marked.as_bytes(), &little, &big] {
                assert_eq!(read(bytes).unwrap(), text, "{bytes:?}");
            }
        }
    }

    #[test]
    fn other_bytes_are_not_replaced() {
        for bytes in [&b"caf\xe9"[..], b"\xef\xbb\xbfcaf\xe9"] {
            assert_eq!(read(bytes).unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }
}
