//! Pure data: resources, commands, and the replicated `State`.
//!
//! This module uses no clock, randomness or I/O, so every node that applies the same log with
//! [`State::apply`] reaches exactly the same state (Raft 5.3, state machine safety).
//!
//! A resource's content is stored as a *document*: its spec as canonical JSON bytes (RFC 8785). The
//! node that admits the write serialises the spec once, and the spec is never serialised again. An
//! older node therefore stores and forwards fields that it does not understand, and all nodes in a
//! mixed-version cluster compute the same digest. Content is validated before it is proposed (see
//! [`spec`]). `apply` refuses commands based only on rules that all versions share: preconditions,
//! existence, and the limits in [`limits`].

pub mod accept;
pub mod access;
pub mod acme;
pub mod block;
mod bulk;
pub mod client_info;
pub mod clock;
mod command;
pub mod cookies;
mod digest;
pub mod docker;
pub mod drain;
mod endpoints;
pub mod folding;
pub mod head_size;
mod header_text;
mod history;
pub mod hostname;
mod idempotency;
mod ids;
pub mod intent;
pub mod kinds;
pub mod limits;
pub mod login;
pub mod managed;
mod method;
mod outcome;
pub mod overrides;
pub mod parallel;
pub mod path;
pub mod pem;
mod published;
pub mod purge;
pub mod query;
mod record;
pub mod redirect;
pub mod refusal;
pub mod request_text;
mod resource;
pub mod revoked_keys;
pub mod schema;
pub mod secret_text;
mod selection;
pub mod slow_start;
pub mod spec;
pub mod spelling;
mod staging;
mod state;
mod status;
pub mod step_verdict;
pub mod template;
#[cfg(test)]
mod tests;
pub mod text;
pub mod trial;
pub mod typography;
pub mod units;
pub mod upkeep;
pub mod usage;
pub mod zones;

pub use command::{
    Attributed, Command, CommandBody, IdempotencyKey, Operation, Precondition, Transaction,
};
pub use digest::{Digest, SetHash};
pub use endpoints::{
    ENDPOINT_ID_BYTES_MAX, ENDPOINTS_MAX, ENDPOINTS_PER_SOURCE_MAX, EndpointChange,
    EndpointChanges, EndpointKey, EndpointSource, Endpoints,
};
pub use header_text::header_value;
pub use history::{Change, ChangeCounts, HistoryEntry, Version};
pub use ids::{EPHEMERAL_IDS, NodeId, Revision, Timestamp};
pub use kinds::{Kind, KindInfo};
pub use method::{MethodRefusal, is_grpc, known_method, web_call};
pub use outcome::{Outcome, Refusal, ResultItem};
pub use published::Published;
pub use record::{DigestedRecord, RecordError, StateBuilder, StateRecord};
pub use resource::{Name, NameError, Resource, ResourceKey};
pub use selection::{Selection, check_prefix};
pub use staging::{Activation, Chunk, StagedChunk, UploadId};
pub use state::{RaiseCommand, State};
pub use status::{Status, StatusChanges, Stored, TRANSIENT};
