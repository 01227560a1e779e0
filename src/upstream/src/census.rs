//! The question of what a node has open at endpoints, and its report. Members and the two processes of a restart
//! exchange both as JSON, so a new field needs a default.

use std::fmt;
use std::time::Duration;

use futures_util::future::BoxFuture;
use raftgate_observe::callers::open::{OpenQuery, OpenReport};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The number of open requests that a report describes for each endpoint.
pub const EXAMPLES_MAX: usize = 5;

/// An endpoint, by the name of its service and its address in that service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Place {
    /// The service's name.
    pub service: String,
    /// The address, as `host:port`.
    pub address: String,
}

/// A question to the proxy's workers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Question {
    /// Counts what is open at the endpoints of a service.
    Count(String),
    /// Counts what is open at endpoints or can still reach them. With a [`Closing`], it also closes the idle
    /// connections of those that are out of use and ends the streams whose time has come, so it must be repeated
    /// until nothing is open.
    Drain(Vec<Place>, Option<Closing>),
    /// Describes the clients' requests that are in progress.
    Open(Box<OpenQuery>),
}

/// The way in which a drain ends what is open.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Closing {
    /// The time that streams get, or `None` for the default.
    pub grace: Option<Duration>,
    /// Whether ordinary requests are cut after that time too.
    pub is_forced: bool,
}

/// The use of one endpoint.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct EndpointUse {
    /// Whether new requests can choose the endpoint.
    pub is_in_use: bool,
    /// The time until a mark ends, if only that mark keeps new requests away.
    pub marked_for: Option<Duration>,
    /// The ordinary requests, including mirrors and the calls of policies.
    pub requests: u64,
    /// The WebSockets.
    pub websockets: u64,
    /// The event streams and gRPC streams.
    pub streams: u64,
    /// The TCP connections, and the tunnels of other protocols. A drain also counts the connections that remain
    /// after the last request.
    pub connections: u64,
    /// The requests of a former table that can still choose the endpoint.
    pub pending: u64,
    /// The requests that wait for any endpoint of the service. Only a drain counts them.
    pub waiting: u64,
    /// Some of the ordinary and pending requests.
    pub examples: Vec<Example>,
}

/// An open request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Example {
    /// The client's address and the route's name. A mirrored request and a policy's call have neither.
    pub origin: Option<(IpAddr, String)>,
    /// The request's age.
    pub seconds: u64,
}

impl Example {
    /// Describes the request for a reader who may know only some routes.
    pub fn describe(&self, is_visible: impl Fn(&str) -> bool) -> String {
        let request = match &self.origin {
            Some((client, route)) if is_visible(route) => {
                format!("a request from {client} to route {route}")
            }
            Some(_) => "a request to another team's route".to_owned(),
            None => "a mirrored request or a policy's call".to_owned(),
        };
        format!("{request}, open for {}s", self.seconds)
    }
}

impl EndpointUse {
    /// Adds the use by another worker, process or node.
    pub fn add(&mut self, other: EndpointUse) {
        self.is_in_use |= other.is_in_use;
        self.marked_for = self.marked_for.into_iter().chain(other.marked_for).min();
        self.requests += other.requests;
        self.websockets += other.websockets;
        self.streams += other.streams;
        self.connections += other.connections;
        self.pending += other.pending;
        self.waiting += other.waiting;
        self.examples.extend(other.examples);
        self.examples.truncate(EXAMPLES_MAX);
    }
}

/// The response to a [`Question`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct UseReport {
    /// The endpoints. One can appear several times, once for each worker.
    pub endpoints: Vec<(Place, EndpointUse)>,
    /// The requests that wait for an endpoint of the counted service.
    pub waiting: u64,
    /// The results of the waits for the counted service.
    #[serde(default)]
    pub waits: Waits,
    /// The response to [`Question::Open`].
    #[serde(default)]
    pub open: OpenReport,
}

/// The results of the waits for an endpoint of one service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waits {
    /// The requests that have run out of time, or found no room to wait.
    pub failed: u64,
    /// The requests whose client has left.
    pub abandoned: u64,
    /// The time until the next waiting request runs out of time.
    pub time_left: Option<Duration>,
}

impl Waits {
    fn add(&mut self, other: Waits) {
        self.failed += other.failed;
        self.abandoned += other.abandoned;
        self.time_left = self.time_left.into_iter().chain(other.time_left).min();
    }
}

impl UseReport {
    /// Adds the report of another worker or process.
    pub fn add(&mut self, other: UseReport) {
        self.endpoints.extend(other.endpoints);
        self.waiting += other.waiting;
        self.waits.add(other.waits);
        self.open.add(other.open);
    }

    /// Returns the sum for each endpoint.
    pub fn sums(self) -> std::collections::BTreeMap<Place, EndpointUse> {
        let mut sums = std::collections::BTreeMap::<_, EndpointUse>::new();
        for (place, usage) in self.endpoints {
            sums.entry(place).or_default().add(usage);
        }
        sums
    }
}

/// A process that proxies requests.
pub trait Census: fmt::Debug + Send + Sync {
    /// Returns the report of all its workers, or `None` if it cannot count.
    fn ask(&self, question: Question) -> BoxFuture<'_, Option<UseReport>>;
}
