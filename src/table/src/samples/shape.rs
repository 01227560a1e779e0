//! The shape of a request: the facts that routing depends on, without personal data.

use std::borrow::Cow;

use http::Method;
use http::header::ACCESS_CONTROL_REQUEST_METHOD;
use itertools::Itertools as _;
use percent_encoding::percent_decode_str;
use raftgate_model::path::has_dot_segment;
use raftgate_model::spec::{RouteMatch, StreamMode, Subject, ValueMatch};
use raftgate_model::{Kind, Revision, query, web_call};
use serde::{Deserialize, Serialize};

use crate::decision::{Facts, declared_length};
use crate::{AcceptedRoutes, Matched, OpenListener, RequestView, Snapshot};

/// The longest path segment or name that is kept.
const WORD_BYTES_MAX: usize = 24;
/// The largest number of digits in a path segment or name that is kept.
const WORD_DIGITS_MAX: usize = 2;
/// The longest file extension that a masked segment keeps.
const EXTENSION_BYTES_MAX: usize = 5;
/// The limit for the path, the host, and each list of names.
const TEXT_BYTES_MAX: usize = 512;
/// The last entry of a list of names that is incomplete.
pub(super) const MORE: &str = "*";

/// The kind and name of a route, which may be generated.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RouteId {
    /// The route's kind.
    pub kind: Kind,
    /// The route's name.
    pub name: String,
}

/// The protocol of a request or connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Transport {
    /// A request without TLS.
    #[default]
    Http,
    /// A request over TLS.
    Https,
    /// A request over TLS, with a client certificate.
    MutualHttps,
    /// A connection to a TCP listener.
    Tcp,
    /// A connection to a TLS listener.
    Tls,
    /// A flow at a UDP listener.
    Udp,
}

impl Transport {
    /// Returns the kind of the routes for whole connections, or `None` for a request.
    pub fn stream_kind(self) -> Option<Kind> {
        match self {
            Transport::Tcp => Some(Kind::TcpRoute),
            Transport::Tls => Some(Kind::TlsRoute),
            Transport::Udp => Some(Kind::UdpRoute),
            _ => None,
        }
    }
}

/// The origin of a response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ResponseOrigin {
    /// A backend.
    #[default]
    Backend,
    /// The gateway itself.
    Gateway,
    /// The policy with this name.
    Policy(String),
}

/// A condition on a header or query parameter that a request has met. Its text is the rule's.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Met {
    /// Whether it is on a header, and not on a query parameter.
    pub is_header: bool,
    /// The name of the header or parameter.
    pub name: String,
    /// Whether `text` is a value, and not a regular expression.
    pub is_exact: bool,
    /// The value or the expression.
    pub text: String,
}

impl Met {
    /// Describes a condition on the header or parameter `name`.
    pub fn new(is_header: bool, name: &str, value: &ValueMatch) -> Met {
        let (is_exact, text) = match value {
            ValueMatch::Exact(text) => (true, text.as_str()),
            ValueMatch::RegularExpression(pattern) => (false, pattern.text()),
        };
        Met {
            is_header,
            name: name.to_owned(),
            is_exact,
            text: text.to_owned(),
        }
    }
}

/// Returns each condition on a header or parameter: whether it is a header, its name and its value.
pub fn conditions(of: &RouteMatch) -> impl Iterator<Item = (bool, &str, &ValueMatch)> {
    let headers = of
        .headers
        .iter()
        .map(|header| (true, header.name.as_str(), &header.value));
    headers.chain(
        of.query_params
            .iter()
            .map(|query| (false, query.name.as_str(), &query.value)),
    )
}

/// A request or connection and its result. Members of different versions exchange it as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Shape {
    /// The name of the listener.
    pub listener: String,
    /// Whether the listener serves only the routes that name it.
    pub is_named: bool,
    /// The protocol.
    pub transport: Transport,
    /// The host, or the server name of a connection.
    pub host: String,
    /// The method.
    pub method: String,
    /// The path, in which long identifiers are masked.
    pub path: String,
    /// Whether a part of the path is masked.
    pub is_masked: bool,
    /// Whether the shape alone would not find the rule that the request has found.
    pub is_opaque: bool,
    /// Whether it is a gRPC call.
    pub is_grpc: bool,
    /// Whether it is a gRPC-Web call.
    pub is_grpc_web: bool,
    /// The masked names of the headers, each followed by a line break.
    pub headers: String,
    /// The masked names of the query parameters, in the same form.
    pub parameters: String,
    /// The conditions of its rule that it has met.
    pub met: Vec<Met>,
    /// The declared size of the body, rounded up to a power of two, or 0.
    pub body_bytes: u64,
    /// The listener's limit for a body.
    pub body_bytes_max: Option<u64>,
    /// Whether the path has a `%2F` that the listener checks.
    pub has_checked_slash: bool,
    /// Whether the path has a hidden `..` segment.
    pub has_dot_segment: bool,
    /// The route that matched.
    pub route: Option<RouteId>,
    /// The index of the rule that matched.
    pub rule: u32,
    /// The revision of the table that routed it.
    pub revision: Revision,
    /// The response's status. A connection has the status that a request would have had.
    pub status: u16,
    /// The origin of the response.
    pub source: ResponseOrigin,
}

impl Shape {
    /// Describes a request for which `table` has found `matched`.
    pub fn of_request(
        table: &Snapshot,
        routes: AcceptedRoutes,
        request: &RequestView<'_>,
        matched: Option<&Matched>,
    ) -> Shape {
        let rule = matched.map(|matched| &*matched.rule);
        let conditions = matched.map(Matched::route_match);
        let named = conditions.map_or("", |conditions| &conditions.path.value);
        let path = masked_path(cut(request.path), named);
        let is_masked = path != request.path;
        let finds_other_rule = || {
            let found = table.rule_for(
                routes,
                &RequestView {
                    path: &path,
                    ..*request
                },
            );
            found.map(std::ptr::from_ref) != rule.map(std::ptr::from_ref)
        };
        let is_preflight = request.method == Method::OPTIONS
            && request.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD);
        let parameters = request.query.into_iter().flat_map(query::pairs);
        let parameters = parameters.map(|(name, _)| name);
        // A rule also gets the requests whose body is refused, although they have met none of its conditions.
        let is_tested = !matched.is_some_and(|matched| matched.lacks_fields(request.headers));
        let met = conditions
            .into_iter()
            .filter(|_| is_tested)
            .flat_map(self::conditions);
        let sent = request
            .headers
            .keys()
            .filter(|name| !Subject::is_computed(name));
        Shape {
            listener: request.listener.to_owned(),
            is_named: routes == AcceptedRoutes::Named,
            host: cut(request.host).to_owned(),
            method: masked(cut(request.method.as_str())).into_owned(),
            is_opaque: is_preflight
                || !is_tested
                || request.path.len() > TEXT_BYTES_MAX
                || (is_masked && finds_other_rule()),
            is_masked,
            is_grpc: request.is_grpc(),
            is_grpc_web: web_call(request.method, request.headers).is_some(),
            body_bytes: declared_length(request)
                .filter(|bytes| *bytes > 0)
                .map_or(0, |bytes| {
                    bytes.checked_next_power_of_two().unwrap_or(u64::MAX)
                }),
            headers: names(sent.map(|name| name.as_str().into())),
            parameters: names(parameters.map(|name| percent_decode_str(name).decode_utf8_lossy())),
            met: met
                .map(|(is_header, name, value)| Met::new(is_header, name, value))
                .collect(),
            route: rule.map(|rule| RouteId {
                kind: rule.kind(),
                name: rule.route.to_string(),
            }),
            rule: rule.map_or(0, |rule| rule.rule_index),
            revision: table.revision,
            path,
            ..Shape::default()
        }
    }

    /// Adds the facts that the request's listener knows.
    pub fn note_facts(&mut self, facts: &Facts<'_>) {
        self.body_bytes_max = facts.body_bytes_max;
        self.has_checked_slash = facts.has_checked_slash;
        self.has_dot_segment = facts.sent_path.is_some_and(has_dot_segment);
    }

    /// Describes a connection to a TCP or TLS listener.
    pub fn of_connection(
        revision: Revision,
        listener: &OpenListener,
        host: &str,
        matched: Option<&Matched>,
    ) -> Shape {
        let transport = match listener.role.stream {
            Some(StreamMode::Tcp) => Transport::Tcp,
            Some(StreamMode::Udp) => Transport::Udp,
            _ => Transport::Tls,
        };
        let route = matched.zip(transport.stream_kind());
        Shape {
            listener: listener.name().to_owned(),
            is_named: listener.role.is_named,
            transport,
            host: cut(host).to_owned(),
            route: route.map(|(matched, kind)| RouteId {
                kind,
                name: matched.rule.route.to_string(),
            }),
            revision,
            ..Shape::default()
        }
    }

    /// Returns the host, or the listener of a connection that names none.
    pub fn destination(&self) -> Cow<'_, str> {
        match self.host.is_empty() {
            true => format!("listener {}", self.listener).into(),
            false => self.host.as_str().into(),
        }
    }

    /// Returns a line such as `GET shop.example.com/v1/carts/00000`.
    pub fn example(&self) -> String {
        match self.transport.stream_kind() {
            Some(_) => format!("a connection to {}", self.destination()),
            None => format!("{} {}{}", self.method, self.host, self.path),
        }
    }

    /// Returns true if the request had, or may have had, this header or query parameter.
    pub fn may_have(&self, is_header: bool, name: &str) -> bool {
        let names = if is_header {
            &self.headers
        } else {
            &self.parameters
        };
        let name = masked(name);
        names.lines().any(|own| own == name || own == MORE)
    }

    /// Returns the start of the path, which tells one rare request from another.
    pub fn start_of_path(path: &str) -> &str {
        let mut slashes = path.bytes().enumerate().filter(|(_, byte)| *byte == b'/');
        slashes.nth(2).map_or(path, |(index, _)| &path[..index])
    }

    /// Returns the memory that a boxed shape uses, with its place in a map.
    pub(super) fn byte_count(&self) -> usize {
        const ALLOCATION: usize = 16;
        const ENTRY: usize = 128;
        let own = [
            &self.listener,
            &self.host,
            &self.method,
            &self.path,
            &self.headers,
            &self.parameters,
        ];
        let policy = match &self.source {
            ResponseOrigin::Policy(name) => Some(name),
            _ => None,
        };
        let of_conditions = self.met.iter().flat_map(|met| [&met.name, &met.text]);
        let texts = own
            .into_iter()
            .chain(self.route.as_ref().map(|route| &route.name))
            .chain(policy)
            .chain(of_conditions);
        let texts: usize = texts.map(|text| text.capacity() + ALLOCATION).sum();
        size_of::<Shape>() + ENTRY + self.met.capacity() * size_of::<Met>() + texts
    }
}

pub(super) fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

/// Returns the masked names, sorted, each followed by a line break.
fn names<'a>(all: impl Iterator<Item = Cow<'a, str>>) -> String {
    let all = all.filter(|name| !name.is_empty());
    let mut bytes = 0;
    let fitting = all.take_while_inclusive(|name| {
        bytes += name.len() + 1;
        bytes <= TEXT_BYTES_MAX
    });
    let mut names = fitting.collect_vec();
    if bytes > TEXT_BYTES_MAX {
        names.pop();
        names.push(MORE.into());
    }
    names.sort_unstable();
    let mut text = String::with_capacity(bytes.min(TEXT_BYTES_MAX + 2));
    for name in names.iter().dedup() {
        text.push_str(&masked(name));
        text.push('\n');
    }
    text
}

/// Masks the segments of `path`, except those that the rule's path `named` has in the same place.
fn masked_path(path: &str, named: &str) -> String {
    let mut named = named.split('/');
    let mut text = String::with_capacity(path.len() + 1);
    for segment in path.split('/') {
        match named.next() == Some(segment) {
            true => text.push_str(segment),
            false => text.push_str(&masked(segment)),
        }
        text.push('/');
    }
    text.pop();
    text
}

/// Replaces a word that may identify a person or be a secret with a placeholder of the same length.
///
/// The placeholder keeps the classes of the characters and a short file extension, so that most
/// regular expressions treat it like the original.
pub fn masked(word: &str) -> Cow<'_, str> {
    if word.len() <= WORD_BYTES_MAX
        && word
            .bytes()
            .all(|byte| byte.is_ascii_alphabetic() || byte == b'-')
    {
        return word.into();
    }
    let is_address = word.contains('@') || word.contains("%40");
    let digits = word.bytes().filter(u8::is_ascii_digit).count();
    if !is_address
        && digits <= WORD_DIGITS_MAX
        && word.len() <= WORD_BYTES_MAX
        && !word.contains(char::is_control)
    {
        return word.into();
    }
    let is_extension = |text: &str| {
        text.len() <= EXTENSION_BYTES_MAX
            && text.starts_with(|first: char| first.is_ascii_lowercase())
            && text
                .bytes()
                .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
    };
    let extension = word
        .rsplit_once('.')
        .filter(|(_, text)| !is_address && is_extension(text));
    let (hidden, kept) = word.split_at(word.len() - extension.map_or(0, |(_, text)| text.len()));
    let placeholder = hidden.bytes().map(|byte| match byte {
        b'0'..=b'9' => '0',
        b'a'..=b'z' => 'a',
        b'A'..=b'Z' => 'A',
        b'-' | b'.' | b'@' | b'%' => char::from(byte),
        _ => '_',
    });
    placeholder.chain(kept.chars()).collect::<String>().into()
}
