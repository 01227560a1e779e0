//! The spec of a `Route`, with the field names and semantics of Gateway API `HTTPRoute` v1, plus
//! `PathTemplate`.
//!
//! A `GRPCRoute` is parsed into the same types, with its services and methods converted to paths.
//!
//! These types are *resolved*: defaults are filled in, case-insensitive names are lower-cased, and
//! paths are normalised.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, Method, StatusCode};
use smol_str::SmolStr;

use crate::Name;
use crate::refusal::is_refusal;
use crate::request_text::UrlTemplate;
use crate::spec::Cors;
use crate::spec::Pattern;
use crate::spec::PolicyRef;
use crate::spec::RequestMirror;
use crate::spec::{HeaderEdits, QueryModifier};
use crate::spec::{HeaderTemplate, SessionPersistence};

/// A parsed route, ready to be served.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RouteSpec {
    /// The hostnames, in lower case. `*.` may appear only as the first label. An empty list
    /// matches every host.
    pub hostnames: Vec<String>,
    /// The names of the listeners that serve the route. An empty list means all listeners.
    pub listeners: Vec<String>,
    /// The policies that apply to all rules of the route.
    pub policies: Box<[Name]>,
    /// The route's rules. Never empty.
    pub rules: Vec<Rule>,
}

impl RouteSpec {
    /// Returns the number of regular expressions in the route.
    pub fn pattern_count(&self) -> usize {
        self.rules.iter().map(Rule::pattern_count).sum()
    }
}

impl Rule {
    /// Returns the number of regular expressions in the rule. The string prefixes of a
    /// [refusal](crate::refusal) do not count.
    pub fn pattern_count(&self) -> usize {
        let patterns = self.matches.iter().flat_map(RouteMatch::patterns);
        let counted = patterns.filter(|it| !(it.is_string_prefix() && is_refusal(self)));
        counted.map(|it| it.regex_count()).sum()
    }
}

/// A rule: its matches (at least one of which must match), its filters and its backends.
///
/// There may be a million rules, so the layout is compact: lists have no spare capacity and rarely
/// used fields are boxed. The fields are laid out in declaration order. The fields that a lookup
/// reads come first, followed by those that every request reads.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[repr(C)]
pub struct Rule {
    /// The matches. Never empty, because the default is a single `PathPrefix /`.
    pub matches: MostlyOne<RouteMatch>,
    /// The backends, which share requests in proportion to their weights.
    pub backend_refs: MostlyOne<BackendRef>,
    /// The filters, which run in list order.
    pub filters: Box<[Filter]>,
    /// The rule's timeouts.
    pub timeouts: Option<Box<Timeouts>>,
    /// The conditions for retrying a request.
    pub retry: Option<Box<Retry>>,
    /// The limits on client requests.
    pub limits: Option<Box<RuleLimits>>,
    /// The rule's name, unique within the route.
    pub name: Option<Box<Name>>,
}

impl Rule {
    /// Returns the rule's timeouts, which are all disabled by default.
    pub fn timeouts(&self) -> Timeouts {
        self.timeouts.as_deref().copied().unwrap_or_default()
    }

    /// Returns the filter `QueryModifier`.
    pub fn query_modifier(&self) -> Option<&QueryModifier> {
        self.filters.iter().find_map(|filter| match filter {
            Filter::QueryModifier(modifier) => Some(&**modifier),
            _ => None,
        })
    }

    /// Returns the edits of the filter `ResponseHeaderModifier`.
    pub fn edits(&self) -> Option<&HeaderEdits> {
        self.filters.iter().find_map(|filter| match filter {
            Filter::ResponseHeaderModifier(modifier) => modifier.edits.as_deref(),
            _ => None,
        })
    }

    /// Returns the `url` of the filter `RequestRedirect`.
    pub fn redirect_url(&self) -> Option<&UrlTemplate> {
        self.filters.iter().find_map(|filter| match filter {
            Filter::RequestRedirect(redirect) => redirect.url.as_deref(),
            _ => None,
        })
    }

    /// Returns the index that a match has in the document.
    pub fn written_index(&self, index: u16) -> u16 {
        let listed = self.filters.iter().find_map(|filter| match filter {
            Filter::WrittenIndexes(all) => all.get(usize::from(index)),
            _ => None,
        });
        listed.copied().unwrap_or(index)
    }

    /// Returns true if requests that pass the rule's policies get 404.
    pub fn is_not_found(&self) -> bool {
        self.filters
            .iter()
            .any(|filter| matches!(filter, Filter::NotFound))
    }

    /// Returns true if the backend receives the path as the client sent it.
    pub fn preserves_path(&self) -> bool {
        self.filters
            .iter()
            .any(|filter| matches!(filter, Filter::PreservePath { .. }))
    }

    /// Returns true if a preserved path may have dot segments and backslashes.
    pub fn has_literal_path(&self) -> bool {
        self.filters
            .iter()
            .any(|filter| matches!(filter, Filter::PreservePath { is_literal: true }))
    }

    /// Returns true if the rule states that its requests are meant to get around `policy`.
    pub fn bypasses(&self, policy: &Name) -> bool {
        self.filters
            .iter()
            .any(|filter| matches!(filter, Filter::Bypasses(names) if names.contains(policy)))
    }

    /// Returns the settings that keep a client on one endpoint.
    pub fn session_persistence(&self) -> Option<&SessionPersistence> {
        self.filters.iter().find_map(|filter| match filter {
            Filter::SessionPersistence(settings) => Some(&**settings),
            _ => None,
        })
    }

    /// Returns the maximum size of a request body, or `None` if the listener's limit applies.
    pub fn max_request_body(&self) -> Option<u64> {
        self.limits.as_ref()?.max_request_body
    }
}

/// A list that usually has exactly one item. That item is stored inline, which saves a cache miss
/// per request in a large table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MostlyOne<T> {
    /// Exactly one item.
    One(T),
    /// Zero or several items.
    Several(Box<[T]>),
}

impl<T> Default for MostlyOne<T> {
    fn default() -> MostlyOne<T> {
        MostlyOne::Several(Box::default())
    }
}

impl<T> From<Vec<T>> for MostlyOne<T> {
    fn from(mut items: Vec<T>) -> MostlyOne<T> {
        match items.pop() {
            Some(only) if items.is_empty() => MostlyOne::One(only),
            last => MostlyOne::Several(items.into_iter().chain(last).collect()),
        }
    }
}

impl<T> Deref for MostlyOne<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        match self {
            MostlyOne::One(only) => std::slice::from_ref(only),
            MostlyOne::Several(items) => items,
        }
    }
}

/// A set of conditions, all of which a request must meet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteMatch {
    /// The condition on the normalised path.
    pub path: PathMatch,
    /// The required method, compared case-sensitively (RFC 9110 §9.1). Routes support only a fixed
    /// set of methods, so a static reference is used to save space.
    pub method: Option<&'static Method>,
    /// The header conditions. If the document repeats a name, only the first is kept.
    pub headers: Box<[HeaderMatch]>,
    /// The query conditions. If the document repeats a name, only the first is kept.
    pub query_params: Box<[QueryMatch]>,
}

impl RouteMatch {
    fn patterns(&self) -> impl Iterator<Item = &Arc<Pattern>> {
        let headers = self.headers.iter().map(|it| &it.value);
        let values = headers.chain(self.query_params.iter().map(|it| &it.value));
        let patterns = values.filter_map(|value| match value {
            ValueMatch::Exact(_) => None,
            ValueMatch::RegularExpression(pattern) => Some(pattern),
        });
        patterns.chain(&self.path.pattern)
    }
}

/// The way in which a path is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum PathMatchType {
    /// The whole path must be equal.
    Exact,
    /// The path is compared element by element, with parameters (a raftgate extension).
    PathTemplate,
    /// The whole path must match a regular expression.
    RegularExpression,
    /// The path must start with these whole elements. A trailing `/` in the value is ignored.
    PathPrefix,
}

impl PathMatchType {
    /// Returns the name in documents.
    pub fn as_str(self) -> &'static str {
        match self {
            PathMatchType::Exact => "Exact",
            PathMatchType::PathTemplate => "PathTemplate",
            PathMatchType::RegularExpression => "RegularExpression",
            PathMatchType::PathPrefix => "PathPrefix",
        }
    }
}

/// A condition on the path. The value is normalised like a request path, unless it is a regular
/// expression.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathMatch {
    /// The type of comparison.
    pub match_type: PathMatchType,
    /// A path that starts with `/`, or the text of a regular expression. Short values are stored
    /// inline.
    pub value: SmolStr,
    /// The compiled `value`. Present only for `RegularExpression`.
    pub pattern: Option<Arc<Pattern>>,
}

/// A condition on the whole value of a header or query parameter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ValueMatch {
    /// A case-sensitive comparison with these bytes.
    Exact(String),
    /// A regular expression that must match the whole value.
    RegularExpression(Arc<Pattern>),
}

impl ValueMatch {
    /// Returns true if `value` meets the condition.
    pub fn matches(&self, value: &[u8]) -> bool {
        match self {
            ValueMatch::Exact(expected) => expected.as_bytes() == value,
            ValueMatch::RegularExpression(pattern) => pattern.matches(value),
        }
    }
}

impl fmt::Display for ValueMatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ValueMatch::Exact(text) => f.write_str(text),
            ValueMatch::RegularExpression(pattern) => write!(f, "~ {}", pattern.text()),
        }
    }
}

/// A condition on a header. The values of a repeated header are joined with commas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeaderMatch {
    /// The header's name, compared case-insensitively.
    pub name: HeaderName,
    /// The condition on the header's value.
    pub value: ValueMatch,
}

/// A condition on a query parameter. If the parameter is repeated, only its first value counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueryMatch {
    /// The parameter's name, compared case-sensitively after percent-decoding the request.
    pub name: String,
    /// The condition on the percent-decoded value.
    pub value: ValueMatch,
}

/// An action on a request or its response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Filter {
    /// Changes the request's headers before it is forwarded.
    RequestHeaderModifier(HeaderModifier),
    /// Changes the response's headers before it is sent to the client.
    ResponseHeaderModifier(HeaderModifier),
    /// Responds with a redirect. A rule with this filter cannot have backends. On a backend, the
    /// filter handles that backend's share of requests.
    RequestRedirect(RequestRedirect),
    /// Changes the host or path that the backend receives.
    UrlRewrite(UrlRewrite),
    /// Allows cross-origin requests. Boxed because it is large and few rules have one.
    Cors(Box<Cors>),
    /// Sends a copy of the request to another service and discards its response. May be repeated.
    RequestMirror(RequestMirror),
    /// Applies a policy to the rule, or disables one. May be repeated.
    Policy(PolicyRef),
    /// Changes the query.
    QueryModifier(Box<QueryModifier>),
    /// The rule's `sessionPersistence`. It follows the written filters, as do the variants below, because a
    /// field would enlarge every rule.
    SessionPersistence(Box<SessionPersistence>),
    /// The rule's `notFound`: requests that pass the policies get 404.
    NotFound,
    /// The rule's `preservePath`: the backend receives the path as the client sent it.
    PreservePath {
        /// Whether that path may have dot segments and backslashes.
        is_literal: bool,
    },
    /// The policies whose holes and losses through this rule are intended.
    Bypasses(Box<[Name]>),
    /// The index in the document of each match, if one has several `methods`.
    WrittenIndexes(Box<[u16]>),
}

/// Header changes, applied in the order set, add, remove. Each name occurs in at most one list.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HeaderModifier {
    /// Headers whose existing values are replaced.
    pub set: Vec<HeaderValue>,
    /// Headers that are appended to any existing values.
    pub add: Vec<HeaderValue>,
    /// Headers that are removed.
    pub remove: Vec<HeaderName>,
    /// Headers whose values are computed for each request.
    pub templates: Box<[HeaderTemplate]>,
    /// The changes within the values of a response's headers.
    pub edits: Option<Box<HeaderEdits>>,
}

/// A header name and value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeaderValue {
    /// The header's name.
    pub name: HeaderName,
    /// A valid header value (RFC 9110 §5.5).
    pub value: http::HeaderValue,
}

/// The scheme of a redirect's `Location`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedirectScheme {
    /// `http`
    Http,
    /// `https`
    Https,
}

/// A redirect. Parts of the URL that are not set are taken from the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestRedirect {
    /// The scheme of the `Location`.
    pub scheme: Option<RedirectScheme>,
    /// The host of the `Location`.
    pub hostname: Option<String>,
    /// The path of the `Location`.
    pub path: Option<PathModifier>,
    /// The port of the `Location`. Defaults to the well-known port of `scheme` if that is set, and
    /// otherwise to the port that the client used.
    pub port: Option<u16>,
    /// The status: 301, 302 (default), 303, 307 or 308.
    pub status_code: StatusCode,
    /// The whole `Location`, in place of its parts.
    pub url: Option<Box<UrlTemplate>>,
}

/// A rewrite of the host or path that the backend receives.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UrlRewrite {
    /// The new `Host`.
    pub hostname: Option<String>,
    /// The new path.
    pub path: Option<PathModifier>,
    /// Whether the backend gets the replaced prefix in `X-Forwarded-Prefix`.
    pub send_prefix: bool,
    /// Whether the replaced prefix is restored in the response's `Location` and cookie paths.
    pub restore_prefix: bool,
}

/// A change to the path. The query is preserved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathModifier {
    /// Replaces the whole path. `{name}` inserts a parameter of a template or a group of an expression.
    ReplaceFullPath(String),
    /// Replaces the matched prefix. The rule must have exactly one match, of type `PathPrefix`.
    ReplacePrefixMatch(String),
}

/// A backend of a rule, which receives a share of the rule's requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackendRef {
    /// The name of the `Service`, which need not exist yet.
    pub name: Name,
    /// The relative weight, from 0 to 1,000,000 (default 1). A backend with weight 0 gets no
    /// requests.
    pub weight: u32,
    /// Filters that run after the rule's filters, and only for this backend's requests. A rewrite
    /// here overrides the corresponding parts of the rule's rewrite.
    pub filters: Box<[Filter]>,
}

/// The timeouts of a rule. `None` disables a timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Timeouts {
    /// The time limit from receiving the request headers to the end of the response, across all
    /// attempts.
    pub request: Option<Duration>,
    /// The time limit for one attempt. Must not exceed `request`, if `request` is set.
    pub backend_request: Option<Duration>,
    /// The time without a byte after which an exchange or a UDP flow ends, in place of the listener's.
    pub idle: Option<Duration>,
}

/// Limits on client requests (a raftgate extension). `None` uses the listener's limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RuleLimits {
    /// The maximum size of a request body, in bytes.
    pub max_request_body: Option<u64>,
    /// The number of responses to each datagram, after which a UDP flow ends.
    pub responses: Option<u32>,
}

/// The conditions for retrying a request (Gateway API `HTTPRouteRetry`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retry {
    /// The response statuses (400 to 599) that cause a retry, regardless of the request's method.
    pub codes: Vec<StatusCode>,
    /// The maximum number of retries after the first attempt. Must be at least 1, and defaults to
    /// 1.
    pub attempts: u32,
    /// The minimum delay before a retry. Default 25 ms.
    pub backoff: Duration,
}
