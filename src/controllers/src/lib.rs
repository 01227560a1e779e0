//! A node's background work.
//!
//! Only the leader obtains certificates ([`acme`]), follows service registries ([`discovery`]),
//! runs [`trials`], completes [`drains`], records the ages of endpoints ([`slow_start`]), and
//! counts the nodes of [`zones`]. Every node fetches the keys of token issuers ([`jwks`]), writes
//! its [`usage`], [`logouts`] and [`backups`], and runs the [`judge`] of revisions. [`members`]
//! queries the other nodes for these tasks and for the admin API.

pub mod acme;
pub mod backups;
pub mod discovery;
pub mod drains;
pub mod judge;
pub mod jwks;
pub mod login_key;
pub mod logouts;
pub mod members;
pub mod reseal;
mod saved;
pub mod slow_start;
pub mod trials;
pub mod usage;
pub mod zones;
