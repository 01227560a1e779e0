//! Predicts what a change of the table does to recent requests.
//!
//! ```text
//! request -> Shape (masked) -> Shapes (bounded) -> Comparison of two tables -> Assessment
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `shape` | describes a request without its address, body, credentials and long identifiers |
//! | `observation` | describes the cohort, the dependencies and the outcome of a request, for the judge |
//! | `store` | keeps a weighted sample of the shapes, and a list of the rare ones |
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
mod observation;
mod shape;
mod store;
#[cfg(test)]
pub(crate) mod tests;

pub use self::assessment::{Assessment, HARM_SHARE_MIN, Line, REQUESTS_MIN};
pub use self::comparison::Comparison;
pub use self::effect::Effect;
pub use self::observation::{Cohort, Observation, Way};
pub use self::shape::{ResponseOrigin, RouteId, Shape, Transport};
pub use self::store::{Amount, Draw, Sample, Samples, Shapes};
