//! A simulated log file. Applied batches are visible immediately, and a crash loses some or all
//! unsynced batches.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use raftgate_raft::store::{Batch, Key, LogFile, Pairs};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::record::Record;

const SYNC_MICROS: std::ops::Range<u64> = 200..4_000;
const SLOW_SYNC_MICROS: std::ops::Range<u64> = 20_000..300_000;

/// Whether a sync really makes data durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Honesty {
    Honest,
    /// A crash also loses synced batches, as if the log were flushed but never synced.
    Forgetful,
}

/// The disk of one node. It survives the node's crashes.
#[derive(Debug, Clone)]
pub(crate) struct Disk {
    node: u64,
    honesty: Honesty,
    record: Record,
    content: Arc<Mutex<Content>>,
    is_hung: watch::Sender<bool>,
}

#[derive(Debug)]
struct Content {
    durable: BTreeMap<Key, Vec<u8>>,
    visible: BTreeMap<Key, Vec<u8>>,
    /// The batches that are applied but not yet synced, oldest first.
    unsynced: Vec<Batch>,
    slow: bool,
    /// The time that is added to every sync.
    delay: Duration,
    random: fastrand::Rng,
    lost_batches: u64,
}

impl Disk {
    pub(crate) fn new(node: u64, honesty: Honesty, record: Record, random: fastrand::Rng) -> Disk {
        let content = Content {
            durable: BTreeMap::new(),
            visible: BTreeMap::new(),
            unsynced: Vec::new(),
            slow: false,
            delay: Duration::ZERO,
            random,
            lost_batches: 0,
        };
        Disk {
            node,
            honesty,
            record,
            content: Arc::new(Mutex::new(content)),
            is_hung: watch::Sender::new(false),
        }
    }

    fn content(&self) -> MutexGuard<'_, Content> {
        self.content.lock().unwrap()
    }

    /// Makes syncs slow or fast, starting with the next sync.
    pub(crate) fn set_slow(&self, slow: bool) {
        self.content().slow = slow;
    }

    pub(crate) fn set_delay(&self, delay: Duration) {
        self.content().delay = delay;
    }

    pub(crate) fn set_hung(&self, is_hung: bool) {
        self.is_hung.send_replace(is_hung);
    }

    /// Simulates a power cut, which keeps only a random prefix of the unsynced batches.
    pub(crate) fn crash(&self) {
        let mut content = self.content();
        let count = content.unsynced.len();
        let kept = content.random.usize(..=count);
        let unsynced = std::mem::take(&mut content.unsynced);
        content.lost_batches += (count - kept) as u64;
        for batch in unsynced.into_iter().take(kept) {
            change(&mut content.durable, batch);
        }
        content.visible = content.durable.clone();
    }

    pub(crate) fn lost_batches(&self) -> u64 {
        self.content().lost_batches
    }
}

fn change(pairs: &mut BTreeMap<Key, Vec<u8>>, batch: Batch) {
    for (key, value) in batch.changes {
        match value {
            Some(value) => drop(pairs.insert(key, value)),
            None => drop(pairs.remove(&key)),
        }
    }
}

impl LogFile for Disk {
    fn apply(&self, batch: Batch) -> io::Result<()> {
        self.record.note(
            self.node,
            format_args!("disk: {} changes", batch.changes.len()),
        );
        let mut content = self.content();
        change(&mut content.visible, batch.clone());
        content.unsynced.push(batch);
        Ok(())
    }

    fn apply_in_order(&self, batch: Batch) -> io::Result<()> {
        batch.changes.into_iter().try_for_each(|change| {
            self.apply(Batch {
                changes: vec![change],
            })
        })
    }

    fn sync(&self) -> BoxFuture<'_, io::Result<()>> {
        let (covered, delay) = {
            let mut content = self.content();
            let micros = if content.slow {
                SLOW_SYNC_MICROS
            } else {
                SYNC_MICROS
            };
            (
                content.unsynced.len(),
                content.delay + Duration::from_micros(content.random.u64(micros)),
            )
        };
        async move {
            tokio::time::sleep(delay).await;
            self.is_hung
                .subscribe()
                .wait_for(|is_hung| !is_hung)
                .await
                .unwrap();
            if self.honesty == Honesty::Honest {
                let mut content = self.content();
                let batches: Vec<Batch> = content.unsynced.drain(..covered).collect();
                batches
                    .into_iter()
                    .for_each(|batch| change(&mut content.durable, batch));
            }
            self.record.note(self.node, "disk: synced");
            Ok(())
        }
        .boxed()
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.content().visible.get(key).cloned())
    }

    fn pairs(&self, keys: RangeInclusive<Key>, backwards: bool) -> Pairs {
        let mut found: Vec<_> = self
            .content()
            .visible
            .range(keys)
            .map(|(key, value)| Ok((key.clone(), value.clone())))
            .collect();
        if backwards {
            found.reverse();
        }
        Box::new(found.into_iter())
    }

    fn disk_bytes(&self) -> io::Result<u64> {
        Ok(self
            .content()
            .visible
            .values()
            .map(|value| value.len() as u64)
            .sum())
    }
}
