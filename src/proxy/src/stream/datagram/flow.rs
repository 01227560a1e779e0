//! The life of one flow: it opens like a TCP connection, passes datagrams in both directions, and ends.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raftgate_model::Name;
use raftgate_model::spec::StreamMode;
use raftgate_table::{Service, Snapshot};
use raftgate_upstream::{Admission, Claims, Endpoint, InFlight, SendFailure, Upstreams};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::task::{AbortHandle, spawn_local};

use super::crowd::Seat;
use super::limits::{self, Permits};
use super::socket::{self, Ends};
use super::{Port, SWEEP_INTERVAL, loops, spreads};
use crate::connection::revocation::Cause;
use crate::exchange::forward::overload::note_outcome;
use crate::stream::Client;
use crate::stream::connect::{AdmittedStream, admit_client, choose_endpoint};
use crate::stream::record::{Ending, StreamRecord};
use crate::worker::uses::{Kind, Use};

/// The age from which a further datagram establishes a flow that has had no response.
const ESTABLISHED_AFTER: Duration = Duration::from_secs(3);
/// The time after which a flow that expects a response, and has had none, counts as a failure.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum memory of a socket's flows that are opening, and the part that a flow needs besides its datagrams.
const QUEUED_BYTES_MAX: usize = 8 << 20;
const FLOW_BYTES: usize = 4096;
/// The maximum number of datagrams that wait for one flow to open.
const QUEUED_MAX: usize = 256;

/// The datagrams between one client's port and one endpoint.
pub(super) struct Flow {
    pub(super) ends: Ends,
    lane: Option<Lane>,
    /// The place in the port's crowd, while the flow is open.
    seat: Cell<Option<Seat>>,
    task: Cell<Option<AbortHandle>>,
    state: RefCell<State>,
}

/// The backend of one of the flows among which a client's datagrams are spread.
pub(super) struct Lane {
    pub(super) service: Name,
    /// The [`Endpoint::hash`].
    pub(super) endpoint: u64,
}

/// A flow's ends, and the hash of its [`Lane`]'s endpoint.
pub(super) type Key = (Ends, Option<u64>);

enum State {
    Opening(Vec<Box<[u8]>>),
    Open(Box<Open>),
    Ended,
}

struct Open {
    socket: Rc<AsyncFd<UdpSocket>>,
    service: Arc<Service>,
    endpoint: Rc<Endpoint>,
    peer: SocketAddr,
    idle_timeout: Duration,
    /// The route's `responses`, unless that is 0.
    responses: Option<u32>,
    /// The precise time of the first datagram.
    opened: Instant,
    started: Instant,
    last_datagram: Instant,
    sent: u64,
    received: u64,
    is_established: bool,
    /// Whether the flow has counted as a success or a failure. Its socket opens even if the endpoint is dead.
    is_judged: bool,
    counted: Use,
    in_flight: Option<InFlight>,
    admission: Option<Admission>,
    _claims: Claims,
    record: Option<StreamRecord>,
    _permits: Permits,
}

fn memory_of(queue: &[Box<[u8]>]) -> usize {
    FLOW_BYTES + queue.iter().map(|datagram| datagram.len()).sum::<usize>()
}

impl Flow {
    /// Adds a flow and starts its task, unless too many are opening.
    pub(super) fn begin(port: &Rc<Port>, ends: Ends, lane: Option<Lane>) -> Option<Rc<Flow>> {
        if port.queued_bytes.get() >= QUEUED_BYTES_MAX {
            port.count_dropped("overflow", 1);
            return None;
        }
        port.queued_bytes.update(|bytes| bytes + FLOW_BYTES);
        let state = RefCell::new(State::Opening(Vec::new()));
        let flow = Rc::new(Flow {
            ends,
            lane,
            seat: Cell::new(None),
            task: Cell::new(None),
            state,
        });
        port.flows.borrow_mut().insert(flow.key(), Rc::clone(&flow));
        flow.task.set(Some(
            spawn_local(Rc::clone(&flow).run(Rc::clone(port))).abort_handle(),
        ));
        Some(flow)
    }

    fn key(&self) -> Key {
        (self.ends, self.lane.as_ref().map(|lane| lane.endpoint))
    }

    async fn run(self: Rc<Self>, port: Rc<Port>) {
        // Boxed, so that an open flow does not keep the memory of this step.
        let Some(socket) = Box::pin(self.start(&port)).await else {
            return;
        };
        let relay = |socket: &UdpSocket| {
            let bytes = &mut port.buffer().borrow_mut().bytes;
            let length = socket.recv(bytes)?;
            Ok(self.respond(&port, &bytes[..length]))
        };
        let ending = loop {
            match socket
                .async_io(Interest::READABLE | Interest::ERROR, relay)
                .await
            {
                Ok(false) => {}
                Ok(true) => break Ending::Closed,
                Err(error) => match port.note_unsent(error) {
                    Some(error) => break unreachable(&error),
                    None => continue,
                },
            }
        };
        self.task.take();
        self.end(&port, ending);
    }

    /// Opens the flow, and sends the datagrams that have waited for that. Returns the socket to the endpoint.
    async fn start(self: &Rc<Self>, port: &Rc<Port>) -> Option<Rc<AsyncFd<UdpSocket>>> {
        let listener = port.slot.listener();
        let local = SocketAddr::new(
            self.ends.local.unwrap_or(port.address.ip()),
            port.address.port(),
        );
        let client = Client {
            listener: listener.roles.first()?,
            mode: StreamMode::Udp,
            ends: (self.ends.client, local),
            host: String::new(),
            early: Vec::new(),
            certificate: None,
        };
        let mut record = StreamRecord::begin(&port.worker, &client);
        let mut open = match self.open(port, &client, &mut record).await {
            Ok(open) => open,
            Err(ending) => {
                record.note_start(Some(&ending));
                record.ending = ending;
                self.task.take();
                self.end(port, Ending::Closed);
                return None;
            }
        };
        open.record = Some(record);
        let socket = Rc::clone(&open.socket);
        let network = limits::network_of(self);
        let seat = port.crowd.borrow_mut().insert(network, Rc::clone(self));
        self.seat.set(Some(seat));
        if let State::Opening(queue) = self.state.replace(State::Open(open)) {
            port.queued_bytes.update(|bytes| bytes - memory_of(&queue));
            queue.iter().for_each(|datagram| self.send(port, datagram));
        }
        Some(socket)
    }

    async fn open(
        &self,
        port: &Rc<Port>,
        client: &Client<'_>,
        record: &mut StreamRecord,
    ) -> Result<Box<Open>, Ending> {
        let worker = &port.worker;
        let counted = Use::new(worker, None, Kind::Connection);
        let lane = self.lane.as_ref();
        let preferred = lane.map(|lane| &lane.service);
        let AdmittedStream {
            matched,
            service,
            admission,
            claims,
        } = admit_client(worker, client, preferred, record, &counted).await?;
        let sender = (client.address(), "");
        let endpoint =
            match lane.and_then(|it| worker.upstreams.pinned(&service, None, it.endpoint)) {
                Some(endpoint) => endpoint,
                None => choose_endpoint(worker, &matched.snapshot, &service, sender, &[])?,
            };
        record.note_try(endpoint.address());
        counted.with(|entry| entry.place = Some(Rc::clone(endpoint.place())));
        let permits = limits::admit(port, self)?;
        let (socket, peer) = endpoint
            .open_for_flow(service.spec.connect_timeout)
            .await
            .map_err(|failure| {
                if matches!(failure, SendFailure::TooMany { .. }) {
                    return Ending::Limited;
                }
                endpoint.count_attempt(true);
                worker
                    .upstreams
                    .note_error(&service, &endpoint, &failure, false);
                Ending::ConnectFailed(failure.to_string())
            })?;
        if loops::is_listener(worker, peer) {
            return Err(Ending::NoBackend(format!(
                "the endpoint {peer} is a UDP listener of the gateway"
            )));
        }
        let socket = socket::register(socket).map_err(Ending::Broken)?;
        counted.with(|entry| entry.note_response(Kind::Connection));
        let rule = &matched.rule.rule;
        let responses = rule.limits.as_ref().and_then(|limits| limits.responses);
        Ok(Box::new(Open {
            socket: Rc::new(socket),
            // A lane says nothing about the load, because the datagrams are balanced one by one.
            in_flight: lane.is_none().then(|| InFlight::new(&endpoint)),
            service,
            endpoint,
            peer,
            idle_timeout: rule.timeouts().idle.unwrap_or_default(),
            responses: responses.filter(|count| *count > 0),
            opened: raftgate_base::time::now(),
            started: worker.now(),
            last_datagram: worker.now(),
            sent: 0,
            received: 0,
            is_established: false,
            is_judged: false,
            counted,
            admission,
            _claims: claims,
            record: None,
            _permits: permits,
        }))
    }

    /// Sends a client's datagram to the endpoint.
    pub(super) fn send(&self, port: &Port, datagram: &[u8]) {
        let mut state = self.state.borrow_mut();
        let open = match &mut *state {
            State::Open(open) => open,
            State::Opening(queue)
                if queue.len() < QUEUED_MAX && port.queued_bytes.get() < QUEUED_BYTES_MAX =>
            {
                port.queued_bytes.update(|bytes| bytes + datagram.len());
                return queue.push(datagram.into());
            }
            State::Opening(_) => return port.count_dropped("overflow", 1),
            State::Ended => return port.count_dropped("unreachable", 1),
        };
        open.last_datagram = port.worker.now();
        if !open.is_established
            && (open.received > 0 || open.last_datagram >= open.started + ESTABLISHED_AFTER)
            && let Some(seat) = self.seat.get()
        {
            open.is_established = true;
            port.crowd.borrow_mut().establish(seat);
        }
        match open
            .socket
            .get_ref()
            .send(datagram)
            .map_err(|error| port.note_unsent(error))
        {
            Ok(length) => {
                open.sent += 1;
                open.record
                    .iter_mut()
                    .for_each(|record| record.add_bytes(length, 0));
            }
            Err(None) => {}
            Err(Some(error)) => {
                drop(state);
                self.end(port, unreachable(&error));
            }
        }
    }

    /// Sends the endpoint's datagram to the client. Returns true if no further one is expected.
    fn respond(&self, port: &Port, datagram: &[u8]) -> bool {
        let State::Open(open) = &mut *self.state.borrow_mut() else {
            return true;
        };
        match socket::send(port.socket.get_ref(), datagram, self.ends) {
            Ok(length) => open
                .record
                .iter_mut()
                .for_each(|record| record.add_bytes(0, length)),
            // The client's network is no reason to end the flow.
            Err(error) => drop(port.note_unsent(error)),
        }
        open.last_datagram = port.worker.now();
        open.received += 1;
        open.judge(None);
        open.responses
            .is_some_and(|count| open.received >= open.sent * u64::from(count))
    }

    /// Ends the flow and its task, and frees its place immediately.
    pub(super) fn end(&self, port: &Port, ending: Ending) {
        self.task.take().iter().for_each(AbortHandle::abort);
        match self.state.replace(State::Ended) {
            // The client may have a new flow already.
            State::Ended => return,
            State::Opening(queue) => {
                port.queued_bytes.update(|bytes| bytes - memory_of(&queue));
                port.count_dropped("no_flow", queue.len() as u32);
            }
            State::Open(mut open) => {
                match &ending {
                    Ending::ConnectFailed(_) | Ending::Idle => open.judge(Some(&ending)),
                    _ if open.responses.is_none() => open.judge(None),
                    _ => {}
                }
                if let Ending::ConnectFailed(cause) = &ending {
                    open.endpoint.note_closed_port(open.peer);
                    port.worker
                        .upstreams
                        .note_error(&open.service, &open.endpoint, cause, false);
                }
                if let Some(record) = &mut open.record {
                    record.ending = ending;
                }
            }
        }
        port.flows.borrow_mut().remove(&self.key());
        if let Some(seat) = self.seat.take() {
            port.crowd.borrow_mut().remove(seat);
        }
    }
}

fn unreachable(error: &io::Error) -> Ending {
    Ending::ConnectFailed(match error.kind() {
        io::ErrorKind::ConnectionRefused => "the endpoint's UDP port is unreachable".to_owned(),
        _ => error.to_string(),
    })
}

impl Open {
    /// Counts the flow's result for its route and its endpoint, unless that has been done.
    fn judge(&mut self, failure: Option<&Ending>) {
        // Silence must neither eject an endpoint nor open a breaker, because anybody can send nonsense.
        let is_closed = matches!(failure, Some(Ending::ConnectFailed(_)));
        if std::mem::replace(&mut self.is_judged, true) {
            if is_closed {
                self.endpoint.count_late_failure();
            }
            return;
        }
        self.record
            .iter_mut()
            .for_each(|record| record.note_start(failure));
        self.endpoint.count_attempt(failure.is_some());
        if let Some(admission) = &mut self.admission {
            note_outcome(admission, &self.service, is_closed);
        }
        if failure.is_none() {
            self.endpoint.note_answer();
            let seconds = raftgate_base::time::since(self.opened).as_secs_f64();
            self.in_flight
                .iter()
                .for_each(|flow| flow.note_response(&self.service, seconds));
        }
    }

    /// Returns true if the endpoint is no longer in its service, or is down while another one is not.
    fn has_lost_endpoint(&self, upstreams: &Upstreams, table: &Snapshot) -> bool {
        table.service(&self.service.id.name).is_none_or(|service| {
            upstreams
                .pinned(service, None, self.endpoint.hash())
                .is_none()
                && (self.endpoint.is_replaced()
                    || upstreams.has_alternative(service, &self.endpoint, &[]))
        })
    }
}

/// Ends the flows that are idle or drained, or whose endpoint or last route has left.
pub(super) fn sweep(port: &Port) {
    port.is_limit_reported.set(false);
    let (worker, listener) = (&port.worker, port.slot.listener());
    let table = worker.live.load();
    let role = listener.roles.first();
    let matched = role.and_then(|own| table.find_stream(own, ""));
    let has_route = matched.is_some();
    let is_spread = matched.is_some_and(|(matched, _)| spreads(&matched));
    let mut lost = HashMap::new();
    let mut ending_of = |open: &mut Open| {
        match (
            open.responses,
            worker.now().saturating_duration_since(open.started),
        ) {
            // A sender such as syslog gets no response, so silence counts as a success.
            (None, age) if age >= SWEEP_INTERVAL => open.judge(None),
            (Some(_), age) if age >= RESPONSE_TIMEOUT => open.judge(Some(&Ending::Idle)),
            _ => {}
        }
        let has_lost = || open.has_lost_endpoint(&worker.upstreams, &table);
        let cause = open.counted.with(|entry| entry.ended_for);
        if cause == Some(Cause::Blocked) {
            Some(Ending::Blocked)
        } else if !has_route || cause.is_some() {
            Some(Ending::Drained)
        } else if *lost
            .entry(Rc::as_ptr(&open.endpoint))
            .or_insert_with(has_lost)
        {
            Some(Ending::EndpointDown)
        } else if worker.now() < open.last_datagram + open.idle_timeout {
            None
        } else {
            Some(if open.responses.is_some() {
                Ending::Idle
            } else {
                Ending::Closed
            })
        }
    };
    let ended = Vec::from_iter(port.flows.borrow().values().filter_map(|flow| {
        match &mut *flow.state.borrow_mut() {
            // A busy sender would otherwise keep its one endpoint after the rule has changed.
            State::Open(_) if is_spread && flow.lane.is_none() => {
                Some((Rc::clone(flow), Ending::Closed))
            }
            State::Open(open) => ending_of(open).map(|ending| (Rc::clone(flow), ending)),
            State::Opening(_) | State::Ended => None,
        }
    }));
    ended
        .into_iter()
        .for_each(|(flow, ending)| flow.end(port, ending));
}
