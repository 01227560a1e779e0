//! `GET /v1/backup`: returns all resources and their history at one revision, as a file that
//! `raftgate restore` accepts ([`raftgate_raft::store::write_backup`]).
//!
//! A dedicated thread streams the backup from an immutable state. If the backup is interrupted, the
//! response body ends with an error, so a client cannot mistake it for a complete backup.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::IntoResponse as _;
use bytes::Bytes;
use futures_util::stream;
use http::{HeaderValue, header};
use raftgate_model::header_value;
use raftgate_raft::store::write_backup;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::Shared;
use crate::access::Principal;
use crate::access::accounts::is_current;
use crate::protocol::call::Admitted;
use crate::protocol::consistency::state_for;
use crate::protocol::headers::REVISION;
use crate::protocol::problem::Problem;
use crate::protocol::render::Reply;

/// The maximum number of concurrent backups on a node.
pub(crate) const BACKUPS_MAX: usize = 4;

/// The maximum number of pieces queued for sending.
const PIECES_MAX: usize = 4;

/// The maximum time that a client may go without reading.
const STALL_TIME_MAX: Duration = Duration::from_secs(30);

/// The time limit for a whole backup, so that slow clients cannot block other backups.
const TIME_MAX: Duration = Duration::from_secs(600);

/// `GET /v1/backup`
pub(crate) async fn get(Admitted(shared, call): Admitted) -> Reply {
    let Ok(permit) = Arc::clone(&shared.budgets.backups).try_acquire_owned() else {
        return Err(Problem::unavailable(
            "too many backups are in progress on this node; retry later",
        ));
    };
    call.confirm(&shared).await?;
    let mut state = state_for(&shared, &call).await?;
    if let Some(cluster) = shared.admin.cluster.cluster_id() {
        state = state.succeeding(&cluster);
    }
    let revision = state.revision();
    let (pieces, receiver) = mpsc::channel(PIECES_MAX);
    let mut writer = PieceWriter {
        pieces,
        runtime: Handle::current(),
        end: Instant::now() + TIME_MAX,
        shared: Arc::clone(&shared),
        client: call.principal,
    };
    tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let written = write_backup(&state, &mut writer).and_then(|()| writer.send(Piece::End));
        if let Err(error) = written {
            tracing::warn!(%error, "a backup was interrupted");
        }
    });
    let mut response = Body::from_stream(stream::unfold(receiver, move |receiver| {
        next(Arc::clone(&shared), receiver)
    }))
    .into_response();
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/octet-stream"),
    );
    headers.insert(REVISION, HeaderValue::from(revision.0));
    let name = header_value(format!(
        "attachment; filename=\"raftgate-{revision}.backup\""
    ));
    headers.extend(name.ok().map(|name| (header::CONTENT_DISPOSITION, name)));
    Ok(response)
}

/// A message from the writer thread to the response body.
#[derive(Debug)]
enum Piece {
    Data(Bytes),
    /// The backup is complete.
    End,
}

async fn next(
    shared: Arc<Shared>,
    mut receiver: mpsc::Receiver<Piece>,
) -> Option<(io::Result<Bytes>, mpsc::Receiver<Piece>)> {
    match receiver.recv().await {
        Some(Piece::Data(data)) => Some((Ok(data), receiver)),
        Some(Piece::End) => {
            shared.backups.record().await;
            None
        }
        None => Some((
            Err(io::Error::other("the backup was interrupted")),
            receiver,
        )),
    }
}

/// A writer that feeds the response body and blocks until the client catches up.
struct PieceWriter {
    pieces: mpsc::Sender<Piece>,
    runtime: Handle,
    end: Instant,
    shared: Arc<Shared>,
    client: Arc<Principal>,
}

impl PieceWriter {
    fn send(&self, piece: Piece) -> io::Result<()> {
        if !is_current(&self.shared, &self.client) {
            return Err(io::Error::other(
                "the client's credential is no longer valid",
            ));
        }
        let deadline = self.end.min(Instant::now() + STALL_TIME_MAX);
        match self
            .runtime
            .block_on(async { timeout_at(deadline, self.pieces.send(piece)).await })
        {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(io::Error::new(
                io::ErrorKind::BrokenPipe,
                "the client disconnected",
            )),
            Err(_) => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the client stopped reading for 30 s or did not finish within 10 minutes",
            )),
        }
    }
}

impl Write for PieceWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.send(Piece::Data(Bytes::copy_from_slice(bytes)))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
