//! A node's background work. Only the leader obtains certificates ([`acme`]), follows service
//! registries ([`discovery`]), and records the ages of endpoints ([`slow_start`]). Every node
//! fetches the keys of token issuers ([`jwks`]), and writes its [`usage`] and [`logouts`].

pub mod acme;
pub mod discovery;
pub mod jwks;
pub mod login_key;
pub mod logouts;
pub mod reseal;
mod saved;
pub mod slow_start;
pub mod usage;
