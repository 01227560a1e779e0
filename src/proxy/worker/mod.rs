//! A worker: a thread that serves, and the orders that it takes.
//!
//! It runs one coarse clock for all of its deadlines: a tick every [`TICK`] looks at each connection, instead of a timer for each
//! request. What needs precision (a rule's timeouts) has timers of its own.

pub(super) mod workers;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

use super::connection::{ClientConnection, Protocol};
use super::exchange::counters::Counters;
use super::exchange::min_revision::RevisionWaiters;
use super::exchange::mirror::Mirrors;
use super::listener::slot::ListenerSlot;
use super::listener::{Handed, Listener, ListenerOptions, accept_all, take_over};
use crate::observe::{Metrics, RequestSinks};
use crate::policy::Checks;
use crate::table::Live;
use crate::upstream::balance::Points;
use crate::upstream::{EndpointRegistry, TlsClients, Upstreams};

/// The step of a worker's clock.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// Ticks between two sweeps of the pools.
const SWEEP_TICKS: u64 = 10;
/// mimalloc keeps what was freed for a second before it may go back to the system.
const FREED_KEPT: Duration = Duration::from_millis(1100);
/// So much is a page of its own to mimalloc, which looks for what may go back where such a page is freed.
const OWN_PAGE_BYTES: usize = 1024 * 1024;
/// How long idle connections stay open after a drain began, so that a request that is on its way is still answered. Over HTTP/2 requests are taken for as
/// long; then the client is told which was the last, and has the same time to say that it knows.
pub(super) const DRAIN_GRACE: Duration = Duration::from_secs(1);
/// How much the worker threads yield to Raft and the rest: the kernel's nice value is raised by this.
const NICENESS: i32 = 5;

/// What a worker is started with.
pub(super) struct Setup {
    pub(super) index: usize,
    pub(super) sockets: Vec<(Listener, std::net::TcpListener)>,
    pub(super) clients: Arc<TlsClients>,
    pub(super) endpoints: Arc<EndpointRegistry>,
    pub(super) live: Arc<Live>,
    pub(super) metrics: Metrics,
    pub(super) sinks: RequestSinks,
    pub(super) checks: Arc<Checks>,
    pub(super) draining: watch::Receiver<bool>,
    pub(super) orders: mpsc::UnboundedReceiver<Order>,
    /// Where each worker takes its orders.
    pub(super) workers: Arc<[mpsc::UnboundedSender<Order>]>,
}

/// What a worker is asked to do while it runs.
#[derive(Debug)]
pub(super) enum Order {
    /// Accept here too.
    Listen(Box<(Listener, std::net::TcpListener)>),
    /// Serve new connections of the address by these options: the first's hold for connections.
    Set(SocketAddr, Box<(ListenerOptions, Vec<ListenerOptions>)>),
    /// Accept no more at the address, and drain its connections. The sender is dropped once the socket is closed.
    Close(SocketAddr, oneshot::Sender<()>),
    /// Serve what another worker accepted.
    Serve(Handed),
}

/// Starts the thread. What is given is done once the worker ended.
pub(super) fn start_worker(setup: Setup) -> io::Result<oneshot::Receiver<()>> {
    let index = setup.index;
    let (end, ended) = oneshot::channel();
    let (started, starting) = std::sync::mpsc::channel();
    let run = move || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let built = builder
            .enable_io()
            .enable_time()
            .build_local(tokio::runtime::LocalOptions::default());
        let runtime = match built {
            Ok(runtime) => runtime,
            Err(error) => return drop(started.send(Err(error))),
        };
        // The calling thread's priority only, on Linux. Where it is not allowed, the worker runs as it is.
        if let Err(error) = rustix::process::nice(NICENESS) {
            tracing::debug!(%error, "priority of a proxy worker not lowered");
        }
        drop(started.send(Ok(())));
        runtime.block_on(run_worker(setup));
        drop(end);
    };
    std::thread::Builder::new()
        .name(format!("proxy-{index}"))
        .spawn(run)?;
    starting
        .recv()
        .unwrap_or_else(|_| Err(io::Error::other("the thread ended")))?;
    Ok(ended)
}

/// What all connections of one worker share. Never leaves its thread.
#[derive(Debug)]
pub(super) struct Worker {
    pub(super) live: Arc<Live>,
    pub(super) upstreams: Upstreams,
    pub(super) metrics: Metrics,
    pub(super) counters: Counters,
    pub(super) sinks: RequestSinks,
    pub(super) checks: Arc<Checks>,
    pub(super) parking: RevisionWaiters,
    pub(super) mirrors: Mirrors,
    points: RefCell<Points>,
    random: RefCell<fastrand::Rng>,
    now: Cell<Instant>,
    draining_since: Cell<Option<Instant>>,
    /// When the first and the last connection let go of their buffers that the system may not have got back.
    resting: Cell<Option<(Instant, Instant)>>,
    connections: RefCell<HashMap<u64, Rc<ClientConnection>, foldhash::fast::RandomState>>,
    next_id: Cell<u64>,
    workers: Arc<[mpsc::UnboundedSender<Order>]>,
}

impl Worker {
    fn new(
        live: Arc<Live>,
        clients: Arc<TlsClients>,
        endpoints: Arc<EndpointRegistry>,
        metrics: Metrics,
        sinks: RequestSinks,
        checks: Arc<Checks>,
        workers: Arc<[mpsc::UnboundedSender<Order>]>,
    ) -> Worker {
        Worker {
            counters: Counters::new(&metrics),
            parking: RevisionWaiters::new(&live),
            mirrors: Mirrors::default(),
            live,
            upstreams: Upstreams::new(clients, endpoints, metrics.upstream_connects.clone()),
            metrics,
            sinks,
            checks,
            points: RefCell::new(Points::new(fastrand::u64(..))),
            random: RefCell::new(fastrand::Rng::new()),
            now: Cell::new(Instant::now()),
            draining_since: Cell::new(None),
            resting: Cell::new(None),
            connections: RefCell::default(),
            next_id: Cell::new(0),
            workers,
        }
    }

    /// The time, up to one tick old.
    pub(super) fn now(&self) -> Instant {
        self.now.get()
    }

    /// Whether answers should end their connections.
    pub(super) fn is_draining(&self) -> bool {
        self.draining_since.get().is_some()
    }

    /// From now on answers end their connections. Called before the first listener closes.
    pub(super) fn begin_drain(&self) {
        if !self.is_draining() {
            self.draining_since.set(Some(Instant::now()));
        }
    }

    /// Lets another worker serve a connection; gives it back where that one has ended.
    pub(super) fn hand_over(&self, other: usize, handed: Handed) -> Result<(), Handed> {
        let Some(other) = self.workers.get(other) else {
            return Err(handed);
        };
        match other.send(Order::Serve(handed)) {
            Err(mpsc::error::SendError(Order::Serve(handed))) => Err(handed),
            Err(_) | Ok(()) => Ok(()),
        }
    }

    /// A point for a weighted choice.
    pub(super) fn point(&self) -> u64 {
        self.points.borrow_mut().next_point()
    }

    /// 128 random bits, for an identifier.
    pub(super) fn random_id(&self) -> u128 {
        self.random.borrow_mut().u128(..)
    }

    /// 64 random bits, for a wait.
    pub(super) fn random(&self) -> u64 {
        self.random.borrow_mut().u64(..)
    }

    /// Puts a connection or a stream under the worker's clock; gives what [`Worker::remove`] takes.
    pub(super) fn add(&self, connection: Rc<ClientConnection>) -> u64 {
        let id = self.next_id.get();
        self.next_id.set(id + 1);
        if connection.is_socket() {
            self.metrics.downstream_connections.inc();
        }
        self.connections.borrow_mut().insert(id, connection);
        id
    }

    pub(super) fn remove(&self, id: u64, connection: &ClientConnection) {
        self.connections.borrow_mut().remove(&id);
        if connection.is_socket() {
            self.metrics.downstream_connections.dec();
        }
    }

    /// A connection lets go of its buffers.
    pub(super) fn note_rest(&self, now: Instant) {
        let first = self.resting.get().map_or(now, |(first, _)| first);
        self.resting.set(Some((first, now)));
    }

    /// Has the allocator give back what connections let go of. By itself it does so in the middle of later work, and a worker whose clients
    /// all went idle has none.
    fn give_back(&self, now: Instant) {
        let Some((first, last)) = self.resting.get() else {
            return;
        };
        if now.saturating_duration_since(first) >= FREED_KEPT {
            // What the last ones let go of may have to be kept for longer.
            self.resting
                .set(Some((last, last)).filter(|_| last > first));
            drop(std::hint::black_box(Vec::<u8>::with_capacity(
                OWN_PAGE_BYTES,
            )));
        }
    }

    fn tick(&self) {
        let now = Instant::now();
        self.now.set(now);
        self.give_back(now);
        let draining_since = self.draining_since.get();
        for connection in self.connections.borrow().values() {
            connection.check_deadlines(now);
            let listener = connection.listener();
            if draining_since.is_none() && !listener.is_ending() {
                continue;
            }
            connection.leave();
            // Where only the options changed, what is under way takes its time.
            let Some(since) = listener.drained_since().or(draining_since) else {
                continue;
            };
            let drained_for = now.saturating_duration_since(since);
            let is_over = drained_for >= listener.options.drain_timeout;
            let grace = if connection.protocol() == Protocol::Http2 {
                2 * DRAIN_GRACE
            } else {
                DRAIN_GRACE
            };
            if is_over || (drained_for >= grace && connection.is_idle()) {
                connection.close();
            }
        }
    }
}

async fn run_worker(setup: Setup) {
    let Setup {
        index,
        draining,
        mut orders,
        ..
    } = setup;
    let Setup {
        live,
        clients,
        endpoints,
        metrics,
        sinks,
        checks,
        workers,
        ..
    } = setup;
    let worker = Rc::new(Worker::new(
        live, clients, endpoints, metrics, sinks, checks, workers,
    ));
    let mut places = Places {
        worker: Rc::clone(&worker),
        draining,
        all: HashMap::new(),
        accepting: JoinSet::new(),
    };
    setup
        .sockets
        .into_iter()
        .for_each(|(listener, socket)| places.listen(listener, socket));
    let mut interval = tokio::time::interval(TICK);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut ticks = 0_u64;
    loop {
        tokio::select! {
            biased;
            Some(order) = orders.recv() => {
                places.follow(order);
                continue;
            }
            _ = interval.tick() => ticks += 1,
        }
        // A drain keeps its sender until the workers ended; without it the handle was dropped, and nobody waits.
        if places.draining.has_changed().is_err() {
            return;
        }
        if *places.draining.borrow() {
            worker.begin_drain();
        }
        worker.tick();
        worker.upstreams.tick();
        if ticks.is_multiple_of(SWEEP_TICKS) {
            worker.upstreams.sweep(&worker.live.load(), worker.now());
            places.all.retain(|_, place| !place.is_over(index));
        }
        while places.accepting.try_join_next().is_some() {}
        if worker.is_draining()
            && places.accepting.is_empty()
            && orders.is_empty()
            && worker.connections.borrow().is_empty()
        {
            return;
        }
    }
}

/// Where one worker accepts.
struct Places {
    worker: Rc<Worker>,
    draining: watch::Receiver<bool>,
    all: HashMap<SocketAddr, Rc<ListenerSlot>>,
    accepting: JoinSet<()>,
}

impl Places {
    fn listen(&mut self, listener: Listener, socket: std::net::TcpListener) {
        let address = listener.address;
        let place = ListenerSlot::new(listener);
        self.accepting.spawn_local(accept_all(
            Rc::clone(&self.worker),
            Rc::clone(&place),
            socket,
            self.draining.clone(),
        ));
        self.all.insert(address, place);
    }

    fn follow(&mut self, order: Order) {
        match order {
            Order::Listen(new) => self.listen(new.0, new.1),
            Order::Set(address, new) => {
                if let Some(place) = self.all.get(&address) {
                    place.set(new.0, new.1);
                }
            }
            Order::Close(address, closed) => {
                if let Some(place) = self.all.get(&address) {
                    place.close(closed);
                }
            }
            Order::Serve(handed) => {
                // It counts for the place, which therefore is still there.
                if let Some(place) = self.all.get(&handed.place) {
                    take_over(&self.worker, &place.listener(), handed);
                }
            }
        }
    }
}
