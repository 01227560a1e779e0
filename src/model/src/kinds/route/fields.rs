//! Declares the fields of a `Route`.

use std::time::Duration;

use serde_json::{Map, Value, json};

pub(crate) use super::match_fields::headers;
use super::match_fields::route_match;
use super::parse::cors::ENTRY_BYTES_MAX;
use super::parse::edits::{edit_fields, query_fields};
use super::parse::filters::{BACKEND_FILTER_TYPES, FilterType, PATH_MODIFIERS, SCHEMES, TYPES};
use super::session;
use crate::kinds::policy;
use crate::schema::{Field, Reach, Type};
use crate::{Kind, units};

/// The maximum number of entries in most lists of a route, as in Gateway API.
pub(super) const ENTRIES_MAX: usize = 16;
pub(super) const PATH_BYTES_MAX: usize = 1024;
pub(super) const HEADER_NAME: Type = Type::Text(1..=256);
pub(super) const HEADER_VALUE: Type = Type::Text(1..=4096);
/// The largest 32-bit integer in Gateway API.
const INT32_MAX: u32 = i32::MAX as u32;

/// The type of the weight of a backend or an endpoint.
pub(crate) const WEIGHT: Type = Type::Integer(0..=1_000_000);

/// The parts in which the rules of the two route kinds differ.
pub(crate) struct RuleParts {
    pub(crate) route_match: Type,
    /// The allowed filter types.
    pub(crate) filters: Vec<FilterType>,
    /// The filter types that are not supported yet.
    pub(crate) planned_filters: &'static [&'static str],
    /// The reference to a backend's service.
    pub(crate) backend: Type,
    /// The reference to a mirror's service.
    pub(crate) mirror: Type,
}

pub(super) fn spec() -> Type {
    let parts = RuleParts {
        route_match: route_match(),
        filters: TYPES.map(|(_, filter, _)| filter).to_vec(),
        planned_filters: &["ExternalAuth", "ExtensionRef"],
        backend: Type::reference(
            Kind::Service,
            "its share of requests gets 500 until it does",
        ),
        mirror: Type::reference(Kind::Service, "nothing is mirrored to it until it does"),
    };
    // At a shared service, a team's timeouts are not failures, and its retries have their own budget.
    let own_fields = [
        Field::new("timeouts", timeouts(), "The time limits of a request.").harmless(),
        Field::new("retry", retry(), "Settings for repeating a failed request.").harmless(),
        Field::new("limits", limits(), "The limits on the size of a request.").harmless(),
        Field::new(
            "preservePath",
            Type::Bool,
            "If `true`, the backend gets the path as the client sent it, and a dot segment gets \
             400.",
        )
        .or(false)
        .reach(Reach::PastGuards),
        Field::new(
            "literalPath",
            Type::Bool,
            "If `true`, `preservePath` also passes dot segments and backslashes, as in the keys \
             of an object store. Every reading of the path must stay within this rule and its \
             policies.",
        )
        .or(false)
        .reach(Reach::PastGuards),
        Field::new(
            "notFound",
            Type::Bool,
            "If `true`, the rule has no backend, and requests that pass its policies get 404.",
        )
        .harmless()
        .or(false),
    ];
    let rules = parts.rules(own_fields);
    let rules = Field::new("rules", rules, RULES).harmless().or([json!({})]);
    route(rules)
}

/// The description of the field `rules`.
pub(crate) const RULES: &str = "The rules, of which there must be at least one.";

/// Declares the field `listeners` of any kind of route.
pub(crate) fn listeners(doc: &'static str) -> Field {
    Field::new("listeners", Type::Name.list(1024), doc).reach(Reach::MatchedHost)
}

/// Returns the type of a route spec with this field `rules`.
pub(crate) fn route(rules: Field) -> Type {
    Type::object([
        Field::new(
            "hostnames",
            Type::Host.list(ENTRIES_MAX),
            "The hosts to match, each either exact or a wildcard that starts with `*.`. A name \
             such as `bücher.example` is stored as `xn--bcher-kva.example`. Defaults to all hosts.",
        )
        .reach(Reach::MatchedHost),
        listeners("The listeners that serve the route. Defaults to all that have `routes: All`."),
        policy::fields::policies("The policies that apply to all rules of the route."),
        rules,
        crate::managed::field(),
    ])
}

impl RuleParts {
    /// Returns the type of a list of rules, which have the shared fields and `own_fields`.
    pub(crate) fn rules(&self, own_fields: impl IntoIterator<Item = Field>) -> Type {
        let backend = Type::object([
            Field::required("name", self.backend.clone(), "The service."),
            Field::new(
                "weight",
                WEIGHT,
                "The service's relative share of the requests.",
            )
            .harmless()
            .or(1),
            Field::new(
                "filters",
                self.filters(true),
                "The filters that apply only to requests to this service.",
            )
            .harmless(),
        ])
        .shorthand("name");
        let shared_fields = [
            Field::new(
                "name",
                Type::Name,
                "A name that is unique within the route. It appears in the access log.",
            )
            .harmless(),
            Field::new(
                "matches",
                self.route_match.clone().list(64),
                "The rule applies if a request satisfies any of the matches. Defaults to every \
                 request.",
            )
            .harmless(),
            Field::new(
                "filters",
                self.filters(false),
                "The filters, which run in order.",
            )
            .harmless(),
            Field::new(
                "backendRefs",
                backend.list(ENTRIES_MAX),
                "The services that receive the requests. Without a service, a redirect or a fixed \
                 response, the rule responds with 500, or with UNAVAILABLE to gRPC calls.",
            )
            .harmless(),
            session::field(),
            Field::new(
                "bypasses",
                Type::Name.list(ENTRIES_MAX),
                "The policies that the rule's requests are meant to get around, because a guarded rule matches them \
                 too. It switches no policy off.",
            )
            .harmless()
            .since(crate::limits::LEVEL_OF_0_8),
        ];
        Type::object(shared_fields.into_iter().chain(own_fields)).list(ENTRIES_MAX)
    }

    fn filters(&self, is_of_backend: bool) -> Type {
        let allowed = TYPES.iter().filter(|(_, filter, _)| {
            self.filters.contains(filter)
                && (!is_of_backend || BACKEND_FILTER_TYPES.contains(filter))
        });
        let names = allowed.clone().map(|(name, ..)| *name);
        let tag = Field::required(
            "type",
            Type::choice_of(names).planned(self.planned_filters),
            "The filter's type. Its settings are in the field with the corresponding name.",
        )
        .harmless();
        let settings = TYPES.map(|(_, filter, field)| {
            let (ty, doc) = self.settings(filter);
            let field = Field::new(field, ty, doc);
            match filter {
                FilterType::RequestHeaderModifier
                | FilterType::UrlRewrite
                | FilterType::QueryModifier
                | FilterType::RequestMirror => field.reach(Reach::PastGuards),
                FilterType::ResponseHeaderModifier
                | FilterType::RequestRedirect
                | FilterType::Cors
                | FilterType::Policy => field.harmless(),
            }
        });
        let is_allowed = |name: &str| allowed.clone().any(|(_, _, field)| *field == name);
        Type::object([tag].into_iter().chain(settings))
            .planned(&["externalAuth", "extensionRef"])
            .without(|name| name != "type" && !is_allowed(name))
            .list(ENTRIES_MAX)
    }

    fn settings(&self, filter: FilterType) -> (Type, &'static str) {
        match filter {
            FilterType::RequestHeaderModifier => (modifier([]), "Changes request headers."),
            FilterType::QueryModifier => (
                query_fields(),
                "Changes the query that is sent to the backend.",
            ),
            FilterType::ResponseHeaderModifier => {
                (modifier(edit_fields()), "Changes response headers.")
            }
            FilterType::RequestRedirect => (
                redirect(),
                "Redirects the client. Omitted parts of the URL are taken from the request.",
            ),
            FilterType::UrlRewrite => (
                rewrite(),
                "Rewrites the `Host` header and the path that are sent to the backend.",
            ),
            FilterType::Cors => (cors(), "Responds to preflights and adds the CORS headers."),
            FilterType::RequestMirror => (
                mirror(self.mirror.clone()),
                "Sends copies of requests to another service, and discards its responses.",
            ),
            FilterType::Policy => (
                policy::fields::filter(),
                "Applies a policy to the rule, or switches a policy off for the rule.",
            ),
        }
    }
}

/// Returns the type of a header that the gateway sends.
pub(crate) fn header() -> Type {
    Type::object([
        Field::required("name", HEADER_NAME, "The header's name.").harmless(),
        Field::required("value", HEADER_VALUE, "The header's value.")
            .harmless()
            .confidential(),
    ])
}

/// Returns the type of a header modifier, with `more` fields.
pub(crate) fn modifier(more: impl IntoIterator<Item = Field>) -> Type {
    let header = Type::object([
        Field::required("name", HEADER_NAME, "The header's name.").harmless(),
        Field::new("value", HEADER_VALUE, "The header's value.")
            .harmless()
            .confidential(),
        Field::new(
            "template",
            HEADER_VALUE,
            "A value with variables such as `{address}`, instead of `value`.",
        )
        .harmless()
        .confidential(),
    ]);
    let lists = [
        Field::new(
            "set",
            header.clone().list(ENTRIES_MAX),
            "The headers to set, replacing their values.",
        )
        .harmless(),
        Field::new(
            "add",
            header.list(ENTRIES_MAX),
            "The headers to add to existing values.",
        )
        .harmless(),
        Field::new(
            "setIfAbsent",
            self::header().list(ENTRIES_MAX),
            "The headers to set, unless the message has them.",
        )
        .harmless(),
        Field::new(
            "remove",
            HEADER_NAME.list(ENTRIES_MAX),
            "The names of the headers to remove.",
        )
        .harmless(),
    ];
    Type::object(lists.into_iter().chain(more))
}

fn new_hostname() -> Field {
    Field::new("hostname", Type::Host, "The new hostname.").harmless()
}

fn new_path() -> Field {
    let modifier = Type::object([
        Field::required(
            "type",
            Type::choice(&PATH_MODIFIERS),
            "The part of the path to replace.",
        )
        .harmless(),
        Field::new(
            "replaceFullPath",
            Type::Text(0..=PATH_BYTES_MAX),
            "The whole new path, in which `{name}` inserts a parameter of a `PathTemplate`, and \
             `{1}` or `{name}` a group of a `RegularExpression`.",
        )
        .harmless(),
        Field::new(
            "replacePrefixMatch",
            Type::Text(0..=PATH_BYTES_MAX),
            "The replacement for the matched prefix. The rule must have exactly one match, of \
             type `PathPrefix`.",
        )
        .harmless(),
    ]);
    Field::new("path", modifier, "The new path.").harmless()
}

fn redirect() -> Type {
    Type::object([
        Field::new("scheme", Type::choice(&SCHEMES), "The new scheme.").harmless(),
        new_hostname(),
        new_path(),
        Field::new(
            "port",
            Type::Integer(1..=65_535),
            "The new port. If `scheme` is set, it defaults to that scheme's port.",
        )
        .harmless(),
        Field::new(
            "url",
            Type::text(2048),
            "The whole target, with placeholders, instead of the previous fields.",
        )
        .harmless(),
        Field::new(
            "statusCode",
            Type::Integer(301..=308),
            "The status, which must be 301, 302, 303, 307 or 308.",
        )
        .harmless()
        .or(302),
    ])
}

fn rewrite() -> Type {
    Type::object(
        [new_hostname(), new_path()]
            .into_iter()
            .chain(prefix_options()),
    )
}

/// Returns the fields for an application whose prefix is replaced.
pub(crate) fn prefix_options() -> [Field; 2] {
    [
        (
            "sendPrefix",
            "If `true`, the backend gets the matched prefix in `X-Forwarded-Prefix`.",
        ),
        (
            "restorePrefix",
            "If `true`, the matched prefix is restored in the response's `Location` and cookie \
             paths.",
        ),
    ]
    .map(|(name, doc)| Field::new(name, Type::Bool, doc).harmless().or(false))
}

pub(crate) fn cors() -> Type {
    let entries =
        |name, doc| Field::new(name, Type::text(ENTRY_BYTES_MAX).list(64), doc).harmless();

    Type::object([
        entries(
            "allowOrigins",
            "The allowed origins, such as `https://app.example.com` or `https://*.example.com`, \
             or `*`. An application's origin, such as `capacitor://localhost`, has no wildcard.",
        ),
        Field::new(
            "allowCredentials",
            Type::Bool,
            "Whether requests may carry credentials.",
        )
        .harmless()
        .or(false),
        methods("allowMethods", "The allowed methods, or `*`."),
        entries("allowHeaders", "The allowed request headers, or `*`."),
        entries(
            "exposeHeaders",
            "The response headers that scripts may read, or `*`.",
        ),
        Field::new(
            "maxAge",
            Type::Integer(1..=INT32_MAX),
            "The number of seconds for which a browser may cache a preflight's response.",
        )
        .harmless()
        .or(5),
    ])
    .respelled_by(|cors| {
        max_age_in_seconds(cors);
        capitalise(cors.get_mut("allowMethods"));
    })
}

/// Converts a `maxAge` that is written as a duration, such as `1h`.
fn max_age_in_seconds(cors: &mut Map<String, Value>) {
    if let Some(max_age) = cors.get_mut("maxAge")
        && let Some(duration) = max_age.as_str().and_then(units::duration)
        && duration.subsec_nanos() == 0
    {
        *max_age = duration.as_secs().into();
    }
}

/// Returns the type of a `backendRef` that consists of the reference `service`.
pub(crate) fn backend(service: Type) -> Type {
    Type::object([Field::required("name", service, "The service.")]).shorthand("name")
}

fn mirror(service: Type) -> Type {
    let fraction = Type::object([
        Field::required("numerator", Type::Integer(0..=INT32_MAX), "The numerator.").harmless(),
        Field::new(
            "denominator",
            Type::Integer(1..=INT32_MAX),
            "The denominator.",
        )
        .harmless()
        .or(100),
    ]);
    Type::object([
        Field::required(
            "backendRef",
            backend(service),
            "The service that receives the copies.",
        )
        .harmless(),
        Field::new(
            "percent",
            Type::Integer(0..=100),
            "The percentage of requests to copy. Defaults to all.",
        )
        .harmless(),
        Field::new(
            "fraction",
            fraction,
            "The share of requests to copy, instead of `percent`.",
        )
        .harmless(),
    ])
}

fn timeouts() -> Type {
    let limit = |name, doc| {
        Field::new(name, Type::Duration(Duration::ZERO..=Duration::MAX), doc).harmless()
    };
    Type::object([
        limit(
            "request",
            "The time limit for the whole request, including retries; `0s` means none.",
        ),
        limit(
            "backendRequest",
            "The time limit for each attempt; `0s` means none.",
        ),
        Field::new(
            "idle",
            Type::duration("100ms", "168h"),
            "The time without a byte after which a request or tunnel ends. Defaults to the \
             longest of the other two and the listener's `stream_idle_timeout`.",
        )
        .harmless(),
    ])
}

fn retry() -> Type {
    Type::object([
        // The list can hold every status from 400 to 599.
        Field::new(
            "codes",
            Type::Integer(400..=599).list(200),
            "The statuses that cause a retry, in addition to connection failures.",
        )
        .harmless(),
        Field::new(
            "attempts",
            Type::Integer(0..=100),
            "The maximum number of retries. With 0, not even the safe retries are made.",
        )
        .harmless()
        .or(1),
        Field::new(
            "backoff",
            Type::duration("0s", "1m"),
            "The minimum delay before a retry.",
        )
        .harmless()
        .or("25ms"),
    ])
}

fn limits() -> Type {
    Type::object([Field::new(
        "maxRequestBody",
        Type::Size,
        "The maximum size of a request's body. Defaults to the listener's `body_bytes_max`.",
    )
    .harmless()])
}

/// Declares a list of any methods.
pub(crate) fn methods(name: &'static str, doc: &'static str) -> Field {
    Field::new(name, Type::text(32).list(64), doc).harmless()
}

/// Converts a list of methods to capital letters.
pub(crate) fn capitalise(methods: Option<&mut Value>) {
    for method in methods.and_then(Value::as_array_mut).into_iter().flatten() {
        if let Value::String(name) = method {
            name.make_ascii_uppercase();
        }
    }
}
