//! Merges the members' findings about harmful revisions into problems.

use std::collections::BTreeMap;

use itertools::Itertools as _;

use super::aftermath::Finding;
use super::wording::{observed, sees_requests, subject};
use crate::access::Principal;
use crate::api::Alert;
use crate::handlers::overview::problems::Rule;
use crate::model::{NodeId, Revision, State};
use crate::protocol::render::time;

/// The number of recorded requests that must show the effect. The alert has the same number.
const SAMPLES_MIN: f64 = 10.0;
/// The number of effects that a problem describes.
const EFFECTS_MAX: usize = 4;

/// Returns one problem for each revision that has harmed requests which the client may see.
pub(crate) fn of<'a>(
    findings: impl Iterator<Item = (NodeId, &'a Finding)>,
    state: &State,
    client: &Principal,
) -> Vec<Alert> {
    let mut revisions: BTreeMap<Revision, (Vec<NodeId>, Finding)> = BTreeMap::new();
    for (id, finding) in findings {
        let (nodes, sum) = revisions.entry(finding.revision).or_default();
        sum.revision = finding.revision;
        nodes.push(id);
        sum.requests += finding.requests;
        for (host, requests) in &finding.hosts {
            *sum.hosts.entry(host.clone()).or_default() += requests;
        }
        sum.lines.extend(
            finding
                .lines
                .iter()
                .filter(|line| sees_requests(line, client))
                .cloned(),
        );
    }
    let all = revisions.into_values().rev();
    let reported = all.filter(|(_, finding)| {
        finding.harmed().samples >= SAMPLES_MIN && finding.is_reported(state)
    });
    reported
        .map(|(nodes, finding)| Alert {
            nodes,
            ..alert(&finding, state, client)
        })
        .collect()
}

fn alert(finding: &Finding, state: &State, client: &Principal) -> Alert {
    let groups = finding
        .lines
        .iter()
        .into_group_map_by(|line| observed(line, client));
    let shares = groups.into_iter().map(|(text, lines)| {
        let requests: f64 = lines.iter().map(|line| line.seen_after.requests).sum();
        let of_host = |host: &str| finding.hosts.get(host).copied();
        let subject = subject(requests, &lines, finding.requests.requests, of_host, client);
        (requests, format!("{subject} {text}"))
    });
    let largest_first =
        shares.sorted_by(|one, other| other.0.total_cmp(&one.0).then(one.1.cmp(&other.1)));
    let mut effects = largest_first.map(|(_, text)| text).take(EFFECTS_MAX);
    let revision = finding.revision;
    let text = format!(
        "Since revision {revision}, {}",
        effects.next().unwrap_or_default()
    );
    let others = effects.map(|text| format!("Also, {text}. ")).join("");
    let detail = format!("{others}If this is intended, run `raftgate dismiss {revision}`.");
    Alert {
        severity: "notice".to_owned(),
        since: state.history_at(revision).map(|entry| time(entry.at)),
        revision: Some(revision),
        ..Rule::ChangeHarmful.warning(text, detail)
    }
}
