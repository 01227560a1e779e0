//! The calls that the console, `status`, `top` and `tail` add to the API.

use raftgate_api as api;
use raftgate_api::openapi::{Body, Parameter, Right, Values};
use raftgate_model::Kind;
use raftgate_observe::{AuditEntry, Tailed};

use super::entry::{Entry, Group};
use super::parameters::{CONSISTENCY, CONTINUE, LIMIT, NAME, SELECTION, header, query};
use crate::handlers::overview::{audit, recent, requests, status, tail, traffic};
use crate::handlers::{route_path, search};
use crate::protocol::query::PAGE_ITEMS_MAX;

pub(super) const ROUTE_FILTERS: [Parameter; 2] = [
    query(
        "route",
        Values::Name,
        "Selects only the requests of the routes with this name.",
    ),
    query(
        "service",
        Values::Name,
        "Selects only the requests to this service.",
    ),
];
pub(super) const NODE: Parameter = query(
    "node",
    Values::AtLeast(1),
    "Selects only the requests of this member.",
);
const TRAFFIC: [Parameter; 4] = [
    NODE,
    query(
        "range",
        Values::Choice(&["5m", "1h", "24h"]),
        "The period, in slots of 10 seconds, 1 minute or 15 minutes. The default is `5m`.",
    ),
    query(
        "top",
        Values::UpTo(PAGE_ITEMS_MAX),
        "The maximum number of routes, and of services. The default is 10.",
    ),
    query(
        "order",
        Values::Choice(&["requests", "errors"]),
        "Puts the routes and services with the most requests, or the most 5xx responses, first.",
    ),
];
const KEPT: [Parameter; 2] = [
    query(
        "since",
        Values::Text,
        "The highest age, such as `10m`. The default and the maximum are `24h`.",
    ),
    query(
        "limit",
        Values::UpTo(PAGE_ITEMS_MAX),
        "The maximum number of requests. The default is 40.",
    ),
];

pub(super) const REQUEST_FILTERS: [Parameter; 6] = [
    query(
        "id",
        Values::Text,
        "Selects only the requests whose ID starts with this text.",
    ),
    query(
        "consumer",
        Values::Name,
        "Selects only the requests of this consumer.",
    ),
    query(
        "client",
        Values::Text,
        "Selects only the requests from this IP address or network.",
    ),
    query(
        "host",
        Values::Text,
        "Selects only the requests for this host.",
    ),
    query(
        "status",
        Values::Pattern("^[1-5]([0-9]{2}|xx)$"),
        "Selects only a status such as `404`, or a class such as `5xx`.",
    ),
    query(
        "minDuration",
        Values::Text,
        "Selects only the requests that took at least this long, such as `250ms`.",
    ),
];

const TAIL_LIMIT: Parameter = query(
    "limit",
    Values::AtLeast(1),
    "Ends the stream after this many requests.",
);
const SEARCH: [Parameter; 2] = [
    query(
        "q",
        Values::Text,
        "Selects the resources whose name or spec contains this text, in any letter case.",
    ),
    query(
        "uses",
        Values::Text,
        "Selects the resources that refer to this one, given as `KIND/NAME`.",
    ),
];
const UNBUFFERED: Parameter = header(
    "X-Accel-Buffering",
    Values::Choice(&["no"]),
    "Makes nginx pass on each line immediately.",
);

pub(super) fn entries() -> Vec<Entry> {
    let group = Group {
        tag: "overview",
        right: Right::Read,
    };
    let mut calls = vec![
        group
            .get(
                "/v1/status",
                status::get,
                "getStatus",
                "Read the members and problems of the whole cluster",
            )
            .returns::<api::Status>(200, "The status."),
        group
            .get(
                "/v1/traffic",
                traffic::get,
                "getTraffic",
                "Read the history of requests on all members",
            )
            .accepts(&ROUTE_FILTERS)
            .accepts(&TRAFFIC)
            .returns::<api::Traffic>(200, "The traffic.")
            .fails(&[404]),
        group
            .get(
                "/v1/errors",
                recent::errors,
                "getRecentErrors",
                "Read the recent 4xx and 5xx responses of all members",
            )
            .accepts(&ROUTE_FILTERS)
            .returns::<api::RecentErrors>(200, "The responses."),
        Group {
            tag: Kind::Consumer.plural(),
            ..group
        }
        .get(
            "/v1/consumers/{name}/use",
            recent::consumer_use,
            "getConsumerUse",
            "Count a consumer's requests on all members",
        )
        .accepts(&[NAME])
        .returns::<api::ConsumerUse>(200, "The counts.")
        .fails(&[404]),
        group
            .get(
                "/v1/ports",
                crate::handlers::overview::ports::get,
                "getPorts",
                "Read the state of the listeners on all members",
            )
            .returns::<api::Ports>(200, "The failures of each member."),
        group
            .needing(Right::Write)
            .get(
                "/v1/tail",
                tail::get,
                "tailRequests",
                "Stream the requests of all members",
            )
            .accepts(&ROUTE_FILTERS)
            .accepts(&REQUEST_FILTERS)
            .accepts(&[TAIL_LIMIT])
            .status(
                200,
                "A stream of up to 10 minutes. Each non-empty line is a `TailLine`.",
            )
            .content("application/x-ndjson", Body::of::<api::TailLine<Tailed>>())
            .header(UNBUFFERED),
        group
            .needing(Right::Write)
            .get(
                "/v1/requests",
                requests::list,
                "listRequests",
                "List the failed and slow requests of all members",
            )
            .accepts(&ROUTE_FILTERS)
            .accepts(&REQUEST_FILTERS)
            .accepts(&KEPT)
            .returns::<api::KeptRequests>(200, "The requests."),
        group
            .needing(Right::Administer)
            .get(
                "/v1/audit",
                audit::list,
                "listAuditLines",
                "List the latest audit lines of all members",
            )
            .accepts(&[LIMIT])
            .returns::<api::AuditLines<AuditEntry>>(200, "The lines."),
        group
            .get(
                "/v1/kinds",
                search::kinds,
                "listKinds",
                "List the kinds of resources",
            )
            .returns::<api::Kinds>(200, "The kinds."),
        group
            .get(
                "/v1/search",
                search::get,
                "searchResources",
                "Find resources by a text or by a reference",
            )
            .accepts(&SEARCH)
            .accepts(&SELECTION)
            .accepts(&[LIMIT, CONTINUE, CONSISTENCY])
            .returns::<api::Page<api::SearchHit>>(200, "The hits of up to 200 ms of searching."),
    ];
    calls.extend(Kind::routes().map(path_of));
    calls
}

fn path_of(kind: Kind) -> Entry {
    let group = Group {
        tag: kind.plural(),
        right: Right::Read,
    };
    group
        .get(
            &format!("/v1/{}/{{name}}/path", kind.plural()),
            route_path::get,
            &format!("get{kind}Path"),
            &format!("Read the listeners, rules, policies and services of one {kind}"),
        )
        .accepts(&[NAME])
        .returns::<api::RoutePath>(200, "The route as the node serves it.")
        .fails(&[404])
        .of_kind(kind)
}
