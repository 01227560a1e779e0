//! Every call of the admin API.

use http::Method;
use raftgate_api::openapi::{Body, Right};
use raftgate_api::{self as api, WriteResult};
use raftgate_model::Kind;

use super::entry::Entry;
use super::entry::Group;
use super::entry::JSON;
use super::parameters::*;
use super::{access, certificates, invalidations, openapi_document, overview, schema_document};
use crate::handlers::{
    backup, config_document, config_upload, endpoints, explain, health, members, metrics, reads,
    registration, registries, resources, revisions, rollback, transaction, watch,
};

const YAML: &str = "application/yaml";
const TEXT: &str = "text/plain";
const WRITTEN: &str = "The write was applied, changed nothing, or was a dry run.";
const CURRENT: &str = "The client's copy is current.";

pub(super) fn entries() -> Vec<Entry> {
    let mut entries: Vec<Entry> = Kind::ALL.into_iter().flat_map(of_kind).collect();
    for calls in [
        configuration,
        history,
        of_endpoints,
        certificates::entries,
        super::drains::entries,
        invalidations::entries,
        super::advice::entries,
        super::usage::entries,
        super::upkeep::entries,
        super::trials::entries,
        overview::entries,
        super::callers::entries,
        access::entries,
        cluster,
        node,
        public,
    ] {
        entries.extend(calls());
    }
    entries
}

/// Returns a group whose calls read, unless they state another right.
fn group(tag: &'static str) -> Group {
    Group {
        tag,
        right: Right::Read,
    }
}

fn of_kind(kind: Kind) -> [Entry; 4] {
    let group = group(kind.plural());
    let all = format!("/v1/{}", kind.plural());
    let one = format!("{all}/{{name}}");
    // The plural is lowercase, so its capitals are copied from the singular.
    let letters = kind.as_str().chars().zip(kind.plural().chars());
    let shared = letters
        .take_while(|(one, many)| one.eq_ignore_ascii_case(many))
        .count();
    let plural = format!("{}{}", &kind.as_str()[..shared], &kind.plural()[shared..]);
    let mut fields = kind.info().spec().fields();
    let has_hostnames = fields.any(|field| field.name == "hostnames");
    let entries = [
        group
            .get(
                &all,
                reads::list,
                &format!("list{plural}"),
                &format!("List {plural} by name"),
            )
            .accepts(&[LIMIT, CONTINUE, PREFIX, CONSISTENCY])
            .accepts(has_hostnames.then_some(HOSTNAME).as_slice())
            .status(200, "One page of resources.")
            .content(JSON, Body::List(kind)),
        group
            .get(
                &one,
                resources::get,
                &format!("get{kind}"),
                &format!("Read one {kind}"),
            )
            .accepts(&[NAME, CONSISTENCY, IF_CHANGED])
            .status(200, "The resource. In YAML, it has no revisions.")
            .content(JSON, Body::Resource(kind))
            // With `Body::Text`, generated clients would type the response as an object or a string.
            .content(YAML, Body::Resource(kind))
            .header(ETAG)
            .status(304, CURRENT)
            .header(ETAG)
            .fails(&[404, 422]),
        group
            .needing(Right::Write)
            .call(
                Method::PUT,
                &one,
                resources::put,
                &format!("put{kind}"),
                &format!("Create or replace one {kind}"),
            )
            .accepts(&[NAME, IF_RESOURCE_MATCHES, IF_ABSENT])
            .accepts((kind == Kind::Consumer).then_some(REVOKE).as_slice())
            .writes()
            .may_try(kind.can_be_tried())
            .body_as(JSON, Body::Spec(kind))
            .body_as(YAML, Body::Spec(kind))
            .returns::<WriteResult>(200, WRITTEN)
            .header(ETAG)
            .returns::<WriteResult>(201, "The resource was created.")
            .header(ETAG),
        group
            .needing(Right::Write)
            .call(
                Method::DELETE,
                &one,
                resources::delete,
                &format!("delete{kind}"),
                &format!("Delete one {kind}"),
            )
            .accepts(&[NAME, IF_RESOURCE_MATCHES])
            .writes()
            .may_try(kind.can_be_tried())
            .returns::<WriteResult>(200, WRITTEN)
            .fails(&[404]),
    ];
    entries.map(|entry| entry.of_kind(kind))
}

fn configuration() -> Vec<Entry> {
    let group = group("configuration");
    vec![
        group
            .needing(Right::Write)
            .post(
                "/v1/transactions",
                transaction::post,
                "commitTransaction",
                "Apply several operations atomically",
            )
            .accepts(&[REVOKE])
            .writes()
            .may_try(true)
            .body::<api::Transaction>()
            .returns::<WriteResult>(200, WRITTEN)
            .fails(&[404]),
        group
            .get(
                "/v1/config",
                config_document::get,
                "getConfig",
                "Read all resources",
            )
            .accepts(&[CONSISTENCY, IF_CHANGED])
            .accepts(&SELECTION)
            .returns::<api::Config>(
                200,
                "All resources. In YAML, each item is a separate document.",
            )
            .content(YAML, Body::Text)
            .header(ETAG)
            .status(304, CURRENT)
            .header(ETAG),
        group
            .needing(Right::Write)
            .call(
                Method::PUT,
                "/v1/config",
                config_upload::put,
                "putConfig",
                "Apply any number of resources in one revision",
            )
            .writes()
            .may_try(true)
            .accepts(&[PRUNE, IF_CONFIG_MATCHES])
            .accepts(&SELECTION)
            .body::<api::Config>()
            .body_as(YAML, Body::of::<api::Config>())
            .returns::<WriteResult>(200, WRITTEN),
        group
            .needing(Right::Administer)
            .get("/v1/backup", backup::get, "getBackup", "Download a backup")
            .accepts(&[CONSISTENCY])
            .status(200, "A file for `raftgate restore`.")
            .content("application/octet-stream", Body::Binary)
            .header(FILE_NAME),
    ]
}

fn history() -> Vec<Entry> {
    let group = group("history");
    vec![
        group
            .get(
                "/v1/revisions",
                revisions::list,
                "listRevisions",
                "List revisions, newest first",
            )
            .accepts(&[LIMIT, CONTINUE, CONSISTENCY])
            .accepts(&HISTORY_FILTERS)
            .returns::<api::Page<api::RevisionSummary>>(200, "One page of revisions."),
        group
            .get(
                "/v1/revisions/{revision}",
                revisions::get,
                "getRevision",
                "Read the changes of a revision, or between two revisions",
            )
            .accepts(&[REVISIONS, CONSISTENCY])
            .returns::<api::RevisionOrDifference>(200, "The changes.")
            .fails(&[404, 410]),
        group
            .get(
                "/v1/revisions/{revision}/verdict",
                crate::judge::verdict::get,
                "getRevisionVerdict",
                "Judge a revision by the outcomes of its requests on all nodes",
            )
            .accepts(&[super::parameters::JUDGED_REVISION, CONSISTENCY])
            .returns::<api::RevisionVerdict>(200, "The verdict so far.")
            .fails(&[404]),
        group
            .get(
                "/v1/revisions/{revision}/live",
                revisions::live,
                "awaitRevision",
                "Wait until every member serves a revision",
            )
            .accepts(&[super::parameters::JUDGED_REVISION])
            .returns::<api::RevisionLive>(200, "The progress of the members.")
            .fails(&[404]),
        group
            .needing(Right::Write)
            .post(
                "/v1/rollback",
                rollback::post,
                "rollBack",
                "Restore resources of an earlier revision, or undo one revision",
            )
            .writes()
            .may_try(true)
            .accepts(&[IF_CONFIG_MATCHES])
            .body::<api::Rollback>()
            .returns::<WriteResult>(200, WRITTEN)
            .fails(&[404, 410]),
        group
            .get(
                "/v1/watch",
                watch::get,
                "watchRevisions",
                "Stream revisions as the node publishes them",
            )
            .accepts(&[SEEN_REVISION, KIND, LAST_EVENT_ID])
            .status(
                200,
                "An endless stream. Each non-empty JSON line, and the `data` of each server-sent \
                 event, is a `WatchEvent`.",
            )
            .content("text/event-stream", Body::Text)
            .content("application/x-ndjson", Body::of::<api::WatchEvent>())
            .fails(&[410]),
    ]
}

fn of_endpoints() -> Vec<Entry> {
    let group = group("endpoints");
    let one = "/v1/services/{service}/endpoints/{id}";
    vec![
        group
            .needing(Right::ListEndpoints)
            .get(
                "/v1/services/{service}/endpoints",
                endpoints::list,
                "listEndpoints",
                "List a service's endpoints as the node sees them",
            )
            .accepts(&[SERVICE, ONLY_LOCAL, NODES])
            .returns::<api::EndpointViews>(200, "The endpoints.")
            .fails(&[404]),
        group
            .needing(Right::Register)
            .call(
                Method::PUT,
                one,
                registration::put,
                "registerEndpoint",
                "Register an endpoint, or renew its registration",
            )
            .accepts(&[SERVICE, ENDPOINT_ID, WAIT_OR_DRAIN, GRACE, FORCE, WITHOUT])
            .body::<api::Registration>()
            .returns::<api::RegistrationResult>(200, "The registration was renewed or changed.")
            .returns::<api::RegistrationResult>(201, "The endpoint was registered.")
            .fails(&[404, 504]),
        group
            .needing(Right::Register)
            .call(
                Method::DELETE,
                one,
                registration::delete,
                "deregisterEndpoint",
                "Remove a registration",
            )
            .accepts(&[SERVICE, ENDPOINT_ID, WAIT_OR_DRAIN, GRACE, FORCE, WITHOUT])
            .returns::<api::RegistrationResult>(200, "The registration no longer exists.")
            .fails(&[404, 504]),
        group
            .get(
                "/v1/registries",
                registries::list,
                "listRegistries",
                "List the service registries as the leader sees them",
            )
            .accepts(&[ONLY_LOCAL])
            .returns::<api::Registries>(200, "The registries."),
    ]
}

fn cluster() -> Vec<Entry> {
    let group = group("cluster");
    let member = "/v1/cluster/members/{id}";
    vec![
        group
            .get(
                "/v1/cluster",
                members::cluster,
                "getCluster",
                "Read the members, the leader and the digests",
            )
            .accepts(&[ONLY_LOCAL])
            .returns::<api::ClusterStatus>(200, "The cluster as the node sees it."),
        group
            .needing(Right::Administer)
            .post(
                "/v1/cluster/members",
                members::add,
                "addMember",
                "Add a learner",
            )
            .body::<api::AddMember>()
            .returns::<api::Membership>(201, "The node is a member.")
            .fails(&[404, 504]),
        group
            .needing(Right::Administer)
            .call(
                Method::PATCH,
                member,
                members::patch,
                "changeMember",
                "Promote or demote a member",
            )
            .accepts(&[MEMBER_ID])
            .body::<api::ChangeMember>()
            .returns::<api::Membership>(200, "The member has the role.")
            .fails(&[404, 504]),
        group
            .needing(Right::Administer)
            .call(
                Method::PUT,
                "/v1/cluster/members/{id}/address",
                members::put_address,
                "moveMember",
                "Change the peer address of a member",
            )
            .accepts(&[MEMBER_ID])
            .body::<api::MoveMember>()
            .returns::<api::Membership>(200, "The member has the address.")
            .fails(&[404, 504]),
        group
            .needing(Right::Administer)
            .call(
                Method::DELETE,
                member,
                members::remove,
                "removeMember",
                "Remove a member permanently",
            )
            .accepts(&[MEMBER_ID])
            .returns::<api::Membership>(200, "The member was removed.")
            .fails(&[404, 422, 504]),
        group
            .needing(Right::Administer)
            .post(
                "/v1/cluster/leader",
                members::lead,
                "transferLeadership",
                "Transfer leadership",
            )
            .body::<api::TransferLeadership>()
            .returns::<api::Membership>(200, "The member is the leader.")
            .fails(&[404, 504]),
        group
            .needing(Right::Administer)
            .post(
                "/v1/cluster/feature-level",
                members::raise_feature_level,
                "raiseFeatureLevel",
                "Raise the feature level, which cannot be undone",
            )
            .body::<api::RaiseFeatureLevel>()
            .returns::<api::FeatureLevel>(200, "The level was raised.")
            .fails(&[504]),
        #[cfg(feature = "next-format")]
        group
            .needing(Right::Administer)
            .call(
                Method::PUT,
                "/v1/note",
                members::put_note,
                "putNote",
                "Set the note",
            )
            .body::<api::JsonObject>()
            .returns::<api::Membership>(200, "The note was set.")
            .fails(&[504]),
    ]
}

fn node() -> Vec<Entry> {
    let group = group("node");
    vec![
        group
            .post(
                "/v1/explain",
                explain::post,
                "explainRequest",
                "Explain how the node routes a request",
            )
            .body::<api::ExplainRequest>()
            .returns::<api::Explanation>(200, "The explanation.")
            .fails(&[404, 410]),
        group
            .get(
                "/v1/table",
                reads::table,
                "getTable",
                "Describe the node's routing table",
            )
            .accepts(&[ONLY_LOCAL])
            .returns::<api::Table>(200, "The table."),
        group
            .get(
                "/v1/table/publications",
                reads::publications,
                "listPublications",
                "List when the node published recent revisions",
            )
            .accepts(&[FIRST_REVISION, PUBLICATIONS_LIMIT])
            .returns::<api::Publications>(200, "The publications."),
        group
            .needing(Right::Metrics)
            .get(
                "/metrics",
                metrics::get,
                "getMetrics",
                "Read the node's metrics",
            )
            .status(200, "The metrics in the Prometheus text format.")
            .content(TEXT, Body::Text),
    ]
}

fn public() -> Vec<Entry> {
    let probes = Group {
        tag: "health",
        right: Right::Public,
    };
    let documents = Group {
        tag: "descriptions",
        right: Right::Public,
    };
    vec![
        probes
            .get(
                "/livez",
                health::livez,
                "getLiveness",
                "Check that the process responds",
            )
            .status(200, "The process responds.")
            .content(TEXT, Body::Text),
        probes
            .get(
                "/readyz",
                health::readyz,
                "getReadiness",
                "Check that the proxy is ready",
            )
            .returns::<api::Readiness>(200, "The proxy is ready.")
            .returns::<api::Readiness>(503, "The proxy is not ready."),
        probes
            .get(
                "/readyz/voter",
                health::readyz_voter,
                "getVoterReadiness",
                "Check that the proxy is ready, and that a started voter has caught up",
            )
            .returns::<api::Readiness>(200, "The voter is ready.")
            .returns::<api::Readiness>(503, "The voter is not ready."),
        probes
            .get(
                "/readyz/control",
                health::readyz_control,
                "getControlReadiness",
                "Check that the node can serve reads and writes",
            )
            .returns::<api::Readiness>(200, "The control plane is ready.")
            .returns::<api::Readiness>(503, "The control plane is not ready."),
        documents
            .get(
                "/openapi.json",
                openapi_document,
                "getOpenApiDocument",
                "Read this document",
            )
            .returns::<api::JsonObject>(200, "An OpenAPI 3.1 document."),
        documents
            .get(
                "/schema.json",
                schema_document,
                "getFileSchema",
                "Read the schema of the files for `raftgate apply`",
            )
            .returns::<api::JsonObject>(200, "A JSON Schema (draft 2020-12)."),
    ]
}
