//! Lists the objects of one kind, and then follows their changes.
//!
//! A watch stays silent if etcd is restored to an earlier version. The objects are therefore listed
//! again after every error or early end, and from time to time. The exception is 429, because a list
//! would add to the overload: the request is repeated after the pause that the server names.

use std::fmt;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use http::StatusCode;
use http_body_util::BodyExt as _;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use raftgate_base::backoff::jittered;
use raftgate_model::managed::SECRET_LABEL;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::sync::mpsc::Sender;
use tokio::time::{Instant, sleep, timeout};

use super::client::BODY_BYTES_MAX;
use super::object::Sent;
use super::{ApiError, Call, Client, Id, Object, ObjectKind};

/// The duration of one watch. It is short, so that a dead connection is noticed.
const WATCH_TIME: Duration = Duration::from_secs(20);
const LIST_INTERVAL: Duration = Duration::from_secs(30 * 60);
/// The time after which a kind that is not installed is requested again.
const ABSENT_INTERVAL: Duration = Duration::from_secs(15);
/// The time after which a list that has not completed is reported.
const SLOW_LIST_TIME: Duration = Duration::from_secs(30);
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
    Responded(Scope),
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
        if let Err(error) = watch.list_and_follow().await {
            watch.report(&error).await;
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

    async fn report(&self, problem: &impl fmt::Display) {
        self.send(Event::Failed(self.scope.clone(), problem.to_string()))
            .await;
    }

    /// Reports a 429, and waits for at least as long as it requests.
    async fn pause(&self, pause: Duration) {
        self.report(&ApiError::Throttled(pause)).await;
        sleep(jittered(pause, pause + pause / 4, fastrand::f64())).await;
    }

    fn call(&self, version: &str, query: &str) -> Call {
        let Scope {
            kind,
            namespace,
            selector,
        } = &self.scope;
        let selector = utf8_percent_encode(selector, NON_ALPHANUMERIC);
        let labels = match kind {
            ObjectKind::LabelledSecret => format!("&labelSelector={SECRET_LABEL}%3Dtrue"),
            _ => String::new(),
        };
        Call::get(format!(
            "{}?{query}{labels}&fieldSelector={selector}",
            kind.path(version, namespace)
        ))
    }

    async fn list_and_follow(&self) -> Result<(), ApiError> {
        for version in self.scope.kind.versions() {
            let mut position = match self.list_or_report(version).await {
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
                let silent = |_| ApiError::Failed("the API server does not respond".to_owned());
                match followed.map_err(silent)? {
                    Ok(()) if started.elapsed() < WATCH_TIME - Duration::from_secs(1) => break,
                    Err(ApiError::Throttled(pause)) => self.pause(pause).await,
                    // The history no longer reaches back to the position, which is no failure.
                    Err(error) if error.is(StatusCode::GONE) => break,
                    followed => followed?,
                }
            }
            return Ok(());
        }
        self.send(Event::Listed(self.scope.clone(), None, Vec::new()))
            .await;
        sleep(ABSENT_INTERVAL).await;
        Ok(())
    }

    /// Works like [`Watch::list`], and reports a list that takes long.
    async fn list_or_report(&self, version: &'static str) -> Result<String, ApiError> {
        let mut list = pin!(self.list(version));
        if let Ok(listed) = timeout(SLOW_LIST_TIME, &mut list).await {
            return listed;
        }
        self.report(&"its list has not completed within 30 s").await;
        let endless =
            |_| ApiError::Failed("its list has not completed within ten minutes".to_owned());
        timeout(20 * SLOW_LIST_TIME, list).await.map_err(endless)?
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
        let mut limit = if matches!(
            kind,
            ObjectKind::ConfigMap | ObjectKind::Secret | ObjectKind::LabelledSecret
        ) {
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
            let body = match self.client.fetch(self.call(version, &query)).await {
                Err(ApiError::Throttled(pause)) => {
                    self.pause(pause).await;
                    continue;
                }
                // The token has expired, and the next one may too. The limit 0 requests all objects.
                Err(error) if error.is(StatusCode::GONE) && limit > 0 => {
                    (limit, next) = (0, String::new());
                    objects.clear();
                    continue;
                }
                fetched => fetched?,
            };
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
        self.send(Event::Responded(self.scope.clone())).await;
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
            if status["code"] == StatusCode::TOO_MANY_REQUESTS.as_u16() {
                return Err(ApiError::throttled(
                    status["details"]["retryAfterSeconds"].as_u64(),
                ));
            }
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
