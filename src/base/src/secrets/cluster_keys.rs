//! Keys that the members generate and share automatically if no key file is configured.
//!
//! The keys are stored only in one file in each node's data directory, never in the log, snapshots
//! or backups. A key is used for sealing only after every member has it ([`ClusterKeys::confirm`]),
//! so losing a disk cannot lose the only copy.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aws_lc_rs::rand::{SecureRandom as _, SystemRandom};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize as _, Zeroizing};

use super::file::{KeyFileError, write_key};
use super::key::{KEY_BYTES, Key};
use super::keyring::Keyring;

/// The name of the key file in the data directory.
const FILE_NAME: &str = "cluster-keys.json";
/// The maximum number of keys per node. A node can have more than one key if members generate keys
/// concurrently.
const KEYS_MAX: usize = 16;

/// The contents of the key file.
#[derive(Serialize, Deserialize, Default)]
struct Stored {
    keys: Vec<StoredKey>,
}

#[derive(Serialize, Deserialize, Clone)]
struct StoredKey {
    /// The key, encoded as base64.
    key: String,
    /// Whether every member has received the key.
    shared: bool,
}

impl Drop for StoredKey {
    fn drop(&mut self) {
        self.key.zeroize();
    }
}

impl StoredKey {
    fn bytes(&self) -> Option<Zeroizing<[u8; KEY_BYTES]>> {
        let bytes = Zeroizing::new(STANDARD.decode(&self.key).ok()?);
        Some(Zeroizing::new(bytes.as_slice().try_into().ok()?))
    }
}

/// The public information about a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterKey {
    /// The key's ID, which is not secret.
    pub id: String,
    /// Whether every member has received the key, which allows it to be used for sealing.
    pub is_shared: bool,
}

type Keys = Vec<(ClusterKey, StoredKey)>;

/// A node's store of the cluster's shared keys.
pub struct ClusterKeys {
    path: PathBuf,
    keyring: Arc<Keyring>,
    /// A cached copy of the file. Peers' requests are handled on the Raft thread, which must not
    /// wait for the disk.
    keys: Mutex<Arc<Keys>>,
    /// A lock that serialises changes to the file.
    writing: Mutex<()>,
}

impl std::fmt::Debug for ClusterKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.keys()).finish()
    }
}

impl ClusterKeys {
    /// Loads the keys from the data directory `dir` and activates them in `keyring`.
    ///
    /// # Errors
    ///
    /// Returns an error if the key file is unreadable or damaged.
    pub fn open(dir: &Path, keyring: Arc<Keyring>) -> Result<ClusterKeys, KeyFileError> {
        let path = dir.join(FILE_NAME);
        let failed = |source| KeyFileError::File {
            path: path.clone(),
            source,
        };
        let stored = match fs::read(&path) {
            Ok(text) => {
                let text = Zeroizing::new(text);
                serde_json::from_slice(&text)
                    .map_err(|error| failed(io::Error::new(io::ErrorKind::InvalidData, error)))?
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Stored::default(),
            Err(error) => return Err(failed(error)),
        };
        let mut keys = Vec::new();
        for stored in stored.keys {
            let key = stored.bytes().and_then(|bytes| Key::derive(&bytes).ok());
            let key = key.ok_or_else(|| {
                failed(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "a key is damaged",
                ))
            })?;
            keys.push((
                ClusterKey {
                    id: key.id.clone(),
                    is_shared: stored.shared,
                },
                stored,
            ));
            keyring.add(key);
        }
        keyring.activate();
        let opened = ClusterKeys {
            path,
            keyring,
            keys: Mutex::new(Arc::new(keys)),
            writing: Mutex::new(()),
        };
        opened.seal_with_first();
        Ok(opened)
    }

    fn current(&self) -> Arc<Keys> {
        Arc::clone(&self.keys.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Acquires the lock that must be held while changing the keys.
    fn begin_change(&self) -> MutexGuard<'_, ()> {
        self.writing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes `keys` to disk, and then replaces the cached keys.
    fn replace(&self, keys: Keys) -> io::Result<()> {
        self.write(&keys)?;
        *self.keys.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(keys);
        Ok(())
    }

    /// Returns true if the node's configuration specifies a key file.
    pub fn is_configured(&self) -> bool {
        self.keyring.is_configured()
    }

    /// Returns all keys of the node, including those from its configuration.
    #[doc(hidden)]
    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    /// Returns the public information about all keys.
    pub fn keys(&self) -> Vec<ClusterKey> {
        self.current().iter().map(|(key, _)| key.clone()).collect()
    }

    /// Returns the secret bytes of key `id`, for sending to another member.
    pub fn bytes(&self, id: &str) -> Option<Zeroizing<[u8; KEY_BYTES]>> {
        self.current()
            .iter()
            .find(|(key, _)| key.id == id)?
            .1
            .bytes()
    }

    /// Generates a key and returns its ID. The key is not used for sealing until it is confirmed.
    /// Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Returns an error if the key file cannot be written.
    pub fn create(&self) -> io::Result<String> {
        let mut bytes = Zeroizing::new([0; KEY_BYTES]);
        SystemRandom::new()
            .fill(bytes.as_mut())
            .map_err(|_| io::Error::other("a cryptographic operation failed"))?;
        self.add(bytes.as_ref())
    }

    /// Adds a key from another member and returns its ID. Blocks until the key is durable.
    ///
    /// # Errors
    ///
    /// Returns an error if the key is invalid, there are too many keys, or the file cannot be
    /// written.
    pub fn add(&self, bytes: &[u8]) -> io::Result<String> {
        let invalid = |message| io::Error::new(io::ErrorKind::InvalidInput, message);
        let bytes: Zeroizing<[u8; KEY_BYTES]> = Zeroizing::new(
            bytes
                .try_into()
                .map_err(|_| invalid("a key must be 32 bytes long"))?,
        );
        let key = Key::derive(&bytes).map_err(|_| invalid("a cryptographic operation failed"))?;
        let id = key.id.clone();
        let _change = self.begin_change();
        let mut keys = Keys::clone(&self.current());
        if keys.iter().any(|(known, _)| known.id == id) {
            return Ok(id);
        }
        if keys.len() >= KEYS_MAX {
            return Err(invalid("this node has too many keys already"));
        }
        let stored = StoredKey {
            key: STANDARD.encode(bytes.as_ref()),
            shared: false,
        };
        keys.push((
            ClusterKey {
                id: id.clone(),
                is_shared: false,
            },
            stored,
        ));
        self.replace(keys)?;
        self.keyring.add(key);
        Ok(id)
    }

    /// Records that every member has key `id`, which allows the key to be used for sealing. Blocks
    /// on disk I/O.
    ///
    /// # Errors
    ///
    /// Returns an error if the key file cannot be written.
    pub fn confirm(&self, id: &str) -> io::Result<()> {
        let _change = self.begin_change();
        let mut keys = Keys::clone(&self.current());
        let Some((key, stored)) = keys
            .iter_mut()
            .find(|(key, _)| key.id == id && !key.is_shared)
        else {
            return Ok(());
        };
        key.is_shared = true;
        stored.shared = true;
        self.replace(keys)?;
        self.seal_with_first();
        Ok(())
    }

    /// Selects the shared key with the lowest ID for sealing, so that all nodes choose the same
    /// key.
    fn seal_with_first(&self) {
        let keys = self.current();
        let first = keys
            .iter()
            .map(|(key, _)| key)
            .filter(|key| key.is_shared)
            .min();
        self.keyring.seal_with(first.map(|key| key.id.as_str()));
    }

    fn write(&self, keys: &[(ClusterKey, StoredKey)]) -> io::Result<()> {
        let stored = Stored {
            keys: keys.iter().map(|(_, stored)| stored.clone()).collect(),
        };
        let text = Zeroizing::new(serde_json::to_vec_pretty(&stored)?);
        let partial = self.path.with_extension("tmp");
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&partial)?;
        file.write_all(&text)?;
        file.sync_all()?;
        fs::rename(&partial, &self.path)?;
        self.path
            .parent()
            .map_or(Ok(()), |dir| File::open(dir)?.sync_all())
    }

    /// Writes the sealing key to a new file, like [`create_key_file`](super::create_key_file), and
    /// returns its ID. Returns `None` if there is no sealing key.
    ///
    /// # Errors
    ///
    /// Returns an error if the file already exists or cannot be written.
    pub fn export(&self, path: &Path) -> Result<Option<String>, KeyFileError> {
        let keys = self.current();
        let sealing = keys
            .iter()
            .filter(|(key, _)| key.is_shared)
            .min_by(|(one, _), (other, _)| one.cmp(other));
        let Some((key, stored)) = sealing else {
            return Ok(None);
        };
        let bytes = stored.bytes().ok_or_else(|| KeyFileError::Content {
            path: self.path.clone(),
        })?;
        write_key(path, &bytes)?;
        Ok(Some(key.id.clone()))
    }

    /// Copies the keys from the old data directory to the new one after a recovery. Blocks on disk
    /// I/O.
    ///
    /// # Errors
    ///
    /// Returns an error if the key file cannot be copied.
    pub fn keep(old: &Path, new: &Path) -> io::Result<()> {
        match fs::copy(old.join(FILE_NAME), new.join(FILE_NAME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            copied => copied.map(drop),
        }
    }

    /// Adds `keys` to the data directory `dir` and marks them as shared with every member. Blocks
    /// on disk I/O.
    ///
    /// # Errors
    ///
    /// Returns an error if the directory's key file cannot be read or written.
    pub fn import(dir: &Path, keys: &[ImportedKey]) -> Result<(), KeyFileError> {
        let present = ClusterKeys::open(dir, Arc::default())?;
        let failed = |source| KeyFileError::File {
            path: present.path.clone(),
            source,
        };
        for key in keys {
            let id = present.add(key.0.as_ref()).map_err(failed)?;
            present.confirm(&id).map_err(failed)?;
        }
        Ok(())
    }
}

/// A key that was read from a file but not yet imported.
pub struct ImportedKey(Zeroizing<[u8; KEY_BYTES]>);

impl ImportedKey {
    /// Reads a key file.
    ///
    /// # Errors
    ///
    /// Returns an error if the file is unreadable or does not contain a key.
    pub fn read(path: &Path) -> Result<ImportedKey, KeyFileError> {
        super::file::read_key_bytes(path).map(ImportedKey)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::model::{Kind, Name};
    use crate::secrets::{SealError, SecretLocation};

    #[test]
    fn a_key_seals_only_once_shared_and_still_opens_after_a_restart() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let open = |dir: &tempfile::TempDir| {
            let keyring = Arc::new(Keyring::default());
            (
                ClusterKeys::open(dir.path(), Arc::clone(&keyring)).unwrap(),
                keyring,
            )
        };
        let name = Name::new("a").unwrap();
        let plain = "secret";
        let place = SecretLocation {
            kind: Kind::Certificate,
            name: &name,
            field: "f",
        };
        let (one, keyring) = open(&dirs[0]);
        let id = one.create().unwrap();
        keyring.activate();
        assert_eq!(keyring.seal(place, plain, None), Err(SealError::NoKey));
        let (other, others) = open(&dirs[1]);
        assert_eq!(other.add(one.bytes(&id).unwrap().as_ref()).unwrap(), id);
        one.confirm(&id).unwrap();
        let sealed = keyring.seal(place, plain, None).unwrap();
        assert!(
            others.open(place, &sealed).is_err(),
            "a key opens nothing before it is activated"
        );
        assert!(others.activate() && others.open(place, &sealed).is_ok() && !others.activate());
        assert!(open(&dirs[1]).1.open(place, &sealed).is_ok());
        assert_eq!(
            open(&dirs[0]).0.keys(),
            [ClusterKey {
                id: id.clone(),
                is_shared: true
            }]
        );
        let mode = fs::metadata(dirs[0].path().join(FILE_NAME))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);

        // Export the key from one cluster and import it into another.
        let file = dirs[0].path().join("exported");
        assert_eq!(one.export(&file).unwrap(), Some(id.clone()));
        assert!(one.export(&file).is_err(), "nothing is overwritten");
        assert_eq!(other.export(&dirs[1].path().join("none")).unwrap(), None);
        let third = tempfile::tempdir().unwrap();
        ClusterKeys::import(third.path(), &[ImportedKey::read(&file).unwrap()]).unwrap();
        assert!(open(&third).1.open(place, &sealed).is_ok());
        assert!(one.add(b"short").is_err());
        fs::write(third.path().join(FILE_NAME), "{").unwrap();
        assert!(
            ClusterKeys::open(third.path(), Arc::default())
                .unwrap_err()
                .to_string()
                .contains(FILE_NAME)
        );
    }
}
