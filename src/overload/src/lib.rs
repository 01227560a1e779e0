//! Keeps a backend's queue in the gateway, where a request whose client has left costs nothing.
//!
//! A *pool* is a number of *places*: those of a service with `capacity`, or those of one key of a `concurrency`
//! policy. A request needs a place to be at the backend, and otherwise waits in the pool's queue on its node.
//!
//! ```text
//! request --> Pool::enter --> gate: is the node within its share? --> Place --> backend
//!                              |  no                ^ grants
//!                              v                    |
//!                            queue --- reports --> Arbiter (on one node): divides the places, learns their number
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `queue` | the order in which requests leave, and in which they are displaced |
//! | `departures` | decides whether the newest request goes first |
//! | `gate` | one pool on one node: its counts, its limits and its queue |
//! | `lease` | the node's share of a pool, and the times of its reports |
//! | `arbiter`, `shares` | the division of each pool among the nodes |
//! | `learning` | the limit of `capacity: {}` |
//! | `pool`, `places` | the gates of a node behind locks, for all workers |
//! | `seats` | the node's one budget for waiting requests |
//! | `watch` | notices that a service without a capacity is overloaded |
//!
//! Only `pool` and `places` read a clock, and nothing here does I/O. The tests therefore run whole clusters in a
//! seeded simulation.

mod arbiter;
mod departures;
mod gate;
mod learning;
mod lease;
mod places;
mod pool;
mod queue;
mod seats;
mod shares;
#[cfg(test)]
mod simulation;
mod watch;

pub use self::arbiter::{Arbiter, Holder};
pub use self::gate::{Applicant, Lane, Obstacle, Settings, Usage};
pub use self::lease::Limit;
pub use self::places::{Places, REPORTS_MAX, send_interval};
pub use self::pool::{EndpointCounts, Entered, Full, Place, Pool, Waiter, Waiting};
pub use self::seats::Group;
pub use self::watch::{CallerName, Pressure, Setback, Watch};

/// The map for keys that are already hashes, or that no client chooses.
type Map<K, V> = std::collections::HashMap<K, V, Hashing>;

#[cfg(not(test))]
type Hashing = foldhash::fast::RandomState;
/// A seed repeats a simulation only if the maps have the same order.
#[cfg(test)]
type Hashing = foldhash::fast::FixedState;
