//! A worker thread and the commands that it accepts.
//!
//! A worker uses one coarse clock instead of a timer per request: every [`TICK`] it checks the
//! deadlines of each connection. Timeouts that need precision, such as a rule's, have their own
//! timers.

pub(crate) mod callers;
mod connections;
pub(crate) mod failures;
pub(crate) mod queue;
pub(crate) mod sampler;
mod slow_clients;
pub(crate) mod succession;
pub(crate) mod trials;
pub(crate) mod uses;
pub(crate) mod waiting;
pub(crate) mod watched;
pub(super) mod workers;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raftgate_base::membership::MembershipLease;
use raftgate_base::memory::Memory;
use raftgate_base::time;
use raftgate_config::Settings;
use raftgate_model::Name;
use raftgate_observe::RequestRecords;
use raftgate_observe::{Metrics, RequestSinks, Traces};
use raftgate_script::{Runner, STACK_BYTES};
use raftgate_table::policy::{Checks, LogoutQueue};
use raftgate_table::{Live, OpenListener};
use raftgate_table::{Service, Snapshot};
use raftgate_upstream::Budgets;
use raftgate_upstream::balance::Points;
use raftgate_upstream::census::UseReport;
use raftgate_upstream::{EndpointRegistry, MarkList, TlsClients, Upstreams};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

use self::connections::Connections;
use super::exchange::admit::min_revision::RevisionWaiters;
use super::exchange::exchange_record::counters::Counters;
use super::exchange::policies::login::{members, renewals::Renewals};
use super::exchange::prepare::mirror::Mirrors;
use super::listener::slot::ListenerSlot;
use super::listener::{Accepting, HandedOver, ListenerOptions, Sockets, accept_all, take_over};
use crate::cache::store::{SharedStore, Store};
use crate::connection::shedding::{self, MemoryWatch};
use crate::quic::{self, ports::Part};
use crate::stream::datagram::{self, limits::NodeCount};

/// The interval at which a worker updates its clock and checks deadlines.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// The number of ticks between sweeps of the connection pools.
const SWEEP_TICKS: u64 = 10;
/// How long idle connections stay open after a drain starts, so that requests in transit are still
/// served.
///
/// HTTP/2 connections accept requests for this period. They are then sent the final GOAWAY and
/// given the same period again to acknowledge it.
pub(super) const DRAIN_GRACE: Duration = Duration::from_secs(1);
/// The increase in the nice value of worker threads, so that Raft and other threads take priority.
const NICENESS: i32 = 5;

/// The resources that a worker starts with.
pub(super) struct Setup {
    pub(super) index: usize,
    pub(super) sockets: Vec<Accepting>,
    pub(super) clients: Arc<TlsClients>,
    pub(super) endpoints: Arc<EndpointRegistry>,
    pub(super) live: Arc<Live>,
    pub(super) metrics: Metrics,
    pub(super) sinks: RequestSinks,
    pub(super) settings: Settings,
    pub(super) budgets: Arc<Budgets>,
    pub(super) memory: Arc<Memory>,
    pub(super) membership: MembershipLease,
    pub(super) checks: Arc<Checks>,
    pub(super) renewals: Arc<Renewals>,
    pub(super) logouts: LogoutQueue,
    pub(super) cache: Arc<SharedStore>,
    pub(super) records: Arc<RequestRecords>,
    pub(super) shapes: Arc<raftgate_table::samples::Shapes>,
    pub(super) flow_count: Arc<NodeCount>,
    pub(super) draining: watch::Receiver<bool>,
    pub(super) commands: mpsc::UnboundedReceiver<Command>,
    /// The command channels of all workers.
    pub(super) workers: Arc<[mpsc::UnboundedSender<Command>]>,
}

/// A command for a running worker.
#[derive(Debug)]
pub(super) enum Command {
    /// Accept connections on an additional socket.
    Listen(Box<Accepting>),
    /// Replace the listeners on an address for new connections. The first listener provides the
    /// connection-level options.
    Set(
        SocketAddr,
        Box<(ListenerOptions, Vec<ListenerOptions>)>,
        Arc<[OpenListener]>,
    ),
    /// Stop accepting on the address, and drain its connections. The sender is dropped once the
    /// socket is closed.
    Close(SocketAddr, oneshot::Sender<()>),
    /// Like `Close`, for a UDP listener.
    CloseUdp(SocketAddr, oneshot::Sender<()>),
    /// Serve a connection that another worker accepted.
    Serve(HandedOver),
    /// Accept QUIC connections on an address that already has TCP listeners.
    ListenQuic(Box<Part>),
    /// Respond to another member's message about a session.
    Respond(Bytes, oneshot::Sender<Option<Bytes>>),
    /// Drop the sender, which shows that all earlier commands have been followed.
    Confirm(oneshot::Sender<()>),
    /// Replace the access log and the exporter.
    SetSinks(RequestSinks),
    /// Send copies of the listening sockets.
    CopySockets(oneshot::Sender<Vec<io::Result<OwnedFd>>>),
    /// Start no further request, and then drop the sender.
    Outdate(oneshot::Sender<()>),
    /// End all exchanges that have a credential, and drop the sender.
    Revoke(oneshot::Sender<()>),
    /// Count or drain what is open at endpoints.
    Census(Arc<uses::Prepared>, oneshot::Sender<UseReport>),
    /// Apply the marks of the process that has replaced this one, and drop the sender.
    SetMarks(MarkList, oneshot::Sender<()>),
}

/// Starts a worker thread. The returned receiver completes when the worker has stopped.
pub(super) fn start_worker(setup: Setup) -> io::Result<oneshot::Receiver<()>> {
    let index = setup.index;
    let (end, ended) = oneshot::channel();
    let (started, starting) = std::sync::mpsc::channel();
    let clock = time::ThreadClock::current();
    let run = move || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = match clock.runtime(&mut builder) {
            Ok(runtime) => runtime,
            Err(error) => return drop(started.send(Err(error))),
        };
        raftgate_base::priority::lower(NICENESS);
        drop(started.send(Ok(())));
        runtime.block_on(run_worker(setup));
        drop(end);
    };
    std::thread::Builder::new()
        .name(format!("proxy-{index}"))
        .stack_size(STACK_BYTES)
        .spawn(run)?;
    starting
        .recv()
        .unwrap_or_else(|_| Err(io::Error::other("the thread ended")))?;
    Ok(ended)
}

/// The state shared by all connections of one worker. It never leaves the worker's thread.
#[derive(Debug)]
pub(super) struct Worker {
    pub(super) live: Arc<Live>,
    pub(super) upstreams: Upstreams,
    pub(super) metrics: Metrics,
    pub(super) connections: Connections,
    pub(super) recorders: Recorders,
    pub(super) records: Arc<RequestRecords>,
    pub(super) settings: Settings,
    pub(super) membership: MembershipLease,
    pub(super) checks: Arc<Checks>,
    pub(super) renewals: Arc<Renewals>,
    pub(super) logouts: LogoutQueue,
    pub(super) revision_waiters: RevisionWaiters,
    pub(super) uses: uses::Uses,
    waiting: waiting::Waiting,
    slow_clients: slow_clients::Windows,
    callers: callers::Callers,
    pub(crate) udp: datagram::Ports,
    pub(super) mirrors: Mirrors,
    pub(super) scripts: Runner,
    pub(super) trials: trials::WorkerTrials,
    cache: CacheHandle,
    pub(super) budgets: Arc<Budgets>,
    pub(super) memory_watch: MemoryWatch,
    /// The size of the bodies in memory for the scripts of each team or policy.
    script_bytes: RefCell<HashMap<Name, Arc<AtomicUsize>>>,
    /// The sequence for weighted choices, and the generator of all other random numbers.
    random: RefCell<(Points, fastrand::Rng)>,
    now: Cell<Instant>,
    workers: Arc<[mpsc::UnboundedSender<Command>]>,
}

/// The destinations to which a worker reports each request.
#[derive(Debug)]
pub(super) struct Recorders {
    pub(super) counters: Counters,
    pub(super) sinks: RefCell<RequestSinks>,
    /// Whether the sinks log or trace, which every request checks.
    pub(super) has_sinks: Cell<bool>,
    pub(super) sampler: sampler::Sampler,
    pub(super) consumer_uses: RefCell<raftgate_observe::PendingUses>,
}

impl Recorders {
    fn new(setup: &Setup) -> Recorders {
        let recorders = Recorders {
            counters: Counters::new(&setup.metrics),
            sinks: RefCell::default(),
            has_sinks: Cell::default(),
            sampler: sampler::Sampler::new(Arc::clone(&setup.shapes)),
            consumer_uses: RefCell::default(),
        };
        recorders.set_sinks(setup.sinks.clone());
        recorders
    }

    fn set_sinks(&self, sinks: RequestSinks) {
        let is_tracing = sinks.traces.as_ref().and_then(Traces::tracer).is_some();
        self.has_sinks.set(is_tracing || sinks.logs());
        self.sinks.replace(sinks);
    }

    fn begin_second(&self, records: &RequestRecords) {
        self.sampler.begin_second();
        let now = raftgate_model::Timestamp::of(time::wall());
        self.consumer_uses.borrow_mut().flush(records, now);
    }
}

/// A worker's access to the node's response cache.
#[derive(Debug)]
struct CacheHandle {
    shared: Arc<SharedStore>,
    /// The store, as of the last sweep.
    current: RefCell<Option<Arc<Store>>>,
}

impl Worker {
    /// Updates the ages and the zones of a service's endpoints, before one is chosen.
    pub(crate) fn follow(&self, service: &Arc<Service>, table: &Snapshot) {
        self.upstreams.follow_starts(service, table);
        self.upstreams
            .follow_zones(service, table, || self.settings.get().local.zone.clone());
    }

    /// Returns the version of a service from whose endpoints a further attempt chooses. That is the current one,
    /// unless it has no endpoints or needs another request than `table` has prepared. A request that
    /// [is barred](uses::Entry::is_barred) never returns to its own endpoints.
    pub(crate) fn version_for_retry(&self, own: &Arc<Service>, is_barred: bool) -> Arc<Service> {
        let current = self.live.load();
        let has_endpoints =
            |newer: &&Arc<Service>| newer.endpoints().iter().any(|endpoint| endpoint.weight > 0);
        match current
            .successor_of(own)
            .filter(|newer| is_barred || has_endpoints(newer))
        {
            Some(newer) => Arc::clone(newer),
            None if is_barred => Arc::new(Service {
                all_endpoints: Some(Arc::default()),
                ..Service::clone(own)
            }),
            None => Arc::clone(own),
        }
    }

    fn new(setup: &Setup) -> Worker {
        let Setup { live, metrics, .. } = setup;
        let (clients, endpoints) = (Arc::clone(&setup.clients), Arc::clone(&setup.endpoints));
        Worker {
            budgets: Arc::clone(&setup.budgets),
            revision_waiters: RevisionWaiters::new(live),
            uses: uses::Uses::default(),
            udp: datagram::Ports::new(Arc::clone(&setup.flow_count)),
            waiting: waiting::Waiting::default(),
            slow_clients: slow_clients::Windows::default(),
            callers: callers::Callers::default(),
            mirrors: Mirrors::default(),
            scripts: Runner::default(),
            trials: trials::WorkerTrials::default(),
            cache: CacheHandle {
                shared: Arc::clone(&setup.cache),
                current: RefCell::default(),
            },
            memory_watch: MemoryWatch::new(Arc::clone(&setup.memory), setup.workers.len()),
            script_bytes: RefCell::default(),
            live: Arc::clone(live),
            upstreams: Upstreams::new(clients, endpoints, metrics.upstream_connects.clone()),
            metrics: metrics.clone(),
            settings: setup.settings.clone(),
            membership: setup.membership.clone(),
            checks: Arc::clone(&setup.checks),
            renewals: Arc::clone(&setup.renewals),
            logouts: setup.logouts.clone(),
            random: RefCell::new((Points::new(fastrand::u64(..)), fastrand::Rng::new())),
            now: Cell::new(time::now()),
            connections: Connections::new(metrics.downstream_connections.clone()),
            recorders: Recorders::new(setup),
            records: Arc::clone(&setup.records),
            workers: Arc::clone(&setup.workers),
        }
    }

    /// Returns the cached time, which is up to one tick old.
    pub(super) fn now(&self) -> Instant {
        self.now.get()
    }

    /// Hands a connection over to another worker. Returns it as an error if that worker has
    /// stopped.
    pub(super) fn pass_on(&self, other: usize, handed: HandedOver) -> Result<(), HandedOver> {
        let Some(other) = self.workers.get(other) else {
            return Err(handed);
        };
        match other.send(Command::Serve(handed)) {
            Err(mpsc::error::SendError(Command::Serve(handed))) => Err(handed),
            Err(_) | Ok(()) => Ok(()),
        }
    }

    /// Returns the store of the response cache.
    pub(super) fn cache(&self) -> Arc<Store> {
        let current = || {
            self.cache
                .shared
                .get(self.settings.get().local.cache_bytes())
        };
        Arc::clone(self.cache.current.borrow_mut().get_or_insert_with(current))
    }

    /// Frees what scripts no longer need, lets the cache follow a reload, and updates the gauges of memory.
    fn sweep_middleware(&self) {
        for (medium, bytes) in ["memory", "disk"].into_iter().zip(self.budgets.used()) {
            self.metrics
                .buffered_bytes
                .with_label_values(&[medium])
                .set(bytes.cast_signed());
        }
        self.scripts.sweep();
        self.script_bytes
            .borrow_mut()
            .retain(|_, it| Arc::strong_count(it) > 1);
        if self.cache.current.take().is_some() {
            self.metrics
                .cache_bytes
                .set(self.cache().used_bytes().cast_signed());
        }
    }

    /// Returns the counter of the bodies that are in memory for the scripts of `owner`.
    pub(super) fn script_bytes(&self, owner: &Name) -> Arc<AtomicUsize> {
        Arc::clone(
            self.script_bytes
                .borrow_mut()
                .entry(owner.clone())
                .or_default(),
        )
    }

    /// Returns the next point for choosing a backend by weight.
    pub(super) fn point(&self) -> u64 {
        self.random.borrow_mut().0.next_point()
    }

    /// Returns 128 random bits for an identifier.
    pub(super) fn random_id(&self) -> u128 {
        self.random.borrow_mut().1.u128(..)
    }

    /// Returns 64 random bits, for example for backoff jitter.
    pub(super) fn random(&self) -> u64 {
        self.random.borrow_mut().1.u64(..)
    }
}

async fn run_worker(setup: Setup) {
    let worker = Rc::new(Worker::new(&setup));
    worker.upstreams.follow_marks(&worker.live.load());
    // A replaced log must close.
    drop(setup.sinks);
    let Setup {
        index,
        draining,
        mut commands,
        ..
    } = setup;
    let mut slots = ListenerSlots {
        worker: Rc::clone(&worker),
        draining,
        all: HashMap::new(),
        udp: HashMap::new(),
        accepting: JoinSet::new(),
    };
    setup
        .sockets
        .into_iter()
        .for_each(|part| slots.listen(part));
    let mut interval = tokio::time::interval(TICK);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut ticks = 0_u64;
    let mut handle = slots.draining.clone();
    loop {
        tokio::select! {
            biased;
            Some(command) = commands.recv() => {
                slots.follow(command);
                continue;
            }
            // A drain keeps the sender until the workers stop, so the handle has been dropped.
            _ = handle.wait_for(|_| false) => return,
            _ = interval.tick() => ticks += 1,
        }

        if *slots.draining.borrow() {
            worker.connections.begin_drain();
        }
        worker.now.set(time::now());
        worker.connections.tick(worker.now());
        worker.note_buffered(shedding::TICK_BYTES);
        let table = worker.live.load();
        worker.upstreams.tick(&table);
        worker.upstreams.follow_marks(&table);
        worker.apply_blocks(&table, ticks.is_multiple_of(SWEEP_TICKS));
        worker.release_waiting();
        let count = worker.workers.len();
        worker.recorders.sampler.count_late();
        worker.trials.tick(&table, index, count, worker.now());
        if ticks.is_multiple_of(SWEEP_TICKS) {
            worker.upstreams.sweep(&table, worker.now());
            if index == 0 {
                setup.endpoints.places().sweep();
            }
            worker.sweep_middleware();
            worker.check_slow_clients(&table);
            worker.connections.check_grants(&table);
            worker.recorders.begin_second(&worker.records);
            worker.flush_callers();
            slots.all.retain(|_, slot| !slot.is_over(index));
        }
        while slots.accepting.try_join_next().is_some() {}
        if worker.connections.is_draining()
            && slots.accepting.is_empty()
            && commands.is_empty()
            && worker.connections.all.borrow().is_empty()
        {
            return;
        }
    }
}

/// The addresses on which one worker accepts connections.
struct ListenerSlots {
    worker: Rc<Worker>,
    draining: watch::Receiver<bool>,
    all: HashMap<SocketAddr, Rc<ListenerSlot>>,
    udp: HashMap<SocketAddr, Rc<ListenerSlot>>,
    accepting: JoinSet<()>,
}

impl ListenerSlots {
    fn listen(&mut self, (listener, sockets): Accepting) {
        let address = listener.address;
        let slot = match sockets {
            Sockets::Tcp(sockets) => ListenerSlot::new(listener, sockets),
            Sockets::Udp(sockets) => {
                let slot = ListenerSlot::new(listener, Vec::new());
                self.accepting.spawn_local(datagram::serve(
                    &self.worker,
                    &slot,
                    sockets,
                    self.draining.clone(),
                ));
                self.udp.insert(address, slot);
                return;
            }
        };
        self.accepting.spawn_local(accept_all(
            Rc::clone(&self.worker),
            Rc::clone(&slot),
            self.draining.clone(),
        ));
        if let Some(former) = self.all.insert(address, Rc::clone(&slot)) {
            former.successor.get_or_init(|| slot);
        }
    }

    fn follow(&mut self, command: Command) {
        match command {
            Command::Listen(new) => self.listen(*new),
            Command::Set(address, new, roles)
                if roles.iter().any(|listener| listener.role.is_udp()) =>
            {
                if let Some(slot) = self.udp.get(&address) {
                    slot.set(new.0, new.1, &roles);
                }
            }
            Command::CloseUdp(address, closed) => {
                if let Some(slot) = self.udp.remove(&address) {
                    slot.close(closed);
                }
            }
            Command::Set(address, new, roles) => {
                if let Some(slot) = self.all.get(&address) {
                    slot.set(new.0, new.1, &roles);
                    for connection in self.worker.connections.all.borrow().values() {
                        connection.check_trust(&slot.listener());
                    }
                }
            }
            Command::Close(address, closed) => {
                if let Some(slot) = self.all.get(&address) {
                    slot.close(closed);
                }
            }
            Command::ListenQuic(part) => {
                if let Some(slot) = self.all.get(&part.address) {
                    let (worker, slot) = (Rc::clone(&self.worker), Rc::clone(slot));
                    self.accepting
                        .spawn_local(quic::accept_all(worker, slot, *part));
                }
            }
            Command::Respond(message, response) => {
                let worker = Rc::clone(&self.worker);
                tokio::task::spawn_local(async move {
                    response.send(members::respond(&worker, &message).await)
                });
            }
            Command::SetSinks(sinks) => self.worker.recorders.set_sinks(sinks),
            Command::Confirm(confirmation) => drop(confirmation),
            Command::CopySockets(copies) => {
                let _ = copies.send(
                    self.all
                        .values()
                        .flat_map(|slot| slot.copy_sockets())
                        .chain(self.worker.udp.copy_sockets())
                        .collect(),
                );
            }
            Command::Outdate(_done) => self.worker.connections.is_outdated.set(true),
            Command::Revoke(_done) => self.worker.connections.revokes_all.set(true),
            Command::Census(question, report) => drop(report.send(self.worker.census(&question))),
            Command::SetMarks(marks, _done) => self.worker.upstreams.set_marks(marks),
            Command::Serve(handed) => {
                // The connection is counted against this slot, so the slot still exists.
                if let Some(slot) = self.all.get(&handed.place) {
                    take_over(&self.worker, &slot.listener(), handed);
                }
            }
        }
    }
}
