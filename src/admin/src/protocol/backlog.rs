//! Limits the memory of responses that clients have not read yet.
//!
//! hyper receives a response in small copies, and the rest waits here. If the budget is used up,
//! the responses that have waited longest are aborted. If none has waited long, new reads get 503.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use parking_lot::{Mutex, MutexGuard};
use raftgate_base::memory;
use tokio::time::Instant;

use super::problem::Problem;

/// The size of the backlog from which even recent responses are aborted. From three quarters of it, large reads are
/// refused. Teams get three quarters of that.
static BYTES_MAX: LazyLock<usize> = LazyLock::new(|| memory::at_most(64 << 20, 16) as usize);
/// The size up to which a response is never refused, so that `status` keeps working.
const SMALL_BYTES: u64 = 256 * 1024;
const COPY_BYTES: usize = 16 * 1024;
/// The time for which a client may read before its response must make room for another one.
const READ_TIME: Duration = Duration::from_secs(5);
const ABORTED: &str = "an admin client has read too slowly, so its response was aborted";

/// The unsent data of all responses. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Backlog(Arc<Mutex<Frames>>);

#[derive(Debug, Default)]
struct Frames {
    /// The frames with their times of arrival, oldest first.
    waiting: BTreeMap<u64, (Bytes, Instant)>,
    byte_count: usize,
    last_number: u64,
}

impl Frames {
    /// Drops frames of at least `age` until less than `limit` remains. Returns false if that fails.
    fn shrink(&mut self, limit: usize, age: Duration) -> bool {
        while self.byte_count >= limit {
            match self.waiting.first_key_value() {
                Some((&number, (_, since))) if since.elapsed() >= age => {
                    tracing::warn!("{ABORTED}");
                    self.remove(number);
                }
                _ => return false,
            }
        }
        true
    }

    fn insert(&mut self, data: Bytes) -> u64 {
        self.shrink(*BYTES_MAX, Duration::ZERO);
        self.byte_count += data.len();
        self.last_number += 1;
        self.waiting
            .insert(self.last_number, (data, Instant::now()));
        self.last_number
    }

    fn remove(&mut self, number: u64) {
        self.byte_count -= self
            .waiting
            .remove(&number)
            .map_or(0, |(data, _)| data.len());
    }
}

impl Backlog {
    fn frames(&self) -> MutexGuard<'_, Frames> {
        self.0.lock()
    }

    /// Subjects a response to the budget. It never refuses a write, which has already happened, or a
    /// stream, which needs little memory at a time.
    pub(crate) fn admit(&self, response: Response, is_write: bool, is_of_team: bool) -> Response {
        let size = response.body().size_hint().exact();
        if size.is_some_and(|size| size <= COPY_BYTES as u64) {
            return response;
        }
        let budget = *BYTES_MAX / 4 * 3;
        let limit = if is_of_team { budget / 4 * 3 } else { budget };
        if size > Some(SMALL_BYTES) && !is_write && !self.frames().shrink(limit, READ_TIME) {
            let detail = "this node has no memory left for large responses, because other clients \
                          have not read theirs; retry in 5 seconds";
            return Problem::unavailable(detail).into_response();
        }
        response.map(|body| {
            Body::new(BudgetedBody {
                body,
                backlog: self.clone(),
                number: 0,
                bytes_left: 0,
            })
        })
    }
}

/// A response body whose current frame is in the backlog.
struct BudgetedBody {
    body: Body,
    backlog: Backlog,
    number: u64,
    bytes_left: usize,
}

impl http_body::Body for BudgetedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        if this.bytes_left == 0 {
            let frame = ready!(Pin::new(&mut this.body).poll_frame(context)?);
            let data = frame.as_ref().and_then(Frame::data_ref);
            let Some(data) = data.filter(|data| data.len() > COPY_BYTES) else {
                return Poll::Ready(frame.map(Ok));
            };
            this.bytes_left = data.len();
            this.number = this.backlog.frames().insert(data.clone());
        }
        let mut frames = this.backlog.frames();
        let Some((data, _)) = frames.waiting.get(&this.number) else {
            return Poll::Ready(Some(Err(axum::Error::new(ABORTED))));
        };
        let rest = &data[data.len() - this.bytes_left..];
        let copy = Bytes::copy_from_slice(&rest[..rest.len().min(COPY_BYTES)]);
        this.bytes_left -= copy.len();
        if this.bytes_left == 0 {
            frames.remove(this.number);
        }
        Poll::Ready(Some(Ok(Frame::data(copy))))
    }

    fn is_end_stream(&self) -> bool {
        self.bytes_left == 0 && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let later = self.body.size_hint().exact();
        later.map_or_else(SizeHint::default, |later| {
            SizeHint::with_exact(later + self.bytes_left as u64)
        })
    }
}

impl Drop for BudgetedBody {
    fn drop(&mut self) {
        self.backlog.frames().remove(self.number);
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    const PAGE_BYTES: usize = 4 * 1024 * 1024;

    /// Returns the responses that 200 clients have begun to read.
    async fn stall(backlog: &Backlog, is_write: bool, is_of_team: bool) -> Vec<Response> {
        let page = Bytes::from(vec![7; PAGE_BYTES]);
        let mut accepted = Vec::new();
        for _ in 0..200 {
            let mut response = backlog.admit(page.clone().into_response(), is_write, is_of_team);
            response.frame().await.unwrap().unwrap();
            accepted.extend(response.status().is_success().then_some(response));
            assert!(backlog.frames().byte_count <= *BYTES_MAX);
        }
        accepted
    }

    #[tokio::test(start_paused = true)]
    async fn slow_readers_get_a_bounded_share_for_a_bounded_time() {
        let backlog = Backlog::default();
        let mut of_teams = stall(&backlog, false, true).await;
        let mut of_admins = stall(&backlog, false, false).await;
        assert_eq!([of_teams.len(), of_admins.len()], [9, 3]);
        let status = backlog.admit(vec![0; 100_000].into_response(), false, false);
        assert_eq!(status.status(), 200);

        tokio::time::advance(READ_TIME).await;
        let text = "0123456".repeat(100_000);
        let later = backlog.admit(text.clone().into_response(), false, false);
        assert_eq!(later.collect().await.unwrap().to_bytes(), text);
        assert!(of_teams.remove(0).collect().await.is_err());
        assert!(of_admins.remove(0).collect().await.is_ok());

        assert_eq!(stall(&backlog, true, false).await.len(), 200);
        assert_eq!(backlog.frames().byte_count, 0);
    }
}
