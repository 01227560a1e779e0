//! Works out the warnings of a write, from the table that this node serves when the request arrives.

use std::collections::BTreeSet;
use std::sync::Arc;

use itertools::Itertools as _;
use tokio::time::Instant;

use super::content::{Content, gone};
use super::findings::Findings;
use super::warnings::Warnings;
use crate::admin::Shared;
use crate::admin::cluster::Listener;
use crate::admin::protocol::body::offload;
use crate::admin::protocol::call::wait_published;
use crate::admin::protocol::problem::Problem;
use crate::model::{Kind, Operation, ResourceKey, Revision, State, hostname};
use crate::table::{Certificate, Others, References, RouteOutline, Snapshot};

/// What a look at one route costs, in bytes of a document.
const OUTLINE_BYTES: usize = 1024;
/// Routes that the warning about a shadowed one names.
const WINNERS_MAX: usize = 3;

/// What happens to resources that the documents of a write do not name.
#[derive(Debug)]
pub(crate) struct OtherResources {
    /// The State that they stand in.
    pub(crate) state: State,
    /// Services and certificates that go.
    pub(crate) gone: BTreeSet<ResourceKey>,
    /// Routes and certificates that go; `None`: all.
    pub(crate) removed: Option<Vec<ResourceKey>>,
}

/// Checks what only the whole table can tell of `content`; gives it back with its warnings.
pub(crate) async fn advise(
    shared: &Arc<Shared>,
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
    let mut told = dangling_references(shared, &content, &rest.gone).await?;
    told.append(warnings(shared, std::mem::take(&mut content.findings), rest).await?);
    Ok((content, told))
}

/// Warnings about what refers to a service or a certificate that goes, and is not changed itself: what is, is told in its own right.
async fn dangling_references(
    shared: &Arc<Shared>,
    content: &Content,
    gone: &BTreeSet<ResourceKey>,
) -> Result<Warnings, Problem> {
    let mut told = Warnings::default();
    if gone.is_empty() {
        return Ok(told);
    }
    let table = shared.admin.live.load();
    let gone = gone.clone();
    // Certificates of the same write may take over.
    if content.findings.certificates.is_empty() {
        let listeners = shared.admin.listeners();
        told.add(
            gone.iter()
                .filter_map(|key| served_certificate(key, &table, &listeners, &gone)),
        );
    }
    let changed: BTreeSet<ResourceKey> = content
        .operations
        .iter()
        .map(|operation| operation.key().clone())
        .collect();
    offload(usize::MAX, move || {
        told.add(
            table
                .users_of(&gone, |key| changed.contains(key))
                .into_iter()
                .map(|(key, users)| missed(key, &users)),
        );
        Ok(told)
    })
    .await
}

/// A warning if `key` is the last certificate that TLS listeners have for some hosts.
fn served_certificate(
    key: &ResourceKey,
    table: &Snapshot,
    listeners: &[Listener],
    gone: &BTreeSet<ResourceKey>,
) -> Option<String> {
    let certificate = table
        .certificate(&key.name)
        .filter(|_| key.kind == Kind::Certificate)?;
    let is_gone = |other: &Arc<Certificate>| {
        gone.contains(&ResourceKey::new(Kind::Certificate, other.name.clone()))
    };
    let hosts = certificate
        .hosts
        .iter()
        .filter(|host| table.certificates_of(host).all(is_gone))
        .map(String::as_str);
    let is_last_default = certificate.is_default && table.default_certificates().all(is_gone);
    let hosts = hosts
        .chain(is_last_default.then_some("all hosts without a certificate"))
        .join(", ");
    let listeners = listeners
        .iter()
        .filter(|listener| listener.tls)
        .map(|listener| &listener.name)
        .join(", ");
    (!hosts.is_empty() && !listeners.is_empty())
        .then(|| format!("{key}: listener {listeners} uses it for {hosts}"))
}

fn missed(gone: &ResourceKey, users: &References) -> String {
    let mut names: Vec<String> = users.named.iter().map(ToString::to_string).collect();
    match users.count - names.len() {
        0 => {}
        more => names.push(format!("{more} more")),
    }
    let last = names.pop().unwrap_or_default();
    let (who, verb) = match (names.is_empty(), users.count) {
        (true, _) => (last, "refers"),
        (false, _) => (format!("{} and {last}", names.join(", ")), "refer"),
    };
    let meanwhile = match gone.kind {
        Kind::Discovery => "they have no endpoints from it",
        Kind::Consumer => "nobody passes by its name",
        Kind::Certificate | Kind::Policy => "their requests get a 500 response",
        _ => {
            "their share of requests gets a 500 response, or UNAVAILABLE over gRPC, and nothing is mirrored to it,"
        }
    };
    format!("{gone}: {who} {verb} to it; {meanwhile} until it exists again")
}

/// The warnings of a write.
pub(crate) async fn warnings(
    shared: &Arc<Shared>,
    mut findings: Findings,
    rest: OtherResources,
) -> Result<Warnings, Problem> {
    let table = shared.admin.live.load();
    let shared = Arc::clone(shared);
    let cost = match table.opens_contest(findings.outlines()) {
        true => usize::MAX,
        false => findings.outlines().len() * OUTLINE_BYTES + findings.route_bytes,
    };
    offload(cost, move || {
        let mut told = findings.of_routes(&table, rest.removed.as_deref());
        if !findings.certificates.is_empty() {
            told.extend(
                findings
                    .certificates
                    .warnings(&table, rest.removed.as_deref()),
            );
        }
        told.extend(findings.shared_credentials(&table));
        Ok(findings.warnings(&rest.state, &rest.gone, told, &shared.admin.listeners()))
    })
    .await
}

impl Findings {
    /// Routes that will not do what their author expects: one of the other kind is in their way (`Accepted=False` in Gateway API), another has
    /// their matches, or their rate limit lacks its parameter.
    pub(super) fn of_routes(
        &mut self,
        table: &Snapshot,
        removed: Option<&[ResourceKey]>,
    ) -> Vec<String> {
        let others = removed.map_or(Others::Go, Others::StayBut);
        let waiting = table.waiting_after(self.outlines(), others);
        let is_waiting: BTreeSet<&ResourceKey> = waiting.iter().map(|(key, _)| key).collect();
        let shadowed = table
            .shadowed_after(std::mem::take(&mut self.routes), others)
            .into_iter();
        let shadowed = shadowed.filter(|(key, _)| !is_waiting.contains(key)).map(|(key, winners)| {
            let winners = winners.iter().take(WINNERS_MAX).join(" or ");
            format!("{key}: gets no request: {winners} has the same match and is older, or first by name")
        });
        waiting
            .iter()
            .map(|(key, reason)| waits(key, reason))
            .chain(shadowed)
            .chain(self.limit_captures.warnings(table))
            .collect()
    }
}

fn waits(key: &ResourceKey, reason: &str) -> String {
    let advice = match key.kind {
        // Behind a catch-all, whose author meant no conflict.
        Kind::GrpcRoute if reason.contains("hostname \"*\"") => {
            "; give the two different `hostnames` or `listeners`, or write this one as a Route with the path prefix /PACKAGE.SERVICE"
        }
        _ => "",
    };
    format!("{key}: is kept and does not serve: {reason}{advice}")
}

/// What is to be told of routes that wait for others, where they are too many to be told before the write.
#[derive(Debug)]
pub(crate) struct WriteWarnings {
    before: Arc<Snapshot>,
}

impl WriteWarnings {
    /// Before the write. `None`: there is nothing to be told afterwards.
    pub(crate) fn of(shared: &Shared, findings: &Findings) -> Option<WriteWarnings> {
        let before = shared.admin.live.load();
        (findings.is_large() && (findings.has_grpc() || before.has_contest()))
            .then_some(WriteWarnings { before })
    }

    /// After the write, which made `revision`, or would make one. It is waited for until `deadline`. Whatever comes of it, the write is done.
    pub(crate) async fn warnings(
        self,
        shared: &Shared,
        revision: Option<Revision>,
        deadline: Instant,
        is_written: impl Fn(&ResourceKey) -> bool + Send + 'static,
    ) -> Warnings {
        let Some(revision) = revision else {
            return only(
                "with so many routes, conflicts are reported only when the change is live",
            );
        };
        let late = "this node does not serve the new revision yet; /v1/table will list routes that are inactive because of a conflict";
        if wait_published(shared, revision, deadline).await.is_err() {
            return only(late);
        }
        let after = shared.admin.live.load();
        let told = offload(usize::MAX, move || {
            let mut warnings = Warnings::default();
            let tell =
                |key: &ResourceKey| after.reason_waiting(key).map(|reason| waits(key, &reason));
            warnings.add_told(after.waiting_since(&self.before, is_written), tell);
            Ok(warnings)
        });
        told.await.unwrap_or_else(|_| only(late))
    }
}

fn only(warning: &str) -> Warnings {
    let mut warnings = Warnings::default();
    warnings.add([warning.to_owned()]);
    warnings
}

/// Routes that get no request, because no hostname of theirs intersects with that of a listener which they are bound to:
/// `NoMatchingListenerHostname` in Gateway API.
pub(crate) fn unreached(outlines: &[RouteOutline], listeners: &[Listener]) -> Warnings {
    let unreached = outlines.iter().filter(|outline| {
        let is_bound = |listener: &&Listener| {
            outline.listeners.is_empty() || outline.listeners.contains(&listener.name)
        };
        let mut bound = listeners.iter().filter(is_bound).peekable();
        bound.peek().is_some() && !bound.any(|listener| reaches(listener, &outline.hostnames))
    });
    let reason = "no hostname of it intersects with that of a listener which it is bound to";
    let mut warnings = Warnings::default();
    warnings.add_told(unreached, |outline| {
        Some(format!(
            "{}: gets no request on this node: {reason}",
            outline.key
        ))
    });
    warnings
}

/// Whether a listener takes a host that these hostnames match; none match every host.
fn reaches(listener: &Listener, hostnames: &[String]) -> bool {
    let Some(taken) = &listener.hostname else {
        return true;
    };
    hostnames.is_empty()
        || hostnames
            .iter()
            .any(|hostname| hostname::intersect(hostname, taken))
}
