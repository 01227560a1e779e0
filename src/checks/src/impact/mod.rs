//! Predicts what a change of the table does to the [samples](raftgate_table::samples) of recent requests.
//!
//! ```text
//! Shapes -> Comparison of two tables -> Assessment
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `lookup` | finds a shape's rule, or the reason why that depends on data that was not kept |
//! | `forecast` | gets a shape's decisions, and the verdicts of guards that need no personal data |
//! | `effect`, `comparison` | say how two tables treat one shape differently |
//! | `assessment` | sums the effects on all shapes |
//!
//! No script runs, and no credential is checked. The health of backends is not predicted.

mod assessment;
mod comparison;
mod effect;
mod forecast;
mod lookup;
#[cfg(test)]
pub(crate) mod tests;

pub use self::assessment::{Assessment, HARM_SHARE_MIN, Line, REQUESTS_MIN};
pub use self::comparison::Comparison;
pub use self::effect::Effect;
pub(crate) use self::lookup::route_of;
