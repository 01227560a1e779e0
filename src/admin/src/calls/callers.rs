//! The calls that show callers and block them.

use raftgate_api as api;
use raftgate_api::openapi::{Parameter, Right, Values};
use raftgate_model::Kind;
use raftgate_observe::callers::REPORTED_MAX;

use super::entry::{Entry, Group};
use super::overview::{NODE, REQUEST_FILTERS, ROUTE_FILTERS};
use super::parameters::{NAME, WAIT, query};
use crate::handlers::blocks::{self, BLOCKS_MAX};
use crate::handlers::overview::callers;
use crate::protocol::query::PAGE_ITEMS_MAX;

const CALLERS: [Parameter; 4] = [
    query(
        "by",
        Values::Choice(&["address", "consumer"]),
        "The kind of callers. The default is `address`.",
    ),
    NODE,
    query(
        "top",
        Values::UpTo(REPORTED_MAX),
        "The maximum number of callers. The default is 20.",
    ),
    query(
        "order",
        Values::Choice(&["load", "errors"]),
        "Puts first the callers with the largest share of the requests, the backends' time or the open requests, or \
         those with the most refused and failed requests.",
    ),
];
const OPEN_LIMIT: Parameter = query(
    "limit",
    Values::UpTo(PAGE_ITEMS_MAX),
    "The maximum number of requests. The default is 40.",
);
const BLOCKS_LIMIT: Parameter = query(
    "limit",
    Values::UpTo(BLOCKS_MAX),
    "The maximum number of blocks. The default is 100.",
);

pub(super) fn entries() -> Vec<Entry> {
    let group = Group {
        tag: "callers",
        right: Right::Write,
    };
    let policies = Group {
        tag: Kind::Policy.plural(),
        right: Right::Read,
    };
    let [_id, consumer, client, host, _status, min_duration] = REQUEST_FILTERS;
    vec![
        group
            .get(
                "/v1/callers",
                callers::list,
                "listCallers",
                "List the largest callers of all members",
            )
            .accepts(&ROUTE_FILTERS)
            .accepts(&CALLERS)
            .returns::<api::Callers>(200, "The callers.")
            .fails(&[404]),
        group
            .get(
                "/v1/open-requests",
                callers::open,
                "listOpenRequests",
                "List the requests in progress on all members",
            )
            .accepts(&ROUTE_FILTERS)
            .accepts(&[consumer, client, host, min_duration, OPEN_LIMIT])
            .returns::<api::OpenRequests>(200, "The oldest requests."),
        group
            .get(
                "/v1/blocks",
                blocks::list,
                "listBlocks",
                "List the blocks with their hits on all members",
            )
            .accepts(&[BLOCKS_LIMIT])
            .returns::<api::Blocks>(200, "The blocks."),
        group
            .post(
                "/v1/blocks",
                blocks::block,
                "blockCallers",
                "Block addresses or consumers for some time",
            )
            .accepts(&[WAIT])
            .body::<api::BlockRequest>()
            .returns::<api::Invalidation>(200, "The blocks are committed.")
            .fails(&[404, 504]),
        group
            .post(
                "/v1/unblocks",
                blocks::unblock,
                "unblockCallers",
                "End the blocks of addresses or consumers",
            )
            .accepts(&[WAIT])
            .body::<api::UnblockRequest>()
            .returns::<api::Invalidation>(200, "The end of the blocks is committed.")
            .fails(&[404, 504]),
        policies
            .get(
                "/v1/policies/{name}/report",
                callers::of_policy,
                "getPolicyReport",
                "Count the requests that a policy would have refused without `reportOnly`",
            )
            .accepts(&[NAME])
            .returns::<api::PolicyReport>(200, "The counts of all members.")
            .fails(&[404]),
    ]
}
