//! An API server on a loopback port, with lists, watches and the writes that the controller uses.
//!
//! It has no ListenerSets, and has TCPRoutes only in `v1alpha2`. It ignores namespaces and
//! selectors in lists.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::{Method, Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;

pub(super) const TOKEN: &str = "the-token";
const PAGE_SIZE: usize = 2;

type Body = UnsyncBoxBody<Bytes, Infallible>;

#[derive(Default)]
pub(super) struct Contents {
    /// The objects by `PLURAL/NAME`.
    pub(super) objects: BTreeMap<String, Value>,
    /// The key and the line of each event. A `resourceVersion` is a length of this list.
    events: Vec<(String, String)>,
    /// The text in the paths whose requests get 500.
    failing: Option<&'static str>,
    /// The text in the paths and queries whose requests get this status, with `Retry-After: 1`.
    refused: Option<(&'static str, u16)>,
    /// The path and query of each request.
    requests: Vec<String>,
}

#[derive(Clone)]
pub(super) struct ApiServer {
    pub(super) address: SocketAddr,
    pub(super) contents: watch::Sender<Contents>,
}

/// Applies a JSON merge patch (RFC 7386).
pub(crate) fn merge(target: &mut Value, patch: &Value) {
    let Some(fields) = patch.as_object() else {
        return target.clone_from(patch);
    };
    for (name, value) in fields {
        merge(&mut target[name], value);
    }
    if let Some(merged) = target.as_object_mut() {
        merged.retain(|_, value| !value.is_null());
    }
}

fn response(status: u16, body: &Value) -> Response<Body> {
    let body = Full::from(body.to_string()).boxed_unsync();
    Response::builder().status(status).body(body).unwrap()
}

impl ApiServer {
    /// Starts a server, which runs as long as the test's runtime.
    pub(super) async fn start() -> ApiServer {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = ApiServer {
            address: listener.local_addr().unwrap(),
            contents: watch::Sender::default(),
        };
        let shared = server.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = shared.clone();
                let service = service_fn(move |request| server.clone().respond(request));
                stream.set_nodelay(true).unwrap();
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        server
    }

    /// Returns a field of an object, or null.
    pub(super) fn get(&self, key: &str, pointer: &str) -> Value {
        let contents = self.contents.borrow();
        let field = contents
            .objects
            .get(key)
            .and_then(|object| object.pointer(pointer));
        field.cloned().unwrap_or_default()
    }

    /// Creates or changes an object, by default in `shop`. The patch is YAML.
    pub(super) fn put(&self, key: &str, patch: &str) {
        self.patch(key, &serde_norway::from_str(patch).unwrap());
    }

    fn patch(&self, key: &str, patch: &Value) {
        let (plural, name) = key.split_once('/').unwrap();
        let namespace = if plural.ends_with("classes") {
            ""
        } else {
            "shop"
        };
        self.contents.send_modify(|contents| {
            let is_new = !contents.objects.contains_key(key);
            let new = json!({"metadata": {"namespace": namespace, "name": name}});
            let object = contents.objects.entry(key.to_owned()).or_insert(new);
            merge(object, patch);
            object["metadata"]["resourceVersion"] = (contents.events.len() + 1).to_string().into();
            let event =
                json!({"type": if is_new { "ADDED" } else { "MODIFIED" }, "object": object});
            contents.events.push((key.to_owned(), format!("{event}\n")));
        });
    }

    pub(super) fn delete(&self, key: &str) {
        self.contents.send_modify(|contents| {
            if let Some(object) = contents.objects.remove(key) {
                let event = json!({"type": "DELETED", "object": object});
                contents.events.push((key.to_owned(), format!("{event}\n")));
            }
        });
    }

    /// Makes the requests whose paths contain `text` fail, or none.
    pub(super) fn fail(&self, text: Option<&'static str>) {
        self.contents
            .send_modify(|contents| contents.failing = text);
    }

    pub(super) fn refuse(&self, refused: Option<(&'static str, u16)>) {
        self.contents
            .send_modify(|contents| contents.refused = refused);
    }

    /// Returns the number of requests whose paths and queries contain `text`.
    pub(super) fn count(&self, text: &str) -> usize {
        self.contents
            .borrow()
            .requests
            .iter()
            .filter(|target| target.contains(text))
            .count()
    }

    /// Ends the watches of a kind with an error.
    pub(super) fn break_watches(&self, plural: &str, code: u16) {
        let event = json!({"type": "ERROR", "object": {"code": code, "message": "broken"}});
        let entry = (format!("{plural}/"), format!("{event}\n"));
        self.contents
            .send_modify(|contents| contents.events.push(entry));
    }

    /// Removes the errors from the history, so that a resumed watch does not get them again.
    pub(super) fn mend_watches(&self) {
        self.contents.send_modify(|contents| {
            let errors = contents
                .events
                .iter_mut()
                .filter(|(key, _)| key.ends_with('/'));
            errors.for_each(|(key, _)| key.clear());
        });
    }

    async fn respond(self, request: Request<Incoming>) -> Result<Response<Body>, hyper::Error> {
        let (parts, body) = request.into_parts();
        let body: Value =
            serde_json::from_slice(&body.collect().await?.to_bytes()).unwrap_or_default();
        let path = parts.uri.path();
        let is_failing = self
            .contents
            .borrow()
            .failing
            .is_some_and(|text| path.contains(text));
        if is_failing {
            return Ok(response(500, &json!({"message": "out of order"})));
        }
        let target = parts.uri.to_string();
        let mut refused = None;
        self.contents.send_if_modified(|contents| {
            refused = contents.refused.filter(|(text, _)| target.contains(text));
            contents.requests.push(target);
            false
        });
        if let Some((_, status)) = refused {
            let mut response = response(status, &json!({"message": "refused"}));
            response.headers_mut().insert("retry-after", 1.into());
            return Ok(response);
        }
        assert_eq!(parts.headers["authorization"], format!("Bearer {TOKEN}"));
        let mut elements = path.trim_end_matches("/status").rsplit('/');
        let last = elements.next().unwrap();
        if parts.method == Method::GET {
            return Ok(self.read(path, last, parts.uri.query().unwrap_or_default()));
        }
        let key = format!("{}/{last}", elements.next().unwrap());
        let version = body.pointer("/metadata/resourceVersion");
        if version.is_some_and(|version| *version != self.get(&key, "/metadata/resourceVersion")) {
            return Ok(response(409, &json!({})));
        }
        match parts.method {
            Method::DELETE => self.delete(&key),
            _ => self.patch(&key, &body),
        }
        Ok(response(200, &json!({})))
    }

    fn read(&self, path: &str, plural: &str, query: &str) -> Response<Body> {
        let number = |name: &str| {
            let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
            pairs.find(|(key, _)| *key == name)?.1.parse::<usize>().ok()
        };
        if path == "/openapi/v3/apis/gateway.networking.k8s.io/v1" {
            let spec = json!({"properties": {"scope": {"default": "None"}}});
            let route = json!({"x-kubernetes-group-version-kind": [{"kind": "HTTPRoute"}],
                "properties": {"spec": spec}});
            return response(200, &json!({"components": {"schemas": {"route": route}}}));
        }
        if path.starts_with("/openapi/v3/apis/gateway") {
            return response(403, &json!({}));
        }
        if path.starts_with("/openapi")
            || plural == "listenersets"
            || path.ends_with("v1/tcproutes")
        {
            return response(404, &json!({}));
        }
        let prefix = format!("{plural}/");
        if let Some(position) = number("resourceVersion") {
            return Response::new(self.watch(prefix, position));
        }
        let contents = self.contents.borrow();
        let all = contents
            .objects
            .iter()
            .filter(|(key, _)| key.starts_with(&prefix));
        let start = number("continue").unwrap_or(0);
        let size = if number("limit") == Some(0) {
            usize::MAX
        } else {
            PAGE_SIZE
        };
        let items = Vec::from_iter(all.skip(start).take(size).map(|(_, object)| object));
        let next = (items.len() == size).then(|| (start + size).to_string());
        let version = contents.events.len().to_string();
        let metadata = json!({"resourceVersion": version, "continue": next.unwrap_or_default()});
        response(200, &json!({"metadata": metadata, "items": items}))
    }

    /// Streams the events from `position` on. Each line is split, as the network may do.
    fn watch(&self, prefix: String, position: usize) -> Body {
        let receiver = self.contents.subscribe();
        let events = stream::iter(position..).then(move |index| {
            let mut receiver = receiver.clone();
            async move {
                let contents = receiver
                    .wait_for(|contents| contents.events.len() > index)
                    .await;
                contents.unwrap().events[index].clone()
            }
        });
        let frames = events.flat_map(move |(key, line)| {
            let mut start = Bytes::from(line);
            let end = start.split_off(start.len() / 2);
            let halves = key.starts_with(&prefix).then_some([start, end]);
            stream::iter(halves.into_iter().flatten().map(Frame::data).map(Ok))
        });
        StreamBody::new(frames).boxed_unsync()
    }
}
