//! Finds and reads the files of a service with `files`.
//!
//! The kernel confines each lookup to the service's directory (`RESOLVE_BENEATH`), so no link or
//! race can leave it. A worker makes only calls that use the kernel's caches (`RESOLVE_CACHED`,
//! `RWF_NOWAIT`), and only on local file systems. All other calls run on blocking threads. The exception is
//! `sendfile`, which can block if only the middle of a part has left the cache.
//!
//! | module | purpose |
//! |---|---|
//! | `lookup` | turns a request's path into an open file |
//! | `disk` | decides which calls may block, and runs those elsewhere |
//! | `tags` | computes entity tags |
//! | `conditions` | evaluates conditional and range requests |
//! | `body` | streams a part of a file |
//!
//! No directory or file stays open between requests, so a deploy takes effect immediately.

pub(crate) mod body;
pub(crate) mod conditions;
pub(crate) mod disk;
pub(crate) mod lookup;
pub(crate) mod tags;
