//! Key files, which contain 32 random bytes in base64 or hexadecimal and are private to their
//! owner. A file may have several keys, one on each line, of which the first is the newest.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use aws_lc_rs::rand::{SecureRandom as _, SystemRandom};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use raftgate_model::text::decoded;
use thiserror::Error;
use zeroize::Zeroizing;

use super::key::{KEY_BYTES, Key};

/// The maximum size of a key file, which allows for all keys of a node.
const FILE_BYTES_MAX: u64 = 32 * 1024;

/// The secret bytes of one key.
pub(super) type KeyBytes = Zeroizing<[u8; KEY_BYTES]>;

/// The permissions of a new key file.
const MODE: u32 = 0o600;

/// The permission bits that let the group or other users read a file.
const READABLE_BY_OTHERS: u32 = 0o044;

/// The mode of a key file mounted by Kubernetes. The file is owned by root, and the node reads it
/// via group permissions.
const MOUNTED_MODE: u32 = 0o440;

/// An error from reading or creating a key file.
#[derive(Debug, Error)]
pub enum KeyFileError {
    /// The file cannot be read or written.
    #[error("key file {path}: {source}")]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The file does not contain a valid key.
    #[error(
        "key file {path}: expected 32 bytes as base64 or as 64 hexadecimal digits and nothing \
         else; create one with raftgate secrets new-key"
    )]
    Content {
        /// The path of the file.
        path: PathBuf,
    },
    /// Random number generation or key derivation failed.
    #[error("key file {path}: a cryptographic operation failed")]
    Cryptography {
        /// The path of the file.
        path: PathBuf,
    },
}

/// Generates a key in a new file that only its owner can read, and returns the key's ID.
///
/// # Errors
///
/// Returns an error if the file already exists or cannot be written.
pub fn create_key_file(path: &Path) -> Result<String, KeyFileError> {
    let mut bytes = Zeroizing::new([0; KEY_BYTES]);
    SystemRandom::new()
        .fill(bytes.as_mut())
        .map_err(|_| KeyFileError::Cryptography {
            path: path.to_owned(),
        })?;
    let id = derive(&bytes, path)?.id;
    write_keys(path, &[bytes])?;
    Ok(id)
}

/// Derives a key that belongs to the file at `path`.
pub(super) fn derive(bytes: &KeyBytes, path: &Path) -> Result<Key, KeyFileError> {
    Key::derive(bytes).map_err(|_| KeyFileError::Cryptography {
        path: path.to_owned(),
    })
}

/// Writes keys to a file that must not exist yet.
pub(super) fn write_keys(path: &Path, keys: &[KeyBytes]) -> Result<(), KeyFileError> {
    let failed = |source| KeyFileError::File {
        path: path.to_owned(),
        source,
    };
    let mut text = Zeroizing::new(String::with_capacity(FILE_BYTES_MAX as usize));
    for key in keys {
        STANDARD.encode_string(key.as_ref(), &mut text);
        text.push('\n');
    }
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(MODE)
        .open(path)
        .map_err(|error| match error.kind() {
            kind @ io::ErrorKind::AlreadyExists => io::Error::new(
                kind,
                "it exists, and may have keys that you still need; choose another name",
            ),
            _ => error,
        })
        .map_err(failed)?;
    let written = file
        .write_all(text.as_bytes())
        .and_then(|()| file.sync_all());
    written.map_err(|source| {
        // Remove the partial file, because the next attempt would refuse to overwrite it.
        let _ = fs::remove_file(path);
        failed(source)
    })
}

/// Reads a key file. Logs a warning if other users can read it.
pub(super) fn read_keys(path: &Path) -> Result<Vec<Key>, KeyFileError> {
    read_key_bytes(path)?
        .iter()
        .map(|bytes| derive(bytes, path))
        .collect()
}

/// Reads the raw bytes of a key file. Logs a warning if other users can read it.
pub(super) fn read_key_bytes(path: &Path) -> Result<Vec<KeyBytes>, KeyFileError> {
    let failed = |source| KeyFileError::File {
        path: path.to_owned(),
        source,
    };
    let file = File::open(path).map_err(failed)?;
    let mode = file.metadata().map_err(failed)?.mode();
    if mode & READABLE_BY_OTHERS != 0 && mode & 0o777 != MOUNTED_MODE {
        let mode = format!("{:03o}", mode & 0o777);
        tracing::warn!(path = %path.display(), mode,
            "the key file is readable by other users; restrict it with chmod 600");
    }
    let mut text = Zeroizing::new(String::with_capacity(FILE_BYTES_MAX as usize + 1));
    let content = || KeyFileError::Content {
        path: path.to_owned(),
    };
    decoded(file)
        .take(FILE_BYTES_MAX + 1)
        .read_to_string(&mut text)
        .map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => content(),
            _ => failed(error),
        })?;
    let keys: Option<Vec<_>> = text.split_whitespace().map(decode).collect();
    keys.filter(|keys| !keys.is_empty() && text.len() as u64 <= FILE_BYTES_MAX)
        .ok_or_else(content)
}

/// Decodes a 32-byte key from 64 hexadecimal digits, or from base64 with or without padding.
fn decode(text: &str) -> Option<Zeroizing<[u8; KEY_BYTES]>> {
    let bytes = match text.len() == 2 * KEY_BYTES && text.is_ascii() {
        true => hex::decode(text).ok()?,
        false => STANDARD
            .decode(text)
            .or_else(|_| STANDARD_NO_PAD.decode(text))
            .ok()?,
    };
    let bytes = Zeroizing::new(bytes);
    let key: [u8; KEY_BYTES] = bytes.as_slice().try_into().ok()?;
    Some(Zeroizing::new(key))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_new_key_file_is_private_and_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let id = create_key_file(&path).unwrap();
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        assert_eq!(
            read_keys(&path).map(|mut keys| keys.remove(0)).unwrap().id,
            id
        );
        let before = fs::read(&path).unwrap();
        let error = create_key_file(&path).unwrap_err().to_string();
        assert!(error.contains("exists") && error.contains("key"), "{error}");
        assert_eq!(fs::read(&path).unwrap(), before);
    }

    #[test]
    fn base64_and_hexadecimal_are_accepted_and_anything_else_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let read = |text: &[u8]| {
            fs::write(&path, text).unwrap();
            read_keys(&path)
                .map(|mut keys| keys.remove(0))
                .map(|key| key.id)
        };
        let base64 = STANDARD.encode([7; KEY_BYTES]);
        let id = read(base64.as_bytes()).unwrap();
        for text in [
            format!("  {base64}\r\n"),
            base64.trim_end_matches('=').to_owned(),
            "07".repeat(32),
            "07".repeat(32) + "\n",
        ] {
            assert_eq!(read(text.as_bytes()).unwrap(), id, "{text}");
        }
        let long = format!("{base64}{}", " ".repeat(FILE_BYTES_MAX as usize));
        for text in [
            "",
            "AAAA",
            "not a key",
            &"0x".repeat(32),
            &STANDARD.encode([7; 31]),
            &STANDARD.encode([7; 33]),
            &long,
        ] {
            let error = read(text.as_bytes()).unwrap_err().to_string();
            assert!(error.contains("expected 32 bytes"), "{text}: {error}");
        }
        assert!(
            read(&[0xff; 44])
                .unwrap_err()
                .to_string()
                .contains("expected 32 bytes")
        );
        assert!(matches!(
            read_keys(&dir.path().join("none")),
            Err(KeyFileError::File { .. })
        ));
    }
}
