//! Starts, shows and ends trials for clients. [`raftgate_controllers::trials`] runs them.
//!
//! | module | purpose |
//! |---|---|
//! | `start` | checks a write, and stores it as a trial |
//! | `calls` | the calls under `/v1/trials` |
//! | `promotion` | checks and proposes a promotion as a write of the trial's author |
//! | `reverted` | aborts the trials that another write takes back |

pub(crate) mod calls;
mod promotion;
pub(crate) mod reverted;
pub(crate) mod start;
