//! The record of a request's outcome, by which revisions are judged.

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use itertools::Itertools as _;
use raftgate_model::trial::Outcome;
use raftgate_model::{Kind, Name, ResourceKey, Revision};
use serde::{Deserialize, Serialize};

use super::shape::{Shape, cut, masked};
use crate::attachments::references;
use crate::{CompiledRule, Service, Snapshot};

/// The end of the path of a cohort whose paths have not repeated.
const OTHERS: &str = "/**";
/// The method of the connections that a TCP or TLS route handles.
const STREAM: &str = "CONNECT";

/// Requests that should have the same outcome. Members of different versions exchange it as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Cohort {
    listener: String,
    host: String,
    method: String,
    path: String,
}

impl Cohort {
    /// Returns the cohort of a request. Each segment that may be an identifier becomes `*`.
    pub fn of_request(listener: &str, host: &str, method: &str, path: &str) -> Cohort {
        let mut segments = cut(path).split('/').map(|segment| {
            let hidden = masked(segment);
            if hidden == segment && segment.parse::<u64>().is_err() {
                return segment.to_owned();
            }
            hidden
                .rsplit_once('.')
                .map_or("*".to_owned(), |(_, extension)| format!("*.{extension}"))
        });
        Cohort {
            method: masked(cut(method)).into_owned(),
            path: segments.join("/"),
            ..Cohort::of_connection(listener, host)
        }
    }

    /// Returns the cohort of the connections to a server name, until their first request.
    pub fn of_connection(listener: &str, host: &str) -> Cohort {
        Cohort {
            listener: listener.to_owned(),
            host: cut(host).to_owned(),
            ..Cohort::default()
        }
    }

    /// Returns the cohort of the connections that a TCP or TLS route handles.
    pub fn of_stream(listener: &str, host: &str) -> Cohort {
        Cohort::of_request(listener, host, STREAM, "")
    }

    /// Returns true if the cohort counts connections.
    pub fn has_connections(&self) -> bool {
        self.path.is_empty()
    }

    /// Returns true for a cohort from [`Cohort::of_connection`].
    pub fn is_unrouted(&self) -> bool {
        self.method.is_empty()
    }

    /// Returns the cohort for the new paths with the same first directory.
    pub fn others(&self) -> Cohort {
        let end = self
            .path
            .match_indices('/')
            .nth(1)
            .map_or(0, |(index, _)| index);
        Cohort {
            path: [&self.path[..end], OTHERS].concat(),
            ..self.clone()
        }
    }

    /// Returns true for a cohort from [`Cohort::others`].
    pub fn is_others(&self) -> bool {
        self.path.ends_with(OTHERS)
    }

    /// Returns a phrase such as `requests to shop.test`, which has no path.
    pub fn audience(&self) -> String {
        let noun = if self.is_unrouted() {
            "new connections"
        } else if self.has_connections() {
            "connections"
        } else {
            "requests"
        };
        if self.host.is_empty() {
            format!("{noun} to listener {}", self.listener)
        } else {
            format!("{noun} to {}", self.host)
        }
    }

    /// Returns the shape of such a request without headers.
    pub fn shape(&self) -> Shape {
        let Cohort {
            listener,
            host,
            method,
            path,
        } = self.clone();
        Shape {
            listener,
            host,
            method,
            path,
            ..Shape::default()
        }
    }

    /// Returns the memory on the heap.
    pub fn byte_count(&self) -> usize {
        self.listener.len() + self.host.len() + self.method.len() + self.path.len()
    }
}

impl fmt::Display for Cohort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.has_connections() {
            write!(f, "the {}", self.audience())
        } else {
            write!(f, "{} {}{}", self.method, self.host, self.path)
        }
    }
}

/// The names of the resources that have handled a request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Way {
    /// The route that matched.
    pub route: Option<String>,
    /// The service that was chosen.
    pub service: Option<String>,
    /// The policy that has refused the request.
    pub policy: Option<String>,
}

/// One request or connection, and its outcome.
#[derive(Debug, Clone)]
pub struct Observation {
    /// The requests that it is compared with.
    pub cohort: Cohort,
    /// The time of its start.
    pub at: Instant,
    /// The revision of the table that has handled it.
    pub revision: Revision,
    /// The number of requests that it stands for, which is 0 outside the even sample.
    pub weight: u32,
    /// The resources that it depends on directly.
    pub uses: Vec<ResourceKey>,
    /// The port of its `Listener` resource.
    pub port: Option<u16>,
    /// The resources that have handled it.
    pub way: Way,
    /// The rule that has matched.
    pub rule: Option<Arc<CompiledRule>>,
    /// The chosen service, with its endpoints at that time.
    pub service: Option<Arc<Service>>,
    /// The address of the last attempt, if the request has failed.
    pub endpoint: Option<String>,
    /// The address of the endpoint whose response the client gets.
    pub responder: Option<String>,
    /// The outcome so far.
    pub outcome: Outcome,
    /// The outcome that was reported earlier, and that this one replaces.
    pub replaces: Option<Outcome>,
}

impl Observation {
    /// Starts the record of a request for which `table` has found a rule of a route of the given kind.
    pub fn new(
        table: &Snapshot,
        cohort: Cohort,
        rule: Option<(Kind, &Arc<CompiledRule>)>,
        weight: u32,
        at: Instant,
    ) -> Observation {
        let key = |kind, name: &Name| ResourceKey::new(kind, name.clone());
        let name = Name::in_effect(&cohort.listener).ok();
        let listener = name.as_ref().and_then(|name| table.listeners.get(name));
        let mut uses = Vec::from_iter(name.map(|name| key(Kind::Listener, &name)));
        if cohort.is_unrouted() {
            let names = listener.map_or(&[][..], |listener| &listener.spec.role.certificates);
            let certificate = table.certificate_among(
                names,
                Some(cohort.host.as_str()).filter(|host| !host.is_empty()),
            );
            uses.extend(certificate.map(|certificate| key(Kind::Certificate, &certificate.name)));
        }
        if let Some((kind, rule)) = rule {
            uses.push(key(kind, &rule.route));
            uses.extend(
                rule.rule
                    .backend_refs
                    .iter()
                    .map(|backend| key(Kind::Service, &backend.name)),
            );
            uses.extend(references(rule).map(|(_, policy)| key(Kind::Policy, &policy.name)));
            uses.extend(
                table
                    .listener_policies(&cohort.listener)
                    .map(|policy| key(Kind::Policy, &policy.name)),
            );
        }
        Observation {
            cohort,
            at,
            revision: table.revision,
            weight,
            uses,
            port: listener.map(|listener| listener.spec.bind_port),
            way: Way {
                route: rule.map(|(_, rule)| rule.route.to_string()),
                ..Way::default()
            },
            outcome: Outcome::default(),
            replaces: None,
            rule: rule.map(|(_, rule)| Arc::clone(rule)),
            service: None,
            endpoint: None,
            responder: None,
        }
    }
}
