//! Lists everything on one worker that is open at an endpoint or can still choose one, and drains endpoints.
//!
//! A request only writes its own entry. The counting happens when a [`Question`] arrives.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use itertools::Itertools as _;
use raftgate_base::time;
use raftgate_model::Name;
use raftgate_observe::KnownBug;
use raftgate_table::troubles::Event;
use raftgate_table::{CompiledRule, Live, Matched, Service, Snapshot};
use raftgate_upstream::Endpoint;
use raftgate_upstream::census::{
    Census, Closing, EXAMPLES_MAX, EndpointUse, Example, Place, Question, UseReport,
};
use slab::Slab;
use tokio::sync::mpsc;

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
    connection: Option<Rc<Downstream>>,
    rule: Option<Arc<CompiledRule>>,
    /// The table from which further endpoints can be chosen, until there is a response.
    table: Option<Arc<Snapshot>>,
    /// The endpoint of the current attempt.
    pub(crate) place: Option<Rc<Place>>,
    /// The service whose buffer reads the body. The first attempt then chooses like a retry.
    pub(crate) buffers_for: Option<Arc<Service>>,
    kind: Kind,
    /// Whether a drain relies on it to retry only at the service's current endpoints.
    pub(crate) is_barred: bool,
    /// Whether it waits, and will then be matched with the process's current table.
    pub(crate) starts_again: bool,
    /// Whether a drain has ended it. A UDP flow has no connection to close, and looks here instead.
    pub(crate) is_drained: bool,
    started: Instant,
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
            rule: self.rule.clone(),
            table: None,
            place: self.place.take(),
            buffers_for: None,
            ..*self
        }
    }

    fn kind(&self) -> Kind {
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

    /// Returns true if the entry can still choose an endpoint that no new request can. `is_offered` is true if the
    /// current version of its service has the endpoint, from which a retry chooses.
    fn may_choose(
        &mut self,
        Place { service, address }: &Place,
        is_offered: bool,
        live: &Snapshot,
    ) -> bool {
        let (Some(table), Some(rule)) = (&self.table, &self.rule) else {
            return false;
        };
        if self.place.is_none() && KnownBug::DrainSkipsGuards.is_on() {
            return false;
        }
        let sent = table.may_send(rule, service);
        if !is_offered && !table.offers(service, address, sent == Some(true)) {
            return false;
        }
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
                Some(place) => place.service == *service,
                None => self.buffers_for.as_ref().is_some_and(finds_another),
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
        self.is_drained = now >= since + grace;
        if let Some(connection) = self.connection.as_ref().filter(|_| self.is_drained) {
            connection.end_exchange_for(if kind == Kind::Request {
                Cause::Forced
            } else {
                Cause::Drained
            });
            if kind == Kind::Connection {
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
pub(crate) struct Uses(RefCell<Slab<Entry>>);

impl Uses {
    /// Adds an entry, and returns its key. The caller must remove it.
    #[inline]
    pub(crate) fn add(
        &self,
        connection: Option<&Rc<Downstream>>,
        kind: Kind,
        started: Instant,
    ) -> u32 {
        let key = self.0.borrow_mut().insert(Entry {
            connection: connection.cloned(),
            rule: None,
            table: None,
            place: None,
            buffers_for: None,
            kind,
            is_barred: false,
            starts_again: false,
            is_drained: false,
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
            key: worker.uses.add(connection, kind, worker.now()),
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

/// A question, with the endpoints in it that the live table uses unless they are marked.
#[derive(Debug)]
pub(crate) struct Prepared {
    question: Question,
    routed: Vec<Place>,
}

impl Worker {
    /// Responds to a question.
    pub(super) fn census(&self, Prepared { question, routed }: &Prepared) -> UseReport {
        self.upstreams.follow_marks(&self.live.load());
        match question {
            Question::Count(service) => self.count(service),
            Question::Drain(places, closing) => {
                // The old process of a restart starts no further request with its table, but still follows the marks.
                let is_marked = |place: &Place| {
                    self.upstreams
                        .marked_for(&place.service, &place.address)
                        .is_some()
                };
                let is_routed = |place| {
                    routed.contains(place)
                        && (!self.connections.is_outdated.get() || is_marked(place))
                };
                let drain = |place| {
                    (
                        Place::clone(place),
                        self.drain(place, is_routed(place), *closing),
                    )
                };
                UseReport {
                    endpoints: places.iter().map(drain).collect(),
                    ..UseReport::default()
                }
            }
        }
    }

    /// Reports the services at which a request is open only because its client is slow.
    pub(super) fn note_slow_clients(&self) {
        let entries = self.uses.0.borrow();
        let is_slow = |entry: &&Entry| {
            entry.kind() == Kind::Request
                && self.now().saturating_duration_since(entry.started) >= Duration::from_secs(1)
                && entry
                    .connection
                    .as_ref()
                    .is_some_and(|connection| connection.is_clients_turn())
        };
        let slow = entries.iter().map(|(_, entry)| entry).filter(is_slow);
        let services = slow.filter_map(|entry| Some(&entry.place.as_ref()?.service));
        for service in services.unique().filter_map(|name| Name::new(name).ok()) {
            self.live
                .troubles()
                .note(Event::SlowClient, &service, String::new());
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
        }
    }

    fn drain(&self, place: &Place, is_routed: bool, closing: Closing) -> EndpointUse {
        let now = time::now();
        let marked_for = self
            .upstreams
            .marked_for(&place.service, &place.address)
            .filter(|_| is_routed);
        let mut usage = EndpointUse {
            is_in_use: is_routed && marked_for.is_none(),
            marked_for,
            waiting: self.waiting.count(&place.service),
            ..EndpointUse::default()
        };
        let stream_grace = if self.has_marked_all(&place.service) {
            SHORT_GRACE
        } else {
            GRACE
        };
        let live = self.live.load();
        let is_offered = live
            .with_trials()
            .any(|table| table.offers(&place.service, &place.address, false));
        for (key, entry) in self.uses.0.borrow_mut().iter_mut() {
            if entry.starts_again && !self.connections.is_outdated.get() {
                continue;
            }
            let is_there = entry.place.as_deref() == Some(place);
            if is_there {
                entry.kind().count(&mut usage);
            } else if !is_routed && entry.may_choose(place, is_offered, &live) {
                usage.pending += 1;
            } else {
                continue;
            }
            if usage.is_in_use {
                entry.drained_since = None;
                continue;
            }
            if (entry.kind() == Kind::Request || !is_there) && usage.examples.len() < EXAMPLES_MAX {
                usage.examples.push(entry.example(now));
            }
            if is_there || entry.place.is_none() || entry.kind() == Kind::Request {
                entry.drain(key, closing, stream_grace, now);
            }
        }
        usage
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
            let prepare = move || {
                let mut routed = Vec::new();
                if let Question::Drain(places, _) = &question {
                    let used = table.endpoints_in_use();
                    let used = std::collections::BTreeSet::from_iter(
                        used.iter()
                            .map(|(service, address)| (service.as_str(), *address)),
                    );
                    routed.extend(
                        places
                            .iter()
                            .filter(|place| used.contains(&(&*place.service, &*place.address)))
                            .cloned(),
                    );
                }
                Arc::new(Prepared { question, routed })
            };
            let prepared = tokio::task::spawn_blocking(prepare).await.ok()?;
            let reports = command_all(&self.commands, |reply| {
                Command::Census(Arc::clone(&prepared), reply)
            })
            .await;
            let mut sum = UseReport::default();
            reports.into_iter().for_each(|report| sum.add(report));
            Some(sum)
        })
    }
}
