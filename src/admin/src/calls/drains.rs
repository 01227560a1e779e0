//! The calls that probe, drain and mark endpoints.

use http::Method;
use raftgate_api as api;
use raftgate_api::openapi::{Parameter, Right, Values};

use super::entry::{Entry, Group};
use super::parameters::{CHECK, FORCE, GRACE, SERVICE, WITHOUT, path, query};
use crate::drains::{drain, marks, ready, running};

const TARGET: Parameter = path(
    "target",
    Values::Text,
    "An endpoint's address, `all`, or `deploy` for a deploy's lock.",
);
const OWNER: Parameter = query(
    "owner",
    Values::Text,
    "Ends the mark only if it has this owner.",
);
const DRAIN: Parameter = query(
    "drain",
    Values::Flag,
    "Also has the cluster drain the marked endpoints, with the default `grace`.",
);

pub(super) fn entries() -> Vec<Entry> {
    let group = Group {
        tag: "endpoints",
        right: Right::Write,
    };
    let mark = "/v1/services/{service}/marks/{target}";
    vec![
        group
            .post(
                "/v1/services/{service}/probes",
                ready::post,
                "probeEndpoints",
                "Probe endpoints once from every node",
            )
            .accepts(&[SERVICE, CHECK, WITHOUT])
            .body::<api::ProbeRequest>()
            .returns::<api::ProbeResults>(200, "The results.")
            .fails(&[404]),
        group
            .needing(Right::Register)
            .post(
                "/v1/drains",
                drain::post,
                "drainEndpoints",
                "Drain endpoints that are out of use",
            )
            .accepts(&[GRACE, FORCE, WITHOUT])
            .body::<api::DrainRequest>()
            .returns::<api::Drain>(
                200,
                "The current state. The cluster continues the drain. Repeat the call to wait until it is `drained`.",
            )
            .fails(&[404]),
        group
            .needing(Right::Read)
            .get(
                "/v1/services/{service}/drains",
                running::list,
                "listDrains",
                "Show the endpoints that are marked or being drained",
            )
            .accepts(&[SERVICE])
            .returns::<api::ServiceDrains>(200, "The current states.")
            .fails(&[404]),
        group
            .call(
                Method::PUT,
                mark,
                running::mark,
                "putMark",
                "Take endpoints out of use for some time",
            )
            .accepts(&[SERVICE, TARGET, DRAIN])
            .body::<api::MarkRequest>()
            .returns::<api::Marks>(200, "The mark is committed.")
            .fails(&[404, 504]),
        group
            .call(
                Method::DELETE,
                mark,
                marks::delete,
                "deleteMark",
                "Use marked endpoints again",
            )
            .accepts(&[SERVICE, TARGET, OWNER])
            .returns::<api::Marks>(200, "The mark has ended, or did not exist.")
            .fails(&[404, 504]),
    ]
}
