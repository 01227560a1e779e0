//! Keeps samples of a node's recent requests, from which `checks` predicts and judges the effect of a change.
//!
//! | module | purpose |
//! |---|---|
//! | `shape` | describes a request without its address, body, credentials and long identifiers |
//! | `observation` | describes the cohort, the dependencies and the outcome of a request, for the judge |
//! | `store` | keeps a weighted sample of the shapes, and a list of the rare ones |

mod observation;
mod shape;
mod store;

pub use self::observation::{Cohort, Observation, Way};
pub use self::shape::{Met, ResponseOrigin, RouteId, Shape, Transport, conditions, masked};
pub use self::store::{Amount, Draw, Sample, Samples, Shapes};
