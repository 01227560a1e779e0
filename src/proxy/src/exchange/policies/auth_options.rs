//! Adapts external authorization to services that are written for nginx's `auth_request`.

use bytes::Bytes;
use http::header::{LOCATION, SET_COOKIE, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue, Response, StatusCode};

use super::external_auth::AuthServices;
use crate::model::client_info::X_FORWARDED_PROTO;
use crate::model::spec::{AuthOptions, ExternalAuth};
use crate::policy::{AuthAnswer, Hidden};
use crate::table::AttachedPolicy;

impl AuthServices<'_> {
    /// Returns the options of the policy that has `settings`.
    fn options(&self, settings: &ExternalAuth) -> Option<&AuthOptions> {
        let has_settings = |policy: &&AttachedPolicy| {
            let own = policy.spec().and_then(|it| it.external_auth.as_deref());
            own.is_some_and(|it| std::ptr::eq(it, settings))
        };
        let policy = self.chain.iter().find(has_settings)?;
        Some(&self.matched.snapshot.modifiers_of(policy)?.auth)
    }

    /// Returns the scheme and the authority that the client used.
    fn origin(&self) -> Option<(&str, &str)> {
        let is_https = self
            .head
            .headers
            .get(X_FORWARDED_PROTO)
            .is_some_and(|it| it == "https");
        Some((
            if is_https { "https" } else { "http" },
            self.admitted.authority.field.to_str().ok()?,
        ))
    }

    /// Adds nginx's headers if the policy has that style. Returns `None` if a value is not valid.
    pub(super) fn describe_like_nginx(
        &self,
        settings: &ExternalAuth,
        target: &str,
        headers: &mut HeaderMap,
    ) -> Option<()> {
        if self.options(settings).is_some_and(|it| it.is_like_nginx) {
            let (scheme, host) = self.origin()?;
            for (name, value) in [
                ("x-original-url", &*format!("{scheme}://{host}{target}")),
                ("x-original-uri", target),
                ("x-original-method", self.head.method.as_str()),
                ("x-auth-request-redirect", target),
            ] {
                headers.insert(name, HeaderValue::from_str(value).ok()?);
            }
        }
        Some(())
    }

    /// Returns the outcome of a response with which the service does not allow the request.
    pub(super) fn refusal(
        &self,
        settings: &ExternalAuth,
        hidden: &[Hidden],
        response: Box<Response<Bytes>>,
    ) -> AuthAnswer {
        let Some(options) = self.options(settings) else {
            return AuthAnswer::Responds(response);
        };
        let location = || {
            let (scheme, host) = self.origin()?;
            HeaderValue::try_from(options.sign_in_url(
                scheme,
                host,
                &self.target(hidden)?.to_string(),
            )?)
            .ok()
        };
        let mut own = Response::new(Bytes::new());
        *own.status_mut() = response.status();
        let passed: &[_] = match response.status() {
            StatusCode::UNAUTHORIZED if let Some(location) = location() => {
                *own.status_mut() = StatusCode::FOUND;
                own.headers_mut().insert(LOCATION, location);
                &[SET_COOKIE]
            }
            _ if !options.is_like_nginx => return AuthAnswer::Responds(response),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => &[SET_COOKIE, WWW_AUTHENTICATE],
            _ => {
                return AuthAnswer::Unavailable(
                    "the authorization service responded with neither 2xx, 401 nor 403",
                );
            }
        };
        for (name, value) in response
            .headers()
            .iter()
            .filter(|(name, _)| passed.contains(name))
        {
            own.headers_mut().append(name, value.clone());
        }
        AuthAnswer::Responds(Box::new(own))
    }
}
