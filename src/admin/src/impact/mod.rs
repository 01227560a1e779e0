//! Says what a change would do to real traffic.
//!
//! | module | purpose |
//! |---|---|
//! | `prediction` | compares a dry run's table with the present one, on the shapes of all members |
//! | `guards` | reports holes and lost guards |
//! | `dismissals` | stores that an effect is intended |
//! | `wording` | describes an effect, without the names that a client may not see |

pub(crate) mod dismissals;
pub(crate) mod guards;
pub(crate) mod openings;
pub(crate) mod prediction;
pub(crate) mod wording;
