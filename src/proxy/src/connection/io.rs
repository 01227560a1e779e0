//! The wrapper between a client socket and the HTTP library.

use std::any::Any;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use raftgate_upstream::wire::poll_write_gathered;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::http2::{FrameInspectors, reason_name};
use super::{Downstream, Protocol};

/// The HTTP/2 connection preface (RFC 9113 §3.4). Its first line is not a valid HTTP/1.1 request.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The size of the read that wakes up an idle connection.
const WAITING_BYTES: usize = 16;

/// A socket that reports its activity so that the connection's deadlines can be updated. Over
/// HTTP/2 it also counts the requests that h2 itself rejects.
#[derive(Debug)]
pub(super) struct Watched<I> {
    io: I,
    /// Returns the socket, unless `io` adds TLS.
    plain: fn(&I) -> Option<&TcpStream>,
    connection: Rc<Downstream>,
    /// Bytes that were read ahead and have not been consumed yet.
    early: Bytes,
    /// The frame inspectors, for HTTP/2 only.
    frames: Option<Box<FrameInspectors>>,
}

impl<I> Watched<I> {
    /// Starts inspecting the traffic as HTTP/2 frames.
    pub(super) fn follow_frames(&mut self, frames: FrameInspectors) {
        self.frames = Some(Box::new(frames));
    }

    /// Inspects the bytes in `buffer` from offset `before`, and removes any that h2 must not read.
    fn follow(
        &mut self,
        cx: &Context<'_>,
        buffer: &mut ReadBuf<'_>,
        before: usize,
    ) -> Poll<io::Result<()>> {
        if let Some(frames) = &mut self.frames {
            let connection = &self.connection;
            frames
                .blocks
                .filter(buffer, before, connection.worker().now(), |flaw| {
                    connection.count_refusal(flaw.reason)
                });
            connection.note_block(frames.blocks.are_open(), frames.blocks.take_ended());
            if buffer.filled().len() == before {
                // An empty read would be interpreted as EOF.
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
        Poll::Ready(Ok(()))
    }

    fn note_written<'b>(&mut self, mut count: usize, slices: impl IntoIterator<Item = &'b [u8]>) {
        self.connection.note_write();
        let unsent = &self.connection.unsent_bytes;
        unsent.update(|bytes| bytes.saturating_sub(count as u64));
        let Some(frames) = &mut self.frames else {
            return;
        };
        for slice in slices {
            let written = &slice[..count.min(slice.len())];
            count -= written.len();
            let (bodies, bytes) = frames.sent.follow(written, |reason| {
                self.connection
                    .worker()
                    .metrics
                    .streams_reset
                    .with_label_values(&[reason_name(reason)])
                    .inc();
            });
            frames.blocks.note_sent(bodies, bytes);
        }
    }
}

impl<I: AsyncRead + AsyncWrite + Unpin> Watched<I> {
    pub(super) fn new(io: I, connection: &Rc<Downstream>) -> Watched<I>
    where
        I: 'static,
    {
        let plain: fn(&I) -> Option<&TcpStream> = |io| (io as &dyn Any).downcast_ref();
        connection.http1.is_plain.set(plain(&io).is_some());
        Watched {
            io,
            plain,
            connection: Rc::clone(connection),
            early: Bytes::new(),
            frames: None,
        }
    }

    /// Reads enough bytes to detect the protocol, and keeps them for the next read.
    pub(super) async fn find_protocol(&mut self) -> io::Result<Protocol> {
        let mut read = BytesMut::new();
        let protocol = loop {
            if !PREFACE.starts_with(&read) {
                break Protocol::Http1;
            }
            if read.len() == PREFACE.len() {
                break Protocol::Http2;
            }
            let mut rest = [0; PREFACE.len()];
            let rest = &mut rest[read.len()..];
            match self.read(rest).await? {
                // The input ends partway through the preface. Let the HTTP/1.1 code handle it.
                0 => break Protocol::Http1,
                count => read.extend_from_slice(&rest[..count]),
            }
        };
        self.early = read.freeze();
        Ok(protocol)
    }

    /// Waits for data or EOF. Any bytes received are kept for the next read.
    pub(super) async fn wait(&mut self) -> io::Result<()> {
        if self.early.is_empty() {
            let mut read = [0; WAITING_BYTES];
            let count = self.read(&mut read).await?;
            self.early = Bytes::copy_from_slice(&read[..count]);
        }
        Ok(())
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for Watched<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self
            .frames
            .as_mut()
            .is_some_and(|frames| frames.blocks.flush(buffer))
        {
            return Poll::Ready(Ok(()));
        }
        if self
            .frames
            .as_ref()
            .is_some_and(|frames| frames.blocks.are_lost())
        {
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "a header block cannot be read",
            )));
        }
        if self
            .frames
            .as_ref()
            .is_some_and(|frames| frames.blocks.are_ending())
        {
            // The connection's task (`http2`) closes the connection in this same poll, so no
            // wake-up is needed.
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        if !self.early.is_empty() {
            let count = self.early.len().min(buffer.remaining());
            buffer.put_slice(&self.early.split_to(count));
            if self.early.is_empty() && buffer.remaining() > 0 {
                // The rest of the headers is usually available, so return it in the same read. An
                // error can be ignored here because the next read reports it again.
                let _ = Pin::new(&mut self.io).poll_read(cx, buffer);
            }
            return self.follow(cx, buffer, before);
        }
        let polled = Pin::new(&mut self.io).poll_read(cx, buffer);
        if buffer.filled().len() > before {
            self.connection.note_read();
            return self.follow(cx, buffer, before);
        }
        polled
    }
}

impl<I: AsyncRead + AsyncWrite + Unpin> super::copy::End for Watched<I> {}

impl<I: AsyncWrite + Unpin> AsyncWrite for Watched<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write(cx, bytes);
        if let Poll::Ready(written) = &polled {
            self.note_written(*written.as_ref().unwrap_or(&0), [bytes]);
        }
        polled
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        mut slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Some(parts) = self.connection.http1.parts.get()
            && let Some((socket, first)) = (self.plain)(&self.io).zip(slices.first())
        {
            slices = parts.ordinary(slices)?;
            if slices.is_empty() {
                let sent = ready!(parts.poll_send(cx, socket, first.len()))?;
                self.note_written(sent, []);
                return Poll::Ready(Ok(sent));
            }
        }
        let polled = poll_write_gathered(Pin::new(&mut self.io), cx, slices);
        if let Poll::Ready(written) = &polled {
            self.note_written(
                *written.as_ref().unwrap_or(&0),
                slices.iter().map(|slice| &**slice),
            );
        }
        polled
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
