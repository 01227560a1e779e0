//! Manages the process's limit on open file descriptors.
//!
//! Every connection uses a descriptor. A process that has reached its limit cannot open any file,
//! and failing to open the next Raft log file would stop Raft. Proxied connections must therefore
//! leave some descriptors in reserve.
//!
//! A new descriptor always gets the lowest free number (POSIX 2.6), so a new socket's number is a
//! lower bound on the number of descriptors in use.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicI32, Ordering};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The highest limit that the process requests, because some systems allow as many as a billion
/// descriptors.
const FILES_MAX: u64 = 1024 * 1024;
/// The maximum number of descriptors reserved for uses other than proxied connections. The reserve
/// is at most a quarter of the limit.
const RESERVED_MAX: usize = 4096;

/// The lowest descriptor number that proxied connections must not use.
static END: AtomicI32 = AtomicI32::new(RawFd::MAX);

/// Raises the process's descriptor limit as far as allowed, and reserves part of it. Returns the
/// maximum number of client connections.
///
/// # Errors
///
/// Returns an error if the system refuses to raise the soft limit.
pub fn raise_limit() -> io::Result<usize> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum
        .unwrap_or(FILES_MAX)
        .min(FILES_MAX)
        .max(current.unwrap_or(FILES_MAX));
    if current.is_some_and(|current| current < wanted) {
        setrlimit(
            Resource::Nofile,
            Rlimit {
                current: Some(wanted),
                maximum,
            },
        )?;
    }
    let end = usize::try_from(wanted).unwrap_or(usize::MAX) - kept();
    let end = RawFd::try_from(end).unwrap_or(RawFd::MAX);
    END.store(end, Ordering::Relaxed);
    Ok(usize::try_from(client_share(end)).unwrap_or(0))
}

/// Returns the number of descriptors that proxied connections must leave free.
pub fn kept() -> usize {
    getrlimit(Resource::Nofile)
        .current
        .map_or(RESERVED_MAX, |limit| {
            usize::try_from(limit / 4).map_or(RESERVED_MAX, |kept| kept.min(RESERVED_MAX))
        })
}

/// Returns true if a backend connection must not use this socket, because its descriptor is in the
/// reserve.
pub fn is_kept(socket: &impl AsFd) -> bool {
    socket.as_fd().as_raw_fd() >= END.load(Ordering::Relaxed)
}

/// Returns true if a client connection must not use this socket. Clients have a lower limit, which
/// leaves descriptors for their backend connections.
pub fn is_kept_from_clients(socket: &impl AsFd) -> bool {
    socket.as_fd().as_raw_fd() >= client_share(END.load(Ordering::Relaxed))
}

/// Moves a socket to a descriptor that `is_kept` allows. `close_idle` frees another descriptor, or
/// returns false if it cannot.
///
/// Freeing one is not enough: the next socket would get it, while this one stayed in the reserve.
///
/// # Errors
///
/// Fails if no such descriptor can be freed.
pub fn move_down(
    socket: &impl AsFd,
    is_kept: fn(&OwnedFd) -> bool,
    mut close_idle: impl FnMut() -> bool,
) -> io::Result<OwnedFd> {
    while close_idle() {
        let copy = socket.as_fd().try_clone_to_owned()?;
        if !is_kept(&copy) {
            return Ok(copy);
        }
    }
    Err(io::ErrorKind::QuotaExceeded.into())
}

/// Returns the clients' share of the descriptors for proxied connections, which is three quarters.
fn client_share(end: RawFd) -> RawFd {
    end - end / 4
}

/// Returns the maximum number of UDP flows. Each needs a descriptor and a local port, of which they must leave
/// enough for requests and for DNS lookups.
pub fn flows_max() -> usize {
    let range =
        std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let ports = match Vec::from_iter(range.split_whitespace().flat_map(str::parse::<usize>))[..] {
        [first, last] => last.saturating_sub(first),
        _ => 16_384,
    };
    usize::try_from(END.load(Ordering::Relaxed) / 4)
        .unwrap_or(0)
        .min(ports - ports / 4)
}
