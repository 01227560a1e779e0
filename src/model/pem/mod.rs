//! Certificates and keys in PEM (RFC 7468), as people save them.
//!
//! Every place that reads PEM reads it here, whether it is a file or a field of a resource. A chain is often made by `cat leaf.pem chain.pem`, and
//! the first file may lack its last line end, or the second begin with a byte order mark. A reader that looks for `-----BEGIN` at the
//! beginning of a line skips such a block without an error: the chain lacks its intermediate certificate. Therefore a block may begin anywhere
//! in a line, and whatever looks like a block and cannot be read is an error with its line.
//!
//! Text between the blocks is skipped, as `openssl x509 -text` writes it, and so are lines that begin with `#`, with a block in them too.
//! [`rustls::pki_types`] decodes the blocks.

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

/// Words of a certificate's boundary whose dashes may be damaged.
const CERTIFICATE_WORDS: [&[u8]; 2] = [b"BEGIN CERTIFICATE", b"END CERTIFICATE"];

/// What is wrong with a boundary that is none.
const MISSPELT: &str = "a block is written as `-----BEGIN CERTIFICATE-----` and `-----END CERTIFICATE-----`, with five hyphens on each side";

/// Labels of blocks that hold certificates in another form, and what writes them in this one.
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

/// Bytes of a label. What is longer has lost its dashes, and may hold a part of a key.
const LABEL_BYTES_MAX: usize = 40;

/// Why PEM cannot be read, and where.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("line {line}: {problem}")]
pub struct PemError {
    /// Counted from 1.
    pub line: usize,
    /// What is wrong there, and the fix.
    pub problem: String,
}

/// All certificates of `text`, in its order. Keys and other blocks are skipped. May be empty.
///
/// # Errors
///
/// A block that is incomplete or damaged, or that holds certificates in another form.
pub fn certificates(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let mut certificates = Vec::new();
    for block in Blocks::of(text)? {
        let block = block?;
        if block.label == CERTIFICATE {
            certificates.extend(block.decode()?.map(|(_, der)| CertificateDer::from(der)));
        } else if let Some((label, fix)) =
            OTHER_FORMS.iter().find(|(label, _)| block.label == *label)
        {
            return Err(block.error(format!(
                "`BEGIN {label}` is not read; {fix} writes it as `BEGIN {CERTIFICATE}`"
            )));
        }
    }
    Ok(certificates)
}

/// The first private key of `text` that is not encrypted: PKCS#8, PKCS#1 or SEC1.
///
/// # Errors
///
/// A block up to that key is incomplete or damaged.
pub fn private_key(text: &[u8]) -> Result<Option<PrivateKeyDer<'static>>, PemError> {
    for block in Blocks::of(text)? {
        let block = block?;
        if block.label.ends_with("PRIVATE KEY")
            && !block.is_encrypted()
            && let Some((kind, der)) = block.decode()?
            && let Some(key) = PrivateKeyDer::from_pem(kind, der)
        {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

/// A block of PEM, between its BEGIN and its END.
struct Block<'a> {
    /// The line of its BEGIN.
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

    /// Whether it has the field that encrypted keys of PKCS#1 and SEC1 begin with (RFC 1421 4.6.1.1).
    fn is_encrypted(&self) -> bool {
        find(self.body, b"Proc-Type:").is_some()
    }

    /// Its kind and content. `None`: the library does not know its label.
    fn decode(&self) -> Result<Option<(SectionKind, Vec<u8>)>, PemError> {
        let is_of_base64 =
            |byte: &u8| byte.is_ascii_alphanumeric() || b"+/= \t\r\n\x0b\x0c".contains(byte);
        if let Some(at) = self.body.iter().position(|byte| !is_of_base64(byte)) {
            let line = self.line + line_ends(&self.body[..at]);
            // The block may be a key: nothing of it is repeated.
            let problem = match self.body[at] {
                b'\\' => "there is a backslash in the block: line ends are written as `\\n`, and must be line ends".to_owned(),
                _ => format!("there is a character in the block `{}` that is not base64", self.label),
            };
            return Err(PemError { line, problem });
        }
        // In the one spelling that the library reads.
        let begin = format!("-----BEGIN {}-----\n", self.label);
        let end = format!("\n-----END {}-----\n", self.label);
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
                "the block `{}` is damaged: its base64 is not complete",
                self.label
            ))
        })
    }
}

/// Finds the blocks of a text, one after the other. Ends after an error.
struct Blocks<'a> {
    text: &'a [u8],
    /// How much of it was read.
    at: usize,
    /// The line there, counted from 1.
    line: usize,
}

impl<'a> Blocks<'a> {
    fn of(text: &'a [u8]) -> Result<Blocks<'a>, PemError> {
        // As PowerShell's `>` writes it.
        if text.starts_with(b"\xff\xfe") || text.starts_with(b"\xfe\xff") {
            return Err(PemError {
                line: 1,
                problem: "the text is UTF-16: save it as UTF-8 or ASCII".to_owned(),
            });
        }
        Ok(Blocks {
            text,
            at: 0,
            line: 1,
        })
    }

    fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    fn skip(&mut self, count: usize) {
        self.line += line_ends(&self.rest()[..count]);
        self.at += count;
    }

    /// The label of a boundary that begins here with `marker`, without its dashes. Goes on behind them.
    fn label(&mut self, marker: &[u8]) -> Result<String, PemError> {
        let line = &self.rest()[..line_length(self.rest())];
        let name = &line[marker.len()..];
        let length = find(name, DASHES)
            .filter(|length| *length <= LABEL_BYTES_MAX && find(&name[..*length], b"--").is_none());
        let Some(length) = length else {
            return Err(PemError {
                line: self.line,
                problem: MISSPELT.to_owned(),
            });
        };
        self.skip(marker.len() + length + DASHES.len());
        Ok(String::from_utf8_lossy(&name[..length])
            .trim()
            .escape_debug()
            .to_string())
    }

    /// Reads the block that begins here.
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
            let problem = format!("`END {end}` does not fit `BEGIN {label}` in line {line}");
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
                        problem: MISSPELT.to_owned(),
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

/// Bytes before the next line end.
fn line_length(text: &[u8]) -> usize {
    memchr2(b'\n', b'\r', text).unwrap_or(text.len())
}

/// Line ends: LF, CR LF or CR.
fn line_ends(text: &[u8]) -> usize {
    // Of CR LF the LF counts.
    memchr2_iter(b'\n', b'\r', text)
        .filter(|end| !text[*end..].starts_with(b"\r\n"))
        .count()
}

#[cfg(test)]
mod tests;
