//! Versioned encodings for data that must remain readable across releases.
//!
//! A *command*, in the log and on the wire, is a version byte followed by a bincode [`Command`]. An
//! unknown version stops the node, because every node must apply every command. etcd and
//! CockroachDB do the same.
//!
//! A *sealed* value on disk is a version byte, a CRC-32C of everything else, and a bincode struct
//! from [`super::format`]. bincode cannot add or skip fields, so a changed struct needs a new
//! version and its own decoding branch.

use bincode::config::{Configuration, standard};
use bytes::Bytes;
use raftgate_model::Command;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

/// The version of the [`Command`] encoding that this node writes. No other version is accepted.
const COMMAND_VERSION: u8 = 1;

/// The size of a sealed value's header: the version and the checksum.
pub(crate) const SEAL_BYTES: usize = 5;

/// An error from encoding or decoding a stored value.
#[derive(Debug, Error)]
pub enum CodecError {
    /// The input is shorter than the smallest valid value.
    #[error("truncated to {0} bytes")]
    Short(usize),
    /// The value was written by a newer version of this program.
    #[error("version {found} is unknown; only version {known} is supported")]
    Version {
        /// The version in the input.
        found: u8,
        /// The version that this node supports.
        known: u8,
    },
    /// The checksum does not match, so the data is damaged.
    #[error("checksum {found:08x} does not match the expected {expected:08x}")]
    Checksum {
        /// The computed checksum.
        found: u32,
        /// The stored checksum.
        expected: u32,
    },
    /// The body is not a valid encoding of the value.
    #[error("not decodable: {0}")]
    Body(String),
}

impl From<CodecError> for std::io::Error {
    fn from(error: CodecError) -> std::io::Error {
        std::io::Error::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// Encodes a command for the log.
pub fn encode_command(command: &Command) -> Result<Bytes, CodecError> {
    let mut bytes = vec![COMMAND_VERSION];
    encode_into(command, &mut bytes)?;
    Ok(Bytes::from(bytes))
}

/// Decodes a command from the log.
pub fn decode_command(bytes: &[u8]) -> Result<Command, CodecError> {
    let (&version, body) = bytes.split_first().ok_or(CodecError::Short(0))?;
    if version != COMMAND_VERSION {
        return Err(CodecError::Version {
            found: version,
            known: COMMAND_VERSION,
        });
    }
    decode_body(body)
}

/// Encodes `value` with a version and a checksum.
///
/// `context` is included in the checksum but not stored, so a value that is read from the wrong
/// place fails verification.
pub(crate) fn seal(
    version: u8,
    context: &[u8],
    value: &impl Serialize,
) -> Result<Vec<u8>, CodecError> {
    let mut body = Vec::new();
    encode_into(value, &mut body)?;
    Ok(seal_bytes(version, context, &body))
}

/// Like [`seal`], but for a body that is already encoded.
pub(crate) fn seal_bytes(version: u8, context: &[u8], body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(SEAL_BYTES + body.len());
    bytes.push(version);
    bytes.extend_from_slice(&checksum(version, context, body).to_le_bytes());
    bytes.extend_from_slice(body);
    bytes
}

/// Verifies and decodes a value written by [`seal`].
pub(crate) fn unseal<T: DeserializeOwned>(
    version: u8,
    context: &[u8],
    bytes: &[u8],
) -> Result<T, CodecError> {
    decode_body(unseal_bytes(version, context, bytes)?)
}

/// Verifies a value written by [`seal_bytes`] and returns its body.
pub(crate) fn unseal_bytes<'a>(
    version: u8,
    context: &[u8],
    bytes: &'a [u8],
) -> Result<&'a [u8], CodecError> {
    let ([found, stored @ ..], body) = bytes
        .split_first_chunk::<SEAL_BYTES>()
        .ok_or(CodecError::Short(bytes.len()))?;
    let expected = u32::from_le_bytes(*stored);
    let computed = checksum(*found, context, body);
    if expected != computed {
        return Err(CodecError::Checksum {
            found: computed,
            expected,
        });
    }
    if *found != version {
        return Err(CodecError::Version {
            found: *found,
            known: version,
        });
    }
    Ok(body)
}

/// Appends the bincode encoding of `value` to `bytes`.
pub(crate) fn encode_into(value: &impl Serialize, bytes: &mut Vec<u8>) -> Result<(), CodecError> {
    bincode::serde::encode_into_std_write(value, bytes, configuration())
        .map(|_| ())
        .map_err(|e| CodecError::Body(e.to_string()))
}

/// Decodes a bincode value, and fails if any bytes are left over.
pub(crate) fn decode_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, CodecError> {
    let (value, used) = bincode::serde::borrow_decode_from_slice(body, configuration())
        .map_err(|error| CodecError::Body(error.to_string()))?;
    if used != body.len() {
        return Err(CodecError::Body(format!(
            "{} bytes are left over",
            body.len() - used
        )));
    }
    Ok(value)
}

/// Returns the bincode configuration: little-endian, with variable-length integers. It is part of
/// every stored format and must not change.
fn configuration() -> Configuration {
    standard()
}

fn checksum(version: u8, context: &[u8], body: &[u8]) -> u32 {
    let start = crc32c::crc32c_append(crc32c::crc32c(&[version]), context);
    crc32c::crc32c_append(start, body)
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftgate_model::{
        CommandBody, Kind, Name, Operation, ResourceKey, Revision, Timestamp, Transaction,
    };

    fn command() -> Command {
        Command {
            proposed_at: Timestamp(7),
            actor: "ops".to_owned(),
            body: CommandBody::RaiseFeatureLevel(3),
        }
    }

    #[test]
    fn a_command_round_trips_with_a_stable_encoding() {
        let bytes = encode_command(&command()).unwrap();
        assert_eq!(decode_command(&bytes).unwrap(), command());
        // These bytes are the disk format. Changing them requires a new version.
        assert_eq!(&bytes[..], b"\x01\x07\x03ops\x01\x03");

        let key = |name| ResourceKey::new(Kind::Route, Name::new(name).unwrap());
        let spec = Bytes::from_static(b"{}");
        let operations = vec![
            Operation::Put {
                key: key("a"),
                spec: spec.clone(),
            },
            Operation::Delete { key: key("b") },
            Operation::Restore {
                key: key("c"),
                spec,
                created_revision: Revision(9),
            },
        ];
        let body = CommandBody::Transaction(Transaction {
            operations,
            ..Transaction::default()
        });
        let bytes = encode_command(&Command { body, ..command() }).unwrap();
        assert_eq!(
            &bytes[..],
            b"\x01\x07\x03ops\x00\x00\x03\x00\x01\x01a\x02{}\
              \x01\x01\x01b\x02\x01\x01c\x02{}\x09\x00"
        );
    }

    #[test]
    fn an_unknown_or_damaged_command_is_an_error() {
        let bytes = encode_command(&command()).unwrap();
        let mut later = bytes.to_vec();
        later[0] = 2;
        assert!(matches!(
            decode_command(&later),
            Err(CodecError::Version { found: 2, known: 1 })
        ));
        assert!(matches!(decode_command(b""), Err(CodecError::Short(0))));
        assert!(matches!(
            decode_command(&bytes[..bytes.len() - 1]),
            Err(CodecError::Body(_))
        ));
        let mut longer = bytes.to_vec();
        longer.push(0);
        assert!(matches!(decode_command(&longer), Err(CodecError::Body(_))));
    }

    #[test]
    fn unsealing_detects_any_flipped_bit_and_a_wrong_context() {
        let sealed = seal(1, b"here", &42u64).unwrap();
        assert_eq!(unseal::<u64>(1, b"here", &sealed).unwrap(), 42);
        assert!(unseal::<u64>(1, b"there", &sealed).is_err());
        for bit in 0..sealed.len() * 8 {
            let mut damaged = sealed.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(unseal::<u64>(1, b"here", &damaged).is_err(), "bit {bit}");
        }
    }
}
