//! The `Listener` resources, and the listeners that this node has opened.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use imbl::OrdMap;
use raftgate_model::hostname::wildcard_of;
use raftgate_model::spec::{ListenerRole, ListenerSpec};
use raftgate_model::{Name, Revision};
use serde::{Deserialize, Serialize};

use super::Snapshot;
use super::certificate::Certificate;

/// The routes that a listener accepts. The listener passes this to each lookup, so that the limit
/// still applies to its connections after it has left the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AcceptedRoutes {
    /// The routes that name the listener, and those that name none.
    All,
    /// Only the routes that name the listener.
    Named,
}

/// A `Listener` resource.
#[derive(Debug, PartialEq, Eq)]
pub struct ListenerResource {
    /// The revision that created it. The oldest listener wins a conflict.
    pub created_revision: Revision,
    /// The settings.
    pub spec: ListenerSpec,
}

/// All `Listener` resources. Cloning takes O(1) time.
pub type ListenerResources = OrdMap<Name, Arc<ListenerResource>>;

/// A listener of this node, from its file or from a resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenListener {
    name: String,
    /// The configured address.
    pub address: SocketAddr,
    /// The host or wildcard that it accepts.
    pub hostname: Option<String>,
    /// Its protocol and routes.
    pub role: ListenerRole,
}

impl OpenListener {
    /// Describes a listener.
    pub fn new(
        name: &str,
        address: SocketAddr,
        hostname: Option<String>,
        role: ListenerRole,
    ) -> OpenListener {
        OpenListener {
            name: name.to_owned(),
            address,
            hostname,
            role,
        }
    }

    /// Returns the name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the routes that it accepts.
    pub fn routes(&self) -> AcceptedRoutes {
        match self.role.is_named {
            true => AcceptedRoutes::Named,
            false => AcceptedRoutes::All,
        }
    }

    /// Returns the port that clients see.
    pub fn port(&self) -> u16 {
        self.role.port.unwrap_or(self.address.port())
    }

    /// Returns true if it serves a route with this field `listeners`.
    pub fn serves(&self, listeners: &[impl AsRef<str>]) -> bool {
        let is_named = listeners.iter().any(|it| it.as_ref() == self.name());
        is_named || (listeners.is_empty() && !self.role.is_named)
    }
}

/// The reason why a node does not serve a `Listener` resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListenerFailure {
    /// `PortUnavailable`, `NotAllowed` or `Conflicted`.
    pub state: String,
    /// The cause, and its fix.
    pub reason: String,
}

/// The kind of a [`UdpProblem`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UdpState {
    /// The port cannot be bound.
    Unavailable,
    /// The port is bound, but browsers do not reach it.
    Blocked,
    /// The port works, but drops packets in fast transfers.
    SmallBuffers,
}

impl UdpState {
    /// Returns the listener's state in the API and in metrics, unless HTTP/3 still works.
    pub fn as_failure(self) -> Option<&'static str> {
        match self {
            UdpState::Unavailable => Some("UdpUnavailable"),
            UdpState::Blocked => Some("UdpBlocked"),
            UdpState::SmallBuffers => None,
        }
    }
}

/// A problem of a listener's HTTP/3, which does not affect its TCP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UdpProblem {
    /// The first listener on the port.
    pub listener: String,
    /// The kind of problem.
    pub state: UdpState,
    /// The cause, and its fix.
    pub reason: String,
}

/// The result of a node's latest attempt to open its listeners.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct NodeListeners {
    /// The listeners, with those of the file first.
    pub open: Vec<OpenListener>,
    /// Whether the node has `listener_resources`. If not, no failures are listed.
    pub opens_resources: bool,
    /// The resources that are not served.
    pub failures: BTreeMap<Name, ListenerFailure>,
    /// The problems of the listeners with HTTP/3.
    pub udp_problems: Vec<UdpProblem>,
}

impl Snapshot {
    /// Returns the `Listener` resources.
    pub fn listener_resources(&self) -> &ListenerResources {
        &self.listeners
    }

    /// Works like [`Snapshot::certificate_for`], but only with the resources in `names`, unless
    /// that is empty. The first one is the default.
    pub fn certificate_among(
        &self,
        names: &[Name],
        sni: Option<&str>,
    ) -> Option<&Arc<Certificate>> {
        if names.is_empty() {
            return self.certificate_for(sni);
        }
        let host = sni.unwrap_or_default().to_ascii_lowercase();
        let wildcard = wildcard_of(&host);
        let patterns = [Some(&host), wildcard.as_ref()].into_iter().flatten();
        let covering = patterns.flat_map(|pattern| {
            names
                .iter()
                .flat_map(move |name| self.listing(name, pattern))
        });
        super::certificates::best_at(covering, super::certificates::now())
            .or_else(|| names.iter().find_map(|name| self.certificate(name)))
    }

    /// Returns the certificates of one resource that list exactly this host or wildcard.
    fn listing(&self, name: &Name, pattern: &String) -> Vec<(bool, &Arc<Certificate>)> {
        let mut all = match self.acme.requests.get(name) {
            Some(request) => self.candidates_of(request, pattern),
            None => Vec::from_iter(self.certificates.get(name).map(|it| (false, it))),
        };
        all.retain(|(_, certificate)| certificate.hosts.contains(pattern));
        all
    }
}
