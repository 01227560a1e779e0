//! Binds and releases the UDP ports of a node, and reports their problems.
//!
//! A problem never affects TCP. A port is offered to clients only while it is bound, and one that cannot
//! be bound is tried again, because a stopping process keeps its port until its drain has ended.

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{io, iter};

use parking_lot::{Mutex, MutexGuard};
use raftgate_table::{OpenListener, UdpProblem, UdpState};
use socket2::{Domain, Socket, Type};
use tokio::sync::mpsc;

use super::keys::ResetKey;
use super::socket::Passed;
use crate::listener::BoundListener;
use crate::listener::offer::Offer;

/// The size of each socket's buffers. With less, the kernel drops the bursts of fast transfers.
const BUFFER_BYTES: usize = 2 * 1024 * 1024;
/// The maximum number of datagrams that wait for a worker after another one has received them.
const PASSED_MAX: usize = 1024;

/// The sockets of one port, which all workers release together.
#[derive(Debug)]
pub(crate) struct Binding {
    queues: Box<[mpsc::Sender<Passed>]>,
    offer: Arc<Offer>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The connections of all workers.
    connections: usize,
    /// Whether HTTP/3 has been switched off. It can be switched on again until the port is released.
    is_unwanted: bool,
    is_released: bool,
}

/// A guard that keeps a port bound for one connection.
pub(super) struct Usage(Arc<Binding>);

impl Drop for Usage {
    fn drop(&mut self) {
        self.0.state().connections -= 1;
    }
}

impl Binding {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn workers(&self) -> usize {
        self.queues.len()
    }

    pub(super) fn usage(self: &Arc<Self>) -> Usage {
        self.state().connections += 1;
        Usage(Arc::clone(self))
    }

    /// Passes a datagram to a worker. If its queue is full, the datagram is lost, and QUIC repeats it.
    pub(super) fn pass(&self, worker: usize, datagram: Passed) {
        let _ = self.queues[worker].try_send(datagram);
    }

    /// Returns true if the workers must close their sockets.
    pub(super) fn release_if_unused(&self) -> bool {
        let mut state = self.state();
        state.is_released |= state.is_unwanted && state.connections == 0;
        state.is_released
    }

    /// Releases the port because a worker cannot serve it. It is then bound again.
    pub(super) fn fail(&self, error: &io::Error) {
        tracing::warn!(%error, "cannot serve HTTP/3");
        self.state().is_released = true;
        self.offer.set(false);
    }
}

/// One worker's part of a port.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) address: SocketAddr,
    pub(crate) worker: usize,
    pub(super) socket: UdpSocket,
    pub(super) binding: Arc<Binding>,
    pub(super) passed: mpsc::Receiver<Passed>,
    pub(super) reset_key: Arc<ResetKey>,
}

/// The UDP side of an address with TCP listeners.
#[derive(Debug, Default)]
struct Port {
    is_ipv6_only: bool,
    /// Whether the TCP port has been closed.
    is_closed: bool,
    offer: Arc<Offer>,
    /// The name of the first listener with HTTP/3, if there is one.
    listener: Option<String>,
    binding: Option<Arc<Binding>>,
    /// The problem of the latest attempt to bind the port.
    problem: Option<(UdpState, String)>,
}

/// The UDP ports of a proxy.
#[derive(Debug)]
pub(crate) struct UdpPorts {
    all: BTreeMap<SocketAddr, Port>,
    workers: usize,
    key_file: Option<PathBuf>,
}

impl UdpPorts {
    /// `key_file` keeps the key for stateless resets, with which a restarted node ends its former
    /// connections immediately.
    pub(crate) fn new(workers: usize, key_file: Option<PathBuf>) -> UdpPorts {
        UdpPorts {
            all: BTreeMap::new(),
            workers,
            key_file,
        }
    }

    /// Adds an address whose TCP port is bound. If a deleted listener still has the UDP port for its last
    /// connections, the new one takes it over.
    pub(crate) fn add(&mut self, bound: &mut BoundListener) {
        let port = self.all.entry(bound.address).or_default();
        (port.is_ipv6_only, port.is_closed) = (bound.is_ipv6_only(), false);
        bound.offer = Arc::clone(&port.offer);
        self.set(bound.address, &bound.roles);
    }

    /// Follows the listeners of an address. A port that is switched off stays bound until its
    /// connections have ended.
    pub(crate) fn set(&mut self, address: SocketAddr, roles: &[OpenListener]) {
        let Some(port) = self.all.get_mut(&address) else {
            return;
        };
        let listener = roles.iter().find(|it| it.role.http3);
        port.listener = listener.map(|it| it.name().to_owned());
        if let Some(binding) = &port.binding {
            let mut state = binding.state();
            state.is_unwanted = listener.is_none();
            port.offer.set(!state.is_unwanted && !state.is_released);
        }
    }

    pub(crate) fn remove(&mut self, address: SocketAddr) {
        self.set(address, &[]);
        self.all
            .entry(address)
            .and_modify(|port| port.is_closed = true);
        self.all
            .retain(|_, port| !port.is_closed || port.is_bound());
    }

    /// Returns true if any listener has HTTP/3.
    pub(crate) fn is_used(&self) -> bool {
        self.all.values().any(|port| port.listener.is_some())
    }

    /// Binds the ports that are wanted but not bound, and returns their sockets.
    pub(crate) fn bind_missing(&mut self) -> Vec<Part> {
        let mut parts = Vec::new();
        for (address, port) in &mut self.all {
            if port.listener.is_none() || port.is_bound() {
                continue;
            }
            match port.bind(*address, self.workers, self.key_file.as_deref()) {
                Ok(bound) => parts.extend(bound),
                Err(error) => {
                    let reason = format!(
                        "cannot bind {address} for UDP: {error}; clients use TCP until the port \
                         is free, and `ss -ulpn` shows which program has it"
                    );
                    port.problem = Some((UdpState::Unavailable, reason));
                }
            }
        }
        parts
    }

    pub(crate) fn problems(&self) -> Vec<UdpProblem> {
        let mut problems = Vec::new();
        for (address, port) in &self.all {
            let Some(listener) = &port.listener else {
                continue;
            };
            let blocked = port.offer.is_unused().then(|| {
                let reason = format!(
                    "browsers were offered HTTP/3, but none has connected; let UDP reach port {} \
                     through all firewalls and load balancers, or switch `http3` off",
                    address.port()
                );
                (UdpState::Blocked, reason)
            });
            let all = port.problem.clone().into_iter().chain(blocked);
            problems.extend(all.map(|(state, reason)| UdpProblem {
                listener: listener.clone(),
                state,
                reason,
            }));
        }
        problems
    }
}

impl Port {
    fn is_bound(&self) -> bool {
        self.binding
            .as_ref()
            .is_some_and(|it| !it.state().is_released)
    }

    fn bind(
        &mut self,
        address: SocketAddr,
        workers: usize,
        key_file: Option<&Path>,
    ) -> io::Result<Vec<Part>> {
        let open = |index| socket(address, self.is_ipv6_only, index == 0);
        let sockets: Vec<Socket> = (0..workers).map(open).collect::<io::Result<_>>()?;
        // Linux reports twice the size that was set.
        let size = sockets[0]
            .recv_buffer_size()?
            .min(sockets[0].send_buffer_size()?)
            / 2;
        self.problem = (size < BUFFER_BYTES).then(|| {
            let reason = format!(
                "the buffers for UDP have {} KiB, which slows down large transfers; run `sysctl \
                 -w net.core.rmem_max={BUFFER_BYTES} net.core.wmem_max={BUFFER_BYTES}` on the \
                 host, and restart the node",
                size / 1024
            );
            (UdpState::SmallBuffers, reason)
        });
        let reset_key = Arc::new(ResetKey::of(address, key_file)?);
        let (queues, receivers): (Vec<_>, Vec<_>) =
            sockets.iter().map(|_| mpsc::channel(PASSED_MAX)).unzip();
        let binding = Arc::new(Binding {
            queues: queues.into(),
            offer: Arc::clone(&self.offer),
            state: Mutex::default(),
        });
        let parts = iter::zip(sockets, receivers)
            .enumerate()
            .map(|(worker, (socket, passed))| Part {
                address,
                worker,
                socket: socket.into(),
                binding: Arc::clone(&binding),
                passed,
                reset_key: Arc::clone(&reset_key),
            });
        let parts = parts.collect();
        self.binding = Some(binding);
        self.offer.set(true);
        Ok(parts)
    }
}

/// Binds one worker's socket. The first one shares the port only after it has bound it, so that this
/// fails if another process has the port.
pub(crate) fn socket(
    address: SocketAddr,
    is_ipv6_only: bool,
    is_first: bool,
) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
    if is_ipv6_only {
        socket.set_only_v6(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.set_reuse_port(!is_first)?;
    socket.bind(&address.into())?;
    socket.set_reuse_port(true)?;
    socket.set_recv_buffer_size(BUFFER_BYTES)?;
    socket.set_send_buffer_size(BUFFER_BYTES)?;
    Ok(socket)
}
