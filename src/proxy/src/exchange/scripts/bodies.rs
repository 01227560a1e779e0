//! Reads the bodies that scripts need, within a budget for each policy.

use std::cell::Cell;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Body;
use raftgate_base::memory::SCRIPT_BODIES;

use crate::connection::Downstream;
use crate::exchange::forward::within;

/// The bytes that one worker keeps for the scripts of one team or policy.
const BYTES_MAX: usize = 128 * 1024 * 1024;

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
        SCRIPT_BODIES.count(self.own, 0);
    }
}

impl Share {
    pub(in crate::exchange) fn of(total: Rc<Cell<usize>>) -> Share {
        Share { total, own: 0 }
    }

    pub(super) fn grow(&mut self, bytes: usize) -> Result<(), ReadError> {
        self.own += bytes;
        self.total.set(self.total.get() + bytes);
        SCRIPT_BODIES.count(0, bytes);
        if self.total.get() > BYTES_MAX || SCRIPT_BODIES.is_exceeded(self.total.get()) {
            return Err(ReadError::OverBudget);
        }
        Ok(())
    }

    /// Reads `body` to its end, and drops its trailers.
    pub(in crate::exchange) async fn read(
        &mut self,
        connection: &Downstream,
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
