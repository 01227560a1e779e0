//! A directory of scheduled backups. A file's name has its cluster and its position in the log, so the
//! latest file is the last one by name. Several nodes may share the directory.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use raftgate_base::{durable, sandbox};
use raftgate_config::BackupConfig;
use raftgate_identity::secrets::rotation::unreadable;
use raftgate_model::{NodeId, State};

use super::{Backup, write_backup};

/// The space that a backup leaves free on the log's disk, plus its own size for a snapshot.
const RESERVED_BYTES: u64 = 256 << 20;
/// The age at which another node's temporary file is the rest of a crash.
const ABANDONED_AFTER: Duration = Duration::from_secs(86_400);

/// The scheduled backups of one cluster.
#[derive(Debug)]
pub struct BackupShelf {
    /// The directory and the schedule.
    pub config: BackupConfig,
    /// The cluster's ID. Files of other clusters are left alone.
    pub cluster: String,
    /// This node's ID, which the name of its temporary file has.
    pub node: NodeId,
    /// The directory of the log, whose disk must not fill.
    pub data_dir: PathBuf,
    /// Whether the state may lack changes. Its file then does not postpone the next one.
    pub is_stale: bool,
    /// The IDs of the keys that would survive the loss of all nodes.
    pub exported_keys: Vec<String>,
}

impl BackupShelf {
    /// Stores the `state` at the log's `index`, unless the newest file is recent or has the same content.
    /// Returns the age of a recent file, and otherwise zero. Blocks on the disk.
    pub fn update(&self, state: &State, index: u64) -> io::Result<Duration> {
        sandbox::check_lasting(&self.config.dir)?;
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.config.dir)?;
        self.remove_abandoned()?;
        let state = state.clone().succeeding(&self.cluster).backup();
        let newest = self.files()?.pop_last().and_then(|(_, path)| {
            let is_same = Backup::read(&path).ok()?.state().has_same_content(&state);
            // Restarts must not push the older files out.
            age_of(&path)
                .filter(|age| *age < self.config.every)
                .or(is_same.then_some(Duration::ZERO))
        });
        if newest.is_none() {
            self.write(&state, index, self.room()?)?;
        }
        self.prune()?;
        Ok(newest.unwrap_or_default())
    }

    fn remove_abandoned(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.config.dir)? {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if name.starts_with(&self.cluster)
                && name.ends_with(".new")
                && age_of(&path).is_some_and(|age| age > ABANDONED_AFTER)
            {
                remove(&path)?;
            }
        }
        Ok(())
    }

    fn files(&self) -> io::Result<BTreeMap<u64, PathBuf>> {
        let index_of = |name: &str| {
            name.strip_prefix(&self.cluster)?
                .strip_prefix('-')?
                .strip_suffix(".backup")?
                .parse()
                .ok()
        };
        let mut files = BTreeMap::new();
        for entry in fs::read_dir(&self.config.dir)? {
            let entry = entry?;
            files.extend(
                entry
                    .file_name()
                    .to_str()
                    .and_then(index_of)
                    .map(|index| (index, entry.path())),
            );
        }
        Ok(files)
    }

    /// Returns the number of bytes that a new file may have.
    fn room(&self) -> io::Result<u64> {
        let dir = &self.config.dir;
        if fs::metadata(dir)?.dev() != fs::metadata(&self.data_dir)?.dev() {
            return Ok(u64::MAX);
        }
        let disk = rustix::fs::statvfs(dir)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        Ok(free.saturating_sub(RESERVED_BYTES) / 2)
    }

    fn write(&self, state: &State, index: u64, room: u64) -> io::Result<()> {
        let path = self
            .config
            .dir
            .join(format!("{}-{index:012}.backup", self.cluster));
        let temporary = path.with_file_name(format!("{}-node-{}.new", self.cluster, self.node));
        durable::replace_with(&path, &temporary, durable::PRIVATE, |file| {
            write_backup(state, BufWriter::new(Limited { file, room }))?;
            if self.is_stale {
                file.set_modified(SystemTime::now() - self.config.every)?;
            }
            Backup::read(&temporary).map(drop).map_err(io::Error::other)
        })
    }

    fn prune(&self) -> io::Result<()> {
        let files = Vec::from_iter(self.files()?.into_values().rev());
        let Some(old @ [_, ..]) = files.get(self.config.keep..) else {
            return Ok(());
        };
        let opens = |path: &&PathBuf| {
            Backup::read(path)
                .is_ok_and(|backup| unreadable(backup.state(), &self.exported_keys).is_empty())
        };
        let last_resort = files.iter().find(opens);
        old.iter()
            .filter(|&path| Some(path) != last_resort)
            .try_for_each(|path| remove(path))
    }
}

/// Removes a file, unless another node has just done that.
fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Returns `None` for a file from the future.
fn age_of(path: &Path) -> Option<Duration> {
    path.metadata().ok()?.modified().ok()?.elapsed().ok()
}

struct Limited<'a> {
    file: &'a mut File,
    room: u64,
}

impl Write for Limited<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let rest = self.room.checked_sub(bytes.len() as u64);
        self.room = rest.ok_or_else(|| {
            io::Error::other("the disk is nearly full, and the Raft log needs the rest")
        })?;
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftgate_model::login::{KEY_ID, LoginKey};
    use raftgate_model::{Command, CommandBody, StatusChanges, Stored as _, Timestamp};

    fn shelf(dir: &Path) -> BackupShelf {
        BackupShelf {
            config: BackupConfig {
                dir: dir.into(),
                every: Duration::ZERO,
                keep: 2,
            },
            cluster: "ours".into(),
            node: 1,
            is_stale: false,
            data_dir: "/proc".into(),
            exported_keys: Vec::new(),
        }
    }

    fn store(state: &mut State, document: (String, Option<bytes::Bytes>)) {
        let body = CommandBody::ChangeStatus(StatusChanges {
            term: None,
            documents: vec![document],
        });
        state.apply(&Command {
            proposed_at: Timestamp(1),
            actor: String::new(),
            body,
        });
    }

    /// Changes the document `key`, and returns the indexes of the files after a backup.
    fn update(shelf: &BackupShelf, state: &mut State, key: &str, index: u64) -> Vec<u64> {
        store(state, (key.into(), Some(index.to_string().into())));
        shelf.update(state, index).unwrap();
        shelf.files().unwrap().into_keys().collect()
    }

    #[test]
    fn only_changes_are_stored_and_only_own_files_are_deleted_by_position() {
        let dir = tempfile::tempdir().unwrap();
        let mut shelf = shelf(dir.path());
        let state = &mut State::default();
        for name in [
            "theirs-1.backup",
            "ours-copy.backup",
            "ours-1.backup.new",
            "ours-node-1.new",
            "ours-node-2.new",
        ] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        let abandoned = File::open(dir.path().join("ours-1.backup.new")).unwrap();
        abandoned.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(update(&shelf, state, "a", 1), [1]);
        assert_eq!(update(&shelf, state, "transient/a", 2), [1]);
        shelf.config.every = Duration::from_secs(86_400);
        assert_eq!(update(&shelf, state, "a", 3), [1], "a restart");
        let path = |index| shelf.files().unwrap()[&index].clone();
        File::open(path(1))
            .unwrap()
            .set_modified(SystemTime::now() + shelf.config.every)
            .unwrap();
        assert_eq!(update(&shelf, state, "a", 4), [1, 4]);
        fs::write(path(4), "damaged").unwrap();
        assert_eq!(update(&shelf, state, "transient/a", 5), [4, 5]);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 5);
        assert!(dir.path().join("ours-node-2.new").exists());
    }

    #[test]
    fn a_stale_backup_does_not_postpone_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let mut shelf = shelf(dir.path());
        let state = &mut State::default();
        shelf.config.every = Duration::from_secs(3600);
        shelf.is_stale = true;
        assert_eq!(update(&shelf, state, "a", 1), [1]);
        shelf.is_stale = false;
        assert_eq!(update(&shelf, state, "a", 2), [1, 2]);
        assert_eq!(update(&shelf, state, "a", 3), [1, 2]);
    }

    #[test]
    fn a_later_cluster_sorts_last_even_after_a_wrong_clock() {
        let id_after = |origin: &str| {
            let mut state = State::default();
            state.apply(&Command {
                proposed_at: Timestamp(1),
                actor: String::new(),
                body: CommandBody::enable_all_features(),
            });
            crate::store::ClusterId::after(&state.succeeding(origin)).to_string()
        };
        assert!(id_after("").as_str() > "fffe0000-0000-4000-8000-000000000000");
        let ahead = "ffffff00-0000-0000-ffff-ffffffffffff";
        assert!(id_after(ahead).as_str() > ahead);
    }

    #[test]
    fn a_backup_leaves_the_rest_of_the_disk_to_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let mut shelf = shelf(dir.path());
        let state = &mut State::default();
        update(&shelf, state, "a", 1);
        assert_eq!(shelf.room().unwrap(), u64::MAX);
        shelf.data_dir = dir.path().into();
        assert!(shelf.room().unwrap() < u64::MAX);
        let error = shelf.write(state, 2, 10).unwrap_err();
        assert!(error.to_string().contains("nearly full"), "{error}");
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
    }

    #[test]
    fn the_newest_file_that_an_exported_key_opens_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let mut shelf = shelf(dir.path());
        let state = &mut State::default();
        update(&shelf, state, "a", 1);
        let file = dir.path().join("key");
        let id = raftgate_identity::secrets::create_key_file(&file).unwrap();
        let keyring = raftgate_identity::secrets::Keyring::load(Some(&file), &[]).unwrap();
        let location = raftgate_identity::secrets::SecretLocation {
            kind: raftgate_model::Kind::Policy,
            name: &raftgate_model::Name::new("a").unwrap(),
            field: "",
        };
        let (_, document) = LoginKey {
            copies: vec![keyring.seal(location, "secret", None).unwrap()],
        }
        .put(KEY_ID);
        store(state, ("sealed".into(), document));
        update(&shelf, state, "a", 2);
        update(&shelf, state, "a", 3);
        assert_eq!(update(&shelf, state, "a", 4), [1, 3, 4]);
        shelf.exported_keys.push(id);
        assert_eq!(update(&shelf, state, "a", 5), [4, 5]);
    }
}
