//! Follows the frames of a WebSocket, so that the gateway can close it between two of them, and knows whether
//! it has ended in order.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use raftgate_upstream::Switched;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Downstream;
use super::revocation::Cause;

/// The first byte of a close frame.
const CLOSE: u8 = 0x88;
/// The size of the mask that each of a client's frames has.
const MASK_BYTES: u64 = 4;

/// A position in the frames of one direction (RFC 6455 §5.2).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Position {
    #[default]
    Between,
    AfterOpcode,
    /// The number of the length's missing bytes, and its value so far.
    Length(u8, u64),
    /// The number of missing bytes.
    Payload(u64),
}

impl Position {
    /// Moves past the start of `bytes`, at most to the end of the frame, and returns the distance.
    fn advance(&mut self, bytes: &[u8], mask_bytes: u64) -> usize {
        let Some(&byte) = bytes.first() else { return 0 };
        let mut count = 1;
        *self = match (*self, byte & 0x7f) {
            (Position::Between, _) => Position::AfterOpcode,
            (Position::AfterOpcode, 126) => Position::Length(2, 0),
            (Position::AfterOpcode, 127) => Position::Length(8, 0),
            (Position::AfterOpcode, length) => Position::Payload(u64::from(length) + mask_bytes),
            (Position::Length(1, value), _) => {
                Position::Payload((value << 8 | u64::from(byte)).saturating_add(mask_bytes))
            }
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

/// The state of both directions of a WebSocket.
#[derive(Debug, Default)]
pub(super) struct Frames {
    /// The positions in the backend's frames and in the client's.
    positions: [Position; 2],
    /// Whether either side has sent a close frame.
    is_closed: bool,
    has_client_ended: bool,
    has_backend_ended_first: bool,
}

impl Frames {
    /// Moves past at most one frame at the start of `bytes`, and returns the distance.
    fn advance(&mut self, bytes: &[u8], is_of_client: bool) -> usize {
        let position = &mut self.positions[usize::from(is_of_client)];
        self.is_closed |= *position == Position::Between && bytes.first() == Some(&CLOSE);
        position.advance(bytes, if is_of_client { MASK_BYTES } else { 0 })
    }

    /// Returns true if the backend has ended or reset the connection before any close frame.
    pub(super) fn has_backend_failed(&self, is_reset: bool) -> bool {
        !self.is_closed && (is_reset || self.has_backend_ended_first)
    }
}

/// Returns a close frame with the code "policy violation" or "service restart" (RFC 6455 §7.4.1).
fn close_frame(cause: Cause) -> Vec<u8> {
    let code: u16 = if matches!(cause, Cause::Revoked | Cause::Blocked) {
        1008
    } else {
        1012
    };
    let reason = cause.text().as_bytes();
    [
        &[CLOSE, 2 + reason.len() as u8],
        &code.to_be_bytes(),
        reason,
    ]
    .concat()
}

/// A tunnel's backend. Once the gateway ends the tunnel, it gets nothing more, and seems to close.
pub(super) struct TunnelBackend<'a> {
    pub(super) backend: &'a mut Switched,
    pub(super) connection: &'a Downstream,
    /// The frames, if the tunnel is a WebSocket that the gateway has not closed.
    pub(super) frames: Option<Frames>,
}

impl super::copy::End for TunnelBackend<'_> {}

impl AsyncRead for TunnelBackend<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let cause = self.connection.must_end();
        let stops_at =
            |frames: &Frames| cause.is_some() && frames.positions[0] == Position::Between;
        if let Some(cause) = cause.filter(|_| self.frames.as_ref().is_none_or(stops_at)) {
            if self.frames.take().is_some() {
                buffer.put_slice(&close_frame(cause));
            }
            return Poll::Ready(Ok(()));
        }
        let mut end = buffer.filled().len();
        ready!(Pin::new(&mut *self.backend).poll_read(cx, buffer))?;
        if let Some(frames) = &mut self.frames {
            frames.has_backend_ended_first |=
                end == buffer.filled().len() && !frames.has_client_ended;
            while end < buffer.filled().len() && !stops_at(frames) {
                end += frames.advance(&buffer.filled()[end..], false);
            }
            buffer.set_filled(end);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TunnelBackend<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.connection.must_end().is_some() {
            return Poll::Ready(Ok(bytes.len()));
        }
        let count = ready!(Pin::new(&mut *self.backend).poll_write(cx, bytes))?;
        let mut end = 0;
        while let Some(frames) = self.frames.as_mut().filter(|_| end < count) {
            end += frames.advance(&bytes[end..count], true);
        }
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.backend).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(frames) = &mut self.frames {
            frames.has_client_ended = true;
        }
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
                let mut end = position.advance(&bytes, 0);
                while position != Position::Between {
                    end += position.advance(&bytes[end..end + step], 0);
                }
                assert_eq!(end, header.len() + length);
            }
        }
    }
}
