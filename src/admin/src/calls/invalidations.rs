//! The calls that invalidate something on all nodes.

use http::Method;

use super::parameters::WAIT;
use super::{Entry, Group};
use crate::api;
use crate::api::openapi::Right;
use crate::handlers::invalidations;
use crate::model::Kind;

pub(super) fn entries() -> Vec<Entry> {
    let group = Group {
        tag: Kind::Policy.plural(),
        right: Right::Write,
    };
    vec![
        group
            .call(
                Method::POST,
                "/v1/logouts",
                invalidations::log_out,
                "logOut",
                "End a user's sessions on all nodes",
            )
            .accepts(&[WAIT])
            .body::<api::Logout>()
            .returns::<api::Invalidation>(200, "The logout is committed.")
            .fails(&[404, 504]),
    ]
}
