//! A connection's part of the node's budget for flow-control windows.
//!
//! A window that a peer has been granted cannot be taken back, so it counts until its connection ends, even
//! while it is empty.

use super::budget::{Lease, Medium, Payer};

/// The divisor of the free budget that gives the largest window. Windows therefore shrink as the budget fills.
const FREE_DIVISOR: u64 = 8;
/// The size below which a window is hardly larger than the one that every connection has.
const BYTES_MIN: u64 = 192 * 1024;

/// A window that is larger than the protocol's first one.
#[derive(Debug)]
pub struct Window(Lease);

impl Window {
    /// Creates a window without bytes.
    pub fn of(account: &Payer) -> Window {
        Window(account.lease(Medium::Windows))
    }

    /// Returns the size, or 0 if the window has never grown.
    pub fn bytes(&self) -> u32 {
        self.0.bytes as u32
    }

    /// Grows towards `wanted`, as far as the budget and the client's share allow. Returns true if it has grown.
    pub fn widen(&mut self, wanted: u32) -> bool {
        let own = self.0.bytes;
        let offered = (self.0.account.budgets.free_for_windows() + own) / FREE_DIVISOR;
        let target = offered.min(wanted.into());
        let is_worthwhile = target >= BYTES_MIN.max(2 * own).min(wanted.into());
        target > own && is_worthwhile && self.0.grow(target - own, target).is_ok()
    }
}
