//! Builds this node's report for each query of a member.

use std::sync::Weak;
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use raftgate_controllers::drains::{Drain, Hosts, Probe, hosts};
use raftgate_controllers::judge::{Evidence, Rivals, Suspects};
use raftgate_controllers::members::{Query as _, RawReport, Received};
use raftgate_controllers::trials::{self, Trial, TrialProgress};
use raftgate_controllers::zones::Zone;
use raftgate_model::Name;
use raftgate_raft::Inspector;
use tokio::runtime::Handle;

use crate::handlers::overview::report::NodeReport;
use crate::handlers::overview::{callers, ports, requests};
use crate::handlers::{blocks, endpoints};
use crate::protocol::render::now;
use crate::queries::*;
use crate::{Phase, Shared, drains};

/// Returns this node's report as JSON.
pub(crate) async fn report(shared: Weak<Shared>, query: Bytes) -> RawReport {
    let shared = &*shared.upgrade().ok_or("it is stopping")?;
    let query = Received::decode(&query);
    match &*query.name {
        Endpoints::NAME => {
            let view = async |Endpoints(service)| {
                let view = endpoints::view(shared, service).await;
                Ok(view.map_err(|problem| problem.detail().to_owned())?.1)
            };
            query.respond_later(view).await
        }
        Drain::NAME => {
            let member = drains::member(shared);
            query
                .respond_later(|Drain(order)| order.follow(&member))
                .await
        }
        Probe::NAME => {
            let member = drains::member(shared);
            query
                .respond_later(|Probe(order)| order.follow(&member))
                .await
        }
        Callers::NAME => {
            query
                .respond_later(|Callers(by, filter)| callers::of_this_node(shared, by, filter))
                .await
        }
        OpenRequests::NAME => {
            query
                .respond_later(|OpenRequests(wanted)| callers::open_on_this_node(shared, wanted))
                .await
        }
        _ => immediate_report(shared, query),
    }
}

fn immediate_report(shared: &Shared, query: Received) -> RawReport {
    let metrics = &shared.admin.metrics;
    let records = &shared.admin.records;
    let poll_tail = |id, filter, requester| {
        let polled = records.tails.poll(id, filter, requester, Instant::now());
        let (entries, skipped) = polled.map_err(|error| error.to_string())?;
        let objects = serde_json::to_value(entries).and_then(serde_json::from_value);
        Ok((objects.map_err(|error| error.to_string())?, skipped))
    };
    match &*query.name {
        Status::NAME => query.respond(|Status| Ok(NodeReport::of(shared))),
        Series::NAME => query.respond(|Series(filters, range)| {
            let traffic = metrics.traffic_at(now());
            let series = filters.iter().map(|filter| traffic.series(filter, range));
            Ok(series.collect())
        }),
        Audit::NAME => query.respond(|Audit(limit)| Ok(shared.audit.latest(limit))),
        AuditGap::NAME => query.respond(|AuditGap| Ok(shared.audit.gap())),
        Ports::NAME => query.respond(|Ports| Ok(ports::of_this_node(shared))),
        Cache::NAME => query.respond(|Cache(route)| Ok(metrics.cache_results(&route))),
        Errors::NAME => {
            query.respond(|Errors(filter)| Ok(records.error_groups(&filter, Instant::now())))
        }
        Consumer::NAME => query.respond(|Consumer(name)| {
            Ok(records.uses_of(&Name::new(&name).map_err(|error| error.to_string())?))
        }),
        Shapes::NAME => query.respond(|Shapes(wanted)| wanted.report(shared)),
        Hosts::NAME => {
            query.respond(|Hosts(routes)| Ok(hosts::seen(&shared.admin.shapes, &routes)))
        }
        Roots::NAME => query.respond(|Roots| {
            let config = shared.admin.settings.get();
            Ok(config.local.roots.keys().map(Name::to_string).collect())
        }),
        Trial::NAME => query.respond(|Trial(order)| Ok(order.follow(&trial_member(shared)))),
        TrialProgress::NAME => {
            query.respond(|TrialProgress(id)| Ok(shared.trials.own_progress(id)))
        }
        Suspects::NAME => query.respond(|Suspects| Ok(shared.judge.suspects())),
        Rivals::NAME => query.respond(|Rivals(revision)| Ok(shared.judge.rivals(revision))),
        Evidence::NAME => query.respond(|Evidence(revisions)| shared.judge.evidence(&revisions)),
        Unrefused::NAME => query
            .respond(|Unrefused(policy, revision)| Ok(records.unrefused.report(&policy, revision))),
        BlockHits::NAME => query.respond(|BlockHits| Ok(blocks::own_hits(shared))),
        Proxies::NAME => query.respond(|Proxies| Ok(blocks::own_proxies(shared))),
        Held::NAME => query.respond(|Held| Ok(shared.admin.live.held())),
        Zone::NAME => query.respond(|Zone| Ok(shared.admin.served_zone())),
        Requests::NAME => {
            query.respond(|Requests(wanted)| Ok(requests::of_this_node(shared, &wanted)?))
        }
        PollTail::NAME => {
            query.respond(|PollTail(id, filter)| poll_tail(id, filter, Default::default()))
        }
        PollTailOf::NAME => {
            query.respond(|PollTailOf(id, filter, requester)| poll_tail(id, filter, requester))
        }
        EndTail::NAME => query.respond(|EndTail(id)| {
            records.tails.end(id);
            Ok(())
        }),
        _ => Err(Received::UNKNOWN.to_owned()),
    }
}

fn trial_member(shared: &Shared) -> trials::Member<'_> {
    let admin = &shared.admin;
    trials::Member {
        live: &admin.live,
        metrics: &admin.metrics,
        endpoints: &admin.endpoints,
        issuer_keys: &admin.issuer_keys,
        is_serving: *admin.phase.borrow() == Phase::Serving && !shared.options.running.is_closed(),
    }
}

/// Responds to the queries of other members on the admin API's threads, so that they cannot delay
/// Raft.
#[derive(Debug)]
pub(crate) struct Responder {
    pub(crate) shared: Weak<Shared>,
    pub(crate) runtime: Handle,
}

impl Inspector for Responder {
    fn report(&self, query: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let shared = Weak::clone(&self.shared);
        let task = self.runtime.spawn(report(shared, query));
        Box::pin(async { task.await.map_err(|_| "it is stopping")? })
    }
}
