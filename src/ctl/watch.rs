//! `watch`: revisions as they are made, from one node after the other.

use std::io;
use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;

use super::arguments::{Kind, Output};
use super::client::Client;
use super::history::row;
use super::print::{columns, note, write};

/// Before another node is asked, or the same again.
const PAUSE: Duration = Duration::from_millis(200);

/// `watch`
pub(super) async fn run(
    client: &Client,
    from: Option<u64>,
    kind: Option<Kind>,
    output: Output,
) -> anyhow::Result<()> {
    let mut watch = Watch {
        seen: from,
        line: Vec::new(),
        widths: vec![0; 4],
        output,
    };
    loop {
        let kind = kind.map(|kind| format!("kind={}", kind.name));
        let from = watch
            .seen
            .map(|revision| format!("fromRevision={revision}"));
        let query: Vec<String> = from.into_iter().chain(kind).collect();
        let before = watch.seen;
        let path = format!("/v1/watch?{}", query.join("&"));
        match client
            .download(&path, "application/x-ndjson", |piece| watch.take(piece))
            .await
        {
            // A node that stops ends it, and another one goes on. What came of a line comes again.
            Ok(revision) => watch.seen = watch.seen.or_else(|| revision.parse().ok()),
            Err(error) if is_enough(&error) => return Ok(()),
            Err(error) if watch.seen == before => return Err(error),
            Err(error) => note(format!(
                "{error:#}: going on after revision {}",
                watch.seen.unwrap_or_default()
            )),
        }
        watch.line.clear();
        sleep(PAUSE).await;
    }
}

/// Whether nobody reads what is printed, as under `| head`.
fn is_enough(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<io::Error>()
        .is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

struct Watch {
    /// The last revision that was printed.
    seen: Option<u64>,
    /// What came of a line.
    line: Vec<u8>,
    widths: Vec<usize>,
    output: Output,
}

impl Watch {
    fn take(&mut self, piece: &[u8]) -> io::Result<()> {
        for part in piece.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part);
            if self.line.ends_with(b"\n") {
                let line = std::mem::take(&mut self.line);
                self.print(line.trim_ascii())?;
            }
        }
        Ok(())
    }

    fn print(&mut self, line: &[u8]) -> io::Result<()> {
        if line.is_empty() {
            return Ok(());
        }
        let revision: Value = serde_json::from_slice(line)?;
        let Some(number) = revision.get("revision").and_then(Value::as_u64) else {
            return Err(io::Error::other(
                revision["detail"]
                    .as_str()
                    .unwrap_or("the node said something else")
                    .to_owned(),
            ));
        };
        let lines = match self.output {
            Output::Table => columns(&mut self.widths, None, &[row(&revision)]),
            Output::Json => vec![String::from_utf8_lossy(line).into_owned()],
            Output::Yaml => vec![format!(
                "---\n{}",
                serde_norway::to_string(&revision)
                    .map_err(io::Error::other)?
                    .trim_end()
            )],
        };
        write(&lines)?;
        self.seen = Some(number);
        Ok(())
    }
}
