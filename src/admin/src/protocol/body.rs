//! Reads complete request bodies while enforcing the per-body size limit, the total memory budget
//! and the call's deadline.

use std::sync::Arc;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http::request::Parts;
use http_body::Body as _;
use http_body_util::BodyExt as _;
use raftgate_model::limits::TRANSACTION_BYTES_MAX;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::document::{Format, read_json};
use super::headers::body_format;
use super::problem::Problem;

/// The maximum size of a body. A transaction's names and documents may use
/// [`TRANSACTION_BYTES_MAX`], and the same amount is allowed for whitespace and the surrounding
/// JSON.
pub(crate) const BODY_BYTES_MAX: usize = 2 * TRANSACTION_BYTES_MAX;

/// The estimated memory use per body byte during a call, including parsed values, operations, the
/// log entry and the copies of that entry sent to peers.
const MEMORY_PER_BODY_BYTE: usize = 8;

/// The total memory budget for all calls that have a body. Usage is estimated with
/// [`MEMORY_PER_BODY_BYTE`].
pub(crate) const BODIES_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The maximum number of bytes drained from a rejected body. The body is drained because a client
/// that is still writing when the connection closes would miss the error response.
const DISCARDED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A request body and its memory reservation.
#[derive(Debug)]
pub(crate) struct Received {
    /// The complete body.
    pub(crate) bytes: Bytes,
    /// The memory reservation, which must be kept until the call ends.
    pub(crate) share: Share,
}

/// A call's reservation from [`BODIES_BYTES_MAX`], released on drop.
#[derive(Debug, Default)]
pub(crate) struct Share {
    permit: Option<OwnedSemaphorePermit>,
}

impl Share {
    /// Reserves memory for another `bytes` bytes of body data. Fails instead of waiting, because
    /// two partially read bodies could block each other until their deadlines.
    fn grow(&mut self, budget: &Arc<Semaphore>, bytes: usize) -> Result<(), Problem> {
        let count = u32::try_from(bytes * MEMORY_PER_BODY_BYTE).unwrap_or(u32::MAX);
        let more = Arc::clone(budget)
            .try_acquire_many_owned(count)
            .map_err(|_| no_room())?;
        match &mut self.permit {
            Some(permit) => permit.merge(more),
            None => self.permit = Some(more),
        }
        Ok(())
    }
}

fn no_room() -> Problem {
    Problem::unavailable("this node has no memory left for request bodies; retry later")
}

impl Received {
    /// Reads the body of a request, which must be JSON.
    pub(crate) async fn read(
        parts: &Parts,
        body: Body,
        budget: &Arc<Semaphore>,
        deadline: Instant,
    ) -> Result<Received, Problem> {
        body_format(&parts.headers, &[Format::Json])?;
        Received::read_any(body, budget, deadline).await
    }

    /// Reads a body of any format.
    pub(crate) async fn read_any(
        body: Body,
        budget: &Arc<Semaphore>,
        deadline: Instant,
    ) -> Result<Received, Problem> {
        timeout_at(deadline, collect(body, budget))
            .await
            .map_err(|_| Problem::slow_request("the body did not arrive within Raftgate-Timeout"))?
    }

    /// Parses the body as one JSON value.
    pub(crate) async fn json(self) -> Result<(serde_json::Value, Share), Problem> {
        let value = offload(self.bytes.len(), move || read_json(&self.bytes)).await?;
        Ok((value, self.share))
    }
}

async fn collect(mut body: Body, budget: &Arc<Semaphore>) -> Result<Received, Problem> {
    // If the declared length exceeds the remaining budget, reject the body without buffering it.
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    if announced <= BODY_BYTES_MAX && announced * MEMORY_PER_BODY_BYTE > budget.available_permits()
    {
        discard(body).await;
        return Err(no_room());
    }
    let mut bytes = BytesMut::new();
    let mut share = Share::default();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            Problem::malformed(format!("the request body was interrupted: {error}"))
        })?;
        let Ok(data) = frame.into_data() else {
            continue;
        };
        let fits = match bytes.len() + data.len() > BODY_BYTES_MAX {
            true => Err(Problem::too_large(format!(
                "the request body exceeds the limit of {BODY_BYTES_MAX} bytes"
            ))),
            false => share.grow(budget, data.len()),
        };
        if let Err(problem) = fits {
            drop((bytes, share));
            discard(body).await;
            return Err(problem);
        }
        bytes.extend_from_slice(&data);
    }
    Ok(Received {
        bytes: bytes.freeze(),
        share,
    })
}

/// Reads and discards the rest of a body, up to a limit.
pub(crate) async fn discard(mut body: Body) {
    let mut left = DISCARDED_BYTES_MAX;
    while let Some(Ok(frame)) = body.frame().await {
        let Some(rest) = left.checked_sub(frame.data_ref().map_or(0, Bytes::len)) else {
            return;
        };
        left = rest;
    }
}

/// The input size at or above which work is moved off the async workers, which all calls share.
const OFFLOAD_BYTES_MIN: usize = 64 * 1024;

/// The maximum number of concurrent offloaded tasks. A higher limit would use more memory and take
/// CPU time away from Raft and the proxy.
pub(crate) const OFFLOADED_MAX: usize = 2;

/// Returns the semaphore that has one permit per offloaded task.
#[cfg(not(test))]
fn offload_permits() -> &'static Semaphore {
    static PERMITS: Semaphore = Semaphore::const_new(OFFLOADED_MAX);
    &PERMITS
}

/// Returns the permits of this test's thread. A paused clock would jump while a call waits for another test.
#[cfg(test)]
fn offload_permits() -> &'static Semaphore {
    thread_local! {
        static PERMITS: &'static Semaphore = Box::leak(Box::new(Semaphore::new(OFFLOADED_MAX)));
    }
    PERMITS.with(|permits| *permits)
}

/// Runs `work` inline if the input size (`bytes`) is small. Otherwise, queues the work for a
/// blocking thread.
pub(crate) async fn offload<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> Result<T, Problem> + Send + 'static,
) -> Result<T, Problem> {
    if bytes < OFFLOAD_BYTES_MIN {
        return work();
    }
    let (sender, result) = tokio::sync::oneshot::channel();
    run_blocking(Box::new(move || drop(sender.send(work())))).await?;
    result
        .await
        .map_err(|error| Problem::internal(error.to_string()))?
}

/// Runs `work` on a blocking thread. It is not generic, so all callers share tokio's code.
async fn run_blocking(work: Box<dyn FnOnce() + Send>) -> Result<(), Problem> {
    let permit = offload_permits()
        .acquire()
        .await
        .map_err(|error| Problem::internal(error.to_string()))?;
    let worked = tokio::task::spawn_blocking(move || {
        // Keep the permit until the work ends, even if the call is cancelled.
        let _permit = permit;
        work();
    });
    worked.await.map_err(|error| {
        Problem::internal(format!("the task processing the request failed: {error}"))
    })
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::time::Duration;

    use futures_util::stream;

    use super::*;

    async fn read(body: Body, budget: usize) -> Result<Received, Problem> {
        let (parts, ()) = http::Request::new(()).into_parts();
        let deadline = Instant::now() + Duration::from_millis(200);
        Received::read(&parts, body, &Arc::new(Semaphore::new(budget)), deadline).await
    }

    #[tokio::test]
    async fn bodies_are_bounded_in_size_number_and_time() {
        let ok = read(Body::from("{}"), 100).await.expect("a body");
        assert_eq!(
            ok.json().await.map(|(value, _)| value).ok(),
            Some(serde_json::json!({}))
        );
        let large = read(Body::from(vec![b' '; BODY_BYTES_MAX + 1]), BODIES_BYTES_MAX)
            .await
            .expect_err("too large");
        assert!(format!("{large:?}").contains("413"), "{large:?}");
        let crowded = read(Body::from(vec![b' '; 13]), 100)
            .await
            .expect_err("no room");
        assert!(format!("{crowded:?}").contains("503"), "{crowded:?}");
        let pieces = stream::iter(
            ["        ", "        "].map(|piece| Ok::<_, Infallible>(Bytes::from(piece))),
        );
        let unannounced = read(Body::from_stream(pieces), 100)
            .await
            .expect_err("no room");
        assert!(
            format!("{unannounced:?}").contains("503"),
            "{unannounced:?}"
        );
        let endless = stream::once(async { Ok::<_, Infallible>(Bytes::from("{")) });
        let stuck = Body::from_stream(futures_util::StreamExt::chain(endless, stream::pending()));
        let slow = read(stuck, 100).await.expect_err("never ends");
        assert!(format!("{slow:?}").contains("408"), "{slow:?}");
    }

    #[tokio::test]
    async fn memory_stays_reserved_until_the_call_ends() {
        let (parts, ()) = http::Request::new(()).into_parts();
        let budget = Arc::new(Semaphore::new(100));
        let read = || {
            Received::read(
                &parts,
                Body::from("[1,2,3]"),
                &budget,
                Instant::now() + Duration::from_secs(10),
            )
        };
        let (_, share) = read().await.expect("room").json().await.expect("JSON");
        read().await.expect_err("the first call goes on");
        drop(share);
        read().await.expect("room again");
    }

    #[tokio::test]
    async fn at_most_two_offloaded_tasks_run_at_a_time() {
        let begin = Arc::new(std::sync::Barrier::new(2));
        let present = Arc::new(std::sync::atomic::AtomicUsize::new(0));
        let mut calls = tokio::task::JoinSet::new();
        for _ in 0..8 {
            let begin = Arc::clone(&begin);
            let present = Arc::clone(&present);
            calls.spawn(offload(usize::MAX, move || {
                let others = present.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
                // Tasks run in pairs: neither can finish before the other has started.
                begin.wait();
                present.fetch_sub(1, std::sync::atomic::Ordering::SeqCst);
                Ok(others)
            }));
        }
        while let Some(others) = calls.join_next().await {
            assert!(others.expect("it ran").expect("it ended") < OFFLOADED_MAX);
        }
    }
}
