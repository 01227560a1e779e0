//! The calls for the usage of quotas.

use raftgate_api as api;
use raftgate_api::openapi::{Parameter, Right, Values};

use super::entry::{Entry, Group};
use super::parameters::{CONSISTENCY, query};
use crate::handlers::usage;

const FILTERS: [Parameter; 4] = [
    query(
        "caller",
        Values::Text,
        "The only consumer, or value of a claim.",
    ),
    query("policy", Values::Text, "The only policy."),
    query(
        "after",
        Values::Text,
        "The value of `next` in the previous page.",
    ),
    CONSISTENCY,
];

pub(super) fn entries() -> Vec<Entry> {
    let group = Group {
        tag: "usage",
        right: Right::Read,
    };
    vec![
        group
            .get(
                "/v1/usage",
                usage::list,
                "listUsage",
                "List the usage of quotas",
            )
            .accepts(&FILTERS)
            .returns::<api::UsagePage>(200, "The last 13 periods of up to 1,000 callers."),
        group
            .needing(Right::Write)
            .post(
                "/v1/usage/resets",
                usage::reset,
                "resetUsage",
                "Reset the usage of quotas",
            )
            .body::<api::UsageReset>()
            .returns::<api::UsageResetResult>(200, "The reset is committed.")
            .fails(&[409, 504]),
    ]
}
