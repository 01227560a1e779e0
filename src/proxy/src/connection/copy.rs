//! Copies bytes in both directions, for tunnels and for TCP and TLS routes.
//!
//! All connections of a worker read into one buffer. A direction has its own only for the bytes
//! that its receiver has not accepted yet. Bulk transfers between plain sockets use `pipes` instead.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use raftgate_upstream::Switched;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::Downstream;
use super::pipes::Pipe;

const READ_BYTES: usize = 64 * 1024;
/// The size of a read from which a pipe is cheaper for the next one.
const BULK_BYTES: usize = 16 * 1024;

thread_local! {
    static BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BYTES].into());
}

/// One end of a copy.
pub(crate) trait End: AsyncRead + AsyncWrite + Unpin {
    /// Returns the socket, if it can now be read and written in place of this end.
    fn plain(&self) -> Option<&TcpStream> {
        None
    }
}

impl End for TcpStream {
    fn plain(&self) -> Option<&TcpStream> {
        Some(self)
    }
}

impl End for Switched {
    fn plain(&self) -> Option<&TcpStream> {
        self.plain_socket()
    }
}

impl End for tokio_rustls::server::TlsStream<TcpStream> {}

/// A receiver of the numbers of bytes that were just sent to the backend and to the client.
pub(crate) type Progress<'a> = &'a mut dyn FnMut(usize, usize);

/// The state of one direction.
#[derive(Default)]
struct Direction {
    waiting: Bytes,
    piped: Option<Pipe>,
    /// Whether the last read was large.
    is_bulk: bool,
    is_unflushed: bool,
    has_read_all: bool,
    is_done: bool,
    /// The bytes that were written since the last report.
    written: usize,
    /// The error after which the receiver gets nothing more.
    error: Option<io::Error>,
    /// Whether a write to the sender has found it reset. Reading then reports only an end.
    is_sender_reset: bool,
}

impl Direction {
    fn is_receiver_reset(&self) -> bool {
        self.error
            .as_ref()
            .is_some_and(|it| it.kind() == io::ErrorKind::ConnectionReset)
    }

    /// Copies until the sender has closed its side. Fails only if reading fails, because a receiver
    /// that has stopped reading may still have sent its last words.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut dyn End,
        to: &mut dyn End,
    ) -> Poll<io::Result<()>> {
        while !self.is_done {
            let sent = if let Some((pipe, socket)) = self.piped.as_mut().zip(to.plain()) {
                let sent = ready!(pipe.poll_drain(cx, socket, &mut self.written));
                self.piped = None;
                sent
            } else if !self.waiting.is_empty() {
                let mut waiting = std::mem::take(&mut self.waiting);
                let sent = self
                    .write(cx, to, &waiting)
                    .map(|count| waiting.advance(count));
                if sent.is_ok() && !waiting.is_empty() {
                    self.waiting = waiting;
                    return Poll::Pending;
                }
                sent
            } else if self.has_read_all {
                if self.is_sender_reset {
                    return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
                }
                let closed = ready!(Pin::new(&mut *to).poll_shutdown(cx));
                self.is_done = true;
                closed
            } else if let Poll::Ready(sent) = self.pass_on(cx, from, to)? {
                sent
            } else if self.is_unflushed {
                let flushed = ready!(Pin::new(&mut *to).poll_flush(cx));
                self.is_unflushed = false;
                if flushed.is_ok() {
                    return Poll::Pending;
                }
                flushed
            } else {
                return Poll::Pending;
            };
            if let Err(error) = sent {
                self.error = Some(error);
                self.is_done = true;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Reads once, and writes as much as possible. Returns the result of writing inside that of reading.
    fn pass_on(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut dyn End,
        to: &mut dyn End,
    ) -> Poll<io::Result<io::Result<()>>> {
        if let Some((socket, _)) = from.plain().zip(to.plain()).filter(|_| self.is_bulk) {
            ready!(socket.poll_read_ready(cx))?;
            self.piped = Pipe::fill(socket, u64::MAX)?;
            if let Some(pipe) = &self.piped {
                self.is_bulk = pipe.len() >= BULK_BYTES;
                return Poll::Ready(Ok(Ok(())));
            }
        }
        BUFFER.with_borrow_mut(|buffer| {
            let mut buffer = ReadBuf::new(buffer);
            ready!(Pin::new(from).poll_read(cx, &mut buffer))?;
            let read = buffer.filled();
            self.has_read_all = read.is_empty();
            self.is_bulk = read.len() >= BULK_BYTES;
            let sent = self.write(cx, to, read);
            Poll::Ready(Ok(
                sent.map(|count| self.waiting = Bytes::copy_from_slice(&read[count..]))
            ))
        })
    }

    /// Writes until the receiver would block, and returns the number of bytes.
    fn write(&mut self, cx: &mut Context<'_>, to: &mut dyn End, bytes: &[u8]) -> io::Result<usize> {
        let mut sent = 0;
        while sent < bytes.len() {
            let count = match Pin::new(&mut *to).poll_write(cx, &bytes[sent..])? {
                Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(count) => count,
                Poll::Pending => break,
            };
            sent += count;
            self.written += count;
            self.is_unflushed = true;
        }
        Ok(sent)
    }
}

impl Downstream {
    /// Copies until both sides have closed, and passes on a half-close. Returns `None` if the
    /// connection has been idle for too long.
    pub(super) async fn copy(
        &self,
        client: &mut dyn End,
        backend: &mut dyn End,
        progress: Progress<'_>,
    ) -> Option<io::Result<()>> {
        let mut up = Direction::default();
        let mut down = Direction::default();
        let mut is_backend_mute = true;
        self.worker().connections.note_rest(self.worker().now());
        poll_fn(|cx| {
            down.is_sender_reset = up.is_receiver_reset();
            let polled_down = down.poll(cx, backend, client);
            is_backend_mute &= down.written == 0;
            if !up.has_read_all
                && (matches!(polled_down, Poll::Ready(Err(_)))
                    || (down.has_read_all && is_backend_mute))
            {
                self.exchange.has_backend_failed.set(true);
            }
            up.is_sender_reset = down.is_receiver_reset();
            let polled = [polled_down, up.poll(cx, client, backend)];
            if up.written + down.written > 0 {
                self.since.set(self.worker().now());
                self.is_stalled.set(false);
                progress(
                    std::mem::take(&mut up.written),
                    std::mem::take(&mut down.written),
                );
            }
            Poll::Ready(match polled {
                [Poll::Ready(Err(error)), _] | [_, Poll::Ready(Err(error))] => Some(Err(error)),
                [Poll::Ready(_), Poll::Ready(_)] => {
                    Some(down.error.take().or(up.error.take()).map_or(Ok(()), Err))
                }
                _ if self.is_stalled() && self.must_end().is_none() => None,
                _ => return Poll::Pending,
            })
        })
        .await
    }
}
