//! Keeps each connection on its worker, even if the client's address changes.
//!
//! The kernel chooses a worker's socket by the client's address and port. After a change of those, a
//! datagram can therefore reach another worker, which finds the right one in the connection's ID.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{
    AsyncUdpSocket, ConnectionId, ConnectionIdGenerator, Runtime as _, TokioRuntime, UdpPoller,
};
use tokio::sync::mpsc;

use super::keys;
use super::ports::{Binding, Part};

/// The length of a connection ID: two bytes that name the worker, and eight random ones.
const ID_BYTES: usize = 10;

/// A datagram that another worker has received.
pub(super) type Passed = (RecvMeta, Vec<u8>);

/// The source of one worker's connection IDs. Their first two bytes, as a number, leave the worker's index
/// when divided by the number of workers.
#[derive(Debug, Clone, Copy)]
pub(super) struct WorkerIds {
    worker: u16,
    workers: u16,
}

impl WorkerIds {
    pub(super) fn new(worker: usize, workers: usize) -> WorkerIds {
        let [worker, workers] = [worker, workers].map(|it| u16::try_from(it).unwrap_or(u16::MAX));
        WorkerIds { worker, workers }
    }
}

impl ConnectionIdGenerator for WorkerIds {
    fn generate_cid(&mut self) -> ConnectionId {
        let mut id = keys::random().unwrap_or([(); ID_BYTES].map(|()| fastrand::u8(..)));
        let multiple = u16::from_be_bytes([id[0], id[1]]) % (u16::MAX / self.workers);
        id[..2].copy_from_slice(&(multiple * self.workers + self.worker).to_be_bytes());
        ConnectionId::new(&id)
    }

    fn cid_len(&self) -> usize {
        ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

/// Returns the worker of a datagram. Returns `None` during the handshake, in which the client chooses
/// the first ID and must keep its address.
fn owner(datagram: &[u8], workers: usize) -> Option<usize> {
    match datagram {
        [..0x80, high, low, ..] => Some(usize::from(u16::from_be_bytes([*high, *low])) % workers),
        _ => None,
    }
}

/// A worker's socket, which also receives the datagrams that other workers pass to it.
#[derive(Debug)]
pub(super) struct RoutingSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    worker: usize,
    binding: Arc<Binding>,
    passed: Mutex<mpsc::Receiver<Passed>>,
}

impl RoutingSocket {
    pub(super) fn new(part: Part) -> io::Result<RoutingSocket> {
        Ok(RoutingSocket {
            socket: TokioRuntime.wrap_udp_socket(part.socket)?,
            worker: part.worker,
            binding: part.binding,
            passed: Mutex::new(part.passed),
        })
    }

    /// Passes the datagrams of one read to their workers, unless all belong to this one.
    fn pass_on(&self, bytes: &[u8], meta: &mut RecvMeta) {
        let owner = |datagram| owner(datagram, self.binding.workers()).unwrap_or(self.worker);
        let datagrams = bytes[..meta.len].chunks(meta.stride.max(1));
        if datagrams.clone().all(|it| owner(it) == self.worker) {
            return;
        }
        for datagram in datagrams {
            let (len, stride) = (datagram.len(), datagram.len());
            self.binding.pass(
                owner(datagram),
                (
                    RecvMeta {
                        len,
                        stride,
                        ..*meta
                    },
                    datagram.to_vec(),
                ),
            );
        }
        meta.len = 0;
    }
}

impl AsyncUdpSocket for RoutingSocket {
    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut passed = self.passed.lock();
        let mut count = 0;
        // Each source gets some of the buffers, so that neither can starve the other.
        while count < buffers.len() / 2
            && let Poll::Ready(Some((meta, bytes))) = passed.poll_recv(cx)
        {
            buffers[count][..bytes.len()].copy_from_slice(&bytes);
            metas[count] = meta;
            count += 1;
        }
        let (buffers, metas) = (&mut buffers[count..], &mut metas[count..]);
        let received = match self.socket.poll_recv(cx, buffers, metas)? {
            Poll::Pending if count == 0 => return Poll::Pending,
            Poll::Pending => 0,
            Poll::Ready(received) => received,
        };
        for (bytes, meta) in buffers.iter().zip(metas).take(received) {
            self.pass_on(bytes, meta);
        }
        Poll::Ready(Ok(count + received))
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.socket).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.socket.try_send(transmit)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}
