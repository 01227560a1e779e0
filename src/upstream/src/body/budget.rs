//! The node's budgets for kept bodies and flow-control windows, and the clients' shares of them.
//!
//! A client can take at most as much as it leaves free. One client therefore gets half of a budget, a
//! second one half of the rest, and something always remains for the next.
//!
//! The bodies that rules match are read before any guard has run. They have a budget of their own, with
//! fixed shares, so that strangers cannot take the memory for retries and buffers.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use raftgate_base::memory;
use raftgate_config::Settings;
use raftgate_model::spec::client_network;
use thiserror::Error;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The size up to which a body is short. Longer ones get only half of the memory.
pub(super) const SHORT_BYTES_MAX: u64 = 64 * 1024;

/// The size of the budget for matching if there is enough memory, and the divisor of the memory limit otherwise.
const MATCHING_BYTES: u64 = 256 * 1024 * 1024;
const MATCHING_DIVISOR: u64 = 8;
/// The number of shares in that budget. An address can use one, and the last one is reserved for short bodies.
const MATCHING_SHARES: u64 = 4;
/// The part of a share that allows one thread to parse bodies. Each thread needs a copy of its body.
const SHARE_PER_PARSER: u64 = 16 * 1024 * 1024;
/// The divisor of the node's memory that gives the budget for windows.
const WINDOWS_DIVISOR: u64 = 16;

/// The reason why a body cannot be kept.
#[derive(Debug, Error)]
pub enum Shortage {
    /// The budget for memory is used up.
    #[error("`buffers.memory` is used up")]
    Memory,
    /// The budget for the disk is used up.
    #[error("`buffers.disk` has no room for them")]
    Disk,
    /// The client has used up its share.
    #[error("one client has used up its share of the buffers")]
    Share,
    /// The disk has reached its floor.
    #[error("The disk has no more than `buffers.free_space` left")]
    FreeSpace,
    /// A file could not be created or written.
    #[error("The node cannot write to {dir}: {source}")]
    Failed {
        /// The directory.
        dir: String,
        /// The operating system's error.
        source: io::Error,
    },
}

impl Shortage {
    /// Returns the label for metrics.
    pub fn as_str(&self) -> &'static str {
        match self {
            Shortage::Memory => "memory",
            Shortage::Disk => "disk",
            Shortage::Share => "client_share",
            Shortage::FreeSpace => "free_space",
            Shortage::Failed { .. } => "error",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Medium {
    Memory,
    Disk,
    /// The memory for the bodies that rules match.
    Matching,
    /// The bytes that clients may send ahead, or leave unacknowledged.
    Windows,
}

/// The used bytes of each medium.
type Usage = [AtomicU64; 4];

/// The state of one client's address.
#[derive(Debug)]
struct Client {
    used: Usage,
    /// The only permit to wait for a parser, so that the addresses take turns.
    parser: Arc<Semaphore>,
}

/// The right to parse one body, until it is dropped.
#[derive(Debug)]
pub struct Turn {
    _permits: Vec<OwnedSemaphorePermit>,
}

/// The budgets that all workers of a node share.
#[derive(Debug)]
pub struct Budgets {
    pub(super) settings: Settings,
    used: Usage,
    /// The size of one share of the budget for matching.
    pub(super) matching_share: u64,
    /// The bytes that are being written, which the disk's free space may not show yet.
    pub(super) writing: AtomicU64,
    window_bytes: u64,
    /// One permit for each thread that parses long bodies.
    parsers: Arc<Semaphore>,
    clients: Mutex<HashMap<IpAddr, Weak<Client>>>,
}

impl Budgets {
    /// Creates the budgets of a node that may use `memory_bytes`. Their sizes follow a reload.
    pub fn new(settings: Settings, memory_bytes: u64) -> Budgets {
        let matching_share = memory::at_most(MATCHING_BYTES, MATCHING_DIVISOR) / MATCHING_SHARES;
        let parsers = (matching_share / SHARE_PER_PARSER) as usize;
        let parsers = parsers.min(settings.get().workers / 2).max(1);
        Budgets {
            settings,
            used: Usage::default(),
            matching_share,
            writing: AtomicU64::default(),
            window_bytes: memory_bytes / WINDOWS_DIVISOR,
            parsers: Arc::new(Semaphore::new(parsers)),
            clients: Mutex::default(),
        }
    }

    pub(super) fn free_for_windows(&self) -> u64 {
        let used = self.used[Medium::Windows as usize].load(Ordering::Relaxed);
        self.window_bytes.saturating_sub(used)
    }

    /// Returns true if idle connections should return their windows.
    pub fn are_windows_scarce(&self) -> bool {
        self.free_for_windows() < self.window_bytes / 3 * 2
    }

    /// Returns true if so little memory is used that long bodies may collect larger writes.
    pub(super) fn has_spare_memory(&self) -> bool {
        self.used()[0] < self.settings.get().buffer_memory() / 8
    }

    /// Returns the used bytes of memory and of the disk.
    pub fn used(&self) -> [u64; 2] {
        [Medium::Memory, Medium::Disk]
            .map(|medium| self.used[medium as usize].load(Ordering::Relaxed))
    }

    /// Returns the size of the longest body that rules can match.
    pub fn matched_bytes_max(&self) -> u64 {
        self.matching_share / 2
    }
}

/// The payer for a kept body.
#[derive(Debug, Clone)]
pub struct Payer {
    pub(super) budgets: Arc<Budgets>,
    client: Option<Arc<Client>>,
}

impl Payer {
    /// Returns the node's own account.
    pub(crate) fn of_node(budgets: &Arc<Budgets>) -> Payer {
        Payer {
            budgets: Arc::clone(budgets),
            client: None,
        }
    }

    /// Returns the account of an IPv4 address or an IPv6 /64.
    pub fn of_client(budgets: &Arc<Budgets>, address: IpAddr) -> Payer {
        let mut clients = budgets.clients.lock();
        if clients.len() == clients.capacity() {
            clients.retain(|_, client| client.strong_count() > 0);
            let count = clients.len();
            clients.reserve(count);
        }
        let known = clients.entry(client_network(address)).or_default();
        let client = known.upgrade().unwrap_or_else(|| {
            Arc::new(Client {
                used: Usage::default(),
                parser: Arc::new(Semaphore::new(1)),
            })
        });
        *known = Arc::downgrade(&client);
        drop(clients);
        Payer {
            budgets: Arc::clone(budgets),
            client: Some(client),
        }
    }

    /// Waits until a thread may parse a body of this client.
    pub async fn turn_to_parse(&self) -> Turn {
        let own = self.client.iter().map(|client| &client.parser);
        let mut permits = Vec::new();
        for semaphore in own.chain([&self.budgets.parsers]) {
            // The semaphores are never closed.
            permits.extend(Arc::clone(semaphore).acquire_owned().await);
        }
        Turn { _permits: permits }
    }

    /// Checks that `bytes` more fit, after which the body has `own` bytes.
    pub(super) fn check(&self, medium: Medium, bytes: u64, own: u64) -> Result<(), Shortage> {
        let config = self.budgets.settings.get();
        let (budget, shortage) = match medium {
            Medium::Memory if own > SHORT_BYTES_MAX => {
                (config.buffer_memory() / 2, Shortage::Memory)
            }
            // The copies for retries and mirrors have no client, so they leave room for those who have one.
            Medium::Memory if self.client.is_none() => {
                (config.buffer_memory() / 4 * 3, Shortage::Memory)
            }
            Medium::Memory => (config.buffer_memory(), Shortage::Memory),
            Medium::Disk => (config.buffer_disk(), Shortage::Disk),
            Medium::Windows => (self.budgets.window_bytes, Shortage::Memory),
            Medium::Matching => {
                let shares = MATCHING_SHARES - u64::from(own > SHORT_BYTES_MAX);
                (self.budgets.matching_share * shares, Shortage::Memory)
            }
        };
        let with = |usage: &Usage| {
            usage[medium as usize]
                .load(Ordering::Relaxed)
                .saturating_add(bytes)
        };
        let free = budget
            .checked_sub(with(&self.budgets.used))
            .ok_or(shortage)?;
        let share = match medium {
            Medium::Memory | Medium::Disk | Medium::Windows => free,
            Medium::Matching => self.budgets.matching_share,
        };
        match &self.client {
            Some(client) if with(&client.used) > share => Err(Shortage::Share),
            _ => Ok(()),
        }
    }

    /// Returns a lease without bytes.
    pub(super) fn lease(&self, medium: Medium) -> Lease {
        Lease {
            account: self.clone(),
            medium,
            bytes: 0,
        }
    }
}

/// A part of a budget, which is returned on drop.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) account: Payer,
    medium: Medium,
    pub(super) bytes: u64,
}

impl Lease {
    /// Takes further bytes, after which the body has `own` bytes.
    pub(super) fn grow(&mut self, bytes: u64, own: u64) -> Result<(), Shortage> {
        // The bytes are counted first, so that two workers cannot both take the last ones.
        self.set(self.bytes + bytes);
        self.account
            .check(self.medium, 0, own)
            .inspect_err(|_| self.shrink(bytes))
    }

    pub(super) fn shrink(&mut self, bytes: u64) {
        self.set(self.bytes.saturating_sub(bytes));
    }

    fn set(&mut self, bytes: u64) {
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        let Payer { budgets, client } = &self.account;
        let own = client.iter().map(|client| &client.used);
        for usage in own.chain([&budgets.used]) {
            usage[self.medium as usize].fetch_add(change, Ordering::Relaxed);
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.set(0);
        }
    }
}
