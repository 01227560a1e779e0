//! Builds this node's report for each [`Query`].

use std::sync::Weak;
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use raftgate_model::Name;
use raftgate_observe::RequesterFilter;
use raftgate_raft::Inspector;
use tokio::runtime::Handle;

use crate::Shared;
use crate::handlers::endpoints;
use crate::handlers::overview::report::NodeReport;
use crate::handlers::overview::{ports, requests};
use crate::judge;
use crate::members::Query;
use crate::protocol::render::{now, text};

/// Returns this node's report as JSON.
pub(crate) fn report(shared: &Weak<Shared>, query: Query) -> Result<Bytes, String> {
    let shared = &*shared.upgrade().ok_or("it is stopping")?;
    let metrics = &shared.admin.metrics;
    let poll_tail = |id, filter, requester| {
        let polled = metrics
            .tails
            .poll_with_options(id, filter, requester, Instant::now());
        polled
            .map(|lines| text(&lines))
            .map_err(|error| error.to_string())
    };
    let report = match query {
        Query::Status => text(&NodeReport::of(shared)),
        Query::Series(filters, range) => {
            let traffic = metrics.traffic_at(now());
            let series = filters.iter().map(|filter| traffic.series(filter, range));
            text(&series.collect::<Vec<_>>())
        }
        Query::Endpoints(service) => {
            let view = endpoints::view(shared, service);
            text(&view.map_err(|problem| problem.detail().to_owned())?.1)
        }
        Query::Audit(limit) => text(&shared.audit.latest(limit)),
        Query::Ports => text(&ports::of_this_node(shared)),
        Query::Cache(route) => text(&metrics.cache_results(&route)),
        Query::Errors(filter) => text(&metrics.error_groups(&filter, Instant::now())),
        Query::Consumer(name) => {
            text(&metrics.uses_of(&Name::new(&name).map_err(|error| error.to_string())?))
        }
        Query::Shapes(query) => text(&query.report(shared)?),
        Query::Roots => text(&Vec::from_iter(
            shared.admin.settings.get().local.roots.keys(),
        )),
        Query::Trial(order) => text(&order.follow(shared)),
        Query::TrialProgress(id) => text(&shared.trials.of(id)),
        Query::Suspects => text(&judge::suspects(shared)),
        Query::Evidence(revisions) => {
            let watch = judge::watch(shared).ok_or("its file has `shapes = false`")?;
            text(&watch.evidence(&revisions, &shared.admin.live.load(), Instant::now()))
        }
        Query::Rivals(revision) => text(
            &judge::watch(shared)
                .map(|watch| watch.rivals(revision))
                .unwrap_or_default(),
        ),
        Query::Held => text(&shared.admin.live.held()),
        Query::Zone => text(&crate::zones::served(shared)),
        Query::AuditGap => text(&shared.audit.gap()),
        Query::Requests(query) => text(&requests::of_this_node(shared, &query)?),
        Query::PollTail(id, filter) => poll_tail(id, filter, RequesterFilter::default())?,
        Query::PollTailOf(id, filter, requester) => poll_tail(id, filter, requester)?,
        Query::EndTail(id) => {
            metrics.tails.end(id);
            text(&())
        }
    };
    Ok(report.into())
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
        let task = self.runtime.spawn(async move {
            let query: Query = serde_json::from_slice(&query)
                .map_err(|_| "its version is too old for this call")?;
            report(&shared, query)
        });
        Box::pin(async { task.await.map_err(|_| "it is stopping")? })
    }
}
