//! Reads the bodies that scripts need, within a budget for each policy.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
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
    total: Arc<AtomicUsize>,
    own: usize,
}

impl Drop for Share {
    fn drop(&mut self) {
        self.total.fetch_sub(self.own, Ordering::Relaxed);
        SCRIPT_BODIES.count(self.own, 0);
    }
}

/// A body that counts until its last slice is dropped.
struct Counted {
    body: Bytes,
    _share: Share,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl Share {
    pub(in crate::exchange) fn of(total: Arc<AtomicUsize>) -> Share {
        Share { total, own: 0 }
    }

    pub(super) fn grow(&mut self, bytes: usize) -> Result<(), ReadError> {
        self.own += bytes;
        let total = self.total.fetch_add(bytes, Ordering::Relaxed) + bytes;
        SCRIPT_BODIES.count(0, bytes);
        if total > BYTES_MAX || SCRIPT_BODIES.is_exceeded(total) {
            return Err(ReadError::OverBudget);
        }
        Ok(())
    }

    /// Returns `body`, which keeps this share for as long as it is in memory.
    pub(super) fn attach(self, body: Bytes) -> Bytes {
        Bytes::from_owner(Counted { body, _share: self })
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
