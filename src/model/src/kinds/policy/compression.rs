//! The `compression` section of a policy.

/// Settings for compressing responses that the backend has not compressed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Compression {
    /// The offered encodings, in order of preference.
    pub encodings: Box<[ContentCoding]>,
    /// The minimum response size for compression, in bytes.
    pub min_size: u64,
    /// The media types to compress, which may be wildcards like `text/*`. `None` selects a built-in
    /// list of compressible types.
    pub content_types: Option<Box<[Box<str>]>>,
}

/// A content coding (RFC 9110 §8.4.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContentCoding {
    /// Zstandard (RFC 8878).
    Zstd,
    /// gzip (RFC 1952).
    Gzip,
}

impl ContentCoding {
    /// Returns the name used in headers.
    pub fn as_str(self) -> &'static str {
        match self {
            ContentCoding::Zstd => "zstd",
            ContentCoding::Gzip => "gzip",
        }
    }
}

impl Compression {
    /// Returns true if responses with this `Content-Type` are compressed. Event streams are never
    /// compressed, because clients need each event immediately.
    pub fn includes(&self, content_type: &str) -> bool {
        let name = content_type
            .split(';')
            .next()
            .unwrap_or_default()
            .trim()
            .to_ascii_lowercase();
        if name == "text/event-stream" || name.starts_with("application/grpc") {
            return false;
        }
        match &self.content_types {
            Some(types) => types.iter().any(|wanted| match wanted.strip_suffix('*') {
                Some(prefix) => name.starts_with(prefix),
                None => **wanted == name,
            }),
            None => is_compressible(&name),
        }
    }
}

fn is_compressible(name: &str) -> bool {
    const OTHERS: [&str; 9] = [
        "application/json",
        "application/xml",
        "application/javascript",
        "application/x-javascript",
        "application/wasm",
        "application/x-ndjson",
        "application/yaml",
        "application/manifest+json",
        "font/ttf",
    ];
    name.starts_with("text/")
        || name.ends_with("+json")
        || name.ends_with("+xml")
        || OTHERS.contains(&name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_types_match_without_parameters() {
        let usual = Compression {
            encodings: [ContentCoding::Gzip].into(),
            min_size: 0,
            content_types: None,
        };
        let own = Compression {
            content_types: Some(["image/*".into(), "application/pdf".into()].into()),
            ..usual.clone()
        };
        for (content_type, is_usual, is_own) in [
            ("text/html; charset=utf-8", true, false),
            ("Application/JSON", true, false),
            ("application/problem+json", true, false),
            ("image/svg+xml", true, true),
            ("image/png", false, true),
            ("application/pdf", false, true),
            ("text/event-stream", false, false),
            ("application/grpc+proto", false, false),
            ("", false, false),
        ] {
            assert_eq!(
                (usual.includes(content_type), own.includes(content_type)),
                (is_usual, is_own),
                "{content_type}"
            );
        }
    }
}
