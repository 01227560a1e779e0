//! `GET /v1/status`: the members, the number of resources, and all current problems.

use std::collections::{BTreeMap, HashMap};

use itertools::Itertools as _;
use parking_lot::Mutex;
use raftgate_api::{self as api, Alert};
use raftgate_checks::judge::harm::Harm;
use raftgate_checks::{Finding, Rendered, codes, merged};
use raftgate_controllers::members::Reports;
use raftgate_model::access::Role;
use raftgate_model::secret_text::HIDDEN;
use raftgate_model::upkeep::{Demoted, VoterGoal};
use raftgate_model::{Kind, NodeId, Revision, Selection, State, Stored as _};
use raftgate_raft::{ClusterStatus, MemberStatus, Node};
use serde::Deserialize as _;

use super::report::NodeReport;
use super::tolerance::Tolerance;
use super::traffic::{figures_with, origins, recent_counts, visible_routes};
use super::{cluster_problems, resource_problems};
use crate::Shared;
use crate::access::Principal;
use crate::handlers::members::member;
use crate::impact::guards;
use crate::judge;
use crate::protocol::body::offload;
use crate::protocol::call::Admitted;
use crate::protocol::render::node_list;
use crate::protocol::render::{Reply, ok_at, time};
use crate::queries;
use crate::upgrade;

const PROBLEMS_MAX: usize = 100;

type KindCounts = BTreeMap<String, usize>;

/// The numbers of resources at one revision, by selection. Counting visits every resource.
#[derive(Debug, Default)]
pub(crate) struct CountCache(Mutex<(Revision, HashMap<String, KindCounts>)>);

impl CountCache {
    fn counts(&self, state: &State, selection: &Selection) -> KindCounts {
        let mut cache = self.0.lock();
        if cache.0 != state.revision() {
            *cache = (state.revision(), HashMap::new());
        }
        let count = |kind| selection.resources_after(state, kind, None).count();
        let count_all = || Kind::ALL.map(|it| (it.to_string(), count(it))).into();
        let entry = cache.1.entry(selection.to_string());
        entry.or_insert_with(count_all).clone()
    }
}

/// `GET /v1/status`
pub(crate) async fn get(Admitted(shared, call): Admitted) -> Reply {
    let reports = shared.members.all(&queries::Status);
    let (reports, (), are_guards_checked) = tokio::join!(
        reports,
        shared.admin.cluster.refresh_status(),
        guards::catch_up(&shared)
    );
    let suspects = reports
        .received
        .iter()
        .flat_map(|(_, report)| report.suspects.clone())
        .collect();
    let hearing = shared.judge.hear(suspects, reports.missing.clone()).await;
    offload(usize::MAX, move || {
        let status = status(
            &shared,
            &call.principal,
            reports,
            &hearing.harms,
            are_guards_checked,
        );
        Ok(ok_at(status.revision, &status))
    })
    .await
}

fn status(
    shared: &Shared,
    client: &Principal,
    reports: Reports<NodeReport>,
    harms: &[Harm],
    are_guards_checked: bool,
) -> api::Status {
    let cluster = shared.admin.cluster.status();
    let state = shared.admin.cluster.state();
    let mut problems = problems(shared, client, &cluster, &state, &reports, harms);
    let broken_links = shared
        .admin
        .cluster
        .node()
        .map(Node::broken_links)
        .unwrap_or_default();
    let tolerance = Tolerance::of(&cluster, &shared.admin.cluster.troubles(), broken_links);
    let voter_goal = VoterGoal::read(state.status(), "").map(|goal| goal.count);
    problems.extend(tolerance.notice().filter(|_| voter_goal.is_none()));
    let is_spare = |id: &NodeId| {
        voter_goal.is_some() && Demoted::read(state.status(), &id.to_string()).is_none()
    };
    if client.role == Role::Admin {
        problems.extend(cluster_problems::of_tokens(&state));
    }
    problems.extend((!are_guards_checked).then(codes::guards_pending));
    let mut problems = rendered(problems, client);
    problems.extend(of_members(&reports, client));
    let problem_count = rank(&mut problems);
    let mut warnings = warnings(&reports);
    warnings.extend(upgrade::warning(&cluster, &state, &reports));
    warnings.extend(zone_warning(&cluster, &reports));
    warnings.retain(|_| client.sees_all());
    let filter = visible_routes(client);
    let node = |status: MemberStatus| {
        let report = reports.received.iter().find(|(id, _)| *id == status.id);
        api::NodeStatus {
            traffic: report.map(|(_, report)| {
                figures_with(&recent_counts(report, &filter), origins(report, &filter))
            }),
            process: report.and_then(|(_, report)| report.process.clone()),
            stretch: report.and_then(|(_, report)| report.stretch.clone()),
            last_backup: report.and_then(|(_, report)| report.last_backup).map(time),
            member: member(status),
        }
    };
    let selection = client.visible(Selection::default());
    let oldest_revision = client.history_start(&state);
    let next = state.history().find(|it| it.revision > oldest_revision);
    let revision = latest_revision(shared, &cluster, &state);
    api::Status {
        oldest_revision,
        last_backup: shared.backups.last().map(time),
        history_since: next.map(|entry| time(entry.at)),
        warnings: warnings.iter().map(Finding::text).collect(),
        findings: merged(problems.iter().cloned().chain(rendered(warnings, client))),
        cluster_name: cluster.cluster_name.to_string(),
        node_id: cluster.node_id,
        leader: cluster.leader,
        failures_tolerated: Some(tolerance.failures()),
        voter_goal,
        spares: tolerance
            .working_learners
            .into_iter()
            .filter(is_spare)
            .collect(),
        revision,
        counts: shared.counts.counts(&state, &selection),
        nodes: cluster.members.into_iter().map(node).collect(),
        problems: problems.into_iter().map(Alert::from).collect(),
        problem_count,
        missing: reports.missing,
    }
}

/// Returns the cluster's latest revision, which a node that receives no changes must get from the others.
fn latest_revision(shared: &Shared, cluster: &ClusterStatus, state: &State) -> Revision {
    let is_cut_off = !shared.admin.cluster.obstacles().is_empty();
    let reported = cluster
        .members
        .iter()
        .filter(|member| is_cut_off && member.reachable);
    reported
        .filter_map(|member| member.revision)
        .fold(state.revision(), Ord::max)
}

/// Sorts the problems by urgency, and keeps the first ones. Returns the number of all that are no notices.
fn rank(problems: &mut Vec<Rendered>) -> usize {
    let is_notice = |problem: &Rendered| problem.level == "notice";
    problems.sort_by_key(|problem| {
        (
            problem.level != "critical",
            !is_notice(problem),
            problem.recovering,
        )
    });
    // Older clients fail their check if this is not 0.
    let problem_count = problems
        .iter()
        .filter(|problem| !is_notice(problem))
        .count();
    problems.truncate(PROBLEMS_MAX);
    problem_count
}

/// Returns a warning if the cluster would lose its quorum with one zone.
fn zone_warning(cluster: &ClusterStatus, reports: &Reports<NodeReport>) -> Option<Finding> {
    let voters = cluster
        .members
        .iter()
        .filter(|member| member.role == raftgate_raft::Role::Voter)
        .map(|member| member.id)
        .collect_vec();
    let zones = reports
        .received
        .iter()
        .filter(|(id, _)| voters.contains(id))
        .filter_map(|(_, report)| report.zone.as_ref());
    let (zone, count) = zones
        .counts()
        .into_iter()
        .find(|(_, count)| *count > 1 && 2 * count > voters.len())?;
    Some(codes::zone_has_majority(zone, count, voters.len()))
}

/// Returns the warnings of all nodes. Equal ones are merged.
fn warnings(reports: &Reports<NodeReport>) -> Vec<Finding> {
    let mut nodes: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for (id, report) in &reports.received {
        for warning in &report.warnings {
            nodes.entry(warning).or_default().push(*id);
        }
    }
    let line = |(warning, ids): (&&str, &Vec<NodeId>)| {
        codes::node_setting(node_list(ids), *warning).on(ids.clone())
    };
    nodes.iter().take(PROBLEMS_MAX).map(line).collect()
}

fn problems(
    shared: &Shared,
    client: &Principal,
    cluster: &ClusterStatus,
    state: &State,
    reports: &Reports<NodeReport>,
    harms: &[Harm],
) -> Vec<Finding> {
    let table = shared.admin.live.load();
    let mut problems = cluster_problems::of_members(shared, cluster, state);
    problems.extend(resource_problems::of_routes(reports, harms, state, client));
    // An overload ejects endpoints, so it leads the problems of its service.
    problems.extend(super::overload::problems(reports, &table));
    problems.extend(resource_problems::of_services(shared, reports, &table));
    problems.extend(resource_problems::of_avoided(reports, &problems));
    problems.extend(judge::report::notices(harms, state, client));
    let lost = reports
        .received
        .iter()
        .flat_map(|(_, report)| &report.lost_guards);
    problems.extend(guards::notices(shared, lost, state, client));
    problems.extend(crate::impact::openings::problems(shared, state, client));
    problems.extend(crate::handlers::usage::mostly_estimated(&table));
    problems.extend(super::ports::unopened(reports, &table));
    problems.extend(crate::drains::marks::notices(state.status()));
    problems.extend(resource_problems::of_registries(shared));
    problems.extend(crate::handlers::containers::exposed(state, &table));
    problems.extend(crate::handlers::containers::unused(state, &table));
    problems.extend(super::certificate_problems::of_certificates(
        state, &table, client,
    ));
    problems
}

fn rendered(all: Vec<Finding>, client: &Principal) -> Vec<Rendered> {
    let visible = all
        .iter()
        .filter(|finding| client.sees_resource(finding.resource.as_deref()));
    visible.map(|finding| client.render(finding)).collect()
}

/// Returns the problems that the members have found themselves. Equal ones are merged.
fn of_members(reports: &Reports<NodeReport>, client: &Principal) -> impl Iterator<Item = Rendered> {
    let mut reported: BTreeMap<String, Rendered> = BTreeMap::new();
    for (id, report) in &reports.received {
        let problems = Vec::deserialize(&report.findings).map_or_else(
            |_| of_other_version(report, client),
            |all| rendered(all, client),
        );
        for problem in problems {
            reported
                .entry(problem.text.clone())
                .or_insert(problem)
                .nodes
                .push(*id);
        }
    }
    reported.into_values().update(|problem| {
        if problem.resource.is_some() && problem.nodes.len() < reports.received.len() {
            problem.text += &format!(" on {}", node_list(&problem.nodes));
        }
    })
}

/// Returns the problems of a member that sends only sentences, whose details may name any resource.
fn of_other_version(report: &NodeReport, client: &Principal) -> Vec<Rendered> {
    let visible = report
        .problems
        .iter()
        .filter(|alert| client.sees_resource(alert.resource.as_deref()));
    let all = visible.cloned().map(Rendered::from);
    all.update(|problem| {
        problem.detail = without_quoted(&problem.detail, |name| client.sees(name));
    })
    .collect()
}

/// Hides each quoted word that is not `visible`.
fn without_quoted(text: &str, visible: impl Fn(&str) -> bool) -> String {
    let parts = text.split('"').enumerate();
    parts
        .map(|(index, part)| {
            if index % 2 == 0 || visible(part) {
                part
            } else {
                HIDDEN
            }
        })
        .join("\"")
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_older_members_detail_loses_only_the_names_of_others() {
        let detail = super::without_quoted(r#"Route "b" precedes "a" here"#, |name| name == "a");
        assert_eq!(detail, r#"Route "[hidden]" precedes "a" here"#);
    }
}
