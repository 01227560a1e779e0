//! The calls that review a configuration.

use raftgate_api as api;
use raftgate_api::openapi::Right;

use super::entry::{Entry, Group};
use super::parameters::NAME;
use crate::handlers::advice as calls;

pub(super) fn entries() -> Vec<Entry> {
    let group = Group {
        tag: "advice",
        right: Right::Read,
    };
    vec![
        group
            .get(
                "/v1/advice",
                calls::list,
                "listAdvice",
                "List the settings that are probably unintended",
            )
            .returns::<api::AllAdvice>(200, "The advice."),
        group
            .get(
                "/v1/exposure",
                calls::exposure,
                "getExposure",
                "List the rules that need no credential",
            )
            .returns::<api::Exposure>(200, "The rules."),
        group
            .get(
                "/v1/probes",
                calls::probes,
                "getProbes",
                "List an example request for each rule",
            )
            .returns::<api::Probes>(200, "The requests."),
        group
            .get(
                "/v1/services/{name}/users",
                calls::users,
                "getServiceUsers",
                "Name the first resources that use a service",
            )
            .accepts(&[NAME])
            .returns::<api::Users>(200, "The resources."),
        group
            .needing(Right::Write)
            .post(
                "/v1/advice/dismissals",
                calls::dismiss,
                "dismissAdvice",
                "Stop giving one rule's advice about a resource",
            )
            .body::<api::AdviceDismissal>()
            .returns::<api::AdviceDismissal>(200, "The dismissal is committed.")
            .fails(&[404, 409, 504]),
    ]
}
