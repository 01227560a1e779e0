//! The claims of a request's headers about its body, and the body's decompression.

use std::io::{self, Read};

use flate2::bufread::MultiGzDecoder;
use http::HeaderMap;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};

use super::BodyRefusal;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Coding {
    Gzip,
    Zstd,
}

/// The bodies that a backend reads like UTF-8 if it follows `charset`, from the most to the fewest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Charset {
    #[default]
    Utf8,
    Ascii,
    /// UTF-7, for example, has its own escapes within ASCII.
    Other,
}

/// The ways in which a backend may read a body.
#[derive(Debug, Clone, Copy, Default)]
pub struct BodyFormat {
    coding: Option<Coding>,
    charset: Charset,
    /// Whether the type is `multipart/*`.
    pub may_be_multipart: bool,
    pub(super) may_be_form: bool,
}

impl BodyFormat {
    /// Reads `Content-Type` and `Content-Encoding`.
    ///
    /// # Errors
    ///
    /// Fails if the gateway cannot decompress the body.
    pub fn of(headers: &HeaderMap) -> Result<BodyFormat, BodyRefusal> {
        let lowered = |name| {
            let values = headers.get_all(name).into_iter();
            values.map(|value| String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase())
        };
        let mut format = BodyFormat::default();
        for media_type in lowered(CONTENT_TYPE) {
            format.may_be_multipart |= media_type.starts_with("multipart/");
            format.may_be_form |= media_type.contains("x-www-form-urlencoded");
            let charsets = media_type.split("charset").skip(1).map(Charset::after_name);
            format.charset = charsets.fold(format.charset, Ord::max);
        }
        for name in lowered(CONTENT_ENCODING) {
            let coding = match name.as_str() {
                "" | "identity" => continue,
                "gzip" | "x-gzip" => Coding::Gzip,
                "zstd" => Coding::Zstd,
                _ => return Err(BodyRefusal::Compressed),
            };
            // A backend that ignores the coding could find parts in the compressed bytes.
            if format.coding.replace(coding).is_some() || format.may_be_multipart {
                return Err(BodyRefusal::Compressed);
            }
        }
        Ok(format)
    }

    /// Returns true if the body has to be decompressed, which may take long even if it is short.
    pub fn is_compressed(self) -> bool {
        self.coding.is_some()
    }

    /// Returns the format of the body after its decompression.
    #[must_use]
    pub fn decompressed(self) -> BodyFormat {
        BodyFormat {
            coding: None,
            ..self
        }
    }

    /// Returns true if the `start` of a body shows that it is multipart. The type alone does not, because a backend
    /// may ignore it.
    pub fn is_multipart(self, start: &[u8]) -> bool {
        let mut letters = start.iter().take(64);
        let first = letters.find(|byte| !byte.is_ascii_whitespace());
        self.may_be_multipart
            && first.is_some_and(|byte| *byte == b'-' || byte.is_ascii_alphabetic())
    }

    /// Returns true if a backend that follows `charset` reads the same text as the gateway.
    pub(super) fn reads_as_utf8(self, body: &[u8]) -> bool {
        self.charset == Charset::Utf8 || (self.charset == Charset::Ascii && body.is_ascii())
    }

    /// Returns the decompressed body, or `None` if `sent` is not compressed.
    pub(super) fn decompress(
        self,
        sent: &[u8],
        bytes_max: u64,
    ) -> Result<Option<Vec<u8>>, BodyRefusal> {
        let Some(coding) = self.coding else {
            return Ok(None);
        };
        let mut plain = Vec::new();
        coding
            .decoder(sent)
            .and_then(|decoder| decoder.take(bytes_max + 1).read_to_end(&mut plain))
            .map_err(|_| BodyRefusal::Damaged)?;
        if plain.len() as u64 > bytes_max {
            return Err(BodyRefusal::TooLarge);
        }
        Ok(Some(plain))
    }
}

impl Coding {
    /// Returns a decoder that reads all members or frames, and fails at other bytes after them.
    fn decoder(self, sent: &[u8]) -> io::Result<Box<dyn Read + '_>> {
        match self {
            Coding::Gzip => Ok(Box::new(MultiGzDecoder::new(sent))),
            // A large window is only reserved. The decoder touches no more of it than it has output.
            Coding::Zstd => Ok(Box::new(zstd::Decoder::with_buffer(sent)?)),
        }
    }
}

impl Charset {
    /// Reads the text after the word `charset`.
    fn after_name(rest: &str) -> Charset {
        let value = rest.split(';').next().unwrap_or_default();
        match value.trim_matches([' ', '\t', '=', '"']) {
            "utf-8" | "utf8" => Charset::Utf8,
            "us-ascii" | "iso-8859-1" => Charset::Ascii,
            _ => Charset::Other,
        }
    }
}
