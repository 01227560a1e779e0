//! An answer of any length, handed on while it comes.

use std::io;
use std::time::Duration;

use reqwest::Method;
use reqwest::header::ACCEPT;
use tokio::time::timeout;

use super::{Attempt, Client, innermost, receive};

/// How long the server may send nothing.
const STALL_TIME_MAX: Duration = Duration::from_secs(60);

impl Client {
    /// `GET` of what is in a form that `accept` names, from the first server that answers. Gives the revision that it was answered at.
    pub(in crate::ctl) async fn download(
        &self,
        path: &str,
        accept: &str,
        mut take: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> anyhow::Result<String> {
        let server = self.choose().await?;
        let broken_off =
            |message: String| anyhow::anyhow!("{server}: the response was truncated: {message}");
        let sent = self
            .request(&Method::GET, &server, path, self.timeout)
            .header(ACCEPT, accept)
            .send();
        let sent = timeout(STALL_TIME_MAX, sent)
            .await
            .map_err(|_| broken_off("nothing came for a minute".to_owned()))?;
        let mut response = sent.map_err(|error| broken_off(innermost(&error)))?;
        if !response.status().is_success() {
            let (status, bytes) = receive(response)
                .await
                .map_err(|error| broken_off(innermost(&error)))?;
            return match Attempt::of(&server, status, bytes)? {
                Attempt::Refused(problem) => Err(super::CallError::Refused(problem).into()),
                Attempt::Answered(_) | Attempt::Unreachable(_) => {
                    Err(broken_off(status.to_string()))
                }
            };
        }
        let revision = response
            .headers()
            .get("raftgate-revision")
            .and_then(|revision| revision.to_str().ok());
        let revision = revision.unwrap_or("?").to_owned();
        loop {
            let came = timeout(STALL_TIME_MAX, response.chunk()).await;
            let came = came.map_err(|_| broken_off("nothing more came for a minute".to_owned()))?;
            match came.map_err(|error| broken_off(innermost(&error)))? {
                Some(piece) => take(&piece)?,
                None => return Ok(revision),
            }
        }
    }
}
