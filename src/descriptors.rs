//! How many files the process may have open.
//!
//! Every connection is one. A process that has as many as the system allows can open no other, be it the log's next file, and then its Raft side
//! ends: so clients must not take the last ones. What is opened gets the least number that is free (POSIX 2.6), so that the number of a new
//! socket says how many are taken at least.

use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::sync::atomic::{AtomicI32, Ordering};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// More are not asked for: some systems allow a billion.
const FILES_MAX: u64 = 1024 * 1024;
/// What is kept for everything but proxied connections, unless a quarter of all is less.
const KEPT_MAX: usize = 4096;

/// The first number that no proxied connection may have.
static END: AtomicI32 = AtomicI32::new(RawFd::MAX);

/// Raises the limit of the process as far as it may, as servers do whose connections are many, and keeps a part of it. Gives the number of connections
/// that clients may have.
///
/// # Errors
///
/// The system does not let the process have what it says that it may have.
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
    Ok(usize::try_from(of_clients(end)).unwrap_or(0))
}

/// How many files no proxied connection takes.
pub fn kept() -> usize {
    getrlimit(Resource::Nofile)
        .current
        .map_or(KEPT_MAX, |limit| {
            usize::try_from(limit / 4).map_or(KEPT_MAX, |kept| kept.min(KEPT_MAX))
        })
}

/// Whether a connection to a backend must do without this socket, for what is left is kept for others.
pub fn is_kept(socket: &impl AsFd) -> bool {
    socket.as_fd().as_raw_fd() >= END.load(Ordering::Relaxed)
}

/// The same for a connection of a client, which is of no use if there is none left to a backend.
pub fn is_kept_from_clients(socket: &impl AsFd) -> bool {
    socket.as_fd().as_raw_fd() >= of_clients(END.load(Ordering::Relaxed))
}

/// Three quarters of what proxied connections may take.
fn of_clients(end: RawFd) -> RawFd {
    end - end / 4
}
