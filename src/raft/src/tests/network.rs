//! A network in memory, for nodes on Tokio's paused clock.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_stream::wrappers::ReceiverStream;

use crate::{Connection, Transport};

/// The machine of the test itself. Each node runs on the machine with its label.
pub(super) const TESTER: u64 = 0;
const SOCKET_BUFFER_BYTES: usize = 256 * 1024;

/// One direction between two machines. All connections share its bandwidth.
#[derive(Debug, Clone, Copy)]
pub(super) struct Link {
    pub(super) delay: Duration,
    pub(super) bytes_per_second: u32,
    /// The time for which one connection can fill the queue of all.
    pub(super) queue: Duration,
    /// The size of a burst above which its connection carries nothing more, as with a wrong MTU.
    pub(super) stalls_above: Option<usize>,
    /// Whether the connections that are opened in this direction are reset.
    pub(super) is_closed: bool,
    /// Whether only new connections fail, as with a certificate that has expired.
    pub(super) refuses_new: bool,
}

impl Default for Link {
    fn default() -> Link {
        Link {
            // Without any delay, a client that keeps writing would stop the clock.
            delay: Duration::from_millis(1),
            bytes_per_second: 100_000_000,
            queue: Duration::from_millis(1),
            stalls_above: None,
            is_closed: false,
            refuses_new: false,
        }
    }
}

#[derive(Default)]
struct Network {
    address_count: u16,
    /// The machine and the backlog of each listening port.
    ports: BTreeMap<u16, (u64, mpsc::Sender<DuplexStream>)>,
    links: BTreeMap<(u64, u64), Link>,
    busy_until: BTreeMap<(u64, u64), Instant>,
    byte_count: usize,
}

thread_local! {
    static NETWORK: RefCell<Network> = RefCell::default();
}

pub(super) fn set_link(from: u64, to: u64, link: Link) {
    NETWORK.with_borrow_mut(|network| network.links.insert((from, to), link));
}

pub(super) fn link(from: u64, to: u64) -> Link {
    NETWORK.with_borrow(|network| network.links.get(&(from, to)).copied().unwrap_or_default())
}

/// Returns the number of bytes that all links have carried.
pub(super) fn byte_count() -> usize {
    NETWORK.with_borrow(|network| network.byte_count)
}

/// Returns an address that refuses connections until a machine listens on it.
pub(super) fn new_address() -> String {
    NETWORK.with_borrow_mut(|network| {
        network.address_count += 1;
        format!("127.0.0.1:{}", 7_000 + network.address_count)
    })
}

fn port_of(address: &str) -> u16 {
    address.rsplit(':').next().unwrap().parse().unwrap()
}

/// Listens until the result is dropped.
pub(super) fn transport(machine: u64, address: &str) -> Transport {
    let (backlog, accepted) = mpsc::channel(1024);
    NETWORK.with_borrow_mut(|network| network.ports.insert(port_of(address), (machine, backlog)));
    let incoming = ReceiverStream::new(accepted).map(|stream| Ok(Connection::new(stream)));
    Transport::custom(incoming, move |host, port| async move {
        connect(machine, &format!("{host}:{port}"))
            .await
            .map(Connection::new)
    })
}

pub(super) async fn connect(from: u64, address: &str) -> io::Result<DuplexStream> {
    let port = NETWORK.with_borrow(|network| network.ports.get(&port_of(address)).cloned());
    let to = port.as_ref().map_or(from, |(machine, _)| *machine);
    sleep(link(from, to).delay + link(to, from).delay).await;
    let (client, near) = tokio::io::duplex(SOCKET_BUFFER_BYTES);
    let (server, far) = tokio::io::duplex(SOCKET_BUFFER_BYTES);
    port.filter(|_| !link(from, to).is_closed && !link(from, to).refuses_new)
        .and_then(|(_, backlog)| backlog.try_send(server).ok())
        .ok_or(io::ErrorKind::ConnectionRefused)?;
    let (from_client, to_client) = tokio::io::split(near);
    let (from_server, to_server) = tokio::io::split(far);
    tokio::spawn(carry((from, to), (from, to), from_client, to_server));
    tokio::spawn(carry((from, to), (to, from), from_server, to_client));
    Ok(client)
}

/// Carries one direction of a connection.
async fn carry(
    opened: (u64, u64),
    way: (u64, u64),
    mut source: ReadHalf<DuplexStream>,
    mut sink: WriteHalf<DuplexStream>,
) {
    let (wire, mut arriving) = mpsc::channel(256);
    let send = async move {
        let mut buffer = vec![0; SOCKET_BUFFER_BYTES];
        let mut burst = 0;
        loop {
            // Connections take turns of 10 ms.
            let turn =
                (link(way.0, way.1).bytes_per_second as usize / 100).clamp(1_500, buffer.len());
            let Ok(count @ 1..) = source.read(&mut buffer[..turn]).await else {
                return;
            };
            if link(opened.0, opened.1).is_closed {
                return;
            }
            let link = link(way.0, way.1);
            burst += count;
            if link.stalls_above.is_some_and(|size| burst > size) {
                return std::future::pending().await;
            }
            let sent_at = NETWORK.with_borrow_mut(|network| {
                network.byte_count += count;
                let end = network.busy_until.entry(way).or_insert_with(Instant::now);
                *end = Instant::now().max(*end)
                    + Duration::from_secs(count as u64) / link.bytes_per_second;
                *end
            });
            let _ = wire
                .send((sent_at + link.delay, buffer[..count].to_vec()))
                .await;
            if count == turn {
                sleep_until(sent_at - link.queue).await;
            } else {
                burst = 0;
            }
        }
    };
    let deliver = async move {
        while let Some((due, bytes)) = arriving.recv().await {
            sleep_until(due).await;
            let _ = sink.write_all(&bytes).await;
        }
        let _ = sink.shutdown().await;
    };
    tokio::join!(send, deliver);
}
