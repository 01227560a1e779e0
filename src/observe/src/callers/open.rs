//! The requests in progress. A worker describes them only when it gets an [`OpenQuery`].

use std::net::IpAddr;

use raftgate_model::Name;
use serde::{Deserialize, Serialize};

use super::{By, CallerReport};
use crate::{Completed, Requester, RequesterFilter, TailFilter};

/// A query for the requests in progress.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OpenQuery {
    /// The routes, the host and the least age.
    pub filter: TailFilter,
    /// The address and the consumer.
    pub requester: RequesterFilter,
    /// The number of the oldest requests to describe.
    pub limit: usize,
    /// The kind of callers by which to count all of them.
    pub by: Option<By>,
}

impl OpenQuery {
    /// Returns true if the query selects this request.
    pub fn matches(&self, request: &Completed<'_>, requester: &Requester<'_>) -> bool {
        self.filter.matches(request) && self.requester.matches(requester)
    }
}

/// The thing that a request is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Awaiting {
    /// Its policies, the cache or a pause before a retry.
    Gateway,
    /// A place or an endpoint of its service.
    Queue,
    /// More of the client's body.
    Upload,
    /// The backend's response.
    Backend,
    /// More of the response's body.
    Body,
    /// The client's reading of the response.
    Download,
    /// Either side of a WebSocket, a stream or a connection.
    Stream,
}

impl Awaiting {
    /// Returns the name in the admin API.
    pub fn as_str(self) -> &'static str {
        match self {
            Awaiting::Gateway => "gateway",
            Awaiting::Queue => "queue",
            Awaiting::Upload => "upload",
            Awaiting::Backend => "backend",
            Awaiting::Body => "body",
            Awaiting::Download => "download",
            Awaiting::Stream => "stream",
        }
    }
}

/// A request or a connection in progress.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OpenRequest {
    /// The request's age.
    pub seconds: f64,
    /// The client's verified address.
    pub client: IpAddr,
    /// The authenticated consumer.
    pub consumer: Option<Name>,
    /// The method, or the protocol of a connection.
    pub method: String,
    /// The host, or an empty text.
    pub host: String,
    /// The start of the path.
    pub path: String,
    /// The route's name, or an empty text.
    pub route: String,
    /// The service's name, or an empty text.
    pub service: String,
    /// The address of the current attempt, or an empty text.
    pub endpoint: String,
    /// The thing that it is waiting for.
    pub awaiting: Awaiting,
}

/// The response to an [`OpenQuery`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct OpenReport {
    /// The oldest requests of each worker.
    pub oldest: Vec<OpenRequest>,
    /// The counts of all selected requests.
    pub counts: CallerReport,
}

impl OpenReport {
    /// Adds the report of another worker or process.
    pub fn add(&mut self, other: OpenReport) {
        self.oldest.extend(other.oldest);
        self.counts.add(other.counts.total, other.counts.callers);
    }
}
