//! Predicts the effect of a dry run. Only this node compiles the new table, so a change that
//! crashes the compiler cannot stop the cluster.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use itertools::Itertools as _;
use raftgate_api as api;
use raftgate_checks::impact::{Assessment, Comparison, Effect, HARM_SHARE_MIN, Line, REQUESTS_MIN};
use raftgate_controllers::members::Reports;
use raftgate_model::hostname::intersect;
use raftgate_model::spec::format_duration;
use raftgate_model::{Kind, ResourceKey, State};
use raftgate_table::RouteOutline;
use raftgate_table::samples::{Samples, Shape};

use super::wording::{former_route, predicted, sees, sees_requests, subject};
use crate::Shared;
use crate::access::Principal;
use crate::protocol::body::offload;
use crate::protocol::call::Call;
use crate::protocol::problem::Problem;
use crate::queries;

/// The number of shapes from all members together, which is about 16 MiB of JSON.
const SHAPES_MAX: usize = 32_000;
/// The number of shapes from one member. Even the largest ones then fit in a message.
const MEMBER_SHAPES_MAX: usize = 4_000;
/// The number of hosts beyond which the shapes of all hosts are fetched.
const HOSTS_MAX: usize = 100;
const EFFECTS_MAX: usize = 50;
const RISKS_MAX: usize = 8;

/// The recent time whose requests are considered.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Period {
    name: &'static str,
    seconds: u64,
}

impl Period {
    /// Reads the parameter `impact`.
    pub(crate) fn of(call: &Call) -> Result<Option<Period>, Problem> {
        let (name, seconds) = match call.parameters.get("impact") {
            None => return Ok(None),
            Some("5m") => ("5m", 300),
            Some("1h") => ("1h", 3_600),
            Some("24h") => ("24h", 86_400),
            Some(other) => {
                return Err(Problem::malformed(format!(
                    "query parameter \"impact\" must be 5m, 1h or 24h, not {other:?}"
                )));
            }
        };
        match call.parameters.flag("dryRun")? {
            true => Ok(Some(Period { name, seconds })),
            false => Err(Problem::malformed(
                "query parameter \"impact\" requires \"dryRun\"",
            )),
        }
    }
}

/// A request for a member's shapes.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub(crate) struct ShapeQuery {
    seconds: u64,
    /// The hosts and wildcards that the write can affect, or `None` for all.
    hosts: Option<BTreeSet<String>>,
    count_max: usize,
}

impl ShapeQuery {
    /// Returns this node's shapes.
    pub(crate) fn report(&self, shared: &Shared) -> Result<Samples, String> {
        let is_wanted = |shape: &Shape| {
            let hosts = self.hosts.as_ref();
            hosts.is_none_or(|hosts| hosts.iter().any(|host| intersect(host, &shape.host)))
        };
        let period = Duration::from_secs(self.seconds);
        let samples = shared
            .admin
            .shapes
            .all(period, self.count_max, is_wanted, Instant::now());
        samples.ok_or_else(|| "its file has `shapes = false`".to_owned())
    }
}

/// Predicts the effect of the change from `before` to `after`.
pub(crate) async fn predict(
    shared: &Shared,
    call: &Call,
    period: Period,
    before: State,
    after: State,
) -> Result<api::Impact, Problem> {
    let live = &shared.admin.live;
    if live.is_frozen() {
        let gap = "this node does not compile the latest revision, which may crash it";
        return Ok(api::Impact {
            period: period.name.to_owned(),
            gaps: vec![gap.to_owned()],
            ..api::Impact::default()
        });
    }
    let members = shared.admin.cluster.status().members.len().max(1);
    let query = queries::Shapes(ShapeQuery {
        seconds: period.seconds,
        hosts: affected_hosts(&before, &after),
        count_max: MEMBER_SHAPES_MAX.min(SHAPES_MAX / members),
    });
    let reports = shared.members.unshared(&query, &[]).await;
    let live = shared.admin.live.load();

    let client = Arc::clone(&call.principal);
    offload(usize::MAX, move || {
        let changes = after.changes_since(&before);
        let changed = changes
            .filter_map(|(old, new)| Some(new.or(old)?.key.clone()))
            .collect_vec();
        let mut samples = reports
            .received
            .iter()
            .flat_map(|(_, samples)| &samples.all)
            .peekable();
        let mut assessment = Assessment::default();
        if !changed.is_empty() && samples.peek().is_some() {
            let old = live.of_revision(&before);
            let new = Arc::new(old.updated(&before, &after));
            assessment =
                Comparison::new(&old, &new, &changed).assess(samples, |route| sees(route, &client));
        }
        Ok(api::Impact {
            period: period.name.to_owned(),
            nodes: reports.received.len(),
            available: !reports.received.is_empty(),
            gaps: gaps(&reports, period, &changed),
            missing: reports.missing,
            ..summary(&assessment, &client)
        })
    })
    .await
}

/// Returns the hosts of the changed routes, or `None` if the change can affect any host.
fn affected_hosts(before: &State, after: &State) -> Option<BTreeSet<String>> {
    let mut hosts = BTreeSet::new();
    let versions = after
        .changes_since(before)
        .flat_map(|(old, new)| old.into_iter().chain(new));
    for (index, resource) in versions.enumerate() {
        let is_listed =
            index < HOSTS_MAX && hosts.len() < HOSTS_MAX && resource.key.kind.is_route();
        let outline =
            is_listed.then(|| RouteOutline::of_document(&resource.key, &resource.spec))??;
        hosts.extend(Some(outline.hostnames).filter(|hostnames| !hostnames.is_empty())?);
    }
    Some(hosts)
}

fn gaps(reports: &Reports<Samples>, period: Period, changed: &[ResourceKey]) -> Vec<String> {
    let young = reports
        .received
        .iter()
        .filter(|(_, samples)| samples.recorded_seconds < period.seconds);
    let (ids, seconds): (Vec<_>, Vec<_>) = young
        .map(|(id, samples)| (*id, samples.recorded_seconds))
        .unzip();
    let restart = seconds.into_iter().min().map(|seconds| {
        let nodes = crate::protocol::render::node_list(&ids);
        format!(
            "the records of {nodes} do not cover the period; the shortest covers only {}",
            format_duration(Duration::from_secs(seconds))
        )
    });
    let has_consumers = changed.iter().any(|key| key.kind == Kind::Consumer);
    let consumers = has_consumers.then(|| {
        "changes of consumers are not predicted unless none can pass, because credentials are not \
         kept"
            .to_owned()
    });
    let has_services = changed.iter().any(|key| key.kind == Kind::Service);
    let services = has_services
        .then(|| "changes of endpoints are not predicted unless none is left".to_owned());
    restart
        .into_iter()
        .chain(consumers)
        .chain(services)
        .collect()
}

/// The lines that have the same description.
struct Group<'a> {
    text: String,
    lines: Vec<&'a Line>,
    requests: f64,
}

impl Group<'_> {
    /// Returns the rank and name of the class of the effect.
    fn class(&self) -> (u8, &'static str) {
        match &self.lines[0].effect {
            effect if effect.is_harm() => (0, "harm"),
            Effect::Unguarded(_) => (1, "lostGuard"),
            Effect::Unknown(..) => (3, "unknown"),
            _ => (2, "change"),
        }
    }
}

fn summary(assessment: &Assessment, client: &Principal) -> api::Impact {
    let share = |requests: f64| (requests / assessment.before.requests.max(1.0)).min(1.0);
    let mut by_text: BTreeMap<String, Vec<&Line>> = BTreeMap::new();
    for line in &assessment.lines {
        by_text
            .entry(predicted(line, client))
            .or_default()
            .push(line);
    }
    let groups = by_text.into_iter().map(|(text, lines)| Group {
        text,
        requests: sum(&lines),
        lines,
    });
    let groups = groups
        .sorted_by_key(|group| (group.class(), Reverse(group.requests as u64)))
        .collect_vec();
    let all = |test: &dyn Fn(&Line) -> bool| {
        assessment
            .lines
            .iter()
            .filter(|line| test(line))
            .collect_vec()
    };
    let harmed = sum(&all(&|line| line.effect.is_harm()));
    let is_harmful = harmed >= REQUESTS_MIN && share(harmed) > HARM_SHARE_MIN;

    let (risks, guard_risks) = risks(assessment, &groups, is_harmful, client);

    let effects = groups.iter().take(EFFECTS_MAX).map(|group| {
        let visible = group
            .lines
            .iter()
            .filter(|line| sees_requests(line, client));
        api::ImpactEffect {
            class: group.class().1.to_owned(),
            share: share(group.requests),
            text: group.text.clone(),
            example: visible
                .max_by_key(|line| line.before.requests as u64)
                .map(|line| line.example.example()),
        }
    });
    let is_certain = |line: &Line| {
        (line.effect.is_harm() || line.empties_route)
            && !matches!(line.effect, Effect::Restricted(_))
    };
    api::Impact {
        requests: assessment.before.requests.round() as u64,
        effects: effects.collect(),
        effects_omitted: groups.len().saturating_sub(EFFECTS_MAX),
        harm_share: share(harmed),
        expected_share: share(sum(&all(&is_certain))),
        loses_guard: guard_risks > 0,
        guard_risks,
        risks,
        ..api::Impact::default()
    }
}

fn sum(lines: &[&Line]) -> f64 {
    lines
        .iter()
        .fold(0.0, |sum, line| sum + line.before.requests)
}

/// Describes the effects that need a confirmation. Also returns the number of those about guards, which
/// come first.
fn risks(
    assessment: &Assessment,
    groups: &[Group<'_>],
    is_harmful: bool,
    client: &Principal,
) -> (Vec<String>, usize) {
    let subject = |lines: &[&Line]| {
        let of_host = |host: &str| assessment.hosts.get(host).copied();
        subject(
            sum(lines),
            lines,
            assessment.before.requests,
            of_host,
            client,
        )
    };
    let of_harm = groups
        .iter()
        .filter(|group| is_harmful && group.class().0 == 0);
    let mut risks =
        Vec::from_iter(of_harm.map(|group| format!("{} {}", subject(&group.lines), group.text)));
    // If the harm is a risk already, it names the routes whose requests get 404.
    let emptying = assessment
        .lines
        .iter()
        .filter(|line| line.empties_route && !(is_harmful && line.effect.is_harm()));
    for lines in emptying
        .sorted_by_key(|line| &line.route)
        .chunk_by(|line| &line.route)
        .into_iter()
        .map(|(_, lines)| lines.collect_vec())
    {
        if sum(&lines) >= REQUESTS_MIN {
            let (route, subject) = (former_route(lines[0], client), subject(&lines));
            risks.push(format!(
                "{route} would get no more requests. {subject} {}",
                predicted(lines[0], client)
            ));
        }
    }
    let unguarded = groups
        .iter()
        .filter(|group| group.class().0 == 1)
        .collect_vec();
    let by_policy = unguarded
        .iter()
        .into_group_map_by(|group| group.lines[0].effect.cause());
    let of_guards = by_policy
        .into_values()
        .sorted_by_key(|groups| &groups[0].text)
        .map(|groups| {
            let lines = groups
                .iter()
                .flat_map(|group| group.lines.clone())
                .collect_vec();
            let more = (groups.len() > 1).then(|| format!(" and {} more", groups.len() - 1));
            format!(
                "{} {}{}",
                subject(&lines),
                groups[0].text,
                more.unwrap_or_default()
            )
        })
        .collect_vec();
    let guard_risks = of_guards.len().min(RISKS_MAX);
    // A lost guard must not be among the omitted findings.
    risks.splice(..0, of_guards);
    let omitted = risks.len().saturating_sub(RISKS_MAX);
    risks.truncate(RISKS_MAX);
    risks.extend((omitted > 0).then(|| format!("and {omitted} more such effects")));

    (risks, guard_risks)
}
