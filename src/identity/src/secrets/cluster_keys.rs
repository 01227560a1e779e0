//! Keys that the members generate and share automatically if no key file is configured.
//!
//! The keys are stored only in one file in each node's data directory, never in the log, snapshots
//! or backups. A key is used for sealing only after every member has it ([`ClusterKeys::confirm`]),
//! so losing a disk cannot lose the only copy.

use std::cmp::Reverse;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aws_lc_rs::rand::{SecureRandom as _, SystemRandom};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use raftgate_base::durable;
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize as _, Zeroizing};

use super::file::{KeyBytes, KeyFileError, derive, read_key_bytes, write_keys};
use super::key::{KEY_BYTES, Key};
use super::keyring::Keyring;

/// The name of the key file in the data directory.
const FILE_NAME: &str = "cluster-keys.json";
/// The maximum number of keys per node. Retired keys remain, because older backups need them.
const KEYS_MAX: usize = 256;
/// The number of keys above which no rotation begins. It creates one more for each change of the leader.
const KEYS_BEFORE_ROTATION_MAX: usize = 200;
/// The number of keys that a restore keeps, apart from those of the current secrets.
const RESTORED_KEYS_MAX: usize = 100;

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
    /// The key's rank. A shared key retires those of lower generations, which then only decrypt.
    #[serde(default)]
    generation: u32,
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
        Arc::clone(&self.keys.lock())
    }

    /// Writes `keys` to disk, and then replaces the cached keys.
    fn replace(&self, keys: Keys) -> io::Result<()> {
        self.write(&keys)?;
        *self.keys.lock() = Arc::new(keys);
        Ok(())
    }

    /// Returns true if the node's configuration specifies a key file.
    pub fn is_configured(&self) -> bool {
        self.keyring.is_configured()
    }

    /// Returns all keys of the node, including those from its configuration.
    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    /// Returns the public information about all keys.
    pub fn keys(&self) -> Vec<ClusterKey> {
        self.current().iter().map(|(key, _)| key.clone()).collect()
    }

    /// Returns true if a rotation can store its new key.
    pub fn can_rotate(&self) -> bool {
        self.current().len() <= KEYS_BEFORE_ROTATION_MAX
    }

    /// Returns the secret bytes of key `id`, for sending to another member.
    pub fn bytes(&self, id: &str) -> Option<Zeroizing<[u8; KEY_BYTES]>> {
        self.current()
            .iter()
            .find(|(key, _)| key.id == id)?
            .1
            .bytes()
    }

    /// Returns the generation of key `id`, for sending to another member.
    pub fn generation(&self, id: &str) -> u32 {
        self.current()
            .iter()
            .find(|(key, _)| key.id == id)
            .map_or(0, |(_, stored)| stored.generation)
    }

    /// Generates a key and returns its ID. Once it is confirmed, it seals in place of the others.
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
        let latest = self
            .current()
            .iter()
            .map(|(_, stored)| stored.generation)
            .max();
        self.add_generation(
            bytes.as_ref(),
            latest.map_or(0, |latest| latest.saturating_add(1)),
        )
    }

    /// Adds a key from another member and returns its ID. Blocks until the key is durable.
    ///
    /// # Errors
    ///
    /// Returns an error if the key is invalid, there are too many keys, or the file cannot be
    /// written.
    pub fn add(&self, bytes: &[u8]) -> io::Result<String> {
        self.add_generation(bytes, 0)
    }

    /// Works like [`ClusterKeys::add`], for a key that may retire others.
    pub fn add_generation(&self, bytes: &[u8], generation: u32) -> io::Result<String> {
        let invalid = |message| io::Error::new(io::ErrorKind::InvalidInput, message);
        let bytes: Zeroizing<[u8; KEY_BYTES]> = Zeroizing::new(
            bytes
                .try_into()
                .map_err(|_| invalid("a key must be 32 bytes long"))?,
        );
        let key = Key::derive(&bytes).map_err(|_| invalid("a cryptographic operation failed"))?;
        let id = key.id.clone();
        let _change = self.writing.lock();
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
            generation,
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
        let _change = self.writing.lock();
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

    /// Returns the keys in an order that is the same on all nodes, with the sealing key first.
    fn ranked(&self) -> Keys {
        let mut keys = Keys::clone(&self.current());
        keys.sort_by_key(|(key, stored)| {
            (Reverse((key.is_shared, stored.generation)), key.id.clone())
        });
        keys
    }

    fn seal_with_first(&self) {
        let keys = self.ranked();
        let first = keys.first().filter(|(key, _)| key.is_shared);
        self.keyring
            .seal_with(first.map(|(key, _)| key.id.as_str()));
    }

    fn write(&self, keys: &[(ClusterKey, StoredKey)]) -> io::Result<()> {
        let stored = Stored {
            keys: keys.iter().map(|(_, stored)| stored.clone()).collect(),
        };
        let text = Zeroizing::new(serde_json::to_vec_pretty(&stored)?);
        durable::replace(&self.path, text, durable::PRIVATE)
    }

    /// Writes all keys to a new file, like [`create_key_file`](super::create_key_file), and
    /// returns the ID of the sealing key. Returns `None` if there is none.
    ///
    /// # Errors
    ///
    /// Returns an error if the file already exists or cannot be written.
    pub fn export(&self, path: &Path) -> Result<Option<String>, KeyFileError> {
        Ok(self.export_with(&[], path)?.into_iter().next())
    }

    /// Works like [`ClusterKeys::export`], but puts the `configured` keys first, and returns all IDs.
    pub fn export_with(
        &self,
        configured: &[ImportedKey],
        path: &Path,
    ) -> Result<Vec<String>, KeyFileError> {
        let own = self.ranked();
        if configured.is_empty() && own.iter().all(|(key, _)| !key.is_shared) {
            return Ok(Vec::new());
        }
        let keys = distinct(
            configured,
            own.iter().filter_map(|(_, stored)| stored.bytes()),
        );
        write_keys(path, &keys)?;
        keys.iter()
            .map(|bytes| Ok(derive(bytes, path)?.id))
            .collect()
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
        let keys = distinct(keys, []);
        let present = ClusterKeys::with_shared(dir, &keys)?;
        if keys.len() > 1 {
            present.create_shared()?;
        }
        Ok(())
    }

    /// Imports `keys` for a backup whose current secrets use the keys `in_use`, and creates a key that
    /// seals in their place. Neither a backup nor a key file shows whether a later rotation has retired
    /// its keys. Returns `None` if there are no keys.
    pub fn import_for(
        dir: &Path,
        keys: &[ImportedKey],
        in_use: &[String],
    ) -> Result<Option<Import>, KeyFileError> {
        let mut kept = Vec::new();
        let mut dropped_count = 0;
        for bytes in distinct(keys, []) {
            // A file begins with its newest key.
            if kept.len() < RESTORED_KEYS_MAX || in_use.contains(&derive(&bytes, dir)?.id) {
                kept.push(bytes);
            } else {
                dropped_count += 1;
            }
        }
        if kept.is_empty() {
            return Ok(None);
        }
        let new_key = ClusterKeys::with_shared(dir, &kept)?.create_shared()?;
        Ok(Some(Import {
            new_key,
            dropped_count,
        }))
    }

    /// Opens the store of a cluster's only member, and adds `keys` to it.
    fn with_shared(dir: &Path, keys: &[KeyBytes]) -> Result<ClusterKeys, KeyFileError> {
        let present = ClusterKeys::open(dir, Arc::default())?;
        for bytes in keys {
            present.share(present.add(bytes.as_ref()))?;
        }
        Ok(present)
    }

    fn create_shared(&self) -> Result<String, KeyFileError> {
        self.share(self.create())
    }

    fn share(&self, added: io::Result<String>) -> Result<String, KeyFileError> {
        let shared = added.and_then(|id| self.confirm(&id).map(|()| id));
        shared.map_err(|source| KeyFileError::File {
            path: self.path.clone(),
            source,
        })
    }
}

/// The result of importing the keys of a backup.
#[derive(Debug)]
pub struct Import {
    /// The ID of the key that seals from now on.
    pub new_key: String,
    /// The number of old keys that were skipped, because a node stores only a limited number.
    pub dropped_count: usize,
}

/// Returns the keys of `files` and then the `others`, without repetitions.
fn distinct(files: &[ImportedKey], others: impl IntoIterator<Item = KeyBytes>) -> Vec<KeyBytes> {
    let mut keys = Vec::new();
    for key in files.iter().flat_map(|file| file.0.clone()).chain(others) {
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
    keys
}

/// The keys that were read from a file but not yet imported.
pub struct ImportedKey(Vec<KeyBytes>);

impl ImportedKey {
    /// Reads a key file.
    ///
    /// # Errors
    ///
    /// Returns an error if the file is unreadable or does not contain a key.
    pub fn read(path: &Path) -> Result<ImportedKey, KeyFileError> {
        read_key_bytes(path).map(ImportedKey)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn id(byte: &u8) -> String {
        Key::derive(&[*byte; KEY_BYTES]).unwrap().id
    }

    fn file(bytes: impl IntoIterator<Item = u8>) -> ImportedKey {
        ImportedKey(
            bytes
                .into_iter()
                .map(|byte| [byte; KEY_BYTES].into())
                .collect(),
        )
    }

    #[test]
    fn no_imported_key_seals_after_a_restore() {
        let cases: [(&[u8], &[u8]); 5] = [
            (&[1], &[1]),
            (&[1, 1], &[]),
            (&[1, 2], &[2]),
            (&[1, 2], &[1, 2]),
            (&[1], &[2]),
        ];
        for (given, used) in cases {
            let dir = tempfile::tempdir().unwrap();
            let files = Vec::from_iter(given.iter().map(|&byte| file([byte])));
            let used = Vec::from_iter(used.iter().map(id));
            let import = ClusterKeys::import_for(dir.path(), &files, &used)
                .unwrap()
                .unwrap();
            let keys = ClusterKeys::open(dir.path(), Arc::default()).unwrap();
            assert!(given.iter().all(|byte| id(byte) != import.new_key));
            assert_eq!(keys.keyring.sealing_id(), Some(import.new_key));
            let path = dir.path().join("exported");
            keys.export(&path).unwrap();
            let exported = Keyring::load(Some(&path), &[]).unwrap();
            assert_eq!(exported.sealing_id(), keys.keyring.sealing_id());
            assert!(
                given
                    .iter()
                    .all(|byte| exported.file_ids().contains(&id(byte)))
            );
        }
    }

    #[test]
    fn a_restore_makes_room_for_rotations_and_keeps_the_keys_in_use() {
        let [full, restored] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let stored = |byte| StoredKey {
            key: STANDARD.encode([byte; KEY_BYTES]),
            shared: true,
            generation: byte.into(),
        };
        let keys = Stored {
            keys: (0..=255).map(stored).collect(),
        };
        fs::write(
            full.path().join(FILE_NAME),
            serde_json::to_vec(&keys).unwrap(),
        )
        .unwrap();
        let keys = ClusterKeys::open(full.path(), Arc::default()).unwrap();
        assert!(!keys.can_rotate());
        let path = full.path().join("exported");
        keys.export(&path).unwrap();
        let export = ImportedKey::read(&path).unwrap();

        let import = ClusterKeys::import_for(restored.path(), &[export], &[id(&0)]);
        assert_eq!(import.unwrap().unwrap().dropped_count, 155);
        let keys = ClusterKeys::open(restored.path(), Arc::default()).unwrap();
        assert!(keys.can_rotate());
        assert_eq!(
            [255, 1, 0].map(|byte| keys.bytes(&id(&byte)).is_some()),
            [true, false, true]
        );
    }

    use crate::secrets::{SealError, SecretLocation};
    use raftgate_model::{Kind, Name};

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
