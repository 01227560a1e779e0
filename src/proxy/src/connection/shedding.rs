//! Closes connections and streams before their buffers exceed the node's memory.
//!
//! A response that its client does not read, or an upload that its backend does not read, keeps its buffers. They may
//! use the memory that the node's other budgets leave free. A worker therefore compares the process's real memory
//! with its limit, and does that more often the less is free. If memory is short, the busiest network loses what has
//! stalled for the longest time.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use raftgate_base::memory::Memory;
use raftgate_model::Name;
use raftgate_model::spec::client_network;
use raftgate_table::troubles::Event;
use raftgate_upstream::BodyState;

use super::revocation::Cause;
use super::{Downstream, Phase};
use crate::worker::Worker;

const MEBIBYTE: u64 = 1024 * 1024;
/// The estimated memory of a connection or stream without full buffers.
const PLAIN_BYTES: u64 = 16 * 1024;
/// The estimated memory of an exchange whose body waits for its reader.
pub(super) const STALLED_BYTES: u64 = 96 * 1024;
/// The bytes that each tick adds for unreported growth, such as that of uploads.
pub(crate) const TICK_BYTES: u64 = 8 * MEBIBYTE;
/// The memory that stays free for the pages of the program, and for the growth between two checks.
const RESERVE_BYTES: u64 = 64 * MEBIBYTE;
/// The fewest and the most bytes between two checks.
const STEP_MIN: u64 = MEBIBYTE;
const STEP_MAX: u64 = 256 * MEBIBYTE;

/// A worker's schedule for checking the memory.
#[derive(Debug)]
pub(crate) struct MemoryWatch {
    memory: Arc<Memory>,
    workers: u64,
    /// The bytes by which the worker's buffers may grow before the next check.
    step: Cell<u64>,
}

impl MemoryWatch {
    pub(crate) fn new(memory: Arc<Memory>, workers: usize) -> MemoryWatch {
        MemoryWatch {
            memory,
            workers: workers as u64,
            step: Cell::new(0),
        }
    }

    pub(crate) fn bytes_per_worker(&self) -> u64 {
        self.memory.total() / self.workers
    }
}

/// A connection or stream that may be closed.
struct Candidate<T> {
    network: IpAddr,
    bytes: u64,
    active_at: Instant,
    handle: T,
}

impl Worker {
    /// Records that the buffers may have grown by `bytes`.
    #[inline]
    pub(crate) fn note_buffered(&self, bytes: u64) {
        match self.memory_watch.step.get().checked_sub(bytes) {
            Some(rest) => self.memory_watch.step.set(rest),
            None => self.check_memory(),
        }
    }

    #[cold]
    fn check_memory(&self) {
        let watch = &self.memory_watch;
        let total = watch.memory.total();
        let critical = total - RESERVE_BYTES.clamp(total / 8, total / 4);
        let short = critical - total / 8;
        let mut used = watch.memory.used();
        let step = short.saturating_sub(used) / 4 / watch.workers;
        watch.step.set(step.clamp(STEP_MIN, STEP_MAX));
        // The clients keep a part even if something else, such as the table, has filled the memory.
        if used > short {
            let kept = watch.bytes_per_worker() / 16;
            used -= self.shed(used - short, kept, STALLED_BYTES);
        }
        if used > critical {
            self.shed(used - critical, watch.bytes_per_worker() / 64, 0);
        }
    }

    /// Frees up to `excess` bytes among the connections and streams with at least `bytes_min`, but leaves them
    /// `kept` bytes. Returns the freed bytes.
    fn shed(&self, excess: u64, kept: u64, bytes_min: u64) -> u64 {
        let all = self.connections.all.borrow();
        let open = all.values().filter(|open| !open.is_closed.get());
        let candidates = open.map(|open| Candidate {
            network: client_network(open.peer()),
            bytes: open.estimated_bytes(),
            active_at: open.since.get(),
            handle: open,
        });
        let candidates = Vec::from_iter(candidates.filter(|it| it.bytes >= bytes_min));
        let held: u64 = candidates.iter().map(|candidate| candidate.bytes).sum();
        let bytes = excess.min(held.saturating_sub(kept));
        let victims = choose_victims(candidates, bytes);
        for victim in &victims {
            victim.end_exchange_for(Cause::Memory);
            victim.close();
        }
        if let Some(first) = victims.first()
            && let Ok(name) = Name::new(&first.listener().options.name.to_ascii_lowercase())
        {
            let client = first.peer().to_string();
            self.live.troubles().note(Event::MemoryLimit, &name, client);
        }
        bytes
    }
}

impl Downstream {
    fn estimated_bytes(&self) -> u64 {
        let exchange = &self.exchange;
        let has_unread_response = self.phase.get() == Phase::Exchange
            && exchange.has_response_started.get()
            && !exchange.awaits_source.get();
        let progress = exchange.progress.borrow();
        let upload = progress.as_ref().map(|progress| progress.state());
        let has_unread_upload = matches!(upload, Some(BodyState::Unstarted | BodyState::Started))
            && !exchange.is_waiting.get();
        let own = if has_unread_response || has_unread_upload {
            STALLED_BYTES
        } else {
            PLAIN_BYTES
        };
        // The last pieces of responses stay in the connection after their streams have ended.
        let of_streams = self.http2.streams.get() as u64 * STALLED_BYTES;
        own.max(
            self.unsent_bytes
                .get()
                .saturating_sub(of_streams + self.bytes_in_parts()),
        )
    }
}

/// Returns candidates that together free `bytes`. Each is from the network that then has the most.
fn choose_victims<T>(mut candidates: Vec<Candidate<T>>, mut bytes: u64) -> Vec<T> {
    candidates.sort_by_key(|candidate| {
        (
            candidate.bytes >= STALLED_BYTES,
            Reverse(candidate.active_at),
        )
    });
    let mut networks: HashMap<IpAddr, Vec<Candidate<T>>> = HashMap::new();
    for candidate in candidates {
        networks
            .entry(candidate.network)
            .or_default()
            .push(candidate);
    }
    let rank = |sum: u64, own: &[Candidate<T>]| {
        own.last()
            .map(|next| (sum, Reverse(next.active_at), next.network))
    };
    let sum = |own: &[Candidate<T>]| own.iter().map(|candidate| candidate.bytes).sum();
    let mut ranks = BinaryHeap::from_iter(networks.values().filter_map(|own| rank(sum(own), own)));
    let mut victims = Vec::new();
    while bytes > 0
        && let Some((sum, _, network)) = ranks.pop()
        && let Some(own) = networks.get_mut(&network)
        && let Some(victim) = own.pop()
    {
        bytes = bytes.saturating_sub(victim.bytes);
        ranks.extend(rank(sum - victim.bytes, own));
        victims.push(victim.handle);
    }
    victims
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_busiest_network_loses_its_oldest_stalls_first() {
        let start = raftgate_base::time::now();
        let candidates = [
            ("a slow reader", 1, STALLED_BYTES, 0),
            ("an idle connection", 2, PLAIN_BYTES, 1),
            ("an old stall", 2, STALLED_BYTES, 2),
            ("a new stall", 2, STALLED_BYTES, 3),
            ("a download", 2, STALLED_BYTES, 9),
        ];
        let candidates = candidates.map(|(handle, host, bytes, second)| Candidate {
            network: [10, 0, 0, host].into(),
            bytes,
            active_at: start + Duration::from_secs(second),
            handle,
        });
        assert_eq!(
            choose_victims(candidates.into(), 3 * STALLED_BYTES + 1),
            ["an old stall", "a new stall", "a download", "a slow reader"]
        );
    }
}
