//! The response cache of one node: a shared cache by RFC 9111, in memory.
//!
//! | module | purpose |
//! |---|---|
//! | `rules` | decides from a response's headers whether, for whom and for how long it is stored |
//! | `entry` | one stored response, and the requests that it matches |
//! | `store` | the entries of all workers, within `cache.memory` |
//! | `copies` | keeps large bodies in anonymous files too, for `sendfile` |
//! | `eviction` | chooses the entry that makes room, with a fair share for each team |
//! | `flights` | lets concurrent misses wait for one fetch |
//! | `fill` | copies a body into an entry while it streams to the client |
//!
//! `exchange::cached` uses them for a request. There is no disk, no heuristic lifetime and no partial
//! entry.

pub(crate) mod copies;
pub(crate) mod entry;
mod eviction;
pub(crate) mod fill;
pub(crate) mod flights;
pub(crate) mod rules;
pub(crate) mod store;
