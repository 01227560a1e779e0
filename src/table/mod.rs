//! The replicated state compiled for matching, and the handle through which requests read it.
//!
//! A [`Snapshot`] is one revision as it is served: the rules, indexed so that the one that handles a request is found without a
//! look at the others, and the services that they name. It is immutable and consists of persistent (structurally shared) maps:
//! the next one is built from it and the changes ([`Snapshot::updated`]), at the same cost with a thousand routes and with a
//! million. Nothing here does I/O; only [`Live`], which publishes snapshots, reads a clock.
//!
//! # How a request finds its rule
//!
//! 1. *Host*: the exact host, then wildcards from the longest suffix, then routes without hostnames. If nothing matches on one
//!    level, the next is searched.
//! 2. *Path type*, within a host: Exact, PathTemplate, RegularExpression, PathPrefix. Exact paths and prefixes are in tries keyed
//!    by a 64-bit hash of (host pattern, path); both are compared on a hit, so a collision costs time and never gives a wrong
//!    result. Prefixes are probed from the longest whole-element prefix of the path down, hashed incrementally, and only at
//!    depths (numbers of elements) that the host has. Templates are in *shards* by their literal prefix, found the same way: a
//!    single one is compared, several form a trie of elements that is searched depth first, literal before parameter before rest.
//!    Regular expressions are indexed by the whole elements that they begin with; those found at all depths are tested together,
//!    the longer before the shorter.
//! 3. *Candidates* of one pattern are in order of precedence: method match, most headers, most query parameters, oldest route,
//!    name, rule, match. The first whose listener, method, headers and query match handles the request.
//!
//! A `GRPCRoute` is in the same index, by the paths of its services and methods, and handles only gRPC requests. If it conflicts
//! with a `Route`, [`conflicts`] decides which of them is active on which listener; a route that is active on none is not in the
//! index.
//!
//! Certificates have maps of their own, by the server names that clients ask for ([`certificates`]); their keys are decrypted
//! here with the node's [`Keyring`](crate::secrets::Keyring), once per change.
//!
//! | folder | purpose |
//! |---|---|
//! | `index` | finds candidates; `index::conditions` tests them |
//! | `conflicts` | which of two conflicting routes is active |
//! | `policies`, `consumers` | what requests have to pass, and who is known |
//! | `guards`, `bypass` | refuses other spellings of a guarded path |
//! | `preflight` | matches a CORS preflight by the request that it announces |
//! | `explain` | the same search as [`Snapshot::find`], with reasons; previews of a write |
//!
//! With a million routes the cost of a look-up is that of its cache misses. What it reads is therefore stored together: a leaf of
//! the trie with its candidates, the rule with its match, and the path's text. Host patterns are compared by number. Absent on
//! purpose: a mutable hash map, which every change would have to copy.

mod bypass;
mod certificate;
mod certificates;
mod check;
mod compile;
mod conflicts;
mod consumers;
mod endpoints;
mod explain;
mod generated;
mod guards;
mod index;
mod live;
mod monitored;
mod policies;
mod preflight;
mod request;
mod snapshot;

#[cfg(test)]
mod tests;

pub use self::explain::conflict_preview::{Others, RouteOutline};
pub use self::explain::references::References;
pub use self::index::conditions::Condition;
pub use self::index::conditions::{RequestView, is_grpc};
pub use self::index::rule::{CompiledRule, Service, ServiceId, UsualCounter};
pub use bypass::Bypass;
pub use certificate::{Certificate, CertificateError, Chain};
pub use consumers::{Consumer, Consumers, Credential, credentials};
pub use endpoints::{has_instances, instances_of, missing_instances, registrations_of};
pub use explain::{CANDIDATES_MAX, CLOSEST_MAX, CandidateReport, Explanation, PassedOver};
pub use live::{Live, PUBLICATIONS_MAX, Publication};
pub use monitored::MonitoredServices;
pub use policies::{AttachedPolicy, Attachment, Policy};
pub use request::{Captures, Matched};
pub use snapshot::{Counts, Snapshot};
