//! Opens TCP connections to peers.
//!
//! An attempt must last for the longest round trip, but the kernel repeats a lost packet at growing
//! intervals. Further attempts therefore begin while the first one is pending, so that a fast link
//! is back within a second after an outage.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use http::Uri;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use super::transport::CONNECT_TIMEOUT;

/// The time within which each address of a peer gets an attempt.
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(1);

/// Connects to the hostname or IP address of `uri`.
pub(super) async fn connect(uri: &Uri) -> io::Result<TcpStream> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let mut addresses = Vec::from_iter(lookup_host((host, uri.port_u16().unwrap_or(80))).await?);
    // One unresponsive voter behind `cluster.join` must not get every attempt. The system's
    // preferred address family stays first.
    if let Some(preferred) = addresses
        .chunk_by_mut(|a, b| a.is_ipv4() == b.is_ipv4())
        .next()
    {
        fastrand::shuffle(preferred);
    }
    let attempts = first_success(addresses.into(), TcpStream::connect);
    let stream = timeout(CONNECT_TIMEOUT, attempts).await;
    let stream = stream.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Begins attempts at the addresses in turn, until one succeeds or all addresses have failed.
async fn first_success<T, F: Future<Output = io::Result<T>>>(
    mut addresses: VecDeque<SocketAddr>,
    attempt: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let mut attempts = FuturesUnordered::new();
    let mut last_error = io::Error::other("the name has no address");
    while let Some(&address) = addresses.front() {
        addresses.rotate_left(1);
        attempts.push(attempt(address).map(move |result| (address, result)));
        let pause = ATTEMPT_INTERVAL.div_f64(addresses.len() as f64);
        match timeout(pause, attempts.next()).await {
            Ok(Some((_, Ok(stream)))) => return Ok(stream),
            Ok(Some((failed, Err(error)))) => {
                addresses.retain(|&address| address != failed);
                last_error = error;
            }
            Ok(None) | Err(_) => {}
        }
    }
    Err(last_error)
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn attempts_wait_for_a_slow_link_without_delaying_a_fast_one() {
        const REFUSING: u16 = 1;
        const DEAD: u16 = 2;
        const DISTANT: u16 = 3;
        const RECOVERING: u16 = 4;
        let cases: [(&[u16], _); 5] = [
            (&[DISTANT], (Some(DISTANT), 3_000)),
            (&[RECOVERING], (Some(RECOVERING), 2_000)),
            (&[DEAD, DISTANT], (Some(DISTANT), 3_500)),
            (&[REFUSING, DISTANT], (Some(DISTANT), 3_000)),
            (&[REFUSING], (None, 0)),
        ];
        for (ports, expected) in cases {
            let start = Instant::now();
            let attempt = |address: SocketAddr| async move {
                match address.port() {
                    REFUSING => return Err(io::ErrorKind::ConnectionRefused.into()),
                    DISTANT => sleep(Duration::from_secs(3)).await,
                    RECOVERING if start.elapsed() > Duration::from_millis(1_500) => {}
                    _ => pending().await,
                }
                Ok(address.port())
            };
            let addresses = ports.iter().map(|&port| ([127, 0, 0, 1], port).into());
            let port = first_success(addresses.collect(), attempt).await.ok();
            assert_eq!((port, start.elapsed().as_millis()), expected, "{ports:?}");
        }
    }
}
