//! Finds the local user at the other end of a connection to a loopback port.
//!
//! All users of a machine can reach loopback. A port that asks for no credential therefore admits
//! only the node's own user and root, who can read the data directory anyway.
//!
//! The kernel finds the client's socket by its addresses (`sock_diag(7)`), in constant time and
//! without waiting. Only if a kernel or sandbox lacks that interface, a blocking thread searches
//! the list of all sockets in `/proc`.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

const ROOT: u32 = 0;

/// A client that is neither the node's own user nor root.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Stranger {
    /// The client's socket belongs to the user with this ID.
    #[error("the client is the local user {0}")]
    User(u32),
    /// The client's socket is closed, in another network namespace, or cannot be looked up.
    #[error("the client's user is unknown")]
    Unknown,
}

/// Returns true if only this machine can reach `listener`, so that its clients need a [`check`].
pub fn is_local(listener: &TcpListener) -> bool {
    let address = listener.local_addr().ok();
    address.is_none_or(|address| address.ip().to_canonical().is_loopback())
}

/// Checks that the client of an accepted connection is the node's own user or root.
///
/// # Errors
///
/// Fails for any other user, and if the user is unknown.
pub async fn check(stream: &TcpStream) -> Result<(), Stranger> {
    let own = rustix::process::geteuid().as_raw();
    admit(client_user(stream).await, own, *UNMAPPED_USER)
}

fn admit(client: Option<u32>, own: u32, unmapped: Option<u32>) -> Result<(), Stranger> {
    match client {
        None => Err(Stranger::Unknown),
        Some(_) if client == unmapped => Err(Stranger::Unknown),
        Some(user) if user == own || user == ROOT => Ok(()),
        Some(user) => Err(Stranger::User(user)),
    }
}

/// The ID that the kernel reports for all users outside this user namespace, if there are any.
static UNMAPPED_USER: LazyLock<Option<u32>> = LazyLock::new(|| {
    let map = fs::read_to_string("/proc/self/uid_map").ok()?;
    if map.split_whitespace().eq(["0", "0", "4294967295"]) {
        return None;
    }
    let overflow = fs::read_to_string("/proc/sys/kernel/overflowuid").unwrap_or_default();
    Some(overflow.trim().parse().unwrap_or(65_534))
});

async fn client_user(stream: &TcpStream) -> Option<u32> {
    /// Keeps a flood of connections from occupying the threads that disk work needs.
    static SEARCHES: Semaphore = Semaphore::const_new(2);

    let client = canonical(stream.peer_addr().ok()?);
    let server = canonical(stream.local_addr().ok()?);
    let socket = match query(client, server) {
        Ok(socket) => socket,
        // The interface works, because it finds this end of the connection.
        Err(_) if query(server, client).is_ok() => return None,
        Err(_) => {
            stream.peer_addr().ok()?;
            let permit = SEARCHES.acquire().await.ok()?;
            let searching = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                search(client, server)
            });
            searching.await.ok()??
        }
    };
    // After a reset, the addresses may already belong to another user's connection.
    stream.peer_addr().ok()?;
    socket.user()
}

/// Converts an IPv4-mapped address, because the two ends of a connection can differ in family.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// The kernel's record of a connected socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Socket {
    uid: u32,
    inode: u64,
}

impl Socket {
    /// Returns the owner, unless the socket is closed. The kernel lists a closed socket without an
    /// inode, and with the ID of root.
    fn user(self) -> Option<u32> {
        (self.inode != 0).then_some(self.uid)
    }
}

/// Queries the kernel for the TCP socket at `local` that is connected to `remote`.
fn query(local: SocketAddr, remote: SocketAddr) -> io::Result<Socket> {
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const IPPROTO_TCP: u8 = 6;
    const REQUEST_BYTES: u32 = 72;
    /// The index of `lo`, which also matches a socket that is bound to no interface.
    const LOOPBACK_INTERFACE: u32 = 1;

    let padded = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    };
    let family = match local {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    let request = [
        // `nlmsghdr`, without a sequence number or port ID.
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8],
        // `inet_diag_req_v2`, without extensions and for all states.
        &[family.as_raw() as u8, IPPROTO_TCP, 0, 0],
        &[0xff; 4],
        // `inet_diag_sockid`, without a cookie.
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &padded(local),
        &padded(remote),
        &LOOPBACK_INTERFACE.to_ne_bytes(),
        &[0xff; 8],
    ];
    let kernel = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
        Some(netlink::SOCK_DIAG),
    )?;
    // The kernel queues its response before this call returns.
    rustix::net::send(&kernel, &request.concat(), SendFlags::empty())?;
    // `nlmsghdr` and `inet_diag_msg`. The attributes that follow are discarded.
    let mut response = [0_u8; 88];
    let (length, _) = rustix::net::recv(&kernel, &mut response[..], RecvFlags::empty())?;
    let is_socket = length == response.len() && response[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes();
    // If the connection is gone, the kernel returns a listener on its port, which has no remote port.
    if !is_socket || response[22..24] != remote.port().to_be_bytes() {
        return Err(io::ErrorKind::NotFound.into());
    }
    let number = |offset: usize| u32::from_ne_bytes(std::array::from_fn(|i| response[offset + i]));
    Ok(Socket {
        uid: number(80),
        inode: number(84).into(),
    })
}

/// Works like [`query`], but reads the lists of all sockets. Blocks.
fn search(local: SocketAddr, remote: SocketAddr) -> Option<Socket> {
    let of_line = |line: String| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, from, to, _, _, _, _, uid, _, inode, ..] = fields[..] else {
            return None;
        };
        if parse_address(from)? != local || parse_address(to)? != remote {
            return None;
        }
        Some(Socket {
            uid: uid.parse().ok()?,
            inode: inode.parse().ok()?,
        })
    };
    let files = ["/proc/net/tcp", "/proc/net/tcp6"].map(File::open);
    let lists = files.into_iter().flatten().map(BufReader::new);
    lists
        .flat_map(|list| list.lines().map_while(Result::ok))
        .find_map(of_line)
}

/// Parses an address such as `0100007F:2379`, whose IP consists of words in the machine's order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..words.len()).step_by(8) {
        let word = u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let v4 = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    let ip = v4.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from));
    let port = u16::from_str_radix(port, 16).ok()?;
    Some(canonical(SocketAddr::new(ip.ok()?, port)))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Returns both ends of a connection for each pair of families that this machine has.
    async fn connections() -> Vec<(TcpStream, TcpStream)> {
        let has_ipv6 = TcpListener::bind("[::1]:0").await.is_ok();
        let hosts = [
            ("127.0.0.1", "127.0.0.1"),
            ("127.0.0.2", "127.0.0.2"),
            ("::1", "::1"),
            ("127.0.0.1", "::ffff:127.0.0.1"),
            ("::ffff:127.0.0.1", "127.0.0.1"),
            ("::ffff:127.0.0.1", "::ffff:127.0.0.1"),
        ];
        let mut connections = Vec::new();
        for (bound, dialled) in &hosts[..if has_ipv6 { hosts.len() } else { 2 }] {
            let listener = TcpListener::bind((*bound, 0)).await.unwrap();
            assert!(is_local(&listener), "{bound}");
            let port = listener.local_addr().unwrap().port();
            let client = TcpStream::connect((*dialled, port)).await.unwrap();
            connections.push((client, listener.accept().await.unwrap().0));
        }
        connections
    }

    /// Returns the client's user according to each of the two sources.
    fn users(server: &TcpStream) -> [Option<u32>; 2] {
        let local = canonical(server.peer_addr().unwrap());
        let remote = canonical(server.local_addr().unwrap());
        [query(local, remote).ok(), search(local, remote)].map(|socket| socket?.user())
    }

    #[test]
    fn only_the_own_user_and_root_are_admitted() {
        for (client, own, unmapped, expected) in [
            (Some(1000), 1000, None, Ok(())),
            (Some(0), 1000, None, Ok(())),
            (Some(1001), 1000, None, Err(Stranger::User(1001))),
            (Some(1000), 0, None, Err(Stranger::User(1000))),
            (None, 0, None, Err(Stranger::Unknown)),
            (Some(65_534), 65_534, None, Ok(())),
            (Some(65_534), 65_534, Some(65_534), Err(Stranger::Unknown)),
        ] {
            assert_eq!(admit(client, own, unmapped), expected, "{client:?} {own}");
        }
    }

    #[tokio::test]
    async fn a_client_has_its_user_in_every_family_until_it_closes_its_socket() {
        let own = rustix::process::geteuid().as_raw();
        for (mut client, mut server) in connections().await {
            assert_eq!(users(&server), [Some(own); 2], "{server:?}");
            assert_eq!(check(&server).await, Ok(()), "{server:?}");

            client.shutdown().await.unwrap();
            assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
            assert_eq!(check(&server).await, Ok(()), "half closed: {server:?}");

            drop(client);
            assert_eq!(users(&server), [None; 2], "{server:?}");
            assert_eq!(check(&server).await, Err(Stranger::Unknown), "{server:?}");
        }
    }

    #[tokio::test]
    async fn a_listener_on_the_clients_port_is_not_the_client() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let local = listener.local_addr().unwrap();
        let remote = SocketAddr::new(local.ip(), 1);
        assert!(query(local, remote).is_err());
        assert_eq!(search(local, remote), None);
    }
}
