//! The `watch` command, which prints new revisions and reconnects if a node stops.

use std::io;
use std::time::Duration;

use raftgate_api::{RevisionSummary, WatchGone};
use raftgate_model::Kind;
use raftgate_model::Revision;
use serde::Deserialize as _;
use serde_json::Value;
use tokio::time::sleep;

use crate::arguments::Output;
use crate::changes::history::row;
use crate::client::{Client, OtherCluster};
use crate::output::print::{columns, is_broken_pipe, note, write, write_event};

/// The delay before reconnecting to the same or another node.
const PAUSE: Duration = Duration::from_millis(200);

/// The number of failed attempts to resume after which `watch` ends. One attempt is not enough,
/// because a node that is stopping may still be chosen, and then close the connection.
const RETRIES_MAX: u32 = 10;

/// Runs `watch` until it is interrupted or fails.
pub(crate) async fn run(
    client: &Client,
    from: Option<u64>,
    kind: Option<Kind>,
    output: Output,
) -> anyhow::Result<()> {
    let mut watch = Watch {
        last_revision: from,
        widths: vec![0; 5],
        output,
    };
    // A failure of the first request ends the command.
    let mut retries = 0;
    loop {
        let kind = kind.map(|kind| format!("kind={kind}"));
        let from = watch
            .last_revision
            .map(|revision| format!("fromRevision={revision}"));
        let query: Vec<String> = from.into_iter().chain(kind).collect();
        let before = watch.last_revision;
        let path = format!("/v1/watch?{}", query.join("&"));
        match client.download_lines(&path, |line| watch.print(line)).await {
            // A node ends the stream when it stops. The next stream resends any partial line.
            Ok(revision) => {
                watch.last_revision = watch.last_revision.or_else(|| revision.parse().ok());
                retries = RETRIES_MAX;
            }
            Err(error) if is_broken_pipe(&error) => return Ok(()),
            Err(error) if error.is::<OtherCluster>() => return Err(error),
            Err(error) if watch.last_revision != before => {
                let last = watch.last_revision.unwrap_or_default();
                note(format!("{error:#}: resuming after revision {last}"));
                retries = RETRIES_MAX;
            }
            Err(error) if retries == 0 => return Err(error),
            Err(_) => retries -= 1,
        }
        sleep(PAUSE).await;
    }
}

struct Watch {
    /// The last revision that was printed.
    last_revision: Option<u64>,
    widths: Vec<usize>,
    output: Output,
}

impl Watch {
    fn print(&mut self, line: &[u8]) -> io::Result<()> {
        let event: Value = serde_json::from_slice(line)?;
        if let Ok(gone) = WatchGone::deserialize(&event) {
            return Err(io::Error::other(gone.detail));
        }
        // The summary skips the specs, which only JSON and YAML output show.
        let revision = RevisionSummary::deserialize(&event)
            .ok()
            .filter(|summary| summary.revision != Revision::ZERO)
            .ok_or_else(|| io::Error::other("the node sent an unexpected response"))?;
        match self.output {
            Output::Table => write(&columns(&mut self.widths, None, &[row(&revision)]))?,
            output => write_event(&event, line, output)?,
        }
        self.last_revision = Some(revision.revision.0);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use http::StatusCode;
    use serde_json::json;

    use super::*;
    use crate::configure::apply::tests::{client, serve_all};

    #[tokio::test]
    async fn only_a_stream_that_has_worked_is_retried() {
        for (streams, expected) in [(0, 1), (1, RETRIES_MAX + 2)] {
            let requests = Arc::new(AtomicU32::new(0));
            let counter = Arc::clone(&requests);
            let address = serve_all(move |target, _| {
                let is_served = !target.contains("/v1/watch")
                    || counter.fetch_add(1, Ordering::SeqCst) < streams;
                async move { is_served.then(|| (StatusCode::OK, json!({}))) }
            })
            .await;
            let result = run(&client(&[&address]), Some(0), None, Output::Json).await;
            assert!(result.is_err());
            assert_eq!(requests.load(Ordering::SeqCst), expected);
        }
    }
}
