//! A well-behaved client that measures latency during an attack.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

/// The time after which a request counts as failed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

type Sender = SendRequest<Empty<Bytes>>;

/// A client's request rate and the way it uses connections.
#[derive(Clone, Copy)]
pub(super) struct Schedule {
    address: SocketAddr,
    length: Duration,
    connections: u32,
    rate: u32,
    is_keep_alive: bool,
}

impl Schedule {
    /// Creates a schedule that reuses a few keep-alive connections.
    pub(super) fn kept(address: SocketAddr, length: Duration) -> Schedule {
        Schedule {
            address,
            length,
            connections: 4,
            rate: 100,
            is_keep_alive: true,
        }
    }

    /// Creates a schedule that opens a new connection for each request.
    pub(super) fn new(address: SocketAddr, length: Duration) -> Schedule {
        Schedule {
            address,
            length,
            connections: 4,
            rate: 20,
            is_keep_alive: false,
        }
    }
}

/// The latencies and failures recorded while running one schedule.
#[derive(Default)]
pub(super) struct Report {
    times: Vec<Duration>,
    pub(super) failed: usize,
}

impl Report {
    pub(super) fn sent(&self) -> usize {
        self.times.len() + self.failed
    }

    /// Returns a latency quantile of the successful requests, in microseconds.
    pub(super) fn micros(&self, share: f64) -> u128 {
        let place = (self.times.len() as f64 * share) as usize;
        self.times
            .get(place.min(self.times.len().saturating_sub(1)))
            .map_or(0, Duration::as_micros)
    }
}

/// Runs both schedules concurrently.
pub(super) async fn run(schedules: [Schedule; 2]) -> [Report; 2] {
    let [kept, new] = schedules.map(|schedule| tokio::spawn(follow(schedule)));
    [kept.await.unwrap(), new.await.unwrap()]
}

async fn follow(schedule: Schedule) -> Report {
    let mut tasks = JoinSet::new();
    let period = Duration::from_secs(1) * schedule.connections / schedule.rate;
    for number in 0..schedule.connections {
        let first = Instant::now() + period * number / schedule.connections;
        tasks.spawn(one_by_one(schedule, first, period));
    }
    let mut whole = Report::default();
    for report in tasks.join_all().await {
        whole.times.extend(report.times);
        whole.failed += report.failed;
    }
    whole.times.sort();
    whole
}

async fn one_by_one(schedule: Schedule, first: Instant, period: Duration) -> Report {
    let mut report = Report::default();
    let mut sender = None;
    let mut due = first;
    while due < first + schedule.length {
        sleep_until(due).await;
        let kept = sender.take().filter(|_| schedule.is_keep_alive);
        match timeout(REQUEST_TIMEOUT, once(schedule.address, kept)).await {
            Ok(Some(used)) => {
                report.times.push(due.elapsed());
                sender = Some(used);
            }
            Ok(None) | Err(_) => report.failed += 1,
        }
        due += period;
    }
    report
}

/// Sends one request, and returns the connection if the response was successful.
async fn once(address: SocketAddr, kept: Option<Sender>) -> Option<Sender> {
    let mut sender = match kept {
        Some(kept) => kept,
        None => {
            let stream = TcpStream::connect(address).await.ok()?;
            stream.set_nodelay(true).ok()?;
            let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.ok()?;
            tokio::spawn(connection);
            sender
        }
    };
    sender.ready().await.ok()?;
    let request = Request::get("/")
        .header("host", "bench.example.com")
        .body(Empty::new())
        .ok()?;
    let response = sender.send_request(request).await.ok()?;
    let is_good = response.status().is_success();
    response.into_body().collect().await.ok()?;
    is_good.then_some(sender)
}
