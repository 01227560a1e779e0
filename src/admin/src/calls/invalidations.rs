//! The calls that invalidate something on all nodes.

use raftgate_api as api;
use raftgate_api::openapi::Right;
use raftgate_model::Kind;

use super::entry::{Entry, Group};
use super::parameters::{NAME, WAIT};
use crate::handlers::invalidations;

pub(super) fn entries() -> Vec<Entry> {
    let group = Group {
        tag: Kind::Policy.plural(),
        right: Right::Write,
    };
    let routes = Group {
        tag: Kind::Route.plural(),
        ..group
    };
    vec![
        group
            .post(
                "/v1/logouts",
                invalidations::log_out,
                "logOut",
                "End a user's sessions on all nodes",
            )
            .accepts(&[WAIT])
            .body::<api::Logout>()
            .returns::<api::Invalidation>(200, "The logout is committed.")
            .fails(&[404, 504]),
        routes
            .post(
                "/v1/purges",
                invalidations::purge,
                "purgeCache",
                "Remove a route's cached responses on all nodes",
            )
            .accepts(&[WAIT])
            .body::<api::Purge>()
            .returns::<api::Invalidation>(200, "The purge is committed.")
            .fails(&[404, 409, 504]),
        routes
            .post(
                "/v1/dismissals",
                crate::impact::dismissals::post,
                "dismissRevision",
                "Stop reporting the intended effect of a revision on requests",
            )
            .body::<api::Dismissal>()
            .returns::<api::Dismissal>(200, "The dismissal is committed.")
            .fails(&[404, 409, 504]),
        routes
            .needing(Right::Read)
            .get(
                "/v1/routes/{name}/cache",
                invalidations::cache_use,
                "getCacheUse",
                "Count a route's hits and misses on all nodes",
            )
            .accepts(&[NAME])
            .returns::<api::CacheUse>(200, "The counts.")
            .fails(&[404]),
    ]
}
