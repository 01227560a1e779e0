//! Lists everything on one worker that is open at an endpoint or can still choose one, and drains endpoints.
//!
//! A request only writes its own entry. The counting happens when a [`Question`] arrives.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use itertools::Itertools as _;
use raftgate_base::time;
use raftgate_observe::KnownBug;
use raftgate_table::{CompiledRule, Live, Matched, Service, Snapshot};
use raftgate_upstream::Endpoint;
use raftgate_upstream::census::{
    Census, Closing, EXAMPLES_MAX, EndpointUse, Example, Place, Question, UseReport,
};
use slab::Slab;
use tokio::sync::mpsc;

use super::callers::Origin;
use super::workers::command_all;
use super::{Command, Worker};
use crate::connection::Downstream;
use crate::connection::revocation::Cause;

/// The default time that streams and requests get.
const GRACE: Duration = Duration::from_secs(30);
/// The default time for streams while requests wait, so that one stream does not use up their wait.
const SHORT_GRACE: Duration = Duration::from_secs(2);
/// The period over which the WebSockets of an endpoint are closed.
const WEBSOCKET_SPREAD: Duration = Duration::from_secs(2);

/// The kinds of use that a drain treats differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Request,
    WebSocket,
    /// An event stream or a gRPC stream.
    Stream,
    /// A TCP connection, a UDP flow, or the tunnel of another protocol.
    Connection,
}

/// One exchange, connection, mirror or call.
#[derive(Debug)]
pub(crate) struct Entry {
    /// The client's connection. A mirror and a policy's call have none, and end by their own timeouts.
    pub(super) connection: Option<Rc<Downstream>>,
    /// The client's request or connection. The gateway's own have none.
    pub(crate) origin: Option<Origin>,
    pub(super) rule: Option<Arc<CompiledRule>>,
    /// The table from which further endpoints can be chosen, until there is a response.
    table: Option<Arc<Snapshot>>,
    /// The endpoint of the current attempt.
    pub(crate) place: Option<Rc<Place>>,
    /// The service whose buffer reads the body, or in whose queue the request waits. The first attempt then chooses
    /// like a retry.
    pub(crate) delayed_for: Option<Arc<Service>>,
    kind: Kind,
    /// Whether a drain relies on it to retry only at the service's current endpoints.
    pub(crate) is_barred: bool,
    /// Whether it waits, and will then be matched with the process's current table.
    pub(crate) starts_again: bool,
    /// The reason why it must end. A UDP flow has no connection to close, and looks here instead.
    pub(crate) ended_for: Option<Cause>,
    pub(super) started: Instant,
    /// The time at which a drain first found it.
    drained_since: Option<Instant>,
}

impl Entry {
    /// Records the rule, from whose table endpoints are chosen from now on.
    #[inline]
    pub(crate) fn note_match(&mut self, matched: &Matched) {
        self.table = Some(Arc::clone(&matched.snapshot));
        self.rule = Some(Arc::clone(&matched.rule));
        self.starts_again = false;
    }

    /// Records that no further endpoint will be chosen.
    #[inline]
    pub(crate) fn note_response(&mut self, kind: Kind) {
        self.table = None;
        self.kind = kind;
    }

    /// Returns a copy that has this entry's place. This entry is then at no endpoint.
    pub(crate) fn take_place(&mut self) -> Entry {
        Entry {
            connection: self.connection.clone(),
            origin: None,
            rule: self.rule.clone(),
            table: None,
            place: self.place.take(),
            delayed_for: None,
            ..*self
        }
    }

    /// Returns true if the request has no response yet.
    pub(super) fn awaits_response(&self) -> bool {
        self.table.is_some() || self.rule.is_none()
    }

    pub(super) fn kind(&self) -> Kind {
        let is_call = self.rule.as_ref().is_some_and(|rule| rule.is_grpc());
        let is_uploading = self
            .connection
            .as_ref()
            .is_some_and(|connection| !connection.is_body_read());
        if is_call && is_uploading {
            Kind::Stream
        } else {
            self.kind
        }
    }

    fn example(&self, now: Instant) -> Example {
        let origin = self.connection.as_ref().zip(self.rule.as_ref());
        Example {
            origin: origin.map(|(connection, rule)| (connection.peer(), rule.route.to_string())),
            seconds: now.saturating_duration_since(self.started).as_secs(),
        }
    }

    /// Returns true if the entry can still choose endpoints of a service that no new request can. `is_offered` is true
    /// if the current version of the service has them, from which a retry chooses. Otherwise the entry's own must.
    fn may_choose(&mut self, service: &str, is_offered: bool, live: &Snapshot) -> bool {
        let (Some(table), Some(rule)) = (&self.table, &self.rule) else {
            return false;
        };
        if self.place.is_none() && KnownBug::DrainSkipsGuards.is_on() {
            return false;
        }
        let sent = table.may_send(rule, service);
        if table.may_call(rule, service, self.place.is_some()) {
            return true;
        }
        // A slow request at another endpoint of the service must not delay the drain.
        // Nor must an upload that will find another one.
        let finds_another = |own: &Arc<Service>| {
            let newer = live
                .successor_of(own)
                .filter(|_| own.id.name.as_str() == service);
            newer.is_some_and(|newer| newer.endpoints().iter().any(|endpoint| endpoint.weight > 0))
        };
        let is_elsewhere = !is_offered
            && self.kind == Kind::Request
            && match &self.place {
                Some(place) => place.service == service,
                None => self.delayed_for.as_ref().is_some_and(finds_another),
            };
        self.is_barred |= is_elsewhere;
        sent.is_some() && !is_elsewhere
    }

    /// Ends the entry if its time has come. `key` spreads the WebSockets.
    fn drain(&mut self, key: usize, closing: Closing, stream_grace: Duration, now: Instant) {
        let since = *self.drained_since.get_or_insert(now);
        let kind = self.kind();
        let grace = match kind {
            Kind::WebSocket => WEBSOCKET_SPREAD * (key % 20) as u32 / 20,
            Kind::Stream | Kind::Connection => closing.grace.unwrap_or(stream_grace),
            Kind::Request if closing.is_forced => closing.grace.unwrap_or(GRACE),
            Kind::Request => return,
        };
        if now >= since + grace {
            self.end_for(if kind == Kind::Request {
                Cause::Forced
            } else {
                Cause::Drained
            });
        }
    }

    pub(super) fn end_for(&mut self, cause: Cause) {
        self.ended_for = Some(cause);
        if let Some(connection) = &self.connection {
            connection.end_exchange_for(cause);
            if self.kind() == Kind::Connection {
                connection.close();
            }
        }
    }
}

impl Kind {
    fn count(self, usage: &mut EndpointUse) {
        *match self {
            Kind::Request => &mut usage.requests,
            Kind::WebSocket => &mut usage.websockets,
            Kind::Stream => &mut usage.streams,
            Kind::Connection => &mut usage.connections,
        } += 1;
    }
}

/// The entries of one worker.
#[derive(Debug, Default)]
pub(crate) struct Uses(pub(super) RefCell<Slab<Entry>>);

impl Uses {
    /// Adds an entry, and returns its key. The caller must remove it.
    #[inline]
    pub(crate) fn add(
        &self,
        connection: Option<&Rc<Downstream>>,
        origin: Option<Origin>,
        kind: Kind,
        started: Instant,
    ) -> u32 {
        let key = self.0.borrow_mut().insert(Entry {
            connection: connection.cloned(),
            origin,
            rule: None,
            table: None,
            place: None,
            delayed_for: None,
            kind,
            is_barred: false,
            starts_again: false,
            ended_for: None,
            started,
            drained_since: None,
        });
        key as u32
    }

    #[inline]
    pub(crate) fn with<T>(&self, key: u32, change: impl FnOnce(&mut Entry) -> T) -> T {
        change(&mut self.0.borrow_mut()[key as usize])
    }

    #[inline]
    pub(crate) fn remove(&self, key: u32) {
        let entry = self.0.borrow_mut().remove(key as usize);
        drop(entry);
    }

    /// Returns the requests at an endpoint that wait for their client, each with its key and its start.
    pub(super) fn awaiting_clients(&self) -> Vec<(usize, Instant, Rc<Downstream>, Rc<Place>)> {
        let entries = self.0.borrow();
        let requests = entries
            .iter()
            .filter(|(_, entry)| entry.kind() == Kind::Request);
        let awaiting = requests.filter_map(|(key, entry)| {
            let connection = entry
                .connection
                .as_ref()
                .filter(|own| own.is_clients_turn())?;
            Some((
                key,
                entry.started,
                Rc::clone(connection),
                entry.place.clone()?,
            ))
        });
        awaiting.collect()
    }
}

/// An entry that is removed when this guard is dropped.
#[derive(Debug)]
pub(crate) struct Use {
    worker: Rc<Worker>,
    key: u32,
}

impl Use {
    /// Counts a mirrored request or a policy's call at an endpoint.
    pub(crate) fn at(worker: &Rc<Worker>, endpoint: &Endpoint) -> Use {
        let own = Use::new(worker, None, Kind::Request);
        own.with(|entry| entry.place = Some(Rc::clone(endpoint.place())));
        own
    }

    pub(crate) fn new(worker: &Rc<Worker>, connection: Option<&Rc<Downstream>>, kind: Kind) -> Use {
        Use {
            key: worker.uses.add(connection, None, kind, worker.now()),
            worker: Rc::clone(worker),
        }
    }

    pub(crate) fn worker(&self) -> &Worker {
        &self.worker
    }

    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut Entry) -> T) -> T {
        self.worker.uses.with(self.key, change)
    }
}

impl Drop for Use {
    fn drop(&mut self) {
        self.worker.uses.remove(self.key);
    }
}

/// A question, with the facts about its endpoints that are the same for all workers.
#[derive(Debug)]
pub(crate) struct Prepared {
    question: Question,
    /// The endpoints that the live table uses unless they are marked.
    routed: HashSet<Place>,
    /// The endpoints that the current versions of their services have.
    offered: HashSet<Place>,
}

impl Prepared {
    fn new(question: Question, live: &Snapshot) -> Prepared {
        let mut routed = HashSet::new();
        let mut offered = HashSet::new();
        if let Question::Drain(places, _) = &question {
            let used = live.endpoints_in_use();
            let used = used
                .iter()
                .map(|(service, address)| (service.as_str(), *address));
            let used = BTreeSet::from_iter(used);
            let is_used = |place: &&Place| used.contains(&(&*place.service, &*place.address));
            routed.extend(places.iter().filter(is_used).cloned());
            for (service, places) in places.iter().into_group_map_by(|place| &place.service) {
                let current = live
                    .with_trials()
                    .flat_map(|table| table.offered(service, false));
                let current = HashSet::<&str>::from_iter(current);
                let own = places
                    .into_iter()
                    .filter(|place| current.contains(&*place.address));
                offered.extend(own.cloned());
            }
        }
        Prepared {
            question,
            routed,
            offered,
        }
    }
}

/// One endpoint of a drain, with what a worker has found there.
struct Target<'a> {
    place: &'a Place,
    is_routed: bool,
    is_offered: bool,
    /// The default time for its streams.
    stream_grace: Duration,
    closing: Option<Closing>,
    usage: EndpointUse,
}

impl Target<'_> {
    /// Counts an entry that is at the endpoint or can still choose it, and ends the entry if its time has come.
    fn note(&mut self, key: usize, entry: &mut Entry, is_there: bool, now: Instant) {
        let usage = &mut self.usage;
        if is_there {
            entry.kind().count(usage);
        } else {
            usage.pending += 1;
        }
        if usage.is_in_use {
            entry.drained_since = None;
            return;
        }
        if (entry.kind() == Kind::Request || !is_there) && usage.examples.len() < EXAMPLES_MAX {
            usage.examples.push(entry.example(now));
        }
        if let Some(closing) = self.closing
            && (is_there || entry.place.is_none() || entry.kind() == Kind::Request)
        {
            entry.drain(key, closing, self.stream_grace, now);
        }
    }

    /// Returns true if the endpoint is out of use, and no entry is there.
    fn is_idle(&self) -> bool {
        let usage = &self.usage;
        !usage.is_in_use
            && usage.requests + usage.websockets + usage.streams + usage.connections == 0
    }
}

impl Worker {
    /// Responds to a question.
    pub(super) fn census(&self, prepared: &Prepared) -> UseReport {
        self.upstreams.follow_marks(&self.live.load());
        match &prepared.question {
            Question::Count(service) => self.count(service),
            Question::Open(query) => UseReport {
                open: self.open_requests(query),
                ..UseReport::default()
            },
            Question::Drain(places, closing) => {
                let mut targets = self.targets(prepared, places, *closing);
                let indexes = HashMap::from_iter(places.iter().zip(0..));
                self.drain_entries(&mut targets, &indexes);
                self.drain_connections(&mut targets, &indexes);
                let endpoints = targets
                    .into_iter()
                    .map(|target| (target.place.clone(), target.usage));
                UseReport {
                    endpoints: endpoints.collect(),
                    ..UseReport::default()
                }
            }
        }
    }

    fn count(&self, service: &str) -> UseReport {
        let mut endpoints = HashMap::<Place, EndpointUse>::new();
        for (_, entry) in self.uses.0.borrow().iter() {
            if let Some(place) = entry
                .place
                .as_deref()
                .filter(|place| place.service == service)
            {
                entry
                    .kind()
                    .count(endpoints.entry(place.clone()).or_default());
            }
        }
        UseReport {
            endpoints: endpoints.into_iter().collect(),
            waiting: self.waiting.count(service),
            waits: self.waiting.results(service),
            ..UseReport::default()
        }
    }

    /// Returns a target for each place, in their order.
    fn targets<'a>(
        &self,
        prepared: &Prepared,
        places: &'a [Place],
        closing: Option<Closing>,
    ) -> Vec<Target<'a>> {
        let mut services = HashMap::new();
        let target = |place: &'a Place| {
            let service = &place.service;
            let (has_marked_all, waiting) = *services
                .entry(service)
                .or_insert_with(|| (self.has_marked_all(service), self.waiting.count(service)));
            let marked_for = self.upstreams.marked_for(service, &place.address);
            // The old process of a restart starts no further request with its table, but still follows the marks.
            let is_routed = prepared.routed.contains(place)
                && (!self.connections.is_outdated.get() || marked_for.is_some());
            Target {
                place,
                is_routed,
                is_offered: prepared.offered.contains(place),
                stream_grace: if has_marked_all { SHORT_GRACE } else { GRACE },
                closing,
                usage: EndpointUse {
                    is_in_use: is_routed && marked_for.is_none(),
                    marked_for: marked_for.filter(|_| is_routed),
                    waiting,
                    ..EndpointUse::default()
                },
            }
        };
        places.iter().map(target).collect()
    }

    /// Passes each entry to the target at which it is, and to those that it can still choose. A drain can have
    /// thousands of targets, so the work for an entry is done once for each service.
    fn drain_entries(&self, targets: &mut [Target<'_>], indexes: &HashMap<&Place, usize>) {
        let now = time::now();
        let live = self.live.load();
        let unrouted = (0..targets.len()).filter(|index| !targets[*index].is_routed);
        let unrouted = unrouted.into_group_map_by(|index| {
            let Target {
                place, is_offered, ..
            } = targets[*index];
            (place.service.as_str(), is_offered)
        });
        // The targets among which the requests of one table choose.
        let mut choices = HashMap::new();
        for (key, entry) in self.uses.0.borrow_mut().iter_mut() {
            if entry.starts_again && !self.connections.is_outdated.get() {
                continue;
            }
            let there = entry.place.as_deref().and_then(|place| indexes.get(place));
            if let Some(index) = there {
                targets[*index].note(key, entry, true, now);
            }
            let Some((table, rule)) = entry.table.clone().zip(entry.rule.clone()) else {
                continue;
            };
            for (&(service, is_offered), own) in &unrouted {
                let has_sessions = table.may_send(&rule, service) == Some(true);
                let choice = (Arc::as_ptr(&table), service, is_offered, has_sessions);
                let choice = choices.entry(choice).or_insert_with(|| {
                    let offered = table.offered(service, has_sessions);
                    let is_choice = |index: &usize| {
                        is_offered || offered.contains(&*targets[*index].place.address)
                    };
                    Vec::from_iter(own.iter().copied().filter(is_choice))
                });
                let mut others = choice
                    .iter()
                    .filter(|index| Some(*index) != there)
                    .peekable();
                if others.peek().is_some() && entry.may_choose(service, is_offered, &live) {
                    others.for_each(|index| targets[*index].note(key, entry, false, now));
                }
            }
        }
    }

    /// Closes the connections that no request uses, and counts those that remain at an idle endpoint. Some backends
    /// do not stop while they have a connection.
    fn drain_connections(&self, targets: &mut [Target<'_>], indexes: &HashMap<&Place, usize>) {
        self.upstreams.close_unused(|place| {
            let target = indexes.get(place).map(|index| &targets[*index]);
            target.is_some_and(|target| target.closing.is_some() && !target.usage.is_in_use)
        });
        let connections = self.upstreams.connections().into_iter();
        let remaining =
            connections.filter_map(|(place, count)| Some((*indexes.get(&*place)?, count)));
        for (index, count) in
            Vec::from_iter(remaining.filter(|(index, _)| targets[*index].is_idle()))
        {
            targets[index].usage.connections += count;
        }
    }
}

/// The workers of this process.
#[derive(Debug)]
pub(super) struct Workers {
    pub(super) live: Arc<Live>,
    pub(super) commands: Arc<[mpsc::UnboundedSender<Command>]>,
}

impl Census for Workers {
    fn ask(&self, question: Question) -> BoxFuture<'_, Option<UseReport>> {
        Box::pin(async move {
            let table = self.live.load();
            let prepare = move || Arc::new(Prepared::new(question, &table));
            let prepared = tokio::task::spawn_blocking(prepare).await.ok()?;
            let reports = command_all(&self.commands, |reply| {
                Command::Census(Arc::clone(&prepared), reply)
            })
            .await;
            let mut sum = UseReport::default();
            reports.into_iter().for_each(|report| sum.add(report));
            // A report for each worker could exceed the size of a message between members.
            Some(UseReport {
                waiting: sum.waiting,
                waits: sum.waits,
                open: std::mem::take(&mut sum.open),
                endpoints: sum.sums().into_iter().collect(),
            })
        })
    }
}
