//! Declares the admin API's queries to the members. `responder` builds the reports.

use std::collections::HashMap;
use std::net::IpAddr;

use raftgate_api::{AuditGap as Gap, NodePorts, ServiceEndpoints};
use raftgate_model::{Name, Revision};
use raftgate_observe::callers::open::{OpenQuery, OpenReport};
use raftgate_observe::callers::unrefused::UnrefusedReport;
use raftgate_observe::callers::{By, CallerReport};
use raftgate_observe::kept::KeptQuery;
use raftgate_observe::{
    AuditEntry, Counts, CredentialUses, ErrorGroup, Range, RequesterFilter, RouteFilter, TailFilter,
};
use raftgate_table::samples::Samples;

use crate::handlers::overview::report::NodeReport;
use crate::handlers::overview::{requests, tail};
use crate::impact::prediction::ShapeQuery;

raftgate_controllers::queries! {
    /// Requests the member's traffic and problems.
    pub(crate) Status -> NodeReport;
    /// Requests the slots of each filter.
    pub(crate) Series(Vec<RouteFilter>, Range) -> Vec<Vec<(u64, Counts)>>;
    /// Requests the endpoints of a service.
    pub(crate) Endpoints(String) -> ServiceEndpoints;
    /// Requests up to this many audit lines.
    pub(crate) Audit(usize) -> Vec<AuditEntry>;
    /// Requests the period whose audit lines are gone.
    pub(crate) AuditGap -> Option<Gap>;
    /// Starts a tail if necessary, and requests its new entries and the number of skipped ones.
    pub(crate) PollTailOf(u64, TailFilter, RequesterFilter) -> tail::Polled;
    /// Works like `PollTailOf` for all requesters. Only members of 0.7.0 send it.
    pub(crate) PollTail(u64, TailFilter) -> tail::Polled;
    /// Ends a tail.
    pub(crate) EndTail(u64) -> ();
    /// Requests the failed and slow requests.
    pub(crate) Requests(KeptQuery) -> requests::Report;
    /// Requests the state of the `Listener` resources.
    pub(crate) Ports -> NodePorts;
    /// Requests a route's counts of cached requests.
    pub(crate) Cache(String) -> HashMap<String, u64>;
    /// Requests the recent 4xx and 5xx responses.
    pub(crate) Errors(RouteFilter) -> Vec<ErrorGroup>;
    /// Requests the use of a consumer's credentials.
    pub(crate) Consumer(String) -> CredentialUses;
    /// Requests the shapes of recent requests.
    pub(crate) Shapes(ShapeQuery) -> Samples;
    /// Requests the largest callers.
    pub(crate) Callers(By, RouteFilter) -> CallerReport;
    /// Requests the oldest requests in progress.
    pub(crate) OpenRequests(OpenQuery) -> OpenReport;
    /// Requests the counts of the `reportOnly` sections in a policy's version.
    pub(crate) Unrefused(Name, Revision) -> Option<UnrefusedReport>;
    /// Requests the IDs and hits of the blocks that have any.
    pub(crate) BlockHits -> Vec<(String, u64)>;
    /// Requests the networks of proxies, and whether each is trusted.
    pub(crate) Proxies -> Vec<(IpAddr, u8, bool)>;
    /// Requests the names in `files.roots`.
    pub(crate) Roots -> Vec<String>;
    /// Requests the revision that the member holds, if any.
    pub(crate) Held -> Option<Revision>;
}
