//! Lists the objects of one kind, and then follows their changes.
//!
//! A watch stays silent if etcd is restored to an earlier version. The objects are therefore listed
//! again after every error or early end, and from time to time.

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use http::StatusCode;
use http_body_util::BodyExt as _;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::sync::mpsc::Sender;
use tokio::time::{Instant, sleep, timeout};

use super::client::BODY_BYTES_MAX;
use super::object::Sent;
use super::{ApiError, Call, Client, Id, Object, ObjectKind};
use crate::backoff::jittered;

/// The duration of one watch. It is short, so that a dead connection is noticed.
const WATCH_TIME: Duration = Duration::from_secs(20);
const LIST_INTERVAL: Duration = Duration::from_secs(30 * 60);
/// The time after which a kind that is not installed is requested again.
const ABSENT_INTERVAL: Duration = Duration::from_secs(15);
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(10);

/// The objects of one watch.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Scope {
    pub(crate) kind: ObjectKind,
    /// The namespace, or an empty string for all.
    pub(crate) namespace: String,
    /// The field selector, or an empty string.
    pub(crate) selector: &'static str,
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.namespace.as_str() {
            "" => write!(f, "the kind {}", self.kind),
            namespace => write!(f, "the kind {} in {namespace}", self.kind),
        }
    }
}

/// A message from a watch.
pub(crate) enum Event {
    /// All objects, with their API version. There is no version if the kind is not installed.
    Listed(Scope, Option<&'static str>, Vec<Object>),
    Changed(Box<Object>),
    Deleted(Id),
    Failed(Scope, String),
    /// The API server has accepted a watch.
    Responded,
}

/// Sends the events of `scope` until the future is dropped.
pub(crate) async fn watch(client: Rc<Client>, scope: Scope, events: Sender<Event>) {
    let watch = Watch {
        client,
        scope,
        events,
    };
    let mut delay = RETRY_MIN;
    loop {
        let started = Instant::now();
        match watch.list_and_follow().await {
            Err(error) if !error.is(StatusCode::GONE) => {
                watch
                    .send(Event::Failed(watch.scope.clone(), error.to_string()))
                    .await
            }
            _ => {}
        }
        delay = if started.elapsed() > RETRY_MAX {
            RETRY_MIN
        } else {
            RETRY_MAX.min(2 * delay)
        };
        sleep(jittered(delay / 2, delay, fastrand::f64())).await;
    }
}

struct Watch {
    client: Rc<Client>,
    scope: Scope,
    events: Sender<Event>,
}

fn parse<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Result<T, ApiError> {
    // The parser's message could quote a Secret.
    serde_json::from_slice(json).map_err(|_| {
        ApiError::Failed("the response is not from a Kubernetes API server".to_owned())
    })
}

impl Watch {
    async fn send(&self, event: Event) {
        // The receiver goes away only together with this task.
        let _ = self.events.send(event).await;
    }

    fn call(&self, version: &str, query: &str) -> Call {
        let Scope {
            kind,
            namespace,
            selector,
        } = &self.scope;
        let selector = utf8_percent_encode(selector, NON_ALPHANUMERIC);
        Call::get(format!(
            "{}?{query}&fieldSelector={selector}",
            kind.path(version, namespace)
        ))
    }

    async fn list_and_follow(&self) -> Result<(), ApiError> {
        for version in self.scope.kind.versions() {
            let mut position = match self.list(version).await {
                Err(error)
                    if error.is(StatusCode::NOT_FOUND) && self.scope.kind.has_our_status() =>
                {
                    continue;
                }
                listed => listed?,
            };
            let listed_at = Instant::now();
            while listed_at.elapsed() < LIST_INTERVAL {
                let started = Instant::now();
                let followed =
                    timeout(WATCH_TIME + RETRY_MAX, self.follow(version, &mut position)).await;
                followed.map_err(|_| {
                    ApiError::Failed("the API server does not respond".to_owned())
                })??;
                if started.elapsed() < WATCH_TIME - Duration::from_secs(1) {
                    break;
                }
            }
            return Ok(());
        }
        self.send(Event::Listed(self.scope.clone(), None, Vec::new()))
            .await;
        sleep(ABSENT_INTERVAL).await;
        Ok(())
    }

    /// Reads all pages, and returns the `resourceVersion` of the list.
    async fn list(&self, version: &'static str) -> Result<String, ApiError> {
        #[derive(Deserialize)]
        struct Page<'a> {
            metadata: Position,
            #[serde(borrow)]
            items: Option<Vec<Sent<'a>>>,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Position {
            resource_version: String,
            #[serde(default)]
            r#continue: String,
        }
        let kind = self.scope.kind;
        // These can have a mebibyte, of which little is kept.
        let limit = if matches!(kind, ObjectKind::ConfigMap | ObjectKind::Secret) {
            50
        } else {
            500
        };
        let mut objects = Vec::new();
        let mut next = String::new();
        loop {
            let query = format!(
                "limit={limit}&continue={}",
                utf8_percent_encode(&next, NON_ALPHANUMERIC)
            );
            let body = self.client.fetch(self.call(version, &query)).await?;
            let Page { metadata, items } = parse(&body)?;
            objects.extend(items.into_iter().flatten().map(|it| Object::new(kind, it)));
            if metadata.r#continue.is_empty() {
                self.send(Event::Listed(self.scope.clone(), Some(version), objects))
                    .await;
                return Ok(metadata.resource_version);
            }
            next = metadata.r#continue;
        }
    }

    /// Runs one watch, and advances `position` with each event.
    async fn follow(&self, version: &str, position: &mut String) -> Result<(), ApiError> {
        let query = format!(
            "watch=true&allowWatchBookmarks=true&timeoutSeconds={}&resourceVersion={}",
            WATCH_TIME.as_secs(),
            utf8_percent_encode(position, NON_ALPHANUMERIC)
        );
        let mut body = self.client.open(self.call(version, &query)).await?;
        self.send(Event::Responded).await;
        let mut line = Vec::new();
        while let Some(frame) = body.frame().await {
            let data = frame
                .map_err(|error| ApiError::of(&*error))?
                .into_data()
                .unwrap_or_default();
            let mut start = 0;
            for end in memchr::memchr_iter(b'\n', &data) {
                line.extend_from_slice(&data[start..end]);
                *position = self.pass_on(&std::mem::take(&mut line)).await?;
                start = end + 1;
            }
            line.extend_from_slice(&data[start..]);
            if line.len() > BODY_BYTES_MAX {
                return Err(ApiError::Failed("an event is too large".to_owned()));
            }
        }
        Ok(())
    }

    /// Sends the event in `line`, and returns its `resourceVersion`.
    async fn pass_on(&self, line: &[u8]) -> Result<String, ApiError> {
        #[derive(Deserialize)]
        struct Line<'a> {
            r#type: &'a str,
            #[serde(borrow)]
            object: &'a RawValue,
        }
        let Line { r#type, object } = parse(line)?;
        if r#type == "ERROR" {
            let status: Value = parse(object.get().as_bytes())?;
            let code = StatusCode::from_bytes(status["code"].to_string().as_bytes());
            let message = status["message"].as_str().unwrap_or_default().to_owned();
            return Err(ApiError::Refused(
                code.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
                message,
            ));
        }
        let object = Object::new(self.scope.kind, parse(object.get().as_bytes())?);
        let position = object.metadata.resource_version.clone();
        match r#type {
            "ADDED" | "MODIFIED" => self.send(Event::Changed(Box::new(object))).await,
            "DELETED" => self.send(Event::Deleted(object.id)).await,
            _ => {}
        }
        Ok(position)
    }
}
