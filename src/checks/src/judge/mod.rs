//! Judges each revision by what happens to its requests, with the time before it as the control group.
//!
//! ```text
//! observations -> Watch (each node) -> Evidence (summed) -> Harm -> notice, verdict, event
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `changes` | finds the recent revisions that a request depends on |
//! | `track`, `watch` | keep the outcomes of one cohort, and of all cohorts of a node |
//! | `handling` | compares the rules and endpoints of a cohort's requests |
//! | `evidence` | the counts that members exchange |
//! | `suspect` | says what a revision can cause, and what its undo would open |
//! | `harm` | compares the counts, and names the revision |
//! | `norm` | finds the symptoms of an outcome, by comparing it with a control group |
//! | `trials` | decides whether a trial is worse than its own control group |
//! | `endpoints` | counts the outcomes at each endpoint, by which a restart is judged |
//! | `chance` | the statistical test |
//! | `outcomes` | lists all affected requests, whatever their cause |
//! | `dismissals` | the effects that a person has accepted |

mod chance;
mod changes;
pub mod dismissals;
mod endpoints;
pub mod evidence;
mod handling;
pub mod harm;
mod norm;
pub mod outcomes;
pub mod suspect;
mod track;
pub mod trials;
pub mod watch;

pub use self::track::SERIES;
