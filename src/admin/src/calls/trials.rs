//! The calls that manage trials, and the parameters that start one.

use raftgate_api as api;
use raftgate_api::openapi::{Parameter, Right, Values};

use super::entry::{Entry, Group};
use super::parameters::{CONSISTENCY, TRIAL_ID, query};
use crate::trials::calls;

const STATE: Parameter = query(
    "state",
    Values::Choice(&["any", "running"]),
    "With `running`, omits the trials that have ended.",
);

pub(super) fn entries() -> Vec<Entry> {
    let group = Group {
        tag: "trials",
        right: Right::Read,
    };
    let writes = group.needing(Right::Write);
    vec![
        group
            .get(
                "/v1/trials",
                calls::list,
                "listTrials",
                "List the running and recent trials",
            )
            .accepts(&[STATE, CONSISTENCY])
            .returns::<api::Trials>(200, "The trials."),
        group
            .get(
                "/v1/trials/{id}",
                calls::get,
                "getTrial",
                "Read the figures or the verdict of a trial",
            )
            .accepts(&[TRIAL_ID, CONSISTENCY])
            .returns::<api::Trial>(200, "The trial.")
            .fails(&[404]),
        writes
            .post(
                "/v1/trials/{id}/promote",
                calls::promote,
                "promoteTrial",
                "Make a trial a revision now",
            )
            .accepts(&[TRIAL_ID])
            .returns::<api::Trial>(200, "The trial is promoted.")
            .fails(&[404, 504]),
        writes
            .post(
                "/v1/trials/{id}/abort",
                calls::abort,
                "abortTrial",
                "End a trial without a change",
            )
            .accepts(&[TRIAL_ID])
            .returns::<api::Trial>(200, "The trial is aborted.")
            .fails(&[404, 504]),
    ]
}
