//! The state of one host of a route, for the application that has added it.
//!
//! Applications poll this call, so a host that is served or waits for its DNS records takes no walk over all
//! certificates.

use std::slice;
use std::time::Duration;

use raftgate_api::Domain;
use raftgate_model::{Name, hostname};
use raftgate_table::Snapshot;
use raftgate_table::acme::{Attempt, Wanted};
use tokio::time::{Instant, timeout};

use super::certificates::{automatic, expiry};
use super::overview::keys;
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
    let state = state_for(&shared, &call).await?;
    let table = table_of(&shared, &call, &state).await?;
    if !is_visible(&table, &call.principal, &host) {
        return Err(Problem::not_found(format!(
            "no route has the host {host:?} in its `hostnames`"
        )));
    }
    drop(table);
    let live = if waits {
        Some(wait_live(&shared, &call, &host).await)
    } else {
        None
    };
    let table = shared.admin.live.load();
    offload(usize::MAX, move || {
        Ok(ok_at(
            table.revision,
            &Domain {
                live,
                ..domain(&table, &host)
            },
        ))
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

/// Returns true once every member serves a valid certificate for `host`, or false shortly before the deadline.
async fn wait_live(shared: &Shared, call: &Call, host: &str) -> bool {
    let deadline = call.deadline - call.deadline.saturating_duration_since(Instant::now()) / 5;
    let mut published = shared.admin.live.published();
    let (revision, version) = loop {
        let table = shared.admin.live.load();
        if is_served(&table, host) {
            break (table.revision, table.status().version());
        }
        drop(table);
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero()
            || matches!(
                timeout(left.min(POLL_INTERVAL), published.changed()).await,
                Ok(Err(_))
            )
        {
            return false;
        }
    };
    let cluster = &shared.admin.cluster;
    let members = tokio::join!(
        cluster.wait_live(revision, deadline),
        cluster.wait_status_served(version, deadline)
    );
    // A member that lacks the encryption key has the certificate, but cannot use it.
    !members.0.is_empty()
        && members.0.iter().chain(&members.1).all(|member| member.live)
        && keys::problem(shared).is_none()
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
    let is_explained = fault.as_ref().is_some_and(|fault| fault.error.is_none());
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
        cause: certificate
            .message
            .filter(|_| !is_explained && state != "Ordering")
            .or(certificate.note),
        live: None,
    }
}
