//! Streams a response of any length to the caller.

use std::io;
use std::time::Duration;

use reqwest::Method;
use reqwest::header::ACCEPT;
use tokio::time::timeout;

use super::{Attempt, Client, receive, root_cause};

/// The maximum time to wait for more data from the server.
const STALL_TIME_MAX: Duration = Duration::from_secs(60);

/// The failure of a download because the server belongs to another cluster than an earlier one.
#[derive(Debug, thiserror::Error)]
#[error(
    "{server} now belongs to another cluster, as after `restore` or `recover`, whose revisions do \
     not continue the earlier ones: run the command again"
)]
pub(crate) struct OtherCluster {
    server: String,
}

impl Client {
    /// Like [`download`](Client::download), but passes each non-empty line of JSON to `on_line`.
    pub(crate) async fn download_lines(
        &self,
        path: &str,
        mut on_line: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> anyhow::Result<String> {
        let mut line = Vec::new();
        let split = |chunk: &[u8]| {
            for part in chunk.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(part);
                if line.ends_with(b"\n") {
                    let complete = std::mem::take(&mut line);
                    match complete.trim_ascii() {
                        [] => {}
                        text => on_line(text)?,
                    }
                }
            }
            Ok(())
        };
        self.download(path, "application/x-ndjson", split).await
    }

    /// Sends a `GET` for the media type `accept` to the first server that responds, and passes each
    /// chunk to `on_chunk`. Returns the revision of the response.
    pub(crate) async fn download(
        &self,
        path: &str,
        accept: &str,
        mut on_chunk: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> anyhow::Result<String> {
        let server = self.choose(!path.contains("consistency=local")).await?;
        let truncated =
            |message: String| anyhow::anyhow!("{server}: the response was truncated: {message}");
        let sent = self
            .request(&Method::GET, &server, path, self.timeout)
            .header(ACCEPT, accept)
            .send();
        let sent = timeout(STALL_TIME_MAX, self.explaining(&server, path, sent))
            .await
            .map_err(|_| truncated("no data was received for a minute".to_owned()))?;
        let mut response = sent.map_err(|error| truncated(root_cause(&error)))?;
        if let Some(cluster) = response.headers().get("raftgate-cluster")
            && self.downloaded_from.get_or_init(|| cluster.clone()) != cluster
        {
            let server = server.to_string();
            return Err(OtherCluster { server }.into());
        }
        if !response.status().is_success() {
            let (status, bytes) = receive(response)
                .await
                .map_err(|error| truncated(root_cause(&error)))?;
            return match Attempt::of(&server, status, bytes)? {
                Attempt::Refused(problem) => Err(super::CallError::Refused(problem).into()),
                Attempt::Succeeded(_) | Attempt::Unreachable { .. } => {
                    Err(truncated(status.to_string()))
                }
            };
        }
        let revision = response
            .headers()
            .get("raftgate-revision")
            .and_then(|revision| revision.to_str().ok());
        let revision = revision.unwrap_or("?").to_owned();
        loop {
            let received = timeout(STALL_TIME_MAX, response.chunk()).await;
            let received = received
                .map_err(|_| truncated("no more data was received for a minute".to_owned()))?;
            match received.map_err(|error| truncated(root_cause(&error)))? {
                Some(chunk) => on_chunk(&chunk)?,
                None => return Ok(revision),
            }
        }
    }
}
