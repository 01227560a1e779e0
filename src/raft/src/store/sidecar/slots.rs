//! A file that stores one small value and is overwritten in place.
//!
//! The file has two slots on separate pages. Writes alternate between the slots and include a
//! sequence number and a checksum. After a torn write, the other slot still has the previous value.
//! Falling back to that value is safe, because the torn write was never acknowledged.

use std::fs::{self, File};
use std::io;
use std::marker::PhantomData;
use std::os::unix::fs::FileExt;
use std::path::Path;

use raftgate_observe::KnownBug;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::sync_directory;
use crate::store::codec::{SEAL_BYTES, seal, unseal};

const VERSION: u8 = 1;
const SLOT_BYTES: usize = 4096;
/// The size of the length prefix before a sealed value.
const LENGTH_BYTES: usize = 2;

/// A two-slot file and the sequence number of its last write.
#[derive(Debug)]
pub(crate) struct Slots<T> {
    file: File,
    context: &'static [u8],
    sequence: u64,
    value: PhantomData<T>,
    /// The sequence number at the last sync.
    #[cfg(test)]
    synced: std::sync::atomic::AtomicU64,
}

impl<T: Serialize + DeserializeOwned> Slots<T> {
    /// Opens the file, and returns its newest value once that is durable. A missing file is created durably, without a
    /// value. Blocks.
    ///
    /// `context` distinguishes this file's values from those of other files. Fails if neither slot
    /// is valid.
    pub(crate) fn open(path: &Path, context: &'static [u8]) -> io::Result<(Slots<T>, Option<T>)> {
        if !path.exists() {
            create::<T>(path, context)?;
        }
        let file = File::options().read(true).write(true).open(path)?;
        let mut newest: Option<(u64, Option<T>)> = None;
        for slot in 0..2 {
            match read(&file, slot, context)? {
                Slot::Empty => {}
                Slot::Damaged => {
                    tracing::warn!(path = %path.display(), slot, "one of the two copies in this file is damaged")
                }
                Slot::Good(sequence, value) => {
                    if newest
                        .as_ref()
                        .is_none_or(|(present, _)| *present < sequence)
                    {
                        newest = Some((sequence, value));
                    }
                }
            }
        }
        let (sequence, value) = newest.ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("{}: both slots are damaged", path.display()),
            )
        })?;
        let slots = Slots {
            file,
            context,
            sequence,
            value: PhantomData,
            #[cfg(test)]
            synced: 0.into(),
        };
        // A process that crashed between a write and its sync has left the value in the page cache only.
        slots.sync()?;
        Ok((slots, value))
    }

    /// Overwrites the older slot. The value survives a process crash, but survives a power loss
    /// only after [`Slots::sync`]. Blocks.
    pub(crate) fn write(&mut self, value: &T) -> io::Result<()> {
        let sequence = self.sequence + 1;
        let page = encode(self.context, sequence, Some(value))?;
        self.file
            .write_all_at(&page, sequence % 2 * SLOT_BYTES as u64)?;
        self.sequence = sequence;
        Ok(())
    }

    /// Writes and syncs `value` to both slots in turn. Blocks on disk I/O.
    ///
    /// Use this for values that must never revert. If one slot is later damaged, the other still
    /// contains the same value.
    pub(crate) fn write_twice(&mut self, value: &T) -> io::Result<()> {
        self.write(value)?;
        self.sync()?;
        self.write(value)?;
        self.sync()
    }

    /// Makes the last write durable. Must not be retried after an error. Blocks.
    pub(crate) fn sync(&self) -> io::Result<()> {
        if KnownBug::VoteNotSynced.is_on() && self.context == b"vote" {
            return Ok(());
        }
        #[cfg(test)]
        self.synced
            .store(self.sequence, std::sync::atomic::Ordering::Relaxed);
        self.file.sync_data()
    }
}

/// Creates the file under a temporary name and renames it, so that a crash cannot leave a partial
/// file that looks like a lost vote.
fn create<T: Serialize>(path: &Path, context: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let file = File::create(&temporary)?;
    file.write_all_at(&encode::<T>(context, 0, None)?, 0)?;
    file.set_len(2 * SLOT_BYTES as u64)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    sync_directory(path.parent().unwrap_or(Path::new(".")))
}

/// Encodes a slot, padded to its full size.
fn encode<T: Serialize>(context: &[u8], sequence: u64, value: Option<&T>) -> io::Result<Vec<u8>> {
    let sealed = seal(VERSION, context, &(sequence, value))?;
    let length = u16::try_from(sealed.len())
        .ok()
        .filter(|&length| usize::from(length) + LENGTH_BYTES <= SLOT_BYTES);
    let length = length.ok_or_else(|| io::Error::other("the value is larger than its slot"))?;
    let mut page = length.to_le_bytes().to_vec();
    page.extend_from_slice(&sealed);
    page.resize(SLOT_BYTES, 0);
    Ok(page)
}

/// The decoded contents of a slot.
enum Slot<T> {
    /// The slot has never been written.
    Empty,
    /// The slot is torn or damaged.
    Damaged,
    /// A valid slot with its sequence number and value.
    Good(u64, Option<T>),
}

fn read<T: DeserializeOwned>(file: &File, slot: u64, context: &[u8]) -> io::Result<Slot<T>> {
    let mut page = Vec::with_capacity(SLOT_BYTES);
    let mut buffer = [0; SLOT_BYTES];
    let start = slot * SLOT_BYTES as u64;
    while page.len() < SLOT_BYTES {
        let count = file.read_at(
            &mut buffer[..SLOT_BYTES - page.len()],
            start + page.len() as u64,
        )?;
        if count == 0 {
            break;
        }
        page.extend_from_slice(&buffer[..count]);
    }
    if page.len() == SLOT_BYTES && page.iter().all(|&byte| byte == 0) {
        return Ok(Slot::Empty);
    }
    let Some((length, rest)) = page.split_first_chunk::<LENGTH_BYTES>() else {
        return Ok(Slot::Damaged);
    };
    let length = usize::from(u16::from_le_bytes(*length));
    let sealed = rest
        .get(..length)
        .filter(|sealed| sealed.len() > SEAL_BYTES);
    Ok(
        match sealed.and_then(|sealed| unseal(VERSION, context, sealed).ok()) {
            Some((sequence, value)) => Slot::Good(sequence, value),
            None => Slot::Damaged,
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_write_leaves_the_previous_value() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("vote");
        let (mut slots, none) = Slots::<u64>::open(&path, b"vote").unwrap();
        assert_eq!(none, None);
        for value in 1..=7u64 {
            slots.write(&value).unwrap();
        }
        slots.sync().unwrap();
        // The seventh write went to the second page. Corrupt that page, first after the header and
        // then from its start.
        for torn_from in [7, 0] {
            slots
                .file
                .write_all_at(&[0xee; 64], SLOT_BYTES as u64 + torn_from)
                .unwrap();
            let (mut again, value) = Slots::<u64>::open(&path, b"vote").unwrap();
            assert_eq!(value, Some(6));
            again.write(&7).unwrap();
        }
        assert_eq!(Slots::<u64>::open(&path, b"vote").unwrap().1, Some(7));
    }

    #[test]
    fn a_value_that_a_crash_has_left_unsynced_is_synced_before_it_is_used() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("vote");
        Slots::<u64>::open(&path, b"vote")
            .unwrap()
            .0
            .write(&7)
            .unwrap();
        let (slots, value) = Slots::<u64>::open(&path, b"vote").unwrap();
        assert_eq!((value, slots.synced.into_inner()), (Some(7), 1));
    }

    #[test]
    fn a_value_that_was_written_twice_survives_damage_to_either_slot() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("vote");
        let (mut slots, _) = Slots::<u64>::open(&path, b"vote").unwrap();
        for value in 1..=5u64 {
            slots.write_twice(&value).unwrap();
        }
        let whole = fs::read(&path).unwrap();
        for slot in 0..2 {
            let mut damaged = whole.clone();
            damaged[slot * SLOT_BYTES + 6] ^= 1;
            fs::write(&path, damaged).unwrap();
            assert_eq!(
                Slots::<u64>::open(&path, b"vote").unwrap().1,
                Some(5),
                "slot {slot}"
            );
        }
    }

    #[test]
    fn two_damaged_slots_and_another_files_value_are_errors() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("mark");
        let (mut slots, _) = Slots::<u64>::open(&path, b"mark").unwrap();
        slots.write(&1).unwrap();
        assert!(Slots::<u64>::open(&path, b"vote").is_err());
        slots.file.write_all_at(&[0xee; 2 * SLOT_BYTES], 0).unwrap();
        let error = Slots::<u64>::open(&path, b"mark").unwrap_err();
        assert!(error.to_string().contains("both slots"), "{error}");
    }
}
