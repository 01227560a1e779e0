//! The Raft node: proposals, linearizable reads, membership, and the protocol between nodes.
//!
//! ```text
//!  propose --> proposals --+--> raft core (openraft) --> store: log, sync, apply --> State
//!  read -----> reads ------+        |      ^
//!                                 network  server
//!                                    |      ^
//!                                    +-> peers (gRPC, proto/peer.proto)
//! ```
//!
//! [`Node`] is the handle. `shared` lists its parts, which all build on `node_core`. Its tasks end
//! when it stops.
//!
//! | folder | purpose |
//! |---|---|
//! | `proposals` | batching of commands to the leader; linearizable reads; `wait=live` |
//! | `election` | the election timer and the pre-vote; timeouts that adapt to slow machines |
//! | `membership` | bootstrap, joining, promotion, moves and removal; old disks; leader transfer; upgrades |
//! | `ephemeral` | nodes that come and go: their admission and removal, and joining again |
//! | `upkeep` | invitations, automatic voters, and the CA's key and its rotation |
//! | `health` | member status and troubles, clocks, digest comparison, snapshots and log compaction |
//! | `peers` | TLS, plaintext or simulated connections; identity checks; messages (`wire`) |
//!
//! Features that only the leader runs belong in a controller ([`crate::controller`]), not here.
//!
//! openraft's API is not stable yet, so only this crate uses it, and its own formats
//! are never sent or stored. Two features are deliberately omitted: lease-based reads, which depend
//! on clocks, and forwarding over more than one hop.
//!
//! [`store`] is the data directory.

mod attached;
mod cluster;
pub mod controller;
mod election;
mod ephemeral;
mod error;
mod health;
mod inspection;
pub mod local_user;
mod membership;
mod node;
mod node_core;
mod options;
mod peers;
mod places;
mod proposals;
mod rate_limits;
mod renewals;
mod replica;
mod reports;
mod server;
mod shared;
mod start;
mod status;
pub mod store;
mod supervision;
#[cfg(test)]
pub(crate) mod tests;
mod tiers;
mod upkeep;

pub use self::cluster::Cluster;
pub use self::membership::MemberChange;
pub use self::membership::key_census::KeyCensus;
pub use self::peers::transport::{Connection, Dialer, Proved, Transport};
pub use election::timing::Stretch;
pub use ephemeral::{Ephemeral, Replacement, ReplacementError};
pub use error::{MemberError, NotAppliedKind, ProposeError, ReadError, StartError};
pub use health::troubles::{Trouble, TroubleKind};
pub use inspection::Inspector;
pub use node::Node;
pub use options::{NodeOptions, RaftSettings};
pub use proposals::wait_live::Awaited;
pub use reports::{DISCOVERY_CONTROLLER, RegistryStatus};
pub use status::{ClusterStatus, MemberLive, MemberStatus, Role, Silence};
pub use upkeep::{Event, Host, RotationProgress, RotationStep};

/// The prefix of the error that the admin API returns for a call intended for the peer address.
pub const NOT_A_PEER_ADDRESS: &str = "this is an admin address";
