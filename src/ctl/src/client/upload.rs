//! Uploads a streamed body, which cannot be resent.
//!
//! The size and duration of an upload are not known in advance, so there is no overall timeout.
//! Instead, one timeout limits how long the server may stall while reading the body, and another
//! limits how long it may take to respond after receiving the whole body.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use raftgate_api::WriteResult;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Body, Method};
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::{Attempt, Call, CallError, Client, receive, root_cause, with_consent};

/// The server-side timeout for each step of an upload, sent as `Raftgate-Timeout`. This is the
/// largest allowed value, because reading a file can delay the next chunk.
const STEP_TIME_MAX: Duration = Duration::from_secs(30);

/// The maximum time that the server may stall while reading the body. Stalls can occur because the
/// server waits for a leader at each step.
const STALL_TIME_MAX: Duration = Duration::from_secs(60);

/// The maximum time to wait for a response after sending the body. The server applies the whole
/// configuration during this time.
pub(crate) const RESPONSE_TIME_MAX: Duration = Duration::from_secs(600);

/// The progress of an upload.
#[derive(Debug, Clone, Copy)]
enum Progress {
    /// The server is waiting for the client to produce the next chunk.
    Waiting,
    /// The next chunk has been ready to send since the given time.
    Sending(Instant),
    /// The whole body was sent at this time.
    Sent(Instant),
}

impl Progress {
    /// Returns the deadline for the current state and the message to report if the deadline passes.
    fn deadline(self) -> Option<(Instant, &'static str)> {
        match self {
            Progress::Waiting => None,
            Progress::Sending(since) => Some((
                since + STALL_TIME_MAX,
                "stopped reading the body for a minute",
            )),
            Progress::Sent(since) => Some((
                since + RESPONSE_TIME_MAX,
                "did not respond within ten minutes",
            )),
        }
    }
}

impl Client {
    /// Returns the first server that is ready, or else the first that responds. A stream cannot be
    /// resent, so it should not go to a node that is stopping or, if it `needs_leader`, is cut off.
    pub(crate) async fn choose(&self, needs_leader: bool) -> Result<String, CallError> {
        let mut first_serving = None;
        for server in self.servers.iter().filter(|_| self.servers.len() > 1) {
            if self.passes(server, "/readyz").await {
                if !needs_leader || self.passes(server, "/readyz/control").await {
                    return Ok(server.clone());
                }
                first_serving.get_or_insert(server);
            }
        }
        if let Some(server) = first_serving {
            return Ok(server.clone());
        }
        let (server, _) = self
            .first_response(&Call::new(&Method::GET, "/v1/cluster", None))
            .await?;
        Ok(server.to_owned())
    }

    async fn passes(&self, server: &str, check: &str) -> bool {
        let call = Call::new(&Method::GET, check, None);
        let attempt = self
            .explaining(server, check, self.attempt(server, &call))
            .await;
        matches!(attempt, Ok(Attempt::Succeeded(_)))
    }

    /// Streams a JSON body to one server with `PUT`. A `None` chunk aborts the upload, and the
    /// server applies nothing.
    pub(crate) async fn upload(
        &self,
        server: &str,
        path: &str,
        chunks: impl Stream<Item = Option<Bytes>> + Send + 'static,
    ) -> Result<WriteResult, CallError> {
        let (report, mut progress) = watch::channel(Progress::Waiting);
        let body = Body::wrap_stream(reported(chunks, report));
        let consenting = self.allows_guard_loss.then(|| with_consent(path));
        let path = consenting.as_deref().unwrap_or(path);
        let request = self.request(&Method::PUT, server, path, STEP_TIME_MAX.max(self.timeout));
        let request = request.header(CONTENT_TYPE, "application/json").body(body);
        let response = async { receive(request.send().await?).await };
        let received = tokio::select! {
            received = self.explaining(server, path, response) => received.map_err(|error| root_cause(&error)),
            message = stalled(progress.clone()) => Err(message.to_owned()),
        };
        let (status, bytes) = received.map_err(|message| CallError::Aborted {
            server: server.to_owned(),
            message,
            is_sent: matches!(*progress.borrow_and_update(), Progress::Sent(_)),
        })?;
        match Attempt::of(server, status, bytes)? {
            Attempt::Succeeded(response) => {
                self.note_revision(&response);
                Ok(serde_json::from_str(response.get())?)
            }
            Attempt::Refused(problem) => Err(CallError::Refused(problem)),
            Attempt::Unreachable { reason, .. } => Err(CallError::Unreachable(vec![reason])),
        }
    }
}

/// Converts `chunks` to a request body that publishes its progress to `report`.
fn reported(
    chunks: impl Stream<Item = Option<Bytes>> + Send + 'static,
    report: watch::Sender<Progress>,
) -> impl Stream<Item = Result<Bytes, Aborted>> + Send + 'static {
    stream::unfold(
        (Box::pin(chunks), report),
        |(mut chunks, report)| async move {
            if report.is_closed() {
                // The response arrived before the end of the body.
                return Some((Err(Aborted), (chunks, report)));
            }
            report.send_replace(Progress::Waiting);
            let chunk = chunks.next().await;
            let now = Instant::now();
            report.send_replace(if chunk.is_some() {
                Progress::Sending(now)
            } else {
                Progress::Sent(now)
            });
            Some((chunk?.ok_or(Aborted), (chunks, report)))
        },
    )
}

#[derive(Debug, Error)]
#[error("the upload was aborted")]
struct Aborted;

/// Waits until the upload has stalled for too long, and returns the error message.
async fn stalled(mut progress: watch::Receiver<Progress>) -> &'static str {
    loop {
        let deadline = progress.borrow_and_update().deadline();
        let too_long = async {
            match deadline {
                Some((at, message)) => {
                    sleep_until(at).await;
                    message
                }
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            message = too_long => return message,
            // An error means that the body was dropped. Its last deadline still applies.
            Ok(()) = progress.changed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of seconds until an upload in state `progress` times out, along with the
    /// error message. Returns `None` if the upload does not time out within a day.
    async fn time_until_stalled(progress: Progress) -> Option<(u64, &'static str)> {
        let (_report, seen) = watch::channel(progress);
        let begin = Instant::now();
        let message = tokio::time::timeout(Duration::from_secs(24 * 3600), stalled(seen))
            .await
            .ok()?;
        Some((begin.elapsed().as_secs(), message))
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_server_can_be_too_slow() {
        let now = Instant::now();
        assert_eq!(time_until_stalled(Progress::Waiting).await, None);
        let now = now.max(Instant::now());
        assert_eq!(
            time_until_stalled(Progress::Sending(now)).await,
            Some((60, "stopped reading the body for a minute"))
        );
        let now = now.max(Instant::now());
        assert_eq!(
            time_until_stalled(Progress::Sent(now)).await,
            Some((600, "did not respond within ten minutes"))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn each_accepted_chunk_restarts_the_timeout() {
        let (report, seen) = watch::channel(Progress::Sending(Instant::now()));
        let begin = Instant::now();
        let chunks = async move {
            for _ in 0..10 {
                tokio::time::sleep(Duration::from_secs(50)).await;
                report.send_replace(Progress::Sending(Instant::now()));
            }
        };
        let (message, ()) = tokio::join!(stalled(seen), chunks);
        assert_eq!(
            (begin.elapsed().as_secs(), message),
            (560, "stopped reading the body for a minute")
        );
    }
}
