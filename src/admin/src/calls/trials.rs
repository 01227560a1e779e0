//! The calls that manage trials, and the parameters that start one.

use http::Method;

use super::parameters::{CONSISTENCY, TRIAL_ID, query};
use super::{Entry, Group};
use crate::api;
use crate::api::openapi::{Parameter, Right, Values};
use crate::trials::calls;

/// The parameters of a write that becomes a trial.
pub(super) const SETTINGS: [Parameter; 5] = [
    query(
        "trial",
        Values::Text,
        "Tries the change on a share of the requests for this long, from `10s` to `1h`.",
    ),
    query(
        "expect",
        Values::Text,
        "The comma-separated statuses that the trial is meant to cause, such as `404:20%,5xx`.",
    ),
    query(
        "tolerance",
        Values::Text,
        "The share of its requests by which the trial may be worse. The default is `0.5%`.",
    ),
    query(
        "slowAfter",
        Values::Text,
        "The time after which the trial counts a response as slow. The default is `1s`.",
    ),
    query(
        "ifQuiet",
        Values::Choice(&["abort", "promote"]),
        "The end of a trial that has too few requests. The default is `abort`.",
    ),
];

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
            .call(
                Method::GET,
                "/v1/trials",
                calls::list,
                "listTrials",
                "List the running and recent trials",
            )
            .accepts(&[STATE, CONSISTENCY])
            .returns::<api::Trials>(200, "The trials."),
        group
            .call(
                Method::GET,
                "/v1/trials/{id}",
                calls::get,
                "getTrial",
                "Read the figures or the verdict of a trial",
            )
            .accepts(&[TRIAL_ID, CONSISTENCY])
            .returns::<api::Trial>(200, "The trial.")
            .fails(&[404]),
        writes
            .call(
                Method::POST,
                "/v1/trials/{id}/promote",
                calls::promote,
                "promoteTrial",
                "Make a trial a revision now",
            )
            .accepts(&[TRIAL_ID])
            .returns::<api::Trial>(200, "The trial is promoted.")
            .fails(&[404, 504]),
        writes
            .call(
                Method::POST,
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
