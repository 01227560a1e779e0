//! `GET /metrics`, and the gauges that are computed for each scrape.

use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use http::header;
use itertools::Itertools as _;
use raftgate_base::clock;
use raftgate_model::Timestamp;
use raftgate_observe::Metrics;
use raftgate_table::Snapshot;
use raftgate_table::acme::Wanted;
use raftgate_table::policy::limit_usage;
use raftgate_table::troubles::{Event, Trouble};

use super::accounts::lasting_tokens;
use super::overview::keys;
use crate::Shared;
use crate::protocol::body::offload;

/// The maximum number of excluded endpoints, and of tokens, that get their own series.
const SERIES_MAX: usize = 1_000;
/// The maximum number of automatic certificates that get their own series.
const CERTIFICATE_SERIES_MAX: usize = 20_000;

/// `GET /metrics`: the Prometheus text format.
pub(crate) async fn get(State(shared): State<Arc<Shared>>) -> Response {
    let table = shared.admin.live.load();
    let of_routes = Arc::clone(&table);
    let cost = if table.uses_acme() { usize::MAX } else { 0 };
    let certificates = offload(cost, move || Ok(of_routes.wanted_certificates())).await;
    let rendered = shared.admin.metrics.render_sampled(|metrics| {
        sample(
            &shared,
            &table,
            certificates.as_deref().unwrap_or_default(),
            metrics,
        );
    });
    let content_type = "text/plain; version=0.0.4; charset=utf-8";
    ([(header::CONTENT_TYPE, content_type)], rendered).into_response()
}

/// Lets the pushes to a collector compute the same gauges as a scrape.
pub(crate) fn sample_pushes(shared: &Arc<Shared>) {
    let weak = Arc::downgrade(shared);
    shared.admin.metrics.sample_pushes_with(move |metrics| {
        if let Some(shared) = weak.upgrade() {
            let table = shared.admin.live.load();
            sample(&shared, &table, &table.wanted_certificates(), metrics);
        }
    });
}

fn sample(shared: &Shared, table: &Snapshot, certificates: &[Wanted], metrics: &Metrics) {
    sample_cluster(shared, metrics);
    sample_proxy(shared, table, metrics);
    super::overview::overload::sample(shared, table, metrics);
    metrics
        .quotas_full
        .set(super::usage::full(table).count() as i64);
    metrics
        .fallbacks_in_use
        .set(shared.admin.live.troubles().recent(Event::Fallback).len() as i64);
    for (gauge, kind) in [
        (&metrics.reload_incomplete, Trouble::Reload),
        (&metrics.issuers_failing, Trouble::Issuer),
        (&metrics.revocation_lists_outdated, Trouble::Revocation),
        (&metrics.tasks_panicked, Trouble::Task),
    ] {
        gauge.set(shared.admin.live.troubles().get(kind).len() as i64);
    }
    let of_providers = shared.admin.live.troubles().recent(Event::Introspection);
    metrics.issuers_failing.add(of_providers.len() as i64);
    metrics
        .encryption_keys_differ
        .set(keys::problem(shared).is_some().into());
    metrics
        .credentials_expiring
        .set(keys::expiring_credentials(shared, table).len() as i64);
    sample_certificates(table, certificates, metrics);
}

/// Gives a series to the certificates that expire first. A host that only waits for its customer or for its first
/// order has none, so that it causes no alert.
fn sample_certificates(table: &Snapshot, certificates: &[Wanted], metrics: &Metrics) {
    let mut waiting = 0;
    let expiries = certificates
        .iter()
        .filter(|wanted| !wanted.is_skipped)
        .filter_map(|wanted| {
            if let Some(certificate) = table.certificate_of(wanted) {
                return Some((certificate.chain_end(), &wanted.name));
            }
            let source = wanted
                .source
                .as_ref()
                .ok()
                .filter(|(issuer, _)| issuer.spec.points_to.is_some());
            let standing =
                source.map(|source| table.standing(table.status(), wanted, source, clock::now()));
            let is_harmless = standing.is_some_and(|standing| {
                let fault = standing.dns_fault();
                waiting += i64::from(fault.is_some());
                let is_first =
                    standing.is_new && wanted.is_of_route() && standing.schedule.message.is_none();
                fault.map_or(is_first, |fault| !fault.is_own)
            });
            (!is_harmless).then_some((0, &wanted.name))
        });
    for (expiry, name) in expiries.k_smallest(CERTIFICATE_SERIES_MAX) {
        metrics
            .acme_certificate_expiry
            .with_label_values(&[name.as_str()])
            .set(expiry);
    }
    metrics.acme_waiting_for_dns.set(waiting);
}

fn sample_cluster(shared: &Shared, metrics: &Metrics) {
    let members = shared.admin.cluster.status().members.into_iter();
    // A series per ephemeral node would grow with churn.
    let (ephemeral, numbered): (Vec<_>, Vec<_>) = members.partition(|it| it.is_ephemeral());
    for (state, reachable) in [("reachable", true), ("silent", false)] {
        let count = ephemeral
            .iter()
            .filter(|it| it.reachable == reachable)
            .count();
        metrics
            .ephemeral_members
            .with_label_values(&[state])
            .set(count as i64);
    }
    for member in numbered {
        let labels = [member.id.to_string(), member.role.as_str().to_owned()];
        let gauge = metrics.member_reachable.with_label_values(&labels);
        gauge.set(member.reachable.into());
    }
    metrics
        .last_backup
        .set(shared.backups.last().map_or(0, Timestamp::seconds));
    let state = shared.admin.cluster.state();
    for (account, id, end) in lasting_tokens(&state).take(SERIES_MAX) {
        let gauge = (metrics.token_expiry).with_label_values(&[account.as_str(), id]);
        gauge.set(end.seconds());
    }
}

fn sample_proxy(shared: &Shared, table: &Snapshot, metrics: &Metrics) {
    let excluded = shared.admin.endpoints.excluded(table);
    for (service, endpoint, report) in excluded.into_iter().take(SERIES_MAX) {
        let labels = [
            service.to_string(),
            endpoint.to_string(),
            report.exclusion.as_str().to_owned(),
        ];
        let gauge = metrics.endpoint_excluded.with_label_values(&labels);
        gauge.set(Timestamp::of(report.since).seconds());
    }
    for (policy, usage) in limit_usage(&shared.admin.limits, table) {
        for (family, value) in [
            (&metrics.rate_limit_keys, usage.keys as i64),
            (&metrics.rate_limit_exhausted_keys, usage.exhausted as i64),
            (
                &metrics.rate_limit_remaining_min,
                usage.remaining_min as i64,
            ),
        ] {
            family.with_label_values(&[policy.as_str()]).set(value);
        }
    }
}
