//! Says what a change would do to real traffic, and notices when one has done harm.
//!
//! | module | purpose |
//! |---|---|
//! | `prediction` | compares a dry run's table with the present one, on the shapes of all members |
//! | `aftermath` | compares each new table with its predecessor, on this node's own shapes |
//! | `problems` | merges the members' findings for `status` |
//! | `dismissals` | stores that an effect is intended |
//! | `wording` | describes an effect, without the names that a client may not see |

pub(crate) mod aftermath;
pub(crate) mod dismissals;
pub(crate) mod guards;
pub(crate) mod prediction;
pub(crate) mod problems;
mod wording;
