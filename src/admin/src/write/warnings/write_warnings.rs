//! Computes the warnings for a write, based on the table that this node serves when the request
//! arrives.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use itertools::Itertools as _;
use tokio::time::Instant;

use super::Warnings;
use super::findings::Findings;
use crate::Shared;
use crate::listeners::Listener;
use crate::members::Query;
use crate::model::{Kind, Name, Operation, ResourceKey, Revision, State, hostname};
use crate::protocol::body::offload;
use crate::protocol::call::{Call, wait_published};
use crate::protocol::problem::Problem;
use crate::table::acme::DEFAULT;
use crate::table::{Others, References, RouteOutline, Snapshot};
use crate::write::claims::Claims;
use crate::write::content::{Content, gone};
use crate::write::scoped::check_displaced;

/// The estimated cost of checking one route, expressed in document bytes for [`offload`].
const OUTLINE_BYTES: usize = 1024;
/// The maximum number of routes named in the warning about a shadowed route.
const WINNERS_MAX: usize = 3;

/// The effect of a write on the resources that its documents do not list.
#[derive(Debug)]
pub(crate) struct OtherResources {
    /// The state that contains those resources.
    pub(crate) state: State,
    /// The resources to be deleted that other resources can refer to.
    pub(crate) gone: BTreeSet<ResourceKey>,
    /// The routes and certificates to be deleted, or `None` if all of them are to be deleted.
    pub(crate) removed: Option<Vec<ResourceKey>>,
}

/// Runs the checks that need the whole table, and returns `content` with its warnings.
pub(crate) async fn check_against_table(
    shared: &Arc<Shared>,
    call: &Call,
    mut content: Content,
) -> Result<(Content, Warnings), Problem> {
    content.check_patterns(&shared.admin.live.load())?;
    let removed = content
        .operations
        .iter()
        .filter_map(|operation| match operation {
            Operation::Delete { key } if key.kind != Kind::Service => Some(key.clone()),
            Operation::Put { .. } | Operation::Delete { .. } | Operation::Restore { .. } => None,
        });
    let state = shared.admin.cluster.state();
    let gone = gone(&content.operations);
    let rest = OtherResources {
        state,
        gone,
        removed: Some(removed.collect()),
    };
    let mut collected = dangling_references(shared, &content, &rest.gone).await?;
    collected.append(warnings(shared, call, std::mem::take(&mut content.findings), rest).await?);
    Ok((content, collected))
}

/// Returns warnings about unchanged resources that refer to a deleted one. Changed resources get
/// their own warnings.
async fn dangling_references(
    shared: &Arc<Shared>,
    content: &Content,
    gone: &BTreeSet<ResourceKey>,
) -> Result<Warnings, Problem> {
    let mut collected = Warnings::default();
    if gone.is_empty() {
        return Ok(collected);
    }
    let table = shared.admin.live.load();
    let gone = gone.clone();
    // Skip this check if the write contains certificates, because they may cover the same hosts as
    // the deleted ones.
    let listeners = shared.admin.listeners();
    if content.findings.certificates.is_empty() && listeners.iter().any(|it| it.tls) {
        collected.add(gone.iter().filter_map(|key| {
            served_certificate(key, &table, &listeners, &gone, &BTreeSet::new())
        }));
    }
    let changed: BTreeSet<ResourceKey> = content
        .operations
        .iter()
        .map(|operation| operation.key().clone())
        .collect();
    offload(usize::MAX, move || {
        collected.add(
            table
                .users_of(&gone, |key| changed.contains(key))
                .into_iter()
                .map(|(key, users)| dangling_warning(key, &users)),
        );
        Ok(collected)
    })
    .await
}

/// Returns a warning if `key` is the only remaining certificate that TLS listeners can use for some
/// hosts, or an issuer of routes' certificates. The write adds certificates for the hosts in `covered`.
pub(crate) fn served_certificate(
    key: &ResourceKey,
    table: &Snapshot,
    listeners: &[Listener],
    gone: &BTreeSet<ResourceKey>,
    covered: &BTreeSet<String>,
) -> Option<String> {
    if key.kind == Kind::AcmeIssuer {
        table.acme_issuer(&key.name)?.spec.routes.as_ref()?;
        return Some(format!(
            "{key}: the hosts of routes get their certificates from it"
        ));
    }
    let certificate = table
        .certificate(&key.name)
        .filter(|_| key.kind == Kind::Certificate)?;
    let is_gone = |other: &Name| gone.contains(&ResourceKey::new(Kind::Certificate, other.clone()));
    let hosts = certificate
        .hosts
        .iter()
        .filter(|host| !covered.contains(*host) && table.resources_listing(host).all(is_gone))
        .map(String::as_str);
    let is_last_default = table.resources_listing(DEFAULT).contains(&key.name)
        && table.resources_listing(DEFAULT).all(is_gone);
    let hosts = hosts
        .chain(is_last_default.then_some("all hosts without a certificate"))
        .join(", ");
    let listeners = listeners
        .iter()
        .filter(|listener| listener.tls)
        .map(|listener| &listener.name)
        .join(", ");
    (!hosts.is_empty()).then(|| match listeners.as_str() {
        "" => format!("{key}: the HTTPS listeners of other nodes may use it for {hosts}"),
        _ => format!("{key}: listener {listeners} uses it for {hosts}"),
    })
}

/// Returns the warning that `users` still refer to a deleted resource.
pub(crate) fn dangling_warning(gone: &ResourceKey, users: &References) -> String {
    let mut names: Vec<String> = users.named.iter().map(ToString::to_string).collect();
    match users.count - names.len() {
        0 => {}
        more => names.push(format!("{more} more")),
    }
    let last = names.pop().unwrap_or_default();
    let (subject, verb) = match (names.is_empty(), users.count) {
        (true, _) => (last, "refers"),
        (false, _) => (format!("{} and {last}", names.join(", ")), "refer"),
    };
    let effect = gone.kind.info().if_deleted.unwrap_or_default();
    format!("{gone}: {subject} {verb} to it; {effect} until it exists again")
}

/// Returns the warnings for the documents of a write.
pub(crate) async fn warnings(
    shared: &Arc<Shared>,
    call: &Call,
    mut findings: Findings,
    rest: OtherResources,
) -> Result<Warnings, Problem> {
    let table = shared.admin.live.load();
    let of_roots = missing_roots(shared, std::mem::take(&mut findings.roots)).await;
    let shared = Arc::clone(shared);
    let has_expression = findings
        .routes
        .iter()
        .any(|(_, route)| route.pattern_count() > 0);
    let cost = match has_expression || table.opens_contest(findings.outlines()) {
        true => usize::MAX,
        false => findings.outlines().len() * OUTLINE_BYTES + findings.route_bytes,
    };
    let scope = call.principal.scope.clone();
    let node = shared.admin.node_listeners();
    offload(cost, move || {
        if let Some(scope) = &scope {
            let removed = rest.removed.as_deref().unwrap_or_default();
            check_displaced(scope, &table, findings.outlines(), removed)?;
            let claims = Claims {
                scope,
                table: &table,
                node: &node,
            };
            findings.claims().try_for_each(|it| claims.check(it))?;
        }
        let of_https = findings.of_https(&table, rest.removed.is_some(), &shared.admin.listeners());
        let mut collected = findings.of_routes(&table, rest.removed.as_deref());
        collected.extend(of_https);
        collected.extend(of_roots);
        collected.extend(
            findings
                .streams
                .warnings(&table, &node, rest.removed.as_deref()),
        );
        findings.forget_bindings(|name| {
            table
                .listener_resources()
                .keys()
                .any(|it| it.as_str() == name)
                || node.open.iter().any(|it| it.name() == name)
        });
        if !findings.certificates.is_empty() {
            collected.extend(
                findings
                    .certificates
                    .warnings(&table, rest.removed.as_deref()),
            );
        }
        collected.extend(findings.shared_credentials(&table));
        Ok(findings.warnings(
            &rest.state,
            &rest.gone,
            collected,
            &shared.admin.listeners(),
        ))
    })
    .await
}

/// Returns a warning for each root of files that no member has.
async fn missing_roots(shared: &Shared, mut roots: BTreeMap<String, ResourceKey>) -> Vec<String> {
    let own = shared.admin.settings.get();
    roots.retain(|root, _| own.roots.keys().all(|name| name.as_str() != root));
    if roots.is_empty() {
        return Vec::new();
    }
    let reports = shared.members.all::<Vec<String>>(&Query::Roots).await;
    roots.retain(|root, _| {
        reports
            .received
            .iter()
            .all(|(_, names)| !names.contains(root))
    });
    let nodes = if reports.missing.is_empty() {
        "no node"
    } else {
        "no responding node"
    };
    let warning =
        |(root, key)| format!("{key}: {nodes} has `files.roots.{root}`, so its requests get 503");
    roots.into_iter().map(warning).collect()
}

impl Findings {
    /// Returns warnings about routes that conflict with a route of the other kind (`Accepted=False`
    /// in Gateway API), are shadowed by a route with the same matches, lack a parameter that their
    /// rate limit needs, or have nothing that responds.
    pub(crate) fn of_routes(
        &mut self,
        table: &Snapshot,
        removed: Option<&[ResourceKey]>,
    ) -> Vec<String> {
        let others = removed.map_or(Others::Go, Others::StayBut);
        let waiting = table.waiting_after(self.outlines(), others);
        let is_waiting: BTreeSet<&ResourceKey> = waiting.iter().map(|(key, _)| key).collect();
        let covered = table
            .shadowed_by_expressions(&self.routes, others)
            .into_iter();
        let covered = covered.filter(|(key, _)| !is_waiting.contains(key)).map(|(key, winners)| {
            let winners = winners.iter().take(WINNERS_MAX).join(" or ");
            format!("{key}: gets no request: {winners} matches all its paths with a regular expression or a template, which precedes every prefix")
        });
        let shadowed = table
            .shadowed_after(std::mem::take(&mut self.routes), others)
            .into_iter();
        let shadowed =
            shadowed
                .filter(|(key, _)| !is_waiting.contains(key))
                .map(|(key, winners)| {
                    let winners = winners.iter().take(WINNERS_MAX).join(" or ");
                    format!(
                        "{key}: gets no request: {winners} has the same match and is older \
                 or sorts first by name"
                    )
                });
        waiting
            .iter()
            .map(|(key, reason)| conflict_warning(key, reason))
            .chain(shadowed)
            .chain(covered)
            .chain(self.limit_captures.warnings(table))
            .chain(self.missing_backends.warnings(table))
            .collect()
    }
}

fn conflict_warning(key: &ResourceKey, reason: &str) -> String {
    // A conflict with a catch-all route is probably unintended.
    let advice = match key.kind.is_grpc() && reason.contains("hostname \"*\"") {
        true => {
            "; give the two routes different `hostnames` or `listeners`, or write this route as \
             a Route with the path prefix /PACKAGE.SERVICE"
        }
        false => "",
    };
    format!("{key}: is stored but does not serve requests: {reason}{advice}")
}

/// A deferred check for route conflicts, for writes with too many routes to check beforehand.
#[derive(Debug)]
pub(crate) struct WriteWarnings {
    before: Arc<Snapshot>,
}

impl WriteWarnings {
    /// Captures the table before the write. Returns `None` if no deferred check is needed.
    pub(crate) fn of(shared: &Shared, findings: &Findings) -> Option<WriteWarnings> {
        let before = shared.admin.live.load();
        (findings.is_large() && (findings.has_grpc() || before.has_contest()))
            .then_some(WriteWarnings { before })
    }

    /// Waits until `revision` is live or `deadline` passes, then reports the conflicts. `revision`
    /// is `None` for a dry run. The result has no effect on whether the write is committed.
    pub(crate) async fn warnings(
        self,
        shared: &Shared,
        revision: Option<Revision>,
        deadline: Instant,
        is_written: impl Fn(&ResourceKey) -> bool + Send + 'static,
    ) -> Warnings {
        let Some(revision) = revision else {
            return only(
                "this write has too many routes to check in advance, so conflicts are reported \
                 only when the change is live",
            );
        };
        let late = "this node does not serve the new revision yet; /v1/table will list routes that are inactive because of a conflict";
        if wait_published(shared, revision, deadline).await.is_err() {
            return only(late);
        }
        let after = shared.admin.live.load();
        let collected = offload(usize::MAX, move || {
            let mut warnings = Warnings::default();
            let describe = |key: &ResourceKey| {
                after
                    .reason_waiting(key)
                    .map(|reason| conflict_warning(key, &reason))
            };
            warnings.add_with(after.waiting_since(&self.before, is_written), describe);
            Ok(warnings)
        });
        collected.await.unwrap_or_else(|_| only(late))
    }
}

fn only(warning: &str) -> Warnings {
    let mut warnings = Warnings::default();
    warnings.add([warning.to_owned()]);
    warnings
}

/// Returns warnings about routes whose hostnames do not intersect with those of any listener they
/// are bound to (`NoMatchingListenerHostname` in Gateway API).
pub(crate) fn unreached(outlines: &[RouteOutline], listeners: &[Listener]) -> Warnings {
    let unreached = outlines.iter().filter(|outline| {
        let is_bound = |listener: &&Listener| listener.open.serves(&outline.listeners);
        let mut bound = listeners.iter().filter(is_bound).peekable();
        bound.peek().is_some() && !bound.any(|listener| reaches(listener, &outline.hostnames))
    });
    let reason =
        "none of its hostnames intersects with the hostname of a listener that it is bound to";
    let mut warnings = Warnings::default();
    warnings.add_with(unreached, |outline| {
        Some(format!(
            "{}: gets no request on this node: {reason}",
            outline.key
        ))
    });
    warnings
}

/// Returns true if a listener accepts a host that matches `hostnames`. An empty list matches every
/// host.
fn reaches(listener: &Listener, hostnames: &[String]) -> bool {
    let Some(accepted) = &listener.hostname else {
        return true;
    };
    hostnames.is_empty()
        || hostnames
            .iter()
            .any(|hostname| hostname::intersect(hostname, accepted))
}
