//! Authenticates clients by bearer token (RFC 6750) or by client certificate.
//!
//! A token takes precedence. An invalid token is rejected even if the certificate is valid, because
//! the client clearly intends to act as the token's owner.
//!
//! If the node has no tokens and does not request certificates, the API is open and every client is
//! `anonymous`. The configuration allows this only on a loopback address or with `insecure = true`.
//! To prevent DNS rebinding, an open API on loopback rejects browser requests whose host is neither
//! `localhost` nor an IP address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, header};

use crate::admin::protocol::problem::Problem;
use crate::api::openapi::Role;
use crate::model::secret_text::{PLACEHOLDER_ERROR, is_placeholder};
use crate::model::{Digest, Name};
use crate::tls::CallerName;

/// The clients that may call this node's admin API.
#[derive(Debug, Clone, Default)]
pub struct Callers {
    tokens: Vec<(Arc<str>, Digest)>,
    by_certificate: bool,
    is_loopback_only: bool,
    /// The tokens that may only register endpoints. Maps each token name to its permitted services.
    restricted: BTreeMap<String, Vec<Name>>,
}

/// The client name used if authentication is disabled.
const ANONYMOUS: &str = "anonymous";

impl Callers {
    /// Creates the set of clients from `(name, token)` pairs. The names appear in the history, and
    /// the tokens are kept only as digests. If `by_certificate` is set, a client certificate that
    /// was verified during the handshake is also accepted.
    pub fn new(
        tokens: impl IntoIterator<Item = (String, String)>,
        by_certificate: bool,
    ) -> Callers {
        let tokens = tokens
            .into_iter()
            .map(|(name, token)| (Arc::from(name), digest(&token)))
            .collect();
        Callers {
            tokens,
            by_certificate,
            ..Callers::default()
        }
    }

    /// Marks the API as reachable only from this machine.
    #[must_use]
    pub fn on_loopback(self) -> Callers {
        Callers {
            is_loopback_only: true,
            ..self
        }
    }

    /// Restricts the token called `name` so that it can only register endpoints for `services`.
    #[must_use]
    pub fn restrict(mut self, name: &str, services: Vec<Name>) -> Callers {
        self.restricted.insert(name.to_owned(), services);
        self
    }

    /// Rejects a call to `path` if the client does not have the `required` role.
    pub(crate) fn check(&self, caller: &str, required: Role, path: &str) -> Result<(), Problem> {
        let Some(services) = self.restricted.get(caller) else {
            return Ok(());
        };
        let rest = path
            .strip_prefix("/v1/services/")
            .and_then(|rest| rest.split_once('/'));
        let is_own = rest.is_some_and(|(service, rest)| {
            services.iter().any(|allowed| allowed.as_str() == service)
                && (rest == "endpoints" || rest.starts_with("endpoints/"))
        });
        let detail = || {
            let services = services
                .iter()
                .map(Name::as_str)
                .collect::<Vec<_>>()
                .join(", ");
            format!("the token {caller:?} may only register endpoints of {services}")
        };
        if required == Role::Endpoints && is_own {
            Ok(())
        } else {
            Err(Problem::forbidden(detail()))
        }
    }

    /// Returns true if the client may read resources.
    pub(crate) fn may_read(
        &self,
        headers: &HeaderMap,
        certificate_name: Option<&CallerName>,
    ) -> bool {
        self.caller(headers, certificate_name)
            .is_ok_and(|caller| !self.restricted.contains_key(&*caller))
    }

    /// Authenticates a request and returns the client's name. `certificate_name` is the name in the
    /// connection's client certificate, if any.
    pub(crate) fn caller(
        &self,
        headers: &HeaderMap,
        certificate_name: Option<&CallerName>,
    ) -> Result<Arc<str>, Problem> {
        let is_open = self.tokens.is_empty() && !self.by_certificate;
        match (
            headers.get(header::AUTHORIZATION),
            certificate_name.filter(|_| self.by_certificate),
        ) {
            _ if is_open && self.is_loopback_only && is_from_foreign_page(headers) => {
                Err(Problem::unauthorized(
                    "requests from a browser must use localhost or an IP address as the host, \
                     because an admin API on loopback accepts no other name unless \
                     `admin.tokens` is set",
                ))
            }
            _ if is_open => Ok(Arc::from(ANONYMOUS)),
            (Some(given), _) if !self.tokens.is_empty() => {
                let token = given.to_str().ok().and_then(bearer);
                let token = token.ok_or_else(|| {
                    Problem::unauthorized("header authorization is not \"Bearer <token>\"")
                })?;
                if headers.get_all(header::AUTHORIZATION).iter().count() > 1 {
                    return Err(Problem::unauthorized("duplicate header authorization"));
                }
                // A configured placeholder remains in `tokens` so that the API still requires
                // authentication.
                if is_placeholder(token) {
                    return Err(Problem::unauthorized(format!(
                        "the token {PLACEHOLDER_ERROR}"
                    )));
                }
                self.holder(token)
                    .ok_or_else(|| Problem::unauthorized("the token is not known"))
            }
            (_, Some(CallerName(name))) => Ok(Arc::clone(name)),
            (_, None) => Err(Problem::unauthorized(
                match (self.tokens.is_empty(), self.by_certificate) {
                    (false, false) => "header authorization is missing",
                    (false, true) => {
                        "the request has neither an Authorization header nor a client certificate with a name"
                    }
                    (true, _) => "the request has no client certificate with a name",
                },
            )),
        }
    }

    /// Returns the name of a token. Compares every byte of every digest so that timing reveals
    /// nothing about the tokens.
    fn holder(&self, token: &str) -> Option<Arc<str>> {
        let given = digest(token);
        let equal = |known: &Digest| {
            known
                .0
                .iter()
                .zip(given.0)
                .fold(0, |difference, (a, b)| difference | (a ^ b))
                == 0
        };
        self.tokens.iter().fold(None, |found, (name, known)| {
            if equal(known) {
                Some(Arc::clone(name))
            } else {
                found
            }
        })
    }
}

/// Returns true if a request comes from a web page and uses a hostname that the page could control.
/// A page can hide its origin, but it cannot suppress `Accept-Language`. Few non-browser clients
/// send that header, although Node.js `fetch` does.
fn is_from_foreign_page(headers: &HeaderMap) -> bool {
    const BROWSER_HEADERS: [HeaderName; 3] =
        [header::ORIGIN, header::REFERER, header::ACCEPT_LANGUAGE];
    let is_browser = || {
        headers
            .get(header::USER_AGENT)
            .is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
    };
    let is_from_page = BROWSER_HEADERS
        .iter()
        .any(|name| headers.contains_key(name))
        || is_browser();
    is_from_page
        && headers
            .get(header::HOST)
            .is_some_and(|host| !is_local(host))
}

/// Returns true if `Host` is `localhost` or an IP address, which DNS rebinding cannot produce.
fn is_local(host: &HeaderValue) -> bool {
    let Some(authority) = host
        .to_str()
        .ok()
        .and_then(|host| host.parse::<Authority>().ok())
    else {
        return false;
    };
    let host = authority
        .host()
        .trim_start_matches('[')
        .trim_end_matches(']');
    host.parse::<IpAddr>().is_ok() || host.eq_ignore_ascii_case("localhost")
}

/// Returns the token of a `Bearer` credential. The scheme is case-insensitive (RFC 9110 §11.1).
fn bearer(credentials: &str) -> Option<&str> {
    let (scheme, token) = credentials.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

fn digest(token: &str) -> Digest {
    Digest::of_parts([token.as_bytes()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_api_on_loopback_rejects_dns_rebinding() {
        let is_accepted_with = |callers: &Callers, page: Option<HeaderName>, host: &'static str| {
            let page = page.map(|name| (name, HeaderValue::from_static("Mozilla/5.0")));
            let host = (header::HOST, HeaderValue::from_static(host));
            callers
                .caller(&HeaderMap::from_iter(page.into_iter().chain([host])), None)
                .is_ok()
        };
        let is_accepted = |callers: &Callers, host| {
            assert!(
                is_accepted_with(callers, None, host),
                "{host}, not of a page"
            );
            let browser_headers = [
                header::ORIGIN,
                header::REFERER,
                header::ACCEPT_LANGUAGE,
                header::USER_AGENT,
            ];
            let by_page = browser_headers.map(|name| is_accepted_with(callers, Some(name), host));
            assert!(
                by_page.windows(2).all(|pair| pair[0] == pair[1]),
                "{host}: {by_page:?}"
            );
            by_page[0]
        };
        let open = Callers::default();
        for host in [
            "127.0.0.1:9081",
            "127.0.0.1",
            "localhost:9081",
            "LocalHost",
            "[::1]:9081",
        ] {
            assert!(is_accepted(&open.clone().on_loopback(), host), "{host}");
        }
        for host in [
            "evil.example",
            "evil.example:9081",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "",
        ] {
            assert!(
                !is_accepted(&open.clone().on_loopback(), host) && is_accepted(&open, host),
                "{host}"
            );
        }
        assert!(open.on_loopback().caller(&HeaderMap::new(), None).is_ok());
    }

    #[test]
    fn a_token_or_certificate_identifies_the_client() {
        let tokens = || {
            [
                ("ci".to_owned(), "s3cret".to_owned()),
                ("ops".to_owned(), "other".to_owned()),
            ]
        };
        let named = CallerName(Arc::from("alice"));
        let caller = |callers: &Callers,
                      value: Option<&'static str>,
                      certificate_name: Option<&CallerName>| {
            let headers =
                value.map(|value| (header::AUTHORIZATION, HeaderValue::from_static(value)));
            callers
                .caller(&HeaderMap::from_iter(headers), certificate_name)
                .ok()
        };
        let by_token = Callers::new(tokens(), false);
        assert_eq!(
            caller(&by_token, Some("Bearer s3cret"), None).as_deref(),
            Some("ci")
        );
        assert_eq!(
            caller(&by_token, Some("bearer other"), None).as_deref(),
            Some("ops")
        );
        for bad in ["Bearer s3cre", "Bearer ", "s3cret", "Basic s3cret"] {
            assert_eq!(caller(&by_token, Some(bad), None), None, "{bad}");
        }
        assert_eq!(caller(&by_token, None, None), None);
        assert_eq!(
            caller(&by_token, None, Some(&named)),
            None,
            "certificate authentication is disabled"
        );
        let by_either = Callers::new(tokens(), true);
        assert_eq!(
            caller(&by_either, None, Some(&named)).as_deref(),
            Some("alice")
        );
        assert_eq!(
            caller(&by_either, Some("Bearer s3cret"), Some(&named)).as_deref(),
            Some("ci")
        );
        assert_eq!(caller(&by_either, Some("Bearer wrong"), Some(&named)), None);
        assert_eq!(caller(&by_either, None, None), None);
        let by_certificate = Callers::new([], true);
        assert_eq!(
            caller(&by_certificate, Some("Bearer any"), Some(&named)).as_deref(),
            Some("alice")
        );
        assert_eq!(caller(&by_certificate, Some("Bearer any"), None), None);
        assert_eq!(
            caller(&Callers::default(), None, None).as_deref(),
            Some(ANONYMOUS)
        );
    }
}
