//! Connects to Unix sockets that the node's configuration lists.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use tokio::net::{TcpStream, UnixStream};
use tokio::sync::watch;

/// The delay after the server's backlog was full. Unlike TCP, the kernel does not try again.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// The reason why this node cannot connect to a socket, whatever its server does.
#[derive(Debug, thiserror::Error)]
pub enum MissingSocket {
    /// The configuration does not allow it.
    #[error("the socket is not in this node's `files.sockets`")]
    NotListed,
    /// There is no such file.
    #[error("the socket does not exist on this node")]
    NotFound,
}

impl MissingSocket {
    /// Returns true if `error` has this type as its cause.
    pub fn is_cause_of(error: &io::Error) -> bool {
        error
            .get_ref()
            .is_some_and(|cause| cause.is::<MissingSocket>())
    }
}

/// A Unix socket, and the node's current list of allowed ones.
#[derive(Debug, Clone)]
pub(crate) struct Socket {
    pub(crate) path: Box<str>,
    pub(crate) allowed: watch::Receiver<BTreeSet<String>>,
}

impl Socket {
    pub(super) fn is_allowed(&self) -> bool {
        self.allowed.borrow().contains(&*self.path)
    }

    /// Returns the connection as a `TcpStream`, whose reads and writes work on any stream socket. The
    /// protocols therefore need no second type.
    pub(super) async fn connect(&self) -> io::Result<TcpStream> {
        loop {
            if !self.is_allowed() {
                return Err(io::Error::other(MissingSocket::NotListed));
            }
            let error = match UnixStream::connect(&*self.path).await {
                Ok(stream) => return TcpStream::from_std(OwnedFd::from(stream.into_std()?).into()),
                Err(error) => error,
            };
            match error.kind() {
                io::ErrorKind::WouldBlock => tokio::time::sleep(RETRY_DELAY).await,
                io::ErrorKind::NotFound => return Err(io::Error::other(MissingSocket::NotFound)),
                _ => return Err(error),
            }
        }
    }
}
