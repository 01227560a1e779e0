//! The problems that a node's parts notice while they run, for `status` and the metrics.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use http::HeaderMap;
use parking_lot::{Mutex, MutexGuard};
use raftgate_base::time;
use raftgate_model::Name;
use raftgate_model::client_info::is_private;

use crate::policy::client_address;

/// The time for which a claimed address is remembered.
const CLAIM_LIFETIME: Duration = Duration::from_secs(600);
const CLAIMS_MAX: usize = 16;

/// An event at a service that is reported for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    /// The service has passed a request to its fallback.
    Fallback,
    /// A body was streamed, because the node's buffers were full or had failed.
    Unbuffered,
    /// A body was streamed, because its client had used up its share of the buffers.
    ShareUsedUp,
    /// The introspection endpoint of a policy, whose name replaces the service's, has failed.
    Introspection,
    /// A UDP listener, whose name replaces the service's, has displaced or refused a flow.
    FlowLimit,
    /// A listener, whose name replaces the service's, has closed a connection or stream to free its memory.
    MemoryLimit,
    /// A listener, whose name replaces the service's, has refused a peer that may not send PROXY headers.
    RefusedSender,
    /// A request is open only because its client is slow.
    SlowClient,
    /// A response was late while that was the case.
    QueuedBehindSlowClient,
}

impl Event {
    fn lifetime(self) -> Duration {
        Duration::from_secs(match self {
            Event::SlowClient => 3,
            Event::Fallback
            | Event::Unbuffered
            | Event::ShareUsedUp
            | Event::Introspection
            | Event::MemoryLimit
            | Event::FlowLimit => 60,
            Event::RefusedSender | Event::QueuedBehindSlowClient => 600,
        })
    }
}

/// A kind of problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Trouble {
    /// The node does not use all of its file.
    Reload,
    /// The keys of an issuer cannot be renewed.
    Issuer,
    /// A listener's revocation list expires, or its file cannot be read.
    Revocation,
    /// A background task has panicked. The text is its name.
    Task,
}

/// The current problems of this node.
#[derive(Debug, Default)]
pub struct Troubles {
    texts: Mutex<BTreeMap<Trouble, Vec<String>>>,
    /// The latest public client that each untrusted private peer has named.
    claims: Mutex<BTreeMap<IpAddr, (IpAddr, Instant)>>,
    /// The latest event of each kind at each service, and its cause.
    events: Mutex<BTreeMap<(Event, Name), (String, Instant)>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl Troubles {
    /// Replaces the problems of one kind.
    pub fn set(&self, kind: Trouble, texts: Vec<String>) {
        lock(&self.texts).insert(kind, texts);
    }

    /// Adds a problem that lasts until the process ends.
    pub fn add(&self, kind: Trouble, text: String) {
        lock(&self.texts).entry(kind).or_default().push(text);
    }

    /// Returns the problems of one kind.
    pub fn get(&self, kind: Trouble) -> Vec<String> {
        lock(&self.texts).get(&kind).cloned().unwrap_or_default()
    }

    /// Records an event.
    pub fn note(&self, event: Event, service: &Name, cause: String) {
        lock(&self.events).insert((event, service.clone()), (cause, time::now()));
    }

    /// Records that a service has responded late, which may be due to its slow clients.
    pub fn note_late_response(&self, service: &Name) {
        let slow = lock(&self.events)
            .get(&(Event::SlowClient, service.clone()))
            .map(|(_, at)| *at);
        if slow.is_some_and(|at| time::since(at) < Event::SlowClient.lifetime()) {
            self.note(Event::QueuedBehindSlowClient, service, String::new());
        }
    }

    /// Returns the services at which an event was recent, each with the latest cause.
    pub fn recent(&self, event: Event) -> Vec<(Name, String)> {
        let mut all = lock(&self.events);
        all.retain(|(kind, _), (_, at)| time::since(*at) < kind.lifetime());
        let own = all.iter().filter(|((kind, _), _)| *kind == event);
        own.map(|((_, name), (cause, _))| (name.clone(), cause.clone()))
            .collect()
    }

    /// Records a peer that looks like a load balancer, although it is not trusted.
    #[cold]
    pub fn note_claim(&self, peer: IpAddr, headers: &HeaderMap) {
        if is_private(peer)
            && let Some(client) = client_address(headers, &[]).filter(|client| !is_private(*client))
            && let Some(mut claims) = self.claims.try_lock()
            && (claims.len() < CLAIMS_MAX || claims.contains_key(&peer))
        {
            claims.insert(peer, (client, time::now()));
        }
    }

    /// Returns such recent peers, each with a client that it has named.
    pub fn claims(&self) -> Vec<[IpAddr; 2]> {
        let mut claims = lock(&self.claims);
        claims.retain(|_, (_, at)| time::since(*at) < CLAIM_LIFETIME);
        claims
            .iter()
            .map(|(peer, (client, _))| [*peer, *client])
            .collect()
    }
}
