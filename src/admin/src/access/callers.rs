//! Reads a request's bearer token (RFC 6750) or client certificate, and recognises the credentials
//! in the node's configuration.
//!
//! A token takes precedence. An invalid token is rejected even if the certificate is valid, because
//! the client clearly intends to act as the token's owner.
//!
//! If the node has no tokens, does not request certificates, and the cluster has no accounts, the
//! API is open and every client is `anonymous`. The configuration allows this only on a loopback
//! address or with `insecure = true`. To prevent DNS rebinding, an open API on loopback rejects
//! browser requests whose host is neither `localhost` nor an IP address.

use std::net::IpAddr;
use std::sync::Arc;

use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use parking_lot::RwLock;
use raftgate_config::{AdminConfig, AdminToken};
use raftgate_identity::tls::CallerName;
use raftgate_model::access::{Account, AccountSpec, Role, sha256, token_id};
use raftgate_model::secret_text::{PLACEHOLDER_ERROR, is_placeholder};
use raftgate_model::spec::{JwtMethod, KeySource};
use raftgate_model::{Digest, Name, Timestamp};

use super::oidc::{OidcError, Provider};
use super::{Principal, Proof};
use crate::protocol::problem::Problem;

/// The clients that may call this node's admin API, in addition to the cluster's accounts.
#[derive(Debug, Clone, Default)]
pub struct Callers {
    /// The owner of each token in the node's file. Clones share them, so that a reload reaches all.
    tokens: Arc<RwLock<Vec<Principal>>>,
    by_certificate: bool,
    certificates_need_account: bool,
    provider: Option<Provider>,
    is_loopback_only: bool,
}

/// The result of reading a request's credential.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "it is never stored, and a box would cost every call"
)]
pub(crate) enum Identified<'a> {
    /// The node accepts the client without an account.
    Principal(Principal),
    Claim(Claim<'a>),
}

/// A credential whose rights depend on the accounts.
#[derive(Debug)]
pub(crate) enum Claim<'a> {
    Token {
        id: &'a str,
        sha256: Digest,
    },
    Certificate(Arc<str>),
    /// A token that has not been verified yet.
    Oidc(&'a Provider, &'a str),
}

impl Callers {
    /// Creates the set of clients from `(name, token)` pairs. The names appear in the history, and
    /// the tokens are kept only as digests. If `by_certificate` is set, a client certificate that
    /// was verified during the handshake is also accepted.
    pub fn new(
        tokens: impl IntoIterator<Item = (String, String)>,
        by_certificate: bool,
    ) -> Callers {
        let owner = |(name, token): (String, String)| {
            Principal::admin(Arc::from(name), Proof::FileToken(sha256(&token)))
        };
        Callers {
            tokens: Arc::new(RwLock::new(tokens.into_iter().map(owner).collect())),
            by_certificate,
            ..Callers::default()
        }
    }

    /// Creates the set of clients that a configuration describes.
    ///
    /// # Errors
    ///
    /// Fails if the settings of the OpenID provider are invalid.
    pub fn of(config: &AdminConfig) -> Result<Callers, OidcError> {
        let tls = config.tls.as_ref();
        let callers = Callers {
            tokens: Arc::default(),
            by_certificate: tls.is_some_and(|tls| tls.client_ca.is_some()),
            certificates_need_account: tls.is_some_and(|tls| tls.clients_need_account),
            provider: config.oidc.as_ref().map(Provider::of).transpose()?,
            is_loopback_only: config.address.ip().is_loopback(),
        };
        callers.set_tokens(&config.tokens);
        Ok(callers)
    }

    /// Marks the API as reachable only from this machine.
    #[cfg(test)]
    pub(crate) fn on_loopback(self) -> Callers {
        Callers {
            is_loopback_only: true,
            ..self
        }
    }

    /// Restricts the token called `name` so that it can only register endpoints for `services`.
    #[must_use]
    pub fn restrict(self, name: &str, services: Vec<Name>) -> Callers {
        for owner in self
            .tokens
            .write()
            .iter_mut()
            .filter(|it| *it.name == *name)
        {
            owner.role = Role::Endpoints;
            owner.services = Some(services.clone());
        }
        self
    }

    /// Returns true if a client can use `account` at this node at the time `now`.
    pub fn can_reach(&self, account: &Account, now: Timestamp) -> bool {
        let lists_identity = |spec: &AccountSpec| {
            let lists = [&spec.subjects, &spec.groups, &spec.subject_patterns];
            let has_subject = lists.iter().any(|list| !list.is_empty());
            (self.provider.is_some() && has_subject)
                || (self.by_certificate && !spec.certificates.is_empty())
        };
        account.has_token(now) || account.spec().is_some_and(lists_identity)
    }

    /// Replaces the tokens, also in all clones.
    pub fn set_tokens(&self, tokens: &[AdminToken]) {
        let owner = |token: &AdminToken| Principal {
            role: token.role,
            services: token.endpoints_of.clone(),
            ..Principal::admin(Arc::from(&*token.name), Proof::FileToken(token.hash()))
        };
        *self.tokens.write() = tokens.iter().map(owner).collect();
    }

    /// Returns true if replacing the tokens with `tokens` would remove the last credential that the
    /// node accepts without an account.
    pub fn would_lose_all(&self, tokens: &[AdminToken]) -> bool {
        tokens.is_empty() && !self.tokens.read().is_empty() && !self.admits_unlisted_certificates()
    }

    /// Returns the source of the OpenID provider's keys, which the node has to fetch.
    pub fn oidc_keys(&self) -> Option<&KeySource> {
        self.provider.as_ref().map(Provider::keys)
    }

    /// Returns the checks of the OpenID provider's tokens.
    pub(crate) fn oidc_tokens(&self) -> Option<&Arc<JwtMethod>> {
        self.provider.as_ref().map(Provider::tokens)
    }

    /// Returns true if a client certificate that no account lists has the role `admin`.
    pub(crate) fn admits_unlisted_certificates(&self) -> bool {
        self.by_certificate && !self.certificates_need_account
    }

    /// Returns true if the node's file has an admin's token with this [fingerprint](Proof::fingerprint).
    pub(crate) fn has_admin_token(&self, fingerprint: Digest) -> bool {
        self.tokens.read().iter().any(|owner| {
            owner.role == Role::Admin && owner.proof.fingerprint() == Some(fingerprint)
        })
    }

    /// Returns true if the node itself requires no credentials.
    pub(super) fn is_open(&self) -> bool {
        self.tokens.read().is_empty() && !self.by_certificate
    }

    /// Returns false if a reload has taken away the rights with which a client was admitted.
    pub(super) fn still_accepts(&self, principal: &Principal) -> bool {
        match principal.proof {
            Proof::None => self.is_open(),
            Proof::FileToken(_) => self.tokens.read().contains(principal),
            Proof::Certificate(_) | Proof::Token(_) | Proof::Oidc(_) => true,
        }
    }

    /// Reads the credential of a request. `certificate` is the name in the connection's client
    /// certificate, if any.
    pub(crate) fn identify<'a>(
        &'a self,
        headers: &'a HeaderMap,
        certificate: Option<&CallerName>,
        has_accounts: bool,
    ) -> Result<Identified<'a>, Problem> {
        let is_open = self.is_open() && !has_accounts;
        if is_open && self.is_loopback_only && is_from_foreign_page(headers) {
            return Err(Problem::unauthorized(
                "requests from a browser must use localhost or an IP address as the host, because \
                 an admin API on loopback accepts no other name unless `admin.tokens` is set",
            ));
        }
        let has_tokens = !self.tokens.read().is_empty();
        let certificate = certificate.filter(|_| self.by_certificate);
        if let Some(given) = headers.get(header::AUTHORIZATION) {
            match self.identify_token(headers, given) {
                Ok(identified) => return Ok(identified),
                Err(problem) if has_tokens || has_accounts => return Err(problem),
                // Without tokens and accounts, this header has no meaning.
                Err(_) => {}
            }
        }
        match certificate {
            _ if is_open => Ok(Identified::Principal(Principal::anonymous())),
            Some(CallerName(name)) => Ok(Identified::Claim(Claim::Certificate(Arc::clone(name)))),
            None if !self.by_certificate => {
                Err(Problem::unauthorized("header authorization is missing"))
            }
            None if has_tokens || has_accounts => Err(Problem::unauthorized(
                "the request has neither an Authorization header nor a client certificate with a \
                 name",
            )),
            None => Err(Problem::unauthorized(
                "the request has no client certificate with a name",
            )),
        }
    }

    fn identify_token<'a>(
        &'a self,
        headers: &HeaderMap,
        given: &'a HeaderValue,
    ) -> Result<Identified<'a>, Problem> {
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
        let sha256 = sha256(token);
        if let Some(owner) = self.owner(sha256) {
            return Ok(Identified::Principal(owner));
        }
        let claim = match (token_id(token), &self.provider) {
            (Some(id), _) => Claim::Token { id, sha256 },
            (None, Some(provider)) if token.starts_with("eyJ") => Claim::Oidc(provider, token),
            (None, None) if token.starts_with("eyJ") => {
                return Err(Problem::unauthorized(
                    "the token is not known; a provider's token needs `admin.oidc` on this node",
                ));
            }
            (None, _) => return Err(Problem::unauthorized("the token is not known")),
        };
        Ok(Identified::Claim(claim))
    }

    /// Returns the owner of a token in the node's file. Compares every byte of every digest so that
    /// timing reveals nothing about the tokens.
    fn owner(&self, given: Digest) -> Option<Principal> {
        let is_equal = |known: &Digest| {
            let pairs = known.0.iter().zip(given.0);
            pairs.fold(0, |difference, (a, b)| difference | (a ^ b)) == 0
        };
        let tokens = self.tokens.read();
        let found = tokens.iter().fold(None, |found, owner| match &owner.proof {
            Proof::FileToken(known) if is_equal(known) => Some(owner),
            _ => found,
        });
        found.cloned()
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

#[cfg(test)]
mod tests {
    use super::*;
    use raftgate_model::access::ANONYMOUS;

    impl Callers {
        fn caller(
            &self,
            headers: &HeaderMap,
            name: Option<&CallerName>,
        ) -> Result<Arc<str>, Problem> {
            match self.identify(headers, name, false)? {
                Identified::Principal(principal) => Ok(principal.name),
                Identified::Claim(Claim::Certificate(name)) => Ok(name),
                Identified::Claim(claim) => panic!("{claim:?}"),
            }
        }
    }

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
    fn with_accounts_a_bad_token_does_not_fall_back_to_the_certificate() {
        let callers = Callers::new([], true);
        let name = CallerName(Arc::from("admin"));
        let token = HeaderValue::from_static("Bearer ${TOKEN}");
        let headers = HeaderMap::from_iter([(header::AUTHORIZATION, token)]);
        assert!(callers.identify(&headers, Some(&name), false).is_ok());
        assert!(callers.identify(&headers, Some(&name), true).is_err());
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
