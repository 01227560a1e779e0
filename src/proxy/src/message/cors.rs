//! CORS response headers, as defined by the Fetch standard and Gateway API's `HTTPCORSFilter`.
//!
//! For a rule with this filter, the gateway replaces the backend's CORS headers. A disallowed
//! origin gets the same response without CORS headers, so the browser hides the response from the
//! page. The gateway responds to a preflight (OPTIONS with `Origin` and
//! `Access-Control-Request-Method`) with 204, and never forwards it. Browsers do not accept `*`
//! together with credentials, so in that case the headers echo the request's values.

use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, SET_COOKIE, VARY,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, request};
use raftgate_model::header_value;
use raftgate_model::spec::{Cors, Listed, Origins};

const ALL: HeaderValue = HeaderValue::from_static("*");
const TRUE: HeaderValue = HeaderValue::from_static("true");
const VARY_ORIGIN: HeaderValue = HeaderValue::from_static("Origin");

/// The CORS headers for the response to one request.
#[derive(Debug)]
pub(crate) struct Sharing {
    /// The value of `Access-Control-Allow-Origin`, or `None` if the origin is absent or not
    /// allowed.
    allow_origin: Option<HeaderValue>,
    allow_credentials: bool,
    /// Whether the response depends on the origin.
    varies: bool,
    expose_headers: Listed,
    /// The preflight headers, if the request is a preflight.
    preflight: Option<Preflight>,
}

/// The additional headers of a preflight response.
#[derive(Debug)]
struct Preflight {
    allow_methods: Option<HeaderValue>,
    allow_headers: Option<HeaderValue>,
    max_age: u32,
}

impl Sharing {
    /// Computes the CORS headers for a request.
    pub(crate) fn of(cors: &Cors, head: &request::Parts) -> Sharing {
        let repeats_origin = cors.allow_credentials || cors.allow_origins != Origins::All;
        let mut origins = head.headers.get_all(ORIGIN).iter();
        let origin = origins.next().filter(|_| origins.next().is_none());
        let allowed = origin.filter(|origin| cors.allow_origins.contain(origin));
        let requested_method = head.headers.get(ACCESS_CONTROL_REQUEST_METHOD);
        let preflight = match (&head.method, origin, requested_method) {
            (&Method::OPTIONS, Some(_), Some(requested_method)) => {
                let requested_headers = head.headers.get(ACCESS_CONTROL_REQUEST_HEADERS);
                Some(Preflight {
                    allow_methods: allow_list(
                        &cors.allow_methods,
                        cors.allow_credentials,
                        Some(requested_method),
                    ),
                    allow_headers: allow_list(
                        &cors.allow_headers,
                        cors.allow_credentials,
                        requested_headers,
                    ),
                    max_age: cors.max_age,
                })
            }
            _ => None,
        };
        Sharing {
            allow_origin: allowed.map(|origin| if repeats_origin { origin.clone() } else { ALL }),
            allow_credentials: cors.allow_credentials,
            varies: repeats_origin,
            expose_headers: cors.expose_headers.clone(),
            preflight,
        }
    }

    /// Writes the CORS headers into a response, replacing those of the backend.
    pub(crate) fn write(self, headers: &mut HeaderMap) {
        let existing: Vec<HeaderName> = headers
            .keys()
            .filter(|name| is_sharing(name))
            .cloned()
            .collect();
        for name in existing {
            headers.remove(name);
        }
        if self.varies && !varies_by_origin(headers) {
            headers.append(VARY, VARY_ORIGIN);
        }
        let Some(origin) = self.allow_origin else {
            return;
        };
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        if self.allow_credentials {
            headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, TRUE);
        }
        // Browsers read `Access-Control-Expose-Headers` only in the actual response, but Gateway
        // API's conformance tests also expect it in a preflight response.
        let names = match (&self.preflight, self.expose_headers) {
            // The list would name the preflight response's own headers, which no page can read.
            (Some(_), Listed::All) if self.allow_credentials => None,
            (_, expose_headers) => expose_list(expose_headers, self.allow_credentials, headers),
        };
        names.map(|names| headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, names));
        if let Some(Preflight {
            allow_methods,
            allow_headers,
            max_age,
        }) = self.preflight
        {
            headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from(max_age));
            allow_methods.map(|names| headers.insert(ACCESS_CONTROL_ALLOW_METHODS, names));
            allow_headers.map(|names| headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, names));
        }
    }
}

fn is_sharing(name: &HeaderName) -> bool {
    name.as_str().starts_with("access-control-")
}

/// Returns the value of an `Access-Control-Allow-*` header. With credentials, `*` is replaced by
/// the requested value.
fn allow_list(
    listed: &Listed,
    has_credentials: bool,
    requested: Option<&HeaderValue>,
) -> Option<HeaderValue> {
    match listed {
        Listed::Nothing => None,
        Listed::Names(names) => Some(names.clone()),
        Listed::All if has_credentials => requested.cloned(),
        Listed::All => Some(ALL),
    }
}

/// Returns the value of `Access-Control-Expose-Headers`. With credentials, `*` is replaced by the
/// names of the response's headers.
fn expose_list(listed: Listed, has_credentials: bool, headers: &HeaderMap) -> Option<HeaderValue> {
    match listed {
        Listed::Nothing => None,
        Listed::Names(names) => Some(names),
        Listed::All if has_credentials => {
            let names = headers
                .keys()
                .filter(|name| !is_sharing(name) && **name != SET_COOKIE);
            let names: Vec<&str> = names.map(HeaderName::as_str).collect();
            header_value(names.join(", ")).ok()
        }
        Listed::All => Some(ALL),
    }
}

fn varies_by_origin(headers: &HeaderMap) -> bool {
    let values = headers
        .get_all(VARY)
        .iter()
        .filter_map(|value| value.to_str().ok());
    values
        .flat_map(|value| value.split(','))
        .any(|name| matches!(name.trim(), "*") || name.trim().eq_ignore_ascii_case("origin"))
}
