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
//! | `evidence` | the counts that members exchange |
//! | `suspect` | says what a revision can cause, and what its undo would open |
//! | `harm` | compares the counts, and names the revision |
//! | `dismissals` | the effects that a person has accepted |

mod changes;
pub mod dismissals;
pub mod evidence;
pub mod harm;
pub mod suspect;
mod track;
pub mod watch;
