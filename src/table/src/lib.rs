//! The replicated state compiled for matching, and the handle through which requests read it.
//!
//! A [`Snapshot`] is one revision in the form used to serve requests. It contains the rules and the
//! services that they name. The rules are indexed so that a request finds its rule without scanning
//! the others. A snapshot is immutable and consists of persistent (structurally shared) maps. The
//! next snapshot is built by applying the changes ([`Snapshot::updated`]), which costs the same
//! with a thousand routes as with a million. Nothing here does I/O, and only publishing ([`Live`])
//! and the choice of a certificate read a clock.
//!
//! # How a request finds its rule
//!
//! 1. *Host*: the exact host, then wildcards from the longest suffix, then routes without
//!    hostnames. If nothing matches on one level, the next level is searched.
//! 2. *Path type*, within a host: Exact, PathTemplate, RegularExpression, PathPrefix. Exact paths
//!    and prefixes are in tries keyed by a 64-bit hash of (host pattern, path). Both are compared
//!    on a hit, so a collision costs time but never gives a wrong result. Prefixes are probed from
//!    the longest whole-element prefix of the path down, hashed incrementally, and only at depths
//!    (numbers of elements) that the host has. Templates are grouped into *shards* by their literal
//!    prefix and found the same way. A single template is compared directly; several form a trie
//!    that is searched depth first, literal before parameter before rest. Regular expressions are
//!    indexed by their leading literal elements. The expressions found at all depths are tested
//!    together, longest first. A [refusal](raftgate_model::refusal) of unknown precedence comes
//!    before all types.
//! 3. *Candidates* with the same pattern are sorted by precedence: method match, most headers, most
//!    query parameters, oldest route, name, rule, match. The request goes to the first candidate
//!    whose listener, method, headers and query all match.
//!
//! A `GRPCRoute` is in the same index, under the paths of its services and methods, and handles
//! only gRPC requests. If it conflicts with a `Route`, [`conflicts`] decides which of them is
//! active on which listener. A route that is not active on any listener is not in the index.
//!
//! Certificates have their own maps, keyed by server name ([`certificates`]). Their private keys
//! are decrypted here with the node's [`Keyring`](raftgate_identity::secrets::Keyring), once per change.
//!
//! | module | purpose |
//! |---|---|
//! | `index` | finds candidates; `index::conditions` tests them |
//! | `conflicts` | decides which of two conflicting routes is active |
//! | `attachments`, `consumers` | finds the policies and the consumer of a request |
//! | `decision` | decides how a matched request ends, for the proxy and for all that predict it |
//! | `acme` | joins issued certificates with the resources that request them |
//! | `guards`, `bypass` | refuses other spellings of a guarded path |
//! | `unreadable` | refuses the requests of a resource that this node cannot parse |
//! | `slashes` | refuses a `%2F` that a backend could read as another route's path |
//! | `services` | indexes services by their settings, and follows their fallbacks |
//! | `listeners`, `streams` | has the `Listener` resources; finds the TCP or TLS route of a connection |
//! | `preflight` | matches a CORS preflight based on the request that it announces |
//! | `explain` | repeats the search of [`Snapshot::find`] with reasons; previews a write |
//! | `trial` | has the tables of trials, their grants and their counts |
//! | `samples` | keeps the shapes and outcomes of recent requests |
//!
//! The crate `checks` analyses tables, and so reads some of the indexes of [`Snapshot`] directly.
//!
//! With a million routes, cache misses dominate the cost of a lookup. The data that a lookup reads
//! is therefore stored together: a trie leaf with its candidates, the rule with its match, and the
//! path's text. Host patterns are compared by ID. There is deliberately no mutable hash map,
//! because every change would have to copy it.
//!
//! [`policy`] has the policies that guard a request.

pub mod acme;
pub mod aliases;
mod attachments;
pub mod blocks;
pub mod body;
mod bypass;
mod certificate;
mod certificates;
mod check;
mod compile;
mod conflicts;
mod consumers;
pub mod decision;
mod endpoints;
mod explain;
mod generated;
mod guards;
mod identity_templates;

mod in_use;
pub mod index;
mod listeners;
mod live;
mod logins;
mod monitored;
mod namespaces;
pub mod policy;
mod policy_secrets;
mod preflight;
mod purges;
pub mod quota;
mod request;
pub mod rewrite;
pub mod samples;
mod services;
mod shared_endpoints;
mod slashes;
mod snapshot;
mod streams;
mod teams;
pub mod trial;
pub mod troubles;
mod unreadable;

#[cfg(test)]
mod tests;

pub use self::explain::conflict_preview::{Others, RouteOutline};
pub use self::explain::references::References;
pub use self::index::conditions::Condition;
pub use self::index::conditions::{RequestView, is_grpc};
pub use self::index::rule::{CompiledRule, Service, ServiceId, UsualCounter};
pub use self::namespaces::IssuerProblem;
pub use self::unreadable::closed_listener;
pub use aliases::CODINGS;
pub use attachments::{AttachedPolicy, Attachment, Policy, references};
pub use bypass::{Bypass, host_specificity};
pub use certificate::Certificate;
pub use conflicts::Conflict;
pub use consumers::{Consumer, Consumers, Credential, credentials};
pub use endpoints::{has_instances, instances_of, missing_instances, registrations_of};
pub use explain::{CANDIDATES_MAX, CLOSEST_MAX, CandidateReport, Explanation, PassedOver};
pub use listeners::{
    AcceptedRoutes, ListenerFailure, ListenerResource, ListenerResources, NodeListeners,
    OpenListener, UdpProblem, UdpState,
};
pub use live::{Live, PUBLICATIONS_MAX, Publication};
pub use monitored::MonitoredServices;
pub use policy_secrets::open_policy_secrets;
pub use raftgate_model::spec::{CertificateError, Chain};
pub use request::{Captures, Matched};
pub use services::FALLBACK_CHAIN_MAX;
pub use snapshot::{Counts, Snapshot};
