//! Removes the parts of a request that scripts and backends must not see: its credentials, and the
//! identity headers that only the gateway may set. The proxy and `explain` share these rules.

use http::header::{AUTHORIZATION, COOKIE};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, Uri};
use raftgate_model::client_info::{is_consumer_claim, is_spelled_like};
use raftgate_model::overrides::remove_where;
use raftgate_model::{cookies, query};

use super::{Hidden, cookie_value, parameter_value};
use crate::{AttachedPolicy, Service, Snapshot};

/// The headers of one request that tell a backend who the caller is.
#[derive(Debug, Clone, Default)]
pub struct IdentityHeaders {
    /// Whether `X-Consumer` and related headers are reserved for the gateway.
    reserves_consumer: bool,
    /// The remaining reserved headers, including any that are not set for this request.
    pub names: Vec<HeaderName>,
}

impl IdentityHeaders {
    /// Returns the reserved headers. These include the headers of disabled policies, and those named
    /// only by other rules for the endpoints of `service`, because the backend trusts them in every request.
    pub fn of(
        table: &Snapshot,
        chain: &[AttachedPolicy],
        service: Option<&Service>,
    ) -> IdentityHeaders {
        let mut names = Vec::new();
        for attached in chain {
            if let Some(policy) = &attached.policy {
                let own = policy
                    .identity_headers()
                    .filter(|name| attached.spec().is_some() || !is_credential(name));
                own.for_each(|name| names.push(name.clone()));
            }
        }
        if let Some(service) = service.filter(|service| table.identifies_callers_to(service)) {
            let all = table.trusted_headers(service);
            all.filter(|name| !is_credential(name))
                .for_each(|name| names.push(name.clone()));
        }
        IdentityHeaders {
            reserves_consumer: table.has_authentication(),
            names,
        }
    }

    /// Returns true if only the gateway may set a header with this name.
    pub fn contains(&self, name: &HeaderName) -> bool {
        (self.reserves_consumer && is_consumer_claim(name.as_str()))
            || self.names.iter().any(|own| is_spelled_like(name, own))
    }

    /// Removes and returns the client's values, so that no policy relies on them. This also applies to
    /// a trusted proxy, because most proxies forward whatever a client sends.
    pub fn remove_forged(&self, headers: &mut HeaderMap) -> HeaderMap {
        if !self.reserves_consumer && self.names.is_empty() {
            return HeaderMap::new();
        }
        remove_where(headers, |name| self.contains(name) && !is_credential(name))
    }

    /// Removes the credentials that the policies replace, once these have read them.
    pub fn remove_replaced(&self, headers: &mut HeaderMap) {
        for name in self.names.iter().filter(|name| is_credential(name)) {
            headers.remove(name);
        }
    }
}

/// Returns true for headers that carry a client's credentials.
///
/// Policies need to read these headers, and a backend verifies them itself if no policy replaces
/// them.
fn is_credential(name: &HeaderName) -> bool {
    name == AUTHORIZATION || name == COOKIE
}

/// Removes the headers, cookies and query parameters listed in `hidden`.
pub fn hide(hidden: &[Hidden], headers: &mut HeaderMap, uri: &mut Uri) {
    for hidden in hidden {
        match hidden {
            Hidden::Header(name) => drop(headers.remove(name)),
            Hidden::Cookie(name) => remove_cookie(headers, name),
            Hidden::QueryParam(name) => {
                if let Some(rest) = without_parameter(uri, name) {
                    *uri = rest;
                }
            }
        }
    }
}

fn remove_cookie(headers: &mut HeaderMap, name: &str) {
    cookies::retain(headers, |cookie| cookie_value(cookie, name).is_none());
}

/// Returns `uri` without the query parameter `name`, or `None` if it has no such parameter.
fn without_parameter(uri: &Uri, name: &str) -> Option<Uri> {
    let query = uri.query()?;
    let has_name = |parameter: &str| parameter_value(parameter, name).is_some();
    if !query::parameters(query).any(has_name) {
        return None;
    }
    let rest: Vec<&str> = query::parameters(query)
        .filter(|parameter| !has_name(parameter))
        .collect();
    let target = match rest.is_empty() {
        true => uri.path().to_owned(),
        false => format!("{}?{}", uri.path(), rest.join("&")),
    };
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(PathAndQuery::try_from(target).ok()?);
    Uri::from_parts(parts).ok()
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn only_the_named_parameter_is_removed() {
        for (target, rest) in [
            ("/a?key=1", Some("/a")),
            ("/a?b=%20&key=1&c", Some("/a?b=%20&c")),
            ("/a?key=1&b=1&key=2", Some("/a?b=1")),
            ("/a?%6bey=1&b", Some("/a?b")),
            ("/a?keys=1", None),
            ("/a", None),
        ] {
            let found =
                without_parameter(&target.parse().unwrap(), "key").map(|uri| uri.to_string());
            assert_eq!(found.as_deref(), rest, "{target}");
        }
    }

    #[test]
    fn only_the_named_cookie_is_removed() {
        for (sent, rest) in [
            ("a=1; session=x; b=2", Some("a=1; b=2")),
            ("session=x; session =y", None),
            ("sessions=x", Some("sessions=x")),
        ] {
            let mut headers = HeaderMap::from_iter([(COOKIE, HeaderValue::from_static(sent))]);
            hide(
                &[Hidden::Cookie("session".into())],
                &mut headers,
                &mut Uri::from_static("/"),
            );
            assert_eq!(
                headers.get(COOKIE).map(|value| value.to_str().unwrap()),
                rest,
                "{sent}"
            );
        }
    }
}
