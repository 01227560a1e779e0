//! The unidirectional streams of a connection: the settings, GOAWAY and QPACK's instructions (RFC 9114 §6.2).

use std::cell::Cell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use quinn::SendStream;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::frames::{self, CANCEL_PUSH, Code, GOAWAY, MAX_PUSH_ID, Piece, RESERVED, SETTINGS};
use super::reader::Reader;
use super::{Gone, Session};
use crate::worker::DRAIN_GRACE;

const CONTROL_STREAM: u8 = 0;
const PUSH_STREAM: u8 = 1;
const ENCODER_STREAM: u8 = 2;
const DECODER_STREAM: u8 = 3;
const MAX_FIELD_SECTION_SIZE: u64 = 6;
/// The only valid instruction of an encoder, which sets the capacity of its table to 0.
const NO_CAPACITY: u8 = 0x20;
/// The ID in the first GOAWAY, which refuses no request that is already in flight.
const LAST_STREAM: u64 = (1 << 62) - 4;
/// The maximum length of a frame on the control stream.
const FRAME_BYTES_MAX: usize = 4096;
/// The interval of the frames that keep a connection open while its requests are silent. Clients close it
/// after 30 s without a packet. quinn's own would also wake the phones that have no request.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Completes once `is_met`. It needs no waker, because the connection's task is woken for each change.
async fn until(is_met: impl Fn() -> bool) {
    poll_fn(|_| {
        if is_met() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

/// Completes when a connection that is leaving may be closed. It does not wait for [`write()`], which a
/// client could block in order to keep a connection with outdated settings.
pub(super) async fn leave(session: &Session) {
    until(|| session.connection.http2.is_leaving.get()).await;
    sleep(DRAIN_GRACE).await;
    session.is_refusing.set(true);
    sleep(DRAIN_GRACE).await;
    while !session.connection.is_idle() {
        sleep(DRAIN_GRACE).await;
    }
}

/// Sends the settings, and a GOAWAY for each step of [`leave`]. Returns only if that fails.
pub(super) async fn write(session: &Session) -> Result<(), Gone> {
    let mut control = session.quic.open_uni().await.map_err(|_| Gone)?;
    let limit = session.head_bytes_max() as u64;
    control
        .write_all(&[CONTROL_STREAM])
        .await
        .map_err(|_| Gone)?;
    send(&mut control, SETTINGS, &[MAX_FIELD_SECTION_SIZE, limit]).await?;
    keep_alive(
        session,
        &mut control,
        until(|| session.connection.http2.is_leaving.get()),
    )
    .await?;
    // Chromium fails a request if GOAWAY arrives after it has chosen the connection, and before it has
    // opened the stream. A client that waits for a response is past that point.
    let next = session.next_stream.get();
    let _ =
        tokio::time::timeout(DRAIN_GRACE / 2, until(|| session.next_stream.get() != next)).await;
    send(&mut control, GOAWAY, &[LAST_STREAM]).await?;
    until(|| session.is_refusing.get()).await;
    send(&mut control, GOAWAY, &[session.next_stream.get()]).await?;
    keep_alive(session, &mut control, std::future::pending()).await
}

async fn send(control: &mut SendStream, kind: u64, numbers: &[u64]) -> Result<(), Gone> {
    let frame = frames::of_numbers(kind, numbers);
    control.write_all(&frame).await.map_err(|_| Gone)
}

/// Sends meaningless frames while there are requests, until `until` completes.
async fn keep_alive(
    session: &Session,
    control: &mut SendStream,
    until: impl Future<Output = ()>,
) -> Result<(), Gone> {
    let mut until = std::pin::pin!(until);
    while tokio::time::timeout(KEEP_ALIVE_INTERVAL, until.as_mut())
        .await
        .is_err()
    {
        if session.connection.http2.streams.get() > 0 {
            send(control, RESERVED, &[]).await?;
        }
    }
    Ok(())
}

/// Reads the client's unidirectional streams until the connection ends.
pub(super) async fn read_all(session: &Rc<Session>) -> Result<Infallible, Gone> {
    let opened = Rc::new(Cell::new(0));
    let mut readers = JoinSet::new();
    loop {
        let stream = session.quic.accept_uni().await.map_err(|_| Gone)?;
        session.spend()?;
        while readers.try_join_next().is_some() {}
        readers.spawn_local(read(Reader::new(session, stream), Rc::clone(&opened)));
    }
}

/// Reads one stream. `opened` has a bit for each type of stream that may exist only once.
async fn read(mut reader: Reader, opened: Rc<Cell<u8>>) {
    let Ok(Some(kind)) = poll_fn(|cx| reader.poll_number(cx)).await else {
        return;
    };
    let Ok(kind @ ..=DECODER_STREAM) = u8::try_from(kind) else {
        return;
    };
    let is_repeated = opened.replace(opened.get() | 1 << kind) & 1 << kind != 0;
    let ended = match kind {
        _ if is_repeated || kind == PUSH_STREAM => Ok(Code::StreamCreationError),
        CONTROL_STREAM => read_control(&mut reader).await,
        _ => read_instructions(&mut reader, kind == ENCODER_STREAM).await,
    };
    reader
        .session
        .fail(ended.unwrap_or(Code::ClosedCriticalStream));
}

/// Checks the frames of the control stream, none of which affects the gateway. Returns the first error.
async fn read_control(reader: &mut Reader) -> Result<Code, Gone> {
    let mut has_settings = false;
    loop {
        let piece = poll_fn(|cx| reader.poll_piece(cx, FRAME_BYTES_MAX)).await?;
        reader.session.spend()?;
        match piece.ok_or(Gone)? {
            Piece::Whole(SETTINGS, payload) if !has_settings => match flaw_of_settings(&payload) {
                Some(code) => return Ok(code),
                None => has_settings = true,
            },
            Piece::TooLong(_) => return Ok(Code::ExcessiveLoad),
            _ if !has_settings => return Ok(Code::MissingSettings),
            Piece::Whole(GOAWAY | MAX_PUSH_ID, _) => {}
            Piece::Whole(CANCEL_PUSH, _) => return Ok(Code::IdError),
            _ => return Ok(Code::FrameUnexpected),
        }
    }
}

/// Returns an error if the settings are cut short, or if one is repeated or belongs to HTTP/2.
fn flaw_of_settings(mut payload: &[u8]) -> Option<Code> {
    let mut seen = BTreeSet::new();
    while !payload.is_empty() {
        let Some((id, _)) = frames::number(&mut payload).zip(frames::number(&mut payload)) else {
            return Some(Code::FrameError);
        };
        if matches!(id, 0 | 2..=5) || !seen.insert(id) {
            return Some(Code::SettingsError);
        }
    }
    None
}

/// Discards QPACK's instructions, which concern the dynamic tables. Returns the first error.
async fn read_instructions(reader: &mut Reader, is_encoder: bool) -> Result<Code, Gone> {
    loop {
        let bytes = poll_fn(|cx| reader.poll_bytes(cx)).await?;
        reader.session.spend()?;
        if bytes.is_empty() {
            return Ok(Code::ClosedCriticalStream);
        }
        if is_encoder && bytes.iter().any(|it| *it != NO_CAPACITY) {
            return Ok(Code::EncoderStreamError);
        }
    }
}
