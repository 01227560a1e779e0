//! Runs `deploy --to`: replaces a service's endpoints in one revision.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use itertools::Itertools as _;
use raftgate_api::RevisionVerdict;
use raftgate_api::{Resource, Transaction};
use raftgate_model::Revision;
use reqwest::Method;
use serde_json::{Value, json};

use super::drain::check_served;
use super::drain::{GRACE, of_service, print_drained, until_drained};
use super::drain::{after_abort, after_undo, again};
use super::{Report, await_live, persist, view};
use super::{all_views, probe};
use crate::arguments::{DeployArguments, Verification};
use crate::changes::impact::Checked;
use crate::changes::verify;
use crate::client::ReadyGate;
use crate::client::{Client, with_query};
use crate::configure::stored::{add_if_unchanged, find, put};
use crate::observe::printable;
use crate::output::findings::print_findings;
use crate::output::node_warning::in_flags;
use crate::output::print::{BAD, note, styled};
use anyhow::bail;

/// The number of requests from which an endpoint is judged by itself. A failing one gets about one in each second.
const REQUESTS_MIN: u64 = 4;

/// Switches the endpoints. The writes of `client` wait until the new ones are ready.
pub(super) async fn run(
    client: &Client,
    arguments: &DeployArguments,
    gate: &ReadyGate,
    flags: &Verification,
    report: &mut Report,
) -> anyhow::Result<()> {
    let service = &arguments.service;
    let stored = switchable(client, service).await?;
    let mut spec = stored.spec.clone();
    // An endpoint that stays keeps its weight and its priority, unless it has no weight.
    let endpoint = |address: &String| {
        let mut listed = stored.spec["endpoints"].as_array().into_iter().flatten();
        let kept = listed.find(|old| old["address"] == **address && old["weight"] != 0);
        kept.cloned().unwrap_or_else(|| json!({"address": address}))
    };
    spec["endpoints"] = arguments.to.iter().unique().map(endpoint).collect();
    let mut body = Transaction::default();
    add_if_unchanged(&mut body, put("Service", service, spec), Some(&stored));
    let path = with_query("/v1/transactions", &[], &arguments.trial.query());
    let writer = client.allowing_guard_loss(arguments.yes);
    let mut written = in_flags(
        writer.write(Method::POST, &path, &body).await,
        &[("/endpoints", "--to")],
    )?;
    report.ready.extend(
        written
            .ready
            .iter()
            .flat_map(|probes| &probes.endpoints)
            .map(|ready| ready.address.clone()),
    );
    match written.trial.take() {
        Some(trial) => {
            report.trial = Some(trial.id.to_string());
            let ended = arguments
                .trial
                .follow(client, Checked::default(), written, trial);
            if let Err(error) = ended.await {
                let drained = &mut report.drained;
                return Err(after_abort(client, error, &arguments.closing, drained).await);
            }
        }
        None => print_findings(&written),
    }
    let Some(revision) = client.written_revision() else {
        report.drained = again(client, stored.revision, &arguments.closing).await?;
        print_drained(&report.drained);
        return Ok(());
    };
    report.revision = Some(revision);
    if arguments.closing.without_node.is_empty() {
        await_live(client, revision).await?;
    }
    if let Err(error) = judge(client, arguments, gate, flags, revision, &report.ready).await {
        let drained = &mut report.drained;
        return Err(after_undo(client, Some(revision), error, &arguments.closing, drained).await);
    }
    let drained = async {
        // The node has brought the new addresses into their stored form.
        let current = persist(|| find(client, "services", service))
            .await?
            .unwrap_or_default();
        let former = &addresses(&stored.spec) - &addresses(&current.spec);
        until_drained(
            client,
            of_service(service, &former),
            &arguments.closing,
            GRACE,
        )
        .await
    };
    report.drained = drained
        .await
        .with_context(|| format!("revision {revision} is live, but not drained"))?;
    check_served(&report.drained, revision)?;
    print_drained(&report.drained);
    Ok(())
}

/// Watches the requests of the switch to the `new` endpoints, and undoes it if they are harmed.
async fn judge(
    client: &Client,
    arguments: &DeployArguments,
    gate: &ReadyGate,
    flags: &Verification,
    revision: Revision,
    new: &[String],
) -> anyhow::Result<()> {
    let flags = Verification {
        undo_on_harm: true,
        ..flags.clone()
    };
    let verdict =
        verify::run_without(client, revision, &flags, &arguments.closing.without_node).await?;
    if let Some(reason) = sudden_failure(client, arguments, gate, &verdict, new).await? {
        note(format!("{} {reason}", styled(BAD, "harm:")));
        bail!(verify::end_harm(client, &verdict, &flags).await);
    }
    Ok(())
}

/// Returns the reason if the new endpoints have stopped working in a way that no verdict shows: requests wait instead
/// of failing, the balancing sends them elsewhere, or there are none.
async fn sudden_failure(
    client: &Client,
    arguments: &DeployArguments,
    gate: &ReadyGate,
    verdict: &RevisionVerdict,
    new: &[String],
) -> anyhow::Result<Option<String>> {
    let views = all_views(client, &arguments.service).await?;
    let waiting: u64 = views
        .iter()
        .map(|view| view.waiting)
        .max()
        .unwrap_or_default();
    if waiting > 0 {
        return Ok(Some(
            "requests wait, because the service has no usable endpoint".to_owned(),
        ));
    }
    let all = views.iter().flat_map(|view| &view.endpoints);
    let counts = all.map(|it| (it.health.address.as_str(), (it.failures, it.requests)));
    if let Some(reason) = lone_failure(counts, new).filter(|_| verdict.requests > 0) {
        return Ok(Some(printable(&reason)));
    }
    // Under load, a probe could time out behind other requests, whose success says more.
    if verdict.requests > 0 || new.is_empty() {
        return Ok(None);
    }
    let mut probes = probe(client, &arguments.service, gate, new.to_vec()).await?;
    probes.missing.clear();
    Ok(probes
        .obstacles()
        .first()
        .map(|obstacle| printable(obstacle)))
}

/// Describes a `new` address that fails almost all of its requests, while another does not. Each of the `counts` has
/// an address's failures and requests on one node.
fn lone_failure<'a>(
    counts: impl Iterator<Item = (&'a str, (u64, u64))>,
    new: &[String],
) -> Option<String> {
    let sums = counts
        .into_grouping_map()
        .reduce(|sum, _, own| (sum.0 + own.0, sum.1 + own.1));
    let judged = sums
        .into_iter()
        .filter(|(_, (_, requests))| *requests >= REQUESTS_MIN);
    let (broken, others): (Vec<_>, Vec<_>) =
        judged.partition(|(_, (failures, requests))| 10 * failures >= 9 * requests);
    let has_working = others
        .iter()
        .any(|(_, (failures, requests))| 2 * failures < *requests);
    let of_new = broken
        .into_iter()
        .filter(|(address, _)| new.iter().any(|new| new == address));
    let (address, (failures, requests)) = of_new.min().filter(|_| has_working)?;
    Some(format!(
        "{address} has failed {failures} of {requests} requests"
    ))
}

fn addresses(spec: &Value) -> BTreeSet<String> {
    let endpoints = spec["endpoints"].as_array().into_iter().flatten();
    endpoints
        .filter_map(|endpoint| Some(endpoint["address"].as_str()?.to_owned()))
        .collect()
}

/// Returns the stored service, if its `endpoints` are all that it has.
async fn switchable(client: &Client, service: &str) -> anyhow::Result<Resource> {
    let view = view(client, service).await?;
    let stored = persist(|| find(client, "services", service)).await?;
    let is_dynamic = view
        .endpoints
        .iter()
        .any(|endpoint| endpoint.health.origin != "Spec");
    let stored = stored.filter(|stored| stored.spec["discovery"].is_null() && !is_dynamic).with_context(|| {
        format!(
            "service {service} has registered or discovered endpoints, which --to cannot replace; start the new \
             ones and run `raftgate endpoint drain {service} OLD`, or use `raftgate deploy {service} -- COMMAND`"
        )
    })?;
    ensure!(
        stored.spec["credentials"].is_null(),
        "service {service} has credentials, which go to a new address only together with their secret; use \
         `raftgate apply -f FILE --ready --undo-on-harm --drain`"
    );
    Ok(stored)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_endpoint_that_fails_next_to_a_working_one_is_harm() {
        let judge = |counts: &[(&str, (u64, u64))]| {
            lone_failure(counts.iter().copied(), &["new".to_owned()])
        };
        let hidden = judge(&[("new", (2, 2)), ("kept", (0, 9000)), ("new", (3, 3))]);
        assert_eq!(hidden.as_deref(), Some("new has failed 5 of 5 requests"));
        for [new, kept] in [
            [(3, 3), (0, 90)],
            [(8, 10), (0, 90)],
            [(9, 9), (8, 10)],
            [(0, 90), (9, 9)],
        ] {
            assert_eq!(
                judge(&[("new", new), ("kept", kept)]),
                None,
                "{new:?}, {kept:?}"
            );
        }
    }
}
