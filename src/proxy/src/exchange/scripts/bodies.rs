//! Reads the bodies that scripts need, within a budget for each policy.

use std::cell::Cell;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Body;

use crate::connection::ClientConnection;
use crate::exchange::forward::within;

/// The divisor of the memory limit that gives the bytes that one worker keeps for the scripts of one
/// team or policy.
const MEMORY_DIVISOR: u64 = 8;

/// The reason why a body is not available.
pub(in crate::exchange) enum ReadError {
    TooLarge,
    OverBudget,
    Broken,
    Late,
}

/// A part of an owner's budget, which is returned on drop.
#[derive(Debug)]
pub(in crate::exchange) struct Share {
    total: Rc<Cell<usize>>,
    own: usize,
}

impl Drop for Share {
    fn drop(&mut self) {
        self.total.set(self.total.get() - self.own);
    }
}

impl Share {
    pub(in crate::exchange) fn of(total: Rc<Cell<usize>>) -> Share {
        Share { total, own: 0 }
    }

    pub(super) fn grow(&mut self, bytes: usize) -> Result<(), ReadError> {
        self.own += bytes;
        self.total.set(self.total.get() + bytes);
        match self.total.get() > raftgate_base::memory::share(MEMORY_DIVISOR) {
            true => Err(ReadError::OverBudget),
            false => Ok(()),
        }
    }

    /// Reads `body` to its end, and drops its trailers.
    pub(in crate::exchange) async fn read(
        &mut self,
        connection: &ClientConnection,
        mut body: Pin<&mut impl Body<Data = Bytes>>,
        bytes_max: usize,
        deadline: Option<Instant>,
    ) -> Result<Bytes, ReadError> {
        if body.size_hint().lower() > bytes_max as u64 {
            return Err(ReadError::TooLarge);
        }
        let whole = pin!(async {
            let mut bytes = BytesMut::new();
            while let Some(frame) = body.frame().await {
                let data = frame
                    .map_err(|_| ReadError::Broken)?
                    .into_data()
                    .unwrap_or_default();
                if bytes.len() + data.len() > bytes_max {
                    return Err(ReadError::TooLarge);
                }
                self.grow(data.len())?;
                connection.note_progress();
                bytes.extend_from_slice(&data);
            }
            Ok(bytes.freeze())
        });
        within(connection, deadline, whole)
            .await
            .unwrap_or(Err(ReadError::Late))
    }
}
