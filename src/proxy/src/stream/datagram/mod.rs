//! Passes on datagrams, for UDP routes.
//!
//! ```text
//! listener's socket -> flow, by the client's address and port -> the flow's own socket -> endpoint
//! ```
//!
//! The kernel gives all datagrams of a client to one socket, so a flow belongs to one worker. A datagram is queued
//! only while its flow opens. One that cannot be sent is dropped and counted, as a router would. With `responses: 0`, a
//! client's port has one flow for each endpoint, and each datagram is balanced among them.
//!
//! | module | purpose |
//! |---|---|
//! | `socket` | the system calls of a listener's sockets |
//! | `flow` | the life of one flow |
//! | `loops` | recognises an endpoint that is one of the gateway's listeners |
//! | `limits` | the counts of flows |
//! | `crowd` | the choice of the flow that a new one displaces |

mod crowd;
mod flow;
pub(crate) mod limits;
mod loops;
pub(crate) mod socket;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd as _, OwnedFd};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raftgate_table::Matched;
use rustix::io::Errno;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tokio::time::sleep;

use self::crowd::Crowd;
use self::flow::{Flow, Key, Lane};
use self::limits::NodeCount;
use self::socket::{Buffer, Ends};
use super::connect::{choose_endpoint, choose_service};
use super::record::Ending;
use crate::listener::slot::ListenerSlot;
use crate::worker::{DRAIN_GRACE, TICK, Worker};

/// The interval at which the flows are checked for their idle time, and their endpoints.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// The UDP listeners of one worker.
#[derive(Debug)]
pub(crate) struct Ports {
    all: RefCell<Vec<Weak<Port>>>,
    count: Arc<NodeCount>,
    buffer: OnceCell<RefCell<Buffer>>,
    interfaces: RefCell<loops::Interfaces>,
}

impl Ports {
    pub(crate) fn new(count: Arc<NodeCount>) -> Ports {
        Ports {
            all: RefCell::default(),
            count,
            buffer: OnceCell::new(),
            interfaces: RefCell::default(),
        }
    }

    fn open(&self) -> Vec<Rc<Port>> {
        self.all.borrow().iter().filter_map(Weak::upgrade).collect()
    }

    pub(crate) fn copy_sockets(&self) -> impl Iterator<Item = io::Result<OwnedFd>> {
        self.open()
            .into_iter()
            .map(|port| port.socket.as_fd().try_clone_to_owned())
    }
}

/// One socket of a listener, with its flows.
struct Port {
    worker: Rc<Worker>,
    slot: Rc<ListenerSlot>,
    address: SocketAddr,
    socket: AsyncFd<UdpSocket>,
    flows: RefCell<HashMap<Key, Rc<Flow>>>,
    crowd: RefCell<Crowd<Rc<Flow>>>,
    /// Whether `status` has learned of a limit since the last sweep.
    is_limit_reported: Cell<bool>,
    /// The memory of the flows that are opening, with their datagrams.
    queued_bytes: Cell<usize>,
}

/// Serves a listener's sockets until it is closed, or until a drain has begun.
pub(crate) fn serve(
    worker: &Rc<Worker>,
    slot: &Rc<ListenerSlot>,
    sockets: Vec<UdpSocket>,
    mut draining: watch::Receiver<bool>,
) -> impl Future<Output = ()> + use<> {
    let listener = slot.listener();
    let register = |socket| {
        let report = |error: &_| tracing::error!(listener = listener.options.name, %error, "cannot serve the listener");
        Some(Rc::new(Port {
            worker: Rc::clone(worker),
            slot: Rc::clone(slot),
            address: listener.address,
            socket: socket::register(socket).inspect_err(report).ok()?,
            flows: RefCell::default(),
            crowd: RefCell::default(),
            is_limit_reported: Cell::new(false),
            queued_bytes: Cell::new(0),
        }))
    };
    let ports = Vec::from_iter(sockets.into_iter().filter_map(register));
    worker.udp.all.replace(
        worker
            .udp
            .open()
            .iter()
            .chain(&ports)
            .map(Rc::downgrade)
            .collect(),
    );
    let slot = Rc::clone(slot);
    async move {
        let sweeping = async {
            loop {
                sleep(SWEEP_INTERVAL).await;
                ports.iter().for_each(|port| flow::sweep(port));
            }
        };
        let is_draining = tokio::select! {
            biased;
            _ = draining.wait_for(|draining| *draining) => true,
            () = slot.is_to_close() => false,
            () = sweeping => false,
            _ = join_all(ports.iter().map(Port::receive_all)) => false,
        };
        // After a restart in place, the new process reads the sockets, while late responses still arrive here.
        if is_draining && ports.iter().any(|port| !port.flows.borrow().is_empty()) {
            sleep(DRAIN_GRACE).await;
        }
        for port in ports {
            port.flows
                .take()
                .into_values()
                .for_each(|flow| flow.end(&port, Ending::Drained));
            // The address is free only once the tasks of the flows have been dropped.
            while Rc::strong_count(&port) > 1 {
                tokio::task::yield_now().await;
            }
        }
        slot.note_closed();
    }
}

/// Returns true if the rule balances each datagram on its own.
fn spreads(matched: &Matched) -> bool {
    let limits = matched.rule.rule.limits.as_ref();
    limits.is_some_and(|limits| limits.responses == Some(0))
}

impl Port {
    fn buffer(&self) -> &RefCell<Buffer> {
        self.worker.udp.buffer.get_or_init(RefCell::default)
    }

    /// Returns the flow for a datagram, and begins it if necessary.
    fn flow_for(self: &Rc<Self>, ends: Ends) -> Option<Rc<Flow>> {
        let known = |endpoint| self.flows.borrow().get(&(ends, endpoint)).cloned();
        known(None).or_else(|| {
            let lane = self.next_lane(ends);
            let of_lane = lane.as_ref().and_then(|lane| known(Some(lane.endpoint)));
            of_lane.or_else(|| Flow::begin(self, ends, lane))
        })
    }

    /// Balances one datagram, if its rule expects no responses.
    fn next_lane(&self, ends: Ends) -> Option<Lane> {
        let table = self.worker.live.load();
        let (matched, _) = table.find_stream(self.slot.listener().roles.first()?, "")?;
        if !spreads(&matched) {
            return None;
        }
        let service = choose_service(&self.worker, &matched, None).ok()?;
        let client = (ends.client.ip().to_canonical(), "");
        let endpoint = choose_endpoint(&self.worker, &table, &service, client, &[]).ok()?;
        Some(Lane {
            service: service.id.name.clone(),
            endpoint: endpoint.hash(),
        })
    }

    async fn receive_all(self: &Rc<Self>) {
        // An inherited socket has the count of the old process.
        let mut overflows = None;
        loop {
            let receive = |socket: &UdpSocket| {
                let mut buffer = self.buffer().borrow_mut();
                let received = socket::receive(socket, &mut buffer)?;
                if let Some(flow) = self.flow_for(received.ends) {
                    flow.send(self, &buffer.bytes[..received.length]);
                }
                Ok(received.overflows)
            };
            match self.socket.async_io(Interest::READABLE, receive).await {
                Ok(count) => {
                    if let Some(before) = overflows.replace(count).filter(|before| *before != count)
                    {
                        self.count_dropped("overflow", count.wrapping_sub(before));
                    }
                }
                Err(error) => {
                    tracing::warn!(address = %self.address, %error, "cannot receive a datagram");
                    sleep(TICK).await;
                }
            }
        }
    }

    #[cold]
    fn count_dropped(&self, reason: &str, count: u32) {
        self.worker
            .metrics
            .datagrams_dropped
            .with_label_values(&[reason])
            .inc_by(count.into());
    }

    /// Counts a datagram that could not be sent. Returns the error if it concerns more than this datagram.
    #[cold]
    fn note_unsent(&self, error: io::Error) -> Option<io::Error> {
        let (reason, error) = match Errno::from_io_error(&error) {
            Some(Errno::AGAIN | Errno::NOBUFS | Errno::NOMEM) => ("overflow", None),
            Some(Errno::MSGSIZE) => ("too_large", None),
            _ => ("unreachable", Some(error)),
        };
        self.count_dropped(reason, 1);
        error
    }
}
