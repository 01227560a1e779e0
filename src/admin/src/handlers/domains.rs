//! The state of one host of a route, for the application that has added it.
//!
//! Applications poll this call, so a host that is served or waits for its DNS records takes no walk over all
//! certificates.

use std::slice;
use std::time::Duration;

use raftgate_api::Domain;
use raftgate_model::{Name, Revision, hostname};
use raftgate_table::Snapshot;
use raftgate_table::acme::{Attempt, Wanted};
use tokio::time::{Instant, timeout_at};

use super::certificates::{automatic, expiry};
use crate::Shared;
use crate::access::Principal;
use crate::protocol::body::offload;
use crate::protocol::call::{Admitted, Call};
use crate::protocol::consistency::{state_for, table_of};
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, now, ok_at};
use crate::protocol::target::Segments;

/// The longest time between two looks at a certificate, which can become valid without a new table.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// `GET /v1/domains/{host}`
pub(crate) async fn get(
    Admitted(shared, call): Admitted,
    Segments(host): Segments<String>,
) -> Reply {
    let host = hostname::to_ascii(hostname::without_dot(host.trim())).to_ascii_lowercase();
    let waits = call.parameters.choice("wait", "live", "none")?;
    if waits && shared.admin.cluster.is_ephemeral() {
        return Err(Problem::conflict(
            "this node is ephemeral, so it cannot query the others; send `wait=live` to a voter",
        ));
    }
    let state = state_for(&shared, &call).await?;
    let table = table_of(&shared, &call, &state).await?;
    if !is_visible(&table, &call.principal, &host) {
        return Err(Problem::not_found(format!(
            "no route has the host {host:?} in its `hostnames`"
        )));
    }
    drop(table);
    let waited = if waits {
        Some(wait_live(&shared, &call, &host).await)
    } else {
        None
    };
    let table = shared.admin.live.load();
    offload(usize::MAX, move || {
        let mut domain = domain(&table, &host);
        domain.live = waited.as_ref().map(Result::is_ok);
        domain.cause = waited.and_then(|waited| waited.err()?).or(domain.cause);
        Ok(ok_at(table.revision, &domain))
    })
    .await
}

/// Returns true if `host` is in a route, and the client may read its state.
pub(super) fn is_visible(table: &Snapshot, client: &Principal, host: &str) -> bool {
    match &client.scope {
        Some(scope) if scope.check_request(host, "/").is_err() => {
            table.has_route_for(host, |route: &Name| scope.owns(route.as_str()))
        }
        _ => table.names_host(host),
    }
}

/// Returns the certificate of a host that has failed the check of its DNS records.
pub(super) fn waiting_for_dns(table: &Snapshot, host: &str) -> Option<Wanted> {
    let wanted = table.wanted_for_host(host)?;
    table
        .standing(table.status(), &wanted, wanted.source.as_ref().ok()?, now())
        .dns_fault()?;
    Some(wanted)
}

fn is_served(table: &Snapshot, host: &str) -> bool {
    table
        .certificate_covering(host)
        .is_some_and(|certificate| certificate.is_valid_at(now().seconds()))
}

/// Waits until every member serves a valid certificate for `host`, or until shortly before the deadline. If this node
/// serves one, the error is the reason why others do not.
async fn wait_live(shared: &Shared, call: &Call, host: &str) -> Result<(), Option<String>> {
    let deadline = call.deadline
        - (call.deadline.saturating_duration_since(Instant::now()) / 5).min(POLL_INTERVAL);
    let mut published = shared.admin.live.published();
    loop {
        let table = shared.admin.live.load();
        let versions = is_served(&table, host).then(|| (table.revision, table.status().version()));
        drop(table);
        let result = match versions {
            Some((revision, status)) => confirm(shared, revision, status, deadline)
                .await
                .map_err(Some),
            None => Err(None),
        };
        if result.is_ok() {
            return result;
        }
        let changed = timeout_at(
            deadline.min(Instant::now() + POLL_INTERVAL),
            published.changed(),
        )
        .await;
        if Instant::now() >= deadline || matches!(changed, Ok(Err(_))) {
            return result;
        }
    }
}

/// Checks that all members serve these versions, and can decrypt the keys in them.
async fn confirm(
    shared: &Shared,
    revision: Revision,
    status: u64,
    deadline: Instant,
) -> Result<(), String> {
    let cluster = &shared.admin.cluster;
    let (routes, certificates) = tokio::join!(
        cluster.wait_live(revision, deadline),
        cluster.wait_status_served(status, deadline)
    );
    if let Some(member) = routes
        .iter()
        .chain(&certificates)
        .find(|member| !member.live)
    {
        return Err(format!(
            "node {} has not confirmed it: {}",
            member.id,
            member.reason.as_deref().unwrap_or_default()
        ));
    }
    let lacking = cluster
        .node()
        .zip(shared.admin.live.keyring().file_ids().first().cloned());
    match lacking
        .map(|(node, key)| node.key_census().lacking(&key))
        .unwrap_or_default()[..]
    {
        [] => Ok(()),
        [node, ..] => Err(format!("node {node} lacks the encryption key")),
    }
}

/// Returns the automatic certificate that serves `host` or will, with its next attempt.
fn order_of(table: &Snapshot, host: &str) -> Option<(Wanted, Option<Attempt>)> {
    let own = if is_served(table, host) {
        Some(table.wanted_for_host(host)?)
    } else {
        waiting_for_dns(table, host)
    };
    if let Some(own) = own {
        let attempt = table.attempts(slice::from_ref(&own), None, now()).pop()?;
        return Some((own, attempt));
    }
    let mut all = table.wanted_certificates();
    let patterns = [Some(host.to_owned()), hostname::wildcard_of(host)];
    let covers = |index: &usize| {
        patterns
            .iter()
            .flatten()
            .any(|pattern| all[*index].hosts.contains(pattern))
    };
    let Some(index) = (0..all.len())
        .filter(covers)
        .min_by_key(|index| all[*index].source.is_err())
    else {
        // Only the first of the hosts beyond the limit is listed.
        let source = Err("this host is beyond the issuer's `routes.maxCertificates`".to_owned());
        return Some((
            Wanted {
                source,
                ..table.wanted_for_host(host)?
            },
            None,
        ));
    };
    let attempt = table.attempts(&all, None, now()).swap_remove(index);
    Some((all.swap_remove(index), attempt))
}

fn domain(table: &Snapshot, host: &str) -> Domain {
    let order = order_of(table, host);
    let fault = order
        .as_ref()
        .and_then(|(_, attempt)| attempt.as_ref()?.standing.dns_fault().cloned());
    let cause = order.as_ref().and_then(|(wanted, attempt)| {
        let failure = attempt
            .as_ref()
            .and_then(|attempt| attempt.standing.schedule.message.clone());
        fault
            .as_ref()
            .and_then(|fault| fault.error.clone())
            .or(failure)
            .or(wanted.source.clone().err())
    });
    let certificate = order.map(|(wanted, attempt)| automatic(table, &wanted, attempt));
    let (state, message) = match certificate
        .as_ref()
        .map(|certificate| certificate.state.as_str())
    {
        _ if is_served(table, host) => ("Served", format!("{host} is served over HTTPS.")),
        None => (
            "Unmanaged",
            format!("{host} has no valid certificate, and none is ordered for it."),
        ),
        Some("WaitingForDns") => ("WaitingForDns", String::new()),
        Some("Pending" | "NotYetValid") => (
            "Ordering",
            format!("The certificate for {host} is being prepared."),
        ),
        Some(_) => (
            "Failed",
            format!("The certificate for {host} could not be obtained."),
        ),
    };
    let certificate = certificate.unwrap_or_default();
    let fault = fault.unwrap_or(raftgate_model::acme::DnsFault {
        message,
        ..Default::default()
    });
    Domain {
        host: host.to_owned(),
        state: state.to_owned(),
        message: fault.message,
        found: fault.found,
        needed: fault.needed,
        expires_at: table
            .certificate_covering(host)
            .map(|served| expiry(served)),
        next_attempt_at: certificate.next_attempt_at,
        waits_for: certificate.waits_for,
        cause: cause.or(certificate
            .message
            .filter(|_| certificate.state == "Unusable")),
        live: None,
    }
}
