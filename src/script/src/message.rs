//! A request or a response as a script sees it, with Envoy's pseudo-headers.

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, Entry, HOST, UPGRADE};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use raftgate_model::client_info::{is_consumer_claim, is_spelled_like};
use raftgate_model::cookies;
use raftgate_model::hostname::host_of;
use raftgate_model::overrides::{overrides_method, overrides_path, remove_listed, remove_where};
use raftgate_model::path::has_dot_segment;

use crate::job::Facts;

/// The headers that describe a connection or delimit a body.
const FRAMING: [&str; 9] = [
    "connection",
    "content-length",
    "expect",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// The first line of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Start {
    /// A request's method, and its normalised path with the query.
    Request(Method, PathAndQuery),
    /// A response's status.
    Response(StatusCode),
}

impl Default for Start {
    fn default() -> Start {
        Start::Response(StatusCode::OK)
    }
}

/// A request or a response.
#[derive(Debug, Clone, Default)]
pub struct Message {
    /// The first line.
    pub start: Start,
    /// The headers. A request has `Host`.
    pub headers: HeaderMap,
    /// The body, once it has been read.
    pub body: Option<Bytes>,
    /// Whether a script has replaced the body.
    pub has_new_body: bool,
    /// Whether a script has set `Content-Length`, which is valid only with a new body.
    pub has_stated_length: bool,
    /// The names of the headers that scripts have changed.
    pub changed: Vec<HeaderName>,
    /// The names of the headers whose values scripts have read.
    pub read: Vec<HeaderName>,
}

pub(crate) fn is_framing(name: &HeaderName) -> bool {
    FRAMING.contains(&name.as_str())
}

pub(crate) fn header_name(name: &[u8]) -> Result<HeaderName, String> {
    HeaderName::from_bytes(name).map_err(|_| {
        format!(
            "{:.64?} is not a header name",
            String::from_utf8_lossy(name)
        )
    })
}

pub(crate) fn header_value(name: &HeaderName, value: &[u8]) -> Result<HeaderValue, String> {
    HeaderValue::from_bytes(value.trim_ascii())
        .map_err(|_| format!("the value of {name} contains a control character"))
}

pub(crate) fn status(text: &[u8]) -> Result<StatusCode, String> {
    let status = StatusCode::from_bytes(text)
        .ok()
        .filter(|it| (200..600).contains(&it.as_u16()));
    status.ok_or_else(|| ":status must be between 200 and 599".to_owned())
}

pub(crate) fn method(text: &[u8]) -> Result<Method, String> {
    let method = Method::from_bytes(text)
        .ok()
        .filter(|it| it != Method::CONNECT);
    method.ok_or_else(|| ":method must be a method other than CONNECT".to_owned())
}

/// Parses a path. A dot segment is refused, because a client's text in it could leave a directory.
pub(crate) fn target(text: &[u8]) -> Result<PathAndQuery, String> {
    let is_plain =
        text.starts_with(b"/") && text.iter().all(|it| it.is_ascii_graphic() && *it != b'#');
    let target = PathAndQuery::try_from(text)
        .ok()
        .filter(|it| is_plain && !has_dot_segment(it.path()));
    target
        .ok_or_else(|| ":path must start with /, and have no spaces, # or dot segments".to_owned())
}

impl Message {
    /// Creates a message. `is_empty` is true if it is known to have no body.
    pub fn new(start: Start, headers: HeaderMap, is_empty: bool) -> Message {
        Message {
            start,
            headers,
            body: is_empty.then(Bytes::new),
            ..Message::default()
        }
    }

    /// Creates the request that the first script sees. Live traffic, `explain` and examples all use
    /// this. `id` is the request's ID.
    pub fn request(
        method: Method,
        target: PathAndQuery,
        mut headers: HeaderMap,
        id: HeaderValue,
        is_empty: bool,
    ) -> Message {
        // Otherwise `Connection` could later remove a header that a script has checked or set.
        if headers.contains_key(CONNECTION) {
            let protocols = Vec::from_iter(headers.get_all(UPGRADE).iter().cloned());
            remove_listed(&mut headers);
            headers.remove(CONNECTION);
            if !protocols.is_empty() && !headers.contains_key(UPGRADE) {
                headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
                headers.extend(protocols.into_iter().map(|it| (UPGRADE, it)));
            }
        }
        if let Entry::Occupied(mut protocols) = headers.entry(UPGRADE) {
            // Backends ignore the case, so a script's comparison must not depend on it.
            for protocol in protocols.iter_mut() {
                let lower = HeaderValue::from_bytes(&protocol.as_bytes().to_ascii_lowercase());
                *protocol = lower.unwrap_or_else(|_| protocol.clone());
            }
        }
        remove_where(&mut headers, |name| {
            overrides_method(name) || overrides_path(name)
        });
        cookies::join(&mut headers);
        headers.insert("x-request-id", id);
        Message::new(Start::Request(method, target), headers, is_empty)
    }

    /// Records that a script has read a header, if the message has it.
    pub(crate) fn note_read(&mut self, name: &[u8]) {
        let name = HeaderName::from_bytes(name).ok();
        let is_new = |it: &HeaderName| self.headers.contains_key(it) && !self.read.contains(it);
        let name = name.filter(is_new);
        self.read.extend(name);
    }

    fn is_request(&self) -> bool {
        matches!(self.start, Start::Request(..))
    }

    /// Returns the names of the pseudo-headers and the headers.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        let pseudo: &[&str] = match self.start {
            Start::Request(..) => &[":authority", ":path", ":method", ":scheme"],
            Start::Response(_) => &[":status"],
        };
        let names = self
            .headers
            .keys()
            .filter(|name| *name != HOST || !self.is_request());
        pseudo.iter().copied().chain(names.map(HeaderName::as_str))
    }

    /// Returns the values of a header or a pseudo-header.
    pub(crate) fn values<'a>(&'a self, name: &str, facts: &Facts) -> Vec<&'a [u8]> {
        let text = match (&self.start, name) {
            (Start::Request(method, _), ":method") => method.as_str(),
            (Start::Request(_, target), ":path") => target.as_str(),
            (Start::Request(..), ":scheme") if facts.is_https => "https",
            (Start::Request(..), ":scheme") => "http",
            (Start::Request(..), ":authority") => return self.values("host", facts),
            (Start::Response(status), ":status") => status.as_str(),
            _ => {
                return self
                    .headers
                    .get_all(name)
                    .iter()
                    .map(HeaderValue::as_bytes)
                    .collect();
            }
        };
        vec![text.as_bytes()]
    }

    /// Removes a header unless `keeps_old` is set, and adds `value`.
    pub(crate) fn change(
        &mut self,
        name: &[u8],
        value: Option<&[u8]>,
        keeps_old: bool,
        facts: &Facts,
    ) -> Result<(), String> {
        if name.starts_with(b":") || (self.is_request() && name.eq_ignore_ascii_case(b"host")) {
            let value = value
                .filter(|_| !keeps_old)
                .ok_or("the host and the pseudo-headers can only be replaced")?;
            return self.replace_pseudo(name, value, facts);
        }
        let name = header_name(name)?;
        // Scripts for Envoy often set the length of a new body, which the gateway does itself.
        if name == CONTENT_LENGTH {
            self.has_stated_length |= value.is_some();
            return Ok(());
        }
        let is_identity = || {
            is_consumer_claim(name.as_str())
                || facts
                    .identity_headers
                    .iter()
                    .any(|own| is_spelled_like(&name, own))
        };
        let is_of_sender = || {
            ["x-forwarded-for", "x-forwarded-client-cert"]
                .contains(&&*name.as_str().replace('_', "-"))
        };
        if is_framing(&name) || (self.is_request() && (is_identity() || is_of_sender())) {
            return Err(format!("only the gateway can change the header {name}"));
        }
        if !keeps_old {
            self.headers.remove(&name);
        }
        if let Some(value) = value {
            let value = header_value(&name, value)?;
            self.headers
                .try_append(&name, value)
                .map_err(|_| "there are too many headers")?;
        }
        if !self.changed.contains(&name) {
            self.changed.push(name);
        }
        Ok(())
    }

    fn replace_pseudo(&mut self, name: &[u8], value: &[u8], facts: &Facts) -> Result<(), String> {
        match (&mut self.start, name) {
            (Start::Response(old), b":status") if !old.is_informational() => *old = status(value)?,
            (Start::Request(old, _), b":method") => {
                let new = method(value)?;
                if (new == Method::HEAD) != (*old == Method::HEAD) {
                    return Err(":method cannot change from or to HEAD".to_owned());
                }
                *old = new;
            }
            (Start::Request(_, old), b":path") => {
                let new = target(value)?;
                if facts.is_path_fixed && new.path() != old.path() {
                    return Err(
                        "only the query of :path can change, because the rule rewrites the path \
                         or serves files"
                            .to_owned(),
                    );
                }
                *old = new;
            }
            (Start::Request(..), _) if name == b":authority" || !name.starts_with(b":") => {
                let host = header_value(&HOST, value)?;
                host.to_str()
                    .ok()
                    .and_then(host_of)
                    .ok_or(":authority must be a host, with an optional port")?;
                self.headers.insert(HOST, host);
            }
            _ => {
                return Err(format!(
                    "{:.64} cannot be changed here",
                    String::from_utf8_lossy(name)
                ));
            }
        }
        Ok(())
    }
}
