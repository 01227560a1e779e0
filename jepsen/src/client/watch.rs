//! Watch streams (`GET /v1/watch`).
//!
//! Each stream is one operation. It is recorded as `ok` if the node accepted it, regardless of how
//! it ended, because revisions that arrived before a connection broke must still be checked.

use std::time::Duration;

use reqwest::{Response, StatusCode};
use serde_json::{Value as Json, json};
use tokio::time::{Instant, timeout, timeout_at};

use super::{CLIENT_TIMEOUT, Client, Failure};
use crate::history::{Delivery, Op, WatchEnd, Watched};
use crate::routes;

/// The maximum duration of a stream. It overrides the client's timeout, which would cut every
/// stream short.
const STREAM_TIMEOUT: Duration = Duration::from_secs(60);

/// The wire format of a stream, which also determines how the stream is resumed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// Server-sent events, resumed with `Last-Event-ID`.
    Events,
    /// JSON lines, resumed with `fromRevision`.
    Lines,
}

/// The parameters of one stream.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WatchRequest {
    pub(crate) node: u32,
    pub(crate) format: Format,
    /// The last revision that the client has received.
    pub(crate) after: u64,
    /// A revision that the stream must deliver. The client closes the stream when this revision
    /// arrives.
    pub(crate) until: Option<u64>,
    /// The time after which the client closes the stream.
    pub(crate) duration: Duration,
}

impl Client {
    /// Opens a stream, runs `on_open`, and then reads the stream until it ends.
    pub(crate) async fn watch(
        &mut self,
        request: WatchRequest,
        on_open: impl Future<Output = ()>,
    ) -> Option<Watched> {
        let op = |seen| Op::Watch {
            after: request.after,
            until: request.until,
            seen,
        };
        self.invoke(request.node, op(None));
        let watched = match self.open(request).await {
            Ok(response) if response.status() == StatusCode::OK => {
                on_open.await;
                Ok(read(response, request).await)
            }
            Ok(response) if response.status() == StatusCode::GONE => Ok(Watched {
                deliveries: Vec::new(),
                end: WatchEnd::Gone,
            }),
            Ok(response) => Err(Failure::unknown(format!("status {}", response.status()))),
            Err(failure) => Err(failure),
        };
        self.end_read(request.node, watched, op)
    }

    async fn open(&self, request: WatchRequest) -> Result<Response, Failure> {
        let url = format!("http://{}/v1/watch", self.cluster.node(request.node).admin);
        let builder = match request.format {
            Format::Events => self
                .http
                .get(url)
                .header("accept", "text/event-stream")
                .header("last-event-id", request.after),
            Format::Lines => self
                .http
                .get(format!("{url}?fromRevision={}", request.after))
                .header("accept", "application/x-ndjson"),
        };
        let response = timeout(CLIENT_TIMEOUT, builder.timeout(STREAM_TIMEOUT).send()).await;
        response
            .map_err(|_| Failure::unknown("timed out waiting for the response headers"))?
            .map_err(|error| Failure::of(&error))
    }
}

async fn read(mut response: Response, request: WatchRequest) -> Watched {
    let deadline = Instant::now() + request.duration;
    let mut decoder = Decoder::new(request.format);
    while let Ok(Ok(Some(chunk))) = timeout_at(deadline, response.chunk()).await {
        decoder.push(&chunk);
        let last = decoder
            .watched
            .deliveries
            .last()
            .map(|delivery| delivery.revision);
        let is_complete = request.until.is_some() && last >= request.until;
        if is_complete || decoder.watched.end != WatchEnd::Closed {
            break;
        }
    }
    decoder.watched
}

/// An incremental decoder. If the stream ends in the middle of a message, that message is
/// discarded.
struct Decoder {
    format: Format,
    pending: Vec<u8>,
    watched: Watched,
}

impl Decoder {
    fn new(format: Format) -> Decoder {
        Decoder {
            format,
            pending: Vec::new(),
            watched: Watched {
                deliveries: Vec::new(),
                end: WatchEnd::Closed,
            },
        }
    }

    fn push(&mut self, chunk: &[u8]) {
        let separator: &[u8] = match self.format {
            Format::Events => b"\n\n",
            Format::Lines => b"\n",
        };
        // A message can be several megabytes long, so skip the bytes that have already been
        // searched.
        let mut searched = self.pending.len().saturating_sub(separator.len());
        self.pending.extend_from_slice(chunk);
        while self.watched.end == WatchEnd::Closed
            && let Some(offset) = self.pending[searched..]
                .windows(separator.len())
                .position(|bytes| bytes == separator)
        {
            let message: Vec<u8> = self
                .pending
                .drain(..searched + offset + separator.len())
                .collect();
            searched = 0;
            if self.decode(&message).is_none() {
                self.watched.end = WatchEnd::Malformed;
            }
        }
    }

    /// Decodes one message. Returns `None` if it is malformed.
    fn decode(&mut self, message: &[u8]) -> Option<()> {
        let message = str::from_utf8(message).ok()?.trim();
        if matches!(message, "" | ":") {
            return Some(());
        }
        let field = |name: &str| message.lines().find_map(|line| line.strip_prefix(name));
        let data = if self.format == Format::Events {
            field("data: ")?
        } else {
            message
        };
        let data: Json = serde_json::from_str(data).ok()?;
        if data["gone"] == true {
            self.watched.end = WatchEnd::Gone;
            return Some(());
        }
        let revision = data["revision"].as_u64()?;
        // Browsers resume from the event ID, so the ID must equal the revision.
        if self.format == Format::Events && field("id: ")? != revision.to_string() {
            return None;
        }
        let changes = data["changes"].as_array().into_iter().flatten();
        let routes = changes.map(
            |change| json!({"name": change["name"], "revision": revision, "spec": change["after"]}),
        );
        let writes = routes
            .filter_map(|route| routes::read(&route))
            .map(|item| (item.key, item.value))
            .collect();
        self.watched.deliveries.push(Delivery {
            revision,
            digest: data["digest"].as_str()?.to_owned(),
            writes,
        });
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_decoded_at_any_chunk_size() {
        let change =
            json!({"kind": "Route", "name": routes::name(3), "after": routes::spec(3, 30)});
        let data = json!({"revision": 7, "digest": "d", "changes": [change]});
        let event = format!("id: 7\nevent: revision\ndata: {data}\n\n");
        for (format, text, end) in [
            (
                Format::Lines,
                format!("\n{data}\n{{\"revision\":8"),
                WatchEnd::Closed,
            ),
            (
                Format::Lines,
                format!("{data}\n{{\"gone\":true}}\n"),
                WatchEnd::Gone,
            ),
            (
                Format::Lines,
                format!("{data}\nnot JSON\n{data}\n"),
                WatchEnd::Malformed,
            ),
            (
                Format::Events,
                format!(":\n\n{event}{}\n", event.trim()),
                WatchEnd::Closed,
            ),
            (
                Format::Events,
                format!("{event}event: gone\ndata: {{\"gone\":true}}\n\n"),
                WatchEnd::Gone,
            ),
            (
                Format::Events,
                format!("{event}id: 6\ndata: {data}\n\n"),
                WatchEnd::Malformed,
            ),
        ] {
            for size in [1, 2, 7, text.len()] {
                let mut decoder = Decoder::new(format);
                text.as_bytes()
                    .chunks(size)
                    .for_each(|chunk| decoder.push(chunk));
                let deliveries = vec![Delivery {
                    revision: 7,
                    digest: "d".to_owned(),
                    writes: vec![(3, 30)],
                }];
                assert_eq!(
                    decoder.watched,
                    Watched { deliveries, end },
                    "{text:?} in chunks of {size}"
                );
            }
        }
    }
}
