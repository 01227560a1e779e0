//! The recent errors of routes and services, and the use of consumers, on all members.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use itertools::Itertools as _;
use raftgate_api as api;
use raftgate_api::openapi::Right;
use raftgate_model::secret_text::HIDDEN;
use raftgate_model::{Kind, Name, ResourceKey, Timestamp};
use raftgate_observe::{ErrorExample, ErrorGroup};

use super::traffic::route_filter;
use crate::access::Principal;
use crate::protocol::call::Admitted;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, ok_at, time};
use crate::protocol::target::Segments;
use crate::queries;

const GROUPS_MAX: usize = 50;
const REQUESTS_MAX: usize = 10;

/// `GET /v1/errors?route=&service=`
pub(crate) async fn errors(Admitted(shared, call): Admitted) -> Reply {
    let client = &call.principal;
    let reports = shared
        .members
        .all(&queries::Errors(route_filter(&call)?))
        .await;
    let all = reports
        .received
        .iter()
        .flat_map(|(id, groups)| groups.iter().map(move |it| (*id, it)));
    let mut groups = BTreeMap::new();
    for (_, group) in all
        .clone()
        .sorted_by_key(|(_, it)| Reverse(it.examples.front().map(|it| it.at)))
    {
        let key = (
            &group.route,
            group.rule,
            &group.service,
            group.status,
            &group.error,
        );
        groups
            .entry(key)
            .or_insert_with(|| shown_group(client, group))
            .count += group.count;
    }
    let groups = groups
        .into_values()
        .sorted_by_key(|it| (it.status < 500, Reverse(it.count)));
    let failed = all.filter(|(_, it)| it.status >= 500);
    let failed =
        failed.flat_map(|(node, group)| group.examples.iter().map(move |it| (node, group, it)));
    let requests =
        failed
            .k_largest_by_key(REQUESTS_MAX, |(.., it)| it.at)
            .map(|(node, group, example)| api::FailedRequest {
                at: time(example.at),
                node,
                request: Right::Write
                    .roles()
                    .contains(&client.role)
                    .then(|| example.request.clone()),
                status: group.status,
                source: source(group).to_owned(),
                reason: reason(client, group, Some(example)),
                endpoint: match example.endpoint.is_empty() || client.sees(&group.service) {
                    true => example.endpoint.clone(),
                    false => HIDDEN.to_owned(),
                },
                duration: example.seconds,
            });
    let body = api::RecentErrors {
        groups: groups.take(GROUPS_MAX).collect(),
        requests: requests.collect(),
        missing: reports.missing.clone(),
    };
    Ok(ok_at(shared.admin.live.load().revision, &body))
}

/// Describes a group, without its count.
fn shown_group(client: &Principal, group: &ErrorGroup) -> api::ErrorGroup {
    let is_known = group.service.is_empty()
        || client
            .scope
            .as_ref()
            .is_none_or(|it| it.knows(Kind::Service, &group.service));
    api::ErrorGroup {
        route: group.route.clone(),
        rule: group.rule,
        service: if is_known { &group.service } else { HIDDEN }.to_owned(),
        status: group.status,
        source: source(group).to_owned(),
        reason: reason(client, group, group.examples.front()),
        count: 0,
    }
}

fn source(group: &ErrorGroup) -> &'static str {
    match group.error {
        None => "backend",
        Some(_) if group.status == 499 => "client",
        Some(_) => "gateway",
    }
}

/// Returns the gateway's description of an error. It can name another team's policy or endpoint, so a
/// client with a scope may get only the error's type.
fn reason(client: &Principal, group: &ErrorGroup, example: Option<&ErrorExample>) -> String {
    let is_visible = |it: &&ErrorExample| {
        client.scope.is_none() || (!it.endpoint.is_empty() && client.sees(&group.service))
    };
    match (&group.error, example.filter(is_visible)) {
        (_, Some(example)) if !example.detail.is_empty() => example.detail.clone(),
        (None, _) => String::new(),
        (Some(error), _) => error.replace('_', " "),
    }
}

/// `GET /v1/consumers/{name}/use`
pub(crate) async fn consumer_use(
    Admitted(shared, call): Admitted,
    Segments(name): Segments<String>,
) -> Reply {
    call.principal.check_name(Kind::Consumer, &name)?;
    let state = shared.admin.cluster.state();
    if !Name::new(&name)
        .is_ok_and(|name| state.get(&ResourceKey::new(Kind::Consumer, name)).is_some())
    {
        return Err(Problem::not_found(format!(
            "Consumer {name:?} does not exist; see `raftgate get consumers`"
        )));
    }
    let reports = shared.members.all(&queries::Consumer(name)).await;
    let mut totals: BTreeMap<Box<str>, (u64, Timestamp)> = BTreeMap::new();
    for (credential, count, at) in reports.received.into_iter().flat_map(|(_, uses)| uses) {
        let (total, last) = totals.entry(credential).or_insert((0, at));
        (*total, *last) = (*total + count, at.max(*last));
    }
    let credentials = totals
        .into_iter()
        .map(|(credential, (requests, at))| api::CredentialUse {
            credential: credential.into(),
            requests,
            last_used_at: time(at),
        });
    let body = api::ConsumerUse {
        credentials: credentials.collect(),
        missing: reports.missing,
    };
    Ok(ok_at(state.revision(), &body))
}
