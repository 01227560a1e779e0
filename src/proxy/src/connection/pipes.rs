//! Moves bytes between two plain sockets with `splice`, so that they never leave the kernel.
//!
//! A worker has only a few pipes, and a connection keeps one only while it contains bytes. If stalled connections have
//! them all, the others copy their bytes.

use std::cell::{Cell, RefCell};
use std::io;
use std::os::fd::OwnedFd;
use std::task::{Context, Poll, ready};

use rustix::io::Errno;
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use tokio::io::Interest;
use tokio::net::TcpStream;

const PIPES_MAX: usize = 16;
const PIPE_BYTES: usize = 512 * 1024;

thread_local! {
    /// The reading and writing ends of the empty pipes.
    static SPARE: RefCell<Vec<(OwnedFd, OwnedFd)>> = const { RefCell::new(Vec::new()) };
    static IN_USE: Cell<usize> = const { Cell::new(0) };
}

/// A pipe with bytes that their receiver has not accepted yet.
#[derive(Debug)]
pub(crate) struct Pipe {
    /// The ends, which are absent only while the pipe is dropped.
    ends: Option<(OwnedFd, OwnedFd)>,
    bytes: usize,
}

impl Pipe {
    /// Reads from `socket` into a pipe. Returns `None` if an ordinary read must follow: `splice` cannot tell the end of
    /// the input or an empty socket from urgent data.
    pub(crate) fn fill(socket: &TcpStream, bytes_max: u64) -> io::Result<Option<Pipe>> {
        let create = || {
            let ends = pipe_with(PipeFlags::NONBLOCK | PipeFlags::CLOEXEC).ok()?;
            // A pipe of the default size works too.
            let _ = fcntl_setpipe_size(&ends.1, PIPE_BYTES);
            Some(ends)
        };
        if IN_USE.get() >= PIPES_MAX {
            return Ok(None);
        }
        let Some(ends) = SPARE.with_borrow_mut(Vec::pop).or_else(create) else {
            return Ok(None);
        };
        IN_USE.set(IN_USE.get() + 1);
        let length = bytes_max.min(PIPE_BYTES as u64) as usize;
        let read = splice(socket, None, &ends.1, None, length, SpliceFlags::NONBLOCK);
        let pipe = Pipe {
            ends: Some(ends),
            bytes: read.unwrap_or(0),
        };
        match read {
            Ok(1..) => Ok(Some(pipe)),
            Ok(0) | Err(Errno::AGAIN | Errno::INVAL | Errno::NOSYS | Errno::PERM) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes
    }

    /// Writes as much as the socket accepts.
    pub(super) fn send(&mut self, socket: &TcpStream) -> io::Result<usize> {
        let (output, _) = self.ends.as_ref().ok_or(Errno::BADF)?;
        let count = splice(
            output,
            None,
            socket,
            None,
            self.bytes,
            SpliceFlags::NONBLOCK,
        )?;
        self.bytes -= count;
        if count == 0 {
            Err(io::ErrorKind::WriteZero.into())
        } else {
            Ok(count)
        }
    }

    /// Writes all bytes to `socket`, and adds them to `written`.
    pub(super) fn poll_drain(
        &mut self,
        cx: &mut Context<'_>,
        socket: &TcpStream,
        written: &mut usize,
    ) -> Poll<io::Result<()>> {
        while self.bytes > 0 {
            ready!(socket.poll_write_ready(cx))?;
            match socket.try_io(Interest::WRITABLE, || self.send(socket)) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                sent => *written += sent?,
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        IN_USE.set(IN_USE.get() - 1);
        // The rest of one connection's bytes must never reach another.
        let empty = self.ends.take().filter(|_| self.bytes == 0);
        // This fails only while the thread ends.
        let _ = SPARE.try_with(|spare| spare.borrow_mut().extend(empty));
    }
}
