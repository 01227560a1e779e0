//! Follows the frames that a backend sends, so that the gateway can close a WebSocket between two of them.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use raftgate_upstream::Switched;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Downstream;
use super::revocation::REVOKED;

/// The start of a close frame with the code 1008, "policy violation" (RFC 6455 §7.4.1).
const CLOSE: [u8; 4] = [0x88, 2 + REVOKED.len() as u8, 0x03, 0xf0];

/// A position in a server's frames, which have no mask (RFC 6455 §5.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    Between,
    AfterOpcode,
    /// The number of the length's missing bytes, and its value so far.
    Length(u8, u64),
    /// The number of missing bytes.
    Payload(u64),
}

impl Position {
    /// Moves past the start of `bytes`, at most to the end of the frame, and returns the distance.
    fn advance(&mut self, bytes: &[u8]) -> usize {
        let Some(&byte) = bytes.first() else { return 0 };
        let mut count = 1;
        *self = match (*self, byte & 0x7f) {
            (Position::Between, _) => Position::AfterOpcode,
            (Position::AfterOpcode, 126) => Position::Length(2, 0),
            (Position::AfterOpcode, 127) => Position::Length(8, 0),
            (Position::AfterOpcode, length) => Position::Payload(length.into()),
            (Position::Length(1, value), _) => Position::Payload(value << 8 | u64::from(byte)),
            (Position::Length(missing, value), _) => {
                Position::Length(missing - 1, value << 8 | u64::from(byte))
            }
            (Position::Payload(missing), _) => {
                count = missing.min(bytes.len() as u64);
                Position::Payload(missing - count)
            }
        };
        if *self == Position::Payload(0) {
            *self = Position::Between;
        }
        count as usize
    }
}

/// A tunnel's backend. After a revocation it gets nothing more, and seems to close.
pub(super) struct Revocable<'a> {
    pub(super) backend: &'a mut Switched,
    pub(super) connection: &'a Downstream,
    /// The position, if a close frame may have to be sent.
    pub(super) position: Option<Position>,
}

impl AsyncRead for Revocable<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let is_revoked = self.connection.is_revoked();
        let stops_at = |position: Position| is_revoked && position == Position::Between;
        if self.position.map_or(is_revoked, stops_at) {
            if self.position.take().is_some() {
                buffer.put_slice(&[&CLOSE, REVOKED.as_bytes()].concat());
            }
            return Poll::Ready(Ok(()));
        }
        let mut end = buffer.filled().len();
        ready!(Pin::new(&mut *self.backend).poll_read(cx, buffer))?;
        if let Some(position) = &mut self.position {
            while end < buffer.filled().len() && !stops_at(*position) {
                end += position.advance(&buffer.filled()[end..]);
            }
            buffer.set_filled(end);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Revocable<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.connection.is_revoked() {
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut *self.backend).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.backend).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.backend).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::Position;

    #[test]
    fn a_frame_ends_at_the_same_byte_however_it_is_split() {
        for (header, length) in [
            (&[0x89, 0][..], 0),
            (&[0x81, 125], 125),
            (&[0x82, 126, 1, 200], 456),
            (&[2, 127, 0, 0, 0, 0, 0, 1, 0, 0], 65_536),
        ] {
            let bytes = [header, &vec![0x88; length + 2000]].concat();
            for step in [1, 3, 1000] {
                let mut position = Position::Between;
                let mut end = position.advance(&bytes);
                while position != Position::Between {
                    end += position.advance(&bytes[end..end + step]);
                }
                assert_eq!(end, header.len() + length);
            }
        }
    }
}
