//! Links between nodes on loopback addresses, with a proxy in front of each node's peer address.
//!
//! All members share one address list, so there is one proxy per target node. To identify a
//! connection's source node, the proxy uses `/proc` to find the process that owns the socket.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Context as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::link_proxy;
use super::link_proxy::State;
use super::network::{Affected, Link, Rule, Rules};

/// The process group of each node, by node ID. A restart in place keeps it.
pub(crate) type Owners = Arc<Mutex<BTreeMap<u32, u32>>>;

/// The maximum number of times that `/proc/net/tcp` is read for one connection.
const LOOKUPS_MAX: usize = 5;

/// The proxied links between all nodes.
#[derive(Debug)]
pub(crate) struct Links {
    states: Arc<BTreeMap<Link, State>>,
    /// The proxy tasks. Dropping them closes all connections.
    _proxies: JoinSet<()>,
}

impl Links {
    /// Listens on each node's `outside` address and forwards to its `inside` address.
    pub(crate) async fn create(
        addresses: &[(u32, SocketAddr, SocketAddr)],
        owners: Owners,
    ) -> anyhow::Result<Links> {
        let ids: Vec<u32> = addresses.iter().map(|(id, ..)| *id).collect();
        let pairs = ids
            .iter()
            .flat_map(|&a| ids.iter().map(move |&b| (a, b)))
            .filter(|(a, b)| a != b);
        let states: Arc<BTreeMap<Link, State>> =
            Arc::new(pairs.map(|link| (link, State::new())).collect());
        let mut proxies = JoinSet::new();
        for &(id, outside, inside) in addresses {
            let listener = TcpListener::bind(outside)
                .await
                .with_context(|| format!("bind the link to node {id} at {outside}"))?;
            proxies.spawn(accept(
                listener,
                id,
                inside,
                Arc::clone(&states),
                Arc::clone(&owners),
            ));
        }
        Ok(Links {
            states,
            _proxies: proxies,
        })
    }

    /// Replaces the rules of all links.
    pub(crate) fn apply(&self, rules: &Rules) {
        for (link, state) in self.states.iter() {
            state.apply(rules.get(link).copied().unwrap_or(Rule::SOUND));
        }
    }

    /// Returns the traffic that a link's rule has affected.
    pub(crate) fn met(&self, link: Link) -> Affected {
        self.states
            .get(&link)
            .map_or_else(Affected::default, State::met)
    }
}

async fn accept(
    listener: TcpListener,
    target: u32,
    inside: SocketAddr,
    states: Arc<BTreeMap<Link, State>>,
    owners: Owners,
) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, source)) = listener.accept().await else {
            continue;
        };
        while connections.try_join_next().is_some() {}
        let Ok(here) = stream.local_addr() else {
            continue;
        };
        let groups = owners
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let states = Arc::clone(&states);
        connections.spawn(async move {
            let owner = tokio::task::spawn_blocking(move || owner((source, here), &groups)).await;
            // Drop the connection if the process that opened it has already exited.
            if let Ok(Some(node)) = owner {
                connect(stream, inside, (node, target), &states).await;
            }
        });
    }
}

async fn connect(
    outer: TcpStream,
    inside: SocketAddr,
    (source, target): Link,
    states: &BTreeMap<Link, State>,
) {
    let (Some(there), Some(back)) = (states.get(&(source, target)), states.get(&(target, source)))
    else {
        return;
    };
    let Ok(inner) = TcpStream::connect(inside).await else {
        return;
    };
    link_proxy::join(outer, inner, there, back).await;
}

/// Returns the node whose process owns the socket with these local and remote addresses.
fn owner(addresses: (SocketAddr, SocketAddr), groups: &BTreeMap<u32, u32>) -> Option<u32> {
    // The kernel may skip a row if sockets are opened or closed during the read.
    let lookup = || inode(&std::fs::read_to_string("/proc/net/tcp").ok()?, addresses);
    let socket = format!("socket:[{}]", (0..LOOKUPS_MAX).find_map(|_| lookup())?);
    let has = |pid: i32| {
        let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
        let mut names = descriptors
            .flatten()
            .filter_map(|entry| std::fs::read_link(entry.path()).ok());
        names
            .any(|name| name.to_str() == Some(&socket))
            .then_some(())
    };
    std::fs::read_dir("/proc")
        .ok()?
        .flatten()
        .find_map(|entry| {
            let pid = entry.file_name().to_str()?.parse().ok()?;
            let group = group_of(pid)?;
            let (&node, _) = groups.iter().find(|(_, own)| **own == group)?;
            has(pid).map(|()| node)
        })
}

/// Returns a process's group, which is 0 for a thread of the kernel.
fn group_of(pid: impl std::fmt::Display) -> Option<u32> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.split(' ').nth(2)?.parse().ok()
}

/// Finds a socket's inode in the text of `/proc/net/tcp`. Both addresses must match, because the
/// kernel reuses a local port for different peers, and closed sockets stay in the table.
fn inode(table: &str, (local, remote): (SocketAddr, SocketAddr)) -> Option<u64> {
    let local = written(local)?;
    let remote = written(remote)?;
    let mut rows = table
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>());
    let row = rows.find(|row| row.get(1..3) == Some(&[local.as_str(), remote.as_str()]))?;
    row.get(9)?.parse().ok()
}

/// Formats an address as in `/proc/net/tcp`, with the IP address in native byte order.
fn written(address: SocketAddr) -> Option<String> {
    let IpAddr::V4(ip) = address.ip() else {
        return None;
    };
    Some(format!(
        "{:08X}:{:04X}",
        u32::from_ne_bytes(ip.octets()),
        address.port()
    ))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::timeout;

    use super::*;

    /// Starts an echo server behind a proxy. This process owns both ends of the link.
    async fn echo_behind_a_link() -> (Links, SocketAddr) {
        let inside = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let inside_address = inside.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = inside.accept().await {
                tokio::spawn(async move {
                    let (mut read, mut write) = stream.split();
                    let _ = tokio::io::copy(&mut read, &mut write).await;
                });
            }
        });
        // Retry, because another process may take the free port before the proxy binds it.
        let free = || {
            std::net::TcpListener::bind("127.0.0.1:0")
                .unwrap()
                .local_addr()
                .unwrap()
        };
        let mut tries = 0..10;
        loop {
            let other = free();
            let free = free();
            let owners = Arc::new(Mutex::new(BTreeMap::from([(1, group_of("self").unwrap())])));
            match Links::create(
                &[(1, other, inside_address), (2, free, inside_address)],
                owners,
            )
            .await
            {
                Ok(links) => return (links, free),
                Err(error) => assert!(tries.next().is_some(), "{error:#}"),
            }
        }
    }

    async fn round_trip(stream: &mut TcpStream) -> std::io::Result<[u8; 4]> {
        let mut reply = [0; 4];
        stream.write_all(b"ping").await?;
        stream.read_exact(&mut reply).await?;
        Ok(reply)
    }

    #[tokio::test]
    async fn a_cut_link_holds_what_is_sent_until_it_is_healed() {
        let (links, address) = echo_behind_a_link().await;
        let mut stream = TcpStream::connect(address).await.unwrap();
        assert_eq!(&round_trip(&mut stream).await.unwrap(), b"ping");
        links.apply(&Rules::from([((1, 2), Rule::CUT)]));
        assert!(
            timeout(Duration::from_millis(200), round_trip(&mut stream))
                .await
                .is_err()
        );
        assert_eq!(
            (links.met((1, 2)), links.met((2, 1))),
            (
                Affected {
                    pieces: 1,
                    bytes: 4
                },
                Affected::default()
            )
        );
        links.apply(&Rules::new());
        let mut reply = [0; 4];
        timeout(Duration::from_secs(5), stream.read_exact(&mut reply))
            .await
            .unwrap()
            .unwrap();
        assert_eq!(&reply, b"ping");
    }

    #[tokio::test]
    async fn return_link_can_be_delayed_and_loss_ends_the_connection() {
        let (links, address) = echo_behind_a_link().await;
        let mut stream = TcpStream::connect(address).await.unwrap();
        links.apply(&Rules::from([(
            (2, 1),
            Rule {
                delay: Duration::from_millis(100),
                ..Rule::SOUND
            },
        )]));
        let began = std::time::Instant::now();
        round_trip(&mut stream).await.unwrap();
        assert!(began.elapsed() >= Duration::from_millis(100));
        links.apply(&Rules::from([(
            (1, 2),
            Rule {
                loss_percent: 100,
                ..Rule::SOUND
            },
        )]));
        assert!(
            timeout(Duration::from_secs(5), round_trip(&mut stream))
                .await
                .unwrap()
                .is_err()
        );
    }

    #[tokio::test]
    async fn delays_do_not_accumulate() {
        let (links, address) = echo_behind_a_link().await;
        let mut stream = TcpStream::connect(address).await.unwrap();
        links.apply(&Rules::from([(
            (1, 2),
            Rule {
                delay: Duration::from_millis(500),
                ..Rule::SOUND
            },
        )]));
        let began = std::time::Instant::now();
        for _ in 0..10 {
            stream.write_all(b"ping").await.unwrap();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let mut replies = [0; 40];
        stream.read_exact(&mut replies).await.unwrap();
        // If delays accumulated, this would take ten times the delay.
        assert!(
            (Duration::from_millis(680)..Duration::from_secs(4)).contains(&began.elapsed()),
            "{:?}",
            began.elapsed()
        );
        assert_eq!(links.met((1, 2)).bytes, 40);
    }

    #[tokio::test]
    async fn connections_share_a_slow_link_until_it_is_healed() {
        let (links, address) = echo_behind_a_link().await;
        let mut streams = [
            TcpStream::connect(address).await.unwrap(),
            TcpStream::connect(address).await.unwrap(),
        ];
        links.apply(&Rules::from([(
            (1, 2),
            Rule {
                bytes_per_second: Some(20_000),
                ..Rule::SOUND
            },
        )]));
        let began = std::time::Instant::now();
        let mut reply = vec![0; 5_000];
        for stream in &mut streams {
            stream.write_all(&vec![7; 5_000]).await.unwrap();
        }
        for stream in &mut streams {
            stream.read_exact(&mut reply).await.unwrap();
        }
        assert!(
            began.elapsed() >= Duration::from_millis(450),
            "{:?}",
            began.elapsed()
        );
        assert_eq!(links.met((1, 2)).bytes, 10_000);
        // Sending this much data would take 500 s at the rate below.
        let mut large = vec![0; 100_000];
        links.apply(&Rules::from([(
            (1, 2),
            Rule {
                bytes_per_second: Some(200),
                ..Rule::SOUND
            },
        )]));
        streams[0].write_all(&large).await.unwrap();
        assert!(
            timeout(
                Duration::from_millis(200),
                streams[0].read_exact(&mut large)
            )
            .await
            .is_err()
        );
        links.apply(&Rules::new());
        let mut rest = vec![0; 50_000];
        timeout(Duration::from_secs(5), streams[0].read_exact(&mut rest))
            .await
            .unwrap()
            .unwrap();
    }

    #[tokio::test]
    async fn a_torn_piece_arrives_in_part_and_ends_its_connection() {
        let (links, address) = echo_behind_a_link().await;
        let mut stream = TcpStream::connect(address).await.unwrap();
        links.apply(&Rules::from([(
            (2, 1),
            Rule {
                torn_percent: 100,
                ..Rule::SOUND
            },
        )]));
        stream.write_all(&[7; 1_000]).await.unwrap();
        let mut arrived = Vec::new();
        let _ = timeout(Duration::from_secs(5), stream.read_to_end(&mut arrived))
            .await
            .unwrap();
        let lost = 1_000 - arrived.len();
        assert!((1..1_000).contains(&lost), "{lost}");
        assert_eq!(
            links.met((2, 1)),
            Affected {
                pieces: 1,
                bytes: lost as u64
            }
        );
    }

    #[tokio::test]
    async fn half_open_connection_receives_nothing_until_it_is_reset() {
        let (links, address) = echo_behind_a_link().await;
        let mut stream = TcpStream::connect(address).await.unwrap();
        assert_eq!(&round_trip(&mut stream).await.unwrap(), b"ping");
        let half_open = Rules::from([(
            (2, 1),
            Rule {
                half_open: true,
                ..Rule::SOUND
            },
        )]);
        links.apply(&half_open);
        assert!(
            timeout(Duration::from_millis(200), round_trip(&mut stream))
                .await
                .is_err()
        );
        assert_eq!(
            links.met((2, 1)),
            Affected {
                pieces: 1,
                bytes: 4
            }
        );
        // New connections work until the rule is enabled again.
        let mut new = TcpStream::connect(address).await.unwrap();
        assert_eq!(&round_trip(&mut new).await.unwrap(), b"ping");
        // The echo server closes its side in response, but that close must not arrive either.
        stream.shutdown().await.unwrap();
        assert!(
            timeout(Duration::from_millis(200), stream.read(&mut [0; 4]))
                .await
                .is_err()
        );
        links.apply(&Rules::new());
        let ended = timeout(Duration::from_secs(5), stream.read(&mut [0; 4]))
            .await
            .unwrap();
        assert_eq!(
            ended.unwrap_err().kind(),
            std::io::ErrorKind::ConnectionReset
        );
        assert_eq!(&round_trip(&mut new).await.unwrap(), b"ping");
        links.apply(&half_open);
        assert!(
            timeout(Duration::from_millis(200), round_trip(&mut new))
                .await
                .is_err()
        );
    }

    #[test]
    fn the_kernels_table_is_read() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  \
             timeout inode\n   0: 0100007F:1F90 0100007F:0051 06 00000000:00000000 03:00000000 \
             00000000     0        0 0 3 0\n   1: 0100007F:1F90 0100007F:0050 01 \
             00000000:00000000 00:00000000 00000000     0        0 4242 1 0 100 0 0 10 0\n";
        let between = |local: u16, remote: u16| {
            inode(
                table,
                (
                    ([127, 0, 0, 1], local).into(),
                    ([127, 0, 0, 1], remote).into(),
                ),
            )
        };
        if cfg!(target_endian = "little") {
            assert_eq!(between(8080, 80), Some(4242));
        }
        assert_eq!((between(8081, 80), between(8080, 82)), (None, None));
    }
}
