//! The calls that invalidate something on all nodes. They write status documents, which no rollback
//! reverts.

use std::collections::BTreeMap;

use axum::extract::Request;
use bytes::Bytes;
use http::Uri;
use itertools::Itertools as _;
use raftgate_admission::at;
use raftgate_api as api;
use raftgate_model::login::Logout;
use raftgate_model::path::{EscapedSlashes, escaped_for_clients, normalize};
use raftgate_model::purge::{Purge, Selector};
use raftgate_model::spec::FieldError;
use raftgate_model::trial::Running;
use raftgate_model::{
    CommandBody, Kind, Name, Operation, ResourceKey, State, StatusChanges, Stored as _, hostname,
};
use raftgate_observe::NOT_STORED;
use raftgate_table::trial::TrialTable;
use raftgate_table::{CompiledRule, Snapshot};
use serde_json::Value;

use crate::Shared;
use crate::protocol::call::{Admitted, Call};
use crate::protocol::consistency::{current_state, table_of};
use crate::protocol::fields::read;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, now, ok_at};
use crate::protocol::target::Segments;
use crate::queries;
use crate::write::failure::Shape;
use crate::write::proposal::{propose, result_of};
use crate::write::write_result::Served;

const URL_BYTES_MAX: usize = 2048;
const TAGS_MAX: usize = 100;

/// `POST /v1/logouts`
pub(crate) async fn log_out(Admitted(shared, call): Admitted, request: Request) -> Reply {
    call.principal
        .check_unscoped("end sessions, because teams share the policies with a login")?;
    let body: api::Logout = read(&shared, &call, request).await?;
    let subject = body.subject.as_deref().map(str::trim);
    if subject.is_some_and(str::is_empty) || subject.is_some() == body.all {
        return Err(Problem::invalid(vec![at(
            "/subject",
            "name one user, or set `all` instead",
        )]));
    }
    let state = current_state(&shared, &call).await?;
    let has_login = |name: &Name| {
        let policy = state.get(&ResourceKey::new(Kind::Policy, name.clone()));
        let spec = policy.and_then(|it| serde_json::from_slice::<Value>(&it.spec).ok());
        spec.is_some_and(|spec| spec["authentication"]["oidc"].is_object())
    };
    let policy = Name::new(&body.policy)
        .ok()
        .filter(has_login)
        .ok_or_else(|| {
            Problem::not_found(format!(
                "there is no Policy {:?} with `authentication.oidc`; see `raftgate get policies`",
                body.policy
            ))
        })?;
    call.trail.resource(Kind::Policy, policy.as_str());
    commit(
        &shared,
        &call,
        Logout::changes(state.status(), &policy, subject, now()),
        Vec::new(),
    )
    .await
}

/// `POST /v1/purges`
pub(crate) async fn purge(Admitted(shared, call): Admitted, request: Request) -> Reply {
    let body: api::Purge = read(&shared, &call, request).await?;
    call.principal.check_name(Kind::Route, &body.route)?;
    let selectors = selectors(&body).map_err(|error| Problem::invalid(vec![error]))?;
    let state = current_state(&shared, &call).await?;
    let table = table_of(&shared, &call, &state).await?;
    let running = Running::all(state.status()).map(|(_, running)| running.record);
    let running = Vec::from_iter(running);
    let tried = running.iter().filter_map(|it| state.trial_operations(it));
    let tried = Vec::from_iter(tried.flatten().map(Operation::key));
    let is_tried = |name: &str| {
        tried
            .iter()
            .any(|key| key.kind == Kind::Route && key.name.as_str() == name)
    };
    let exists = |name: &str| has_route(&table, name) || is_tried(name);
    if !exists(&body.route) {
        return Err(no_route(&body.route));
    }
    call.trail.resource(Kind::Route, &body.route);
    let first = selectors.first().unwrap_or(&Selector::All);
    // A trial may add the cache or the host.
    let warning = purge_warning(&shared, &table, &body.route, first);
    let has_no_effect =
        |tried: &TrialTable| purge_warning(&shared, &tried.table, &body.route, first).is_some();
    let warnings =
        Vec::from_iter(warning.filter(|_| table.trial_tables().iter().all(has_no_effect)));
    let changes = Purge::changes(state.status(), &body.route, selectors, exists);
    commit(&shared, &call, changes, warnings).await
}

/// Returns the changes that purge each route with a cache and one of the `services`.
pub(crate) fn purges_of_services(
    shared: &Shared,
    state: &State,
    services: &[&Name],
) -> BTreeMap<String, Option<Bytes>> {
    let table = shared.admin.live.load();
    let is_affected = |key: &&ResourceKey| {
        let mut backends = table
            .rules_of(key)
            .into_iter()
            .flatten()
            .flat_map(|rule| rule.rule.backend_refs.iter());
        backends.any(|backend| services.contains(&&backend.name))
            && purge_warning(shared, &table, key.name.as_str(), &Selector::All).is_none()
    };
    let routes = state
        .resources_after(Kind::Route, None)
        .map(|route| &route.key);
    routes
        .filter(is_affected)
        .flat_map(|key| {
            Purge::changes(
                state.status(),
                key.name.as_str(),
                vec![Selector::All],
                |_| true,
            )
        })
        .collect()
}

/// Returns the reason why a purge cannot match any response.
fn purge_warning(
    shared: &Shared,
    table: &Snapshot,
    route: &str,
    selector: &Selector,
) -> Option<String> {
    let rules = table.rules_of(&ResourceKey::new(Kind::Route, Name::in_effect(route).ok()?))?;
    let listeners = shared.admin.listeners();
    let has_cache = |rule: &CompiledRule| {
        let services = rule
            .rule
            .backend_refs
            .iter()
            .map(|it| table.service(&it.name).map(|it| &**it));
        let mut chains = services
            .cartesian_product(listeners.iter())
            .map(|(service, listener)| table.policy_chain(rule, listener.open.name(), service));
        chains.any(|chain| table.cache_of(&chain).is_some())
    };
    if !rules.iter().any(|it| has_cache(it)) {
        return Some(format!("no policy of route {route} has a cache"));
    }
    let (Selector::Url(Some(host), _) | Selector::Prefix(Some(host), _)) = selector else {
        return None;
    };
    let mut hosts = rules.first()?.hostnames().peekable();
    let is_served = hosts.peek().is_none() || hosts.any(|own| hostname::intersect(own, host));
    (!is_served).then(|| format!("route {route} does not serve the host {host}"))
}

/// `GET /v1/routes/{name}/cache`
pub(crate) async fn cache_use(
    Admitted(shared, call): Admitted,
    Segments(name): Segments<String>,
) -> Reply {
    call.principal.check_name(Kind::Route, &name)?;
    let table = shared.admin.live.load();
    if !has_route(&table, &name) {
        return Err(no_route(&name));
    }
    let reports = shared.members.all(&queries::Cache(name)).await;
    let mut body = api::CacheUse {
        missing: reports.missing,
        ..api::CacheUse::default()
    };
    for (result, count) in reports.received.into_iter().flat_map(|(_, counts)| counts) {
        match result.strip_prefix(NOT_STORED) {
            Some(reason) => *body.not_stored.entry(reason.to_owned()).or_default() += count,
            None => *body.requests.entry(result).or_default() += count,
        }
    }
    Ok(ok_at(table.revision, &body))
}

fn has_route(table: &Snapshot, name: &str) -> bool {
    Name::in_effect(name).is_ok_and(|name| {
        table
            .rules_of(&ResourceKey::new(Kind::Route, name))
            .is_some()
    })
}

fn no_route(name: &str) -> Problem {
    Problem::not_found(format!(
        "Route {name:?} does not exist; see `raftgate get routes`"
    ))
}

fn selectors(body: &api::Purge) -> Result<Vec<Selector>, FieldError> {
    let tag = |tag: &String, field: &str| match (1..=256).contains(&tag.len())
        && !tag.contains([',', ' ', '\t'])
    {
        true => Ok(Selector::Tag(tag.clone())),
        false => Err(at(
            field,
            "must be one tag of up to 256 bytes, without commas or spaces",
        )),
    };
    let one = match (&body.url, &body.prefix, &body.tag, &body.tags) {
        (None, None, None, None) => Ok(Selector::All),
        (Some(url), None, None, None) => {
            host_and_target(url, "/url").map(|(host, target)| Selector::Url(host, target))
        }
        (None, Some(url), None, None) => {
            host_and_target(url, "/prefix").map(|(host, target)| Selector::Prefix(host, target))
        }
        (None, None, Some(only), None) => tag(only, "/tag"),
        (None, None, None, Some(tags)) if (1..=TAGS_MAX).contains(&tags.len()) => {
            let tags = tags.iter().enumerate().unique_by(|it| it.1);
            return tags
                .map(|(index, it)| tag(it, &format!("/tags/{index}")))
                .collect();
        }
        (None, None, None, Some(_)) => {
            Err(at("/tags", format!("must have from 1 to {TAGS_MAX} tags")))
        }
        _ => Err(at("", "set only one of `url`, `prefix`, `tag` and `tags`")),
    };
    one.map(|it| vec![it])
}

/// Converts a URL or a path to the form in which the proxy sees it.
fn host_and_target(url: &str, field: &str) -> Result<(Option<String>, String), FieldError> {
    if url.len() > URL_BYTES_MAX {
        return Err(at(
            field,
            format!("must have at most {URL_BYTES_MAX} bytes; use a shorter `prefix`"),
        ));
    }
    if url.ends_with('*') {
        return Err(at(
            field,
            "`*` is not a wildcard; use `prefix`, and leave out the `*`",
        ));
    }
    let invalid = || {
        at(
            field,
            "must be a URL such as https://example.com/a?b, or a path that starts with /",
        )
    };
    let (host, rest) = match url.split_once("://").filter(|_| !url.starts_with('/')) {
        Some((_, rest)) => rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len())),
        None if url.starts_with('/') => ("", url),
        None => return Err(invalid()),
    };
    let host = hostname::to_ascii(host);
    let host = hostname::host_of(&host)
        .filter(|it| !it.is_empty())
        .map(|it| hostname::without_dot(it).to_ascii_lowercase());
    let uri: Uri = escaped_for_clients(&format!("http://a{rest}"))
        .parse()
        .map_err(|_| invalid())?;
    let path = normalize(uri.path(), EscapedSlashes::Keep).map_err(|_| invalid())?;
    Ok((
        host,
        uri.query()
            .map_or_else(|| path.to_string(), |query| format!("{path}?{query}")),
    ))
}

async fn commit(
    shared: &Shared,
    call: &Call,
    documents: Vec<(String, Option<Bytes>)>,
    warnings: Vec<String>,
) -> Reply {
    let changes = StatusChanges {
        term: None,
        documents,
    };
    commit_command(shared, call, CommandBody::ChangeStatus(changes), warnings).await
}

/// Proposes a change of status documents. With `wait=live`, a silent ephemeral node counts as a failure, because it
/// may still serve clients.
pub(super) async fn commit_command(
    shared: &Shared,
    call: &Call,
    command: CommandBody,
    warnings: Vec<String>,
) -> Reply {
    let waits = call.parameters.choice("wait", "live", "commit")?;
    let revision = result_of(propose(shared, call, command).await?, Shape::Single)?.revision;
    let mut body = api::Invalidation {
        warnings,
        ..api::Invalidation::default()
    };
    if waits {
        let version = call.read(shared).await?.status().version();
        let members = shared
            .admin
            .cluster
            .wait_status_served(version, call.deadline)
            .await;
        body.live = Some(!members.is_empty() && members.iter().all(|it| it.live));
        body.members = Served::By(members).members();
    }
    Ok(ok_at(revision, &body))
}
