//! A tolerant reader for certificates and keys in PEM (RFC 7468).
//!
//! All PEM input, from files or from resource fields, is read here. Chains are often built with
//! `cat leaf.pem chain.pem`, where the first file may lack a final newline or the second may begin
//! with a byte order mark. A reader that expects `-----BEGIN` at the start of a line would silently
//! drop the intermediate certificate. So here a block may begin anywhere in a line, and anything
//! that looks like a block but cannot be read is an error with a line number.
//!
//! Text between blocks, such as the output of `openssl x509 -text`, is skipped. Lines that begin
//! with `#` are skipped even if they contain a block. [`rustls::pki_types`] decodes the blocks.

use std::io::Read as _;

use memchr::memmem::find;
use memchr::{memchr2, memchr2_iter};
use rustls::pki_types::pem::{PemObject as _, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use thiserror::Error;
use zeroize::Zeroizing;

const BEGIN: &[u8] = b"-----BEGIN ";
const END: &[u8] = b"-----END ";
const DASHES: &[u8] = b"-----";

const CERTIFICATE: &str = "CERTIFICATE";

/// Words that identify a certificate boundary even if its dashes are malformed.
const CERTIFICATE_WORDS: [&[u8]; 2] = [b"BEGIN CERTIFICATE", b"END CERTIFICATE"];

/// The error message for a malformed boundary.
const MALFORMED_BOUNDARY: &str = "a block must be delimited by `-----BEGIN CERTIFICATE-----` and \
                                  `-----END CERTIFICATE-----`, with five hyphens on each side";

/// Labels of unsupported certificate formats, each with the command that converts it.
const OTHER_FORMS: [(&str, &str); 6] = [
    ("TRUSTED CERTIFICATE", "`openssl x509 -in FILE`"),
    ("X509 CERTIFICATE", "`openssl x509 -in FILE`"),
    ("X.509 CERTIFICATE", "`openssl x509 -in FILE`"),
    ("PKCS7", "`openssl pkcs7 -print_certs -in FILE`"),
    (
        "PKCS #7 SIGNED DATA",
        "`openssl pkcs7 -print_certs -in FILE`",
    ),
    ("CMS", "`openssl pkcs7 -print_certs -in FILE`"),
];

/// The maximum length of a label. A longer label is probably missing its closing dashes and may
/// contain part of a key.
const LABEL_BYTES_MAX: usize = 40;

/// A PEM syntax error and its location.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("line {line}: {problem}")]
pub struct PemError {
    /// The line number, starting at 1.
    pub line: usize,
    /// A description of the problem and its fix.
    pub problem: String,
}

/// Returns all certificates in `text`, in order. Keys and other blocks are skipped, so the result
/// may be empty.
///
/// # Errors
///
/// Fails if a block is incomplete or damaged, or contains certificates in an unsupported format.
pub fn certificates(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let mut certificates = Vec::new();
    let text = utf8(text);
    for block in Blocks::of(&text) {
        let block = block?;
        if block.label == CERTIFICATE {
            certificates.extend(block.decode()?.map(|(_, der)| CertificateDer::from(der)));
        } else if let Some((label, fix)) =
            OTHER_FORMS.iter().find(|(label, _)| block.label == *label)
        {
            return Err(block.error(format!(
                "`BEGIN {label}` is not supported; use {fix} to convert it to `BEGIN \
                 {CERTIFICATE}`"
            )));
        }
    }
    Ok(certificates)
}

/// The label of a public key in PKCS#1.
pub(crate) const RSA_PUBLIC_KEY: &str = "RSA PUBLIC KEY";

/// Returns the decoded content of each block with this label, which is [`RSA_PUBLIC_KEY`] or one that rustls knows.
pub(crate) fn blocks(text: &[u8], label: &str) -> Result<Vec<Vec<u8>>, PemError> {
    let mut found = Vec::new();
    let text = utf8(text);
    for block in Blocks::of(&text) {
        let block = block?;
        if block.label == label {
            found.extend(block.decode()?.map(|(_, der)| der));
        }
    }
    Ok(found)
}

/// Returns the first unencrypted private key in `text` (PKCS#8, PKCS#1 or SEC1).
///
/// # Errors
///
/// Fails if that key or an earlier block is incomplete or damaged.
pub fn private_key(text: &[u8]) -> Result<Option<PrivateKeyDer<'static>>, PemError> {
    let text = utf8(text);
    for block in Blocks::of(&text) {
        let block = block?;
        if block.label.ends_with("PRIVATE KEY")
            && !block.is_encrypted()
            && let Some((kind, der)) = block.decode()?
            && let Some(key) = PrivateKeyDer::from_pem(kind, in_standard_form(der))
        {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

/// Converts an Ed25519 key that ring 0.16 wrote to PKCS#8 version 1, which has no public key.
///
/// That library gave the public key a wrong tag. raftgate 0.1.0 accepted and stored such keys.
fn in_standard_form(mut der: Vec<u8>) -> Vec<u8> {
    const START: &[u8] = b"\x30\x53\x02\x01\x01\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    const PUBLIC_KEY_AT: usize = 48;
    if der.starts_with(START) && der.get(PUBLIC_KEY_AT) == Some(&0xa1) {
        der.truncate(PUBLIC_KEY_AT);
        // The new length and version.
        der[..5].copy_from_slice(b"\x30\x2e\x02\x01\x00");
    }
    der
}

/// A PEM block, from its BEGIN to its END.
struct Block<'a> {
    /// The line number of the BEGIN boundary.
    line: usize,
    label: String,
    body: &'a [u8],
}

impl Block<'_> {
    fn error(&self, problem: String) -> PemError {
        PemError {
            line: self.line,
            problem,
        }
    }

    /// Returns true if the block has the header that marks encrypted PKCS#1 and SEC1 keys (RFC 1421
    /// 4.6.1.1).
    fn is_encrypted(&self) -> bool {
        find(self.body, b"Proc-Type:").is_some()
    }

    /// Returns the block's kind and decoded content, or `None` if rustls does not know its label.
    fn decode(&self) -> Result<Option<(SectionKind, Vec<u8>)>, PemError> {
        let is_base64 =
            |byte: &u8| byte.is_ascii_alphanumeric() || b"+/= \t\r\n\x0b\x0c".contains(byte);
        if let Some(at) = self.body.iter().position(|byte| !is_base64(byte)) {
            let line = self.line + line_ends(&self.body[..at]);
            // The block may be a key, so the message must not quote it.
            let problem = match self.body[at] {
                b'\\' => "the block contains a backslash because its line breaks were written as \
                          `\\n`; replace them with real line breaks"
                    .to_owned(),
                _ => format!(
                    "the block `{}` contains a character that is not base64",
                    self.label
                ),
            };
            return Err(PemError { line, problem });
        }
        // Rebuild the block in the exact form that rustls expects.
        let label = self.label.replace(RSA_PUBLIC_KEY, "PUBLIC KEY");
        let begin = format!("-----BEGIN {label}-----\n");
        let end = format!("\n-----END {label}-----\n");
        let mut text = Zeroizing::new(Vec::with_capacity(
            begin.len() + self.body.len() + end.len(),
        ));
        [begin.as_bytes(), self.body, end.as_bytes()]
            .into_iter()
            .for_each(|part| text.extend_from_slice(part));
        let sections = <(SectionKind, Vec<u8>)>::pem_slice_iter(&text)
            .next()
            .transpose();
        sections.map_err(|_| {
            self.error(format!(
                "the block `{}` is damaged: its base64 data is incomplete",
                self.label
            ))
        })
    }
}

/// An iterator over the blocks in a text. It ends after the first error.
struct Blocks<'a> {
    text: &'a [u8],
    /// The number of bytes consumed.
    at: usize,
    /// The current line number, starting at 1.
    line: usize,
}

/// Converts UTF-16, which PowerShell's `>` writes.
fn utf8(bytes: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(bytes.len());
    // Reading from memory cannot fail.
    let _ = crate::text::decoded(bytes).read_to_end(&mut text);
    text
}

impl<'a> Blocks<'a> {
    fn of(text: &'a [u8]) -> Blocks<'a> {
        Blocks {
            text,
            at: 0,
            line: 1,
        }
    }

    fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    fn skip(&mut self, count: usize) {
        self.line += line_ends(&self.rest()[..count]);
        self.at += count;
    }

    /// Consumes the boundary that starts with `marker` at the current position, and returns its
    /// label.
    fn label(&mut self, marker: &[u8]) -> Result<String, PemError> {
        let line = &self.rest()[..line_length(self.rest())];
        let name = &line[marker.len()..];
        let length = find(name, DASHES)
            .filter(|length| *length <= LABEL_BYTES_MAX && find(&name[..*length], b"--").is_none());
        let Some(length) = length else {
            return Err(PemError {
                line: self.line,
                problem: MALFORMED_BOUNDARY.to_owned(),
            });
        };
        self.skip(marker.len() + length + DASHES.len());
        Ok(String::from_utf8_lossy(&name[..length])
            .trim()
            .escape_debug()
            .to_string())
    }

    /// Reads the block that starts at the current position.
    fn block(&mut self) -> Result<Block<'a>, PemError> {
        let line = self.line;
        let label = self.label(BEGIN)?;
        let rest = self.rest();
        let Some(length) = find(rest, END).filter(|end| find(&rest[..*end], BEGIN).is_none())
        else {
            let problem = format!("the block is truncated: `BEGIN {label}` has no `END {label}`");
            return Err(PemError { line, problem });
        };
        self.skip(length);
        let end_line = self.line;
        let end = self.label(END)?;
        if end != label {
            let problem = format!("`END {end}` does not match `BEGIN {label}` on line {line}");
            return Err(PemError {
                line: end_line,
                problem,
            });
        }
        Ok(Block {
            line,
            label,
            body: &rest[..length],
        })
    }

    fn find_block(&mut self) -> Result<Option<Block<'a>>, PemError> {
        while !self.rest().is_empty() {
            let line = &self.rest()[..line_length(self.rest())];
            let is_comment = line.trim_ascii_start().starts_with(b"#");
            if !is_comment {
                if let Some(begin) = find(line, BEGIN) {
                    self.skip(begin);
                    return self.block().map(Some);
                }
                if find(line, END).is_some() {
                    let problem = "the block is truncated: this `END` has no `BEGIN`".to_owned();
                    return Err(PemError {
                        line: self.line,
                        problem,
                    });
                }
                if CERTIFICATE_WORDS
                    .iter()
                    .any(|words| find(line, words).is_some())
                {
                    return Err(PemError {
                        line: self.line,
                        problem: MALFORMED_BOUNDARY.to_owned(),
                    });
                }
            }
            let after = &self.rest()[line.len()..];
            let end = if after.starts_with(b"\r\n") {
                2
            } else {
                after.len().min(1)
            };
            self.skip(line.len() + end);
        }
        Ok(None)
    }
}

impl<'a> Iterator for Blocks<'a> {
    type Item = Result<Block<'a>, PemError>;

    fn next(&mut self) -> Option<Self::Item> {
        let found = self.find_block();
        if found.is_err() {
            self.at = self.text.len();
        }
        found.transpose()
    }
}

/// Returns the number of bytes before the next line break.
fn line_length(text: &[u8]) -> usize {
    memchr2(b'\n', b'\r', text).unwrap_or(text.len())
}

/// Counts the line breaks (LF, CR LF or CR) in `text`.
fn line_ends(text: &[u8]) -> usize {
    // Count CR LF only once, at the LF.
    memchr2_iter(b'\n', b'\r', text)
        .filter(|end| !text[*end..].starts_with(b"\r\n"))
        .count()
}

#[cfg(test)]
mod tests;
