//! Adapts external authorization to services that are written for nginx's `auth_request`, or for Gateway API.

use std::net::IpAddr;

use bytes::Bytes;
use http::header::{
    AUTHORIZATION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, HOST, LOCATION,
    SET_COOKIE, TRAILER, WWW_AUTHENTICATE,
};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use raftgate_model::client_info::{X_FORWARDED_FOR, X_FORWARDED_PROTO, is_spelled_like};
use raftgate_model::header_value;
use raftgate_model::overrides::remove_where;
use raftgate_model::request_text::RequestParts;
use raftgate_model::spec::{AuthStyle, ExternalAuth};

use raftgate_table::policy::{AuthAnswer, Hidden, client_address};

use super::external_auth::AuthServices;
use crate::message::header_set::HeaderSet;
use crate::message::headers::remove_hop_by_hop;

/// The headers of a service's response that would misdescribe the client's request.
static NOT_COPIED: [HeaderName; 7] = [
    HOST,
    CONTENT_ENCODING,
    CONTENT_LENGTH,
    CONTENT_TYPE,
    EXPECT,
    SET_COOKIE,
    TRAILER,
];
const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

impl AuthServices<'_> {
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

    /// Returns the client's address, which a trusted proxy may have stated.
    fn address(&self) -> Option<IpAddr> {
        client_address(&self.head.headers, &self.admitted.options.trusted_proxies)
    }

    /// Replaces the placeholders in `text`. `target` is the request's path and query.
    fn fill(&self, text: &str, target: &str) -> Option<HeaderValue> {
        let (scheme, host) = self.origin()?;
        let (path, query) = target
            .split_once('?')
            .map_or((target, None), |(path, query)| (path, Some(query)));
        let request = RequestParts {
            scheme,
            host,
            method: self.head.method.as_str(),
            path,
            query,
            address: self.address(),
            group: &|name| self.matched.captures().get(name),
        };
        header_value(request.fill(text)?).ok()
    }

    /// Adds nginx's headers if the policy has that style, and then the policy's own. Returns `None`
    /// if a value is not valid.
    pub(super) fn set_headers(
        &self,
        settings: &ExternalAuth,
        target: &str,
        headers: &mut HeaderMap,
    ) -> Option<()> {
        if settings.style == AuthStyle::Nginx {
            for (name, text) in [
                ("x-original-url", "{scheme}://{host}{uri}"),
                ("x-original-uri", "{uri}"),
                ("x-original-method", "{method}"),
                ("x-auth-request-redirect", "{uri}"),
            ] {
                headers.insert(name, self.fill(text, target)?);
            }
            for own in [X_REAL_IP, X_FORWARDED_FOR] {
                remove_where(headers, |name| is_spelled_like(name, &own));
                headers.extend(self.fill("{address}", target).map(|it| (own, it)));
            }
        }
        if settings.style == AuthStyle::GatewayApi {
            let is_listed = |name: &HeaderName| {
                settings
                    .allowed_headers
                    .iter()
                    .flatten()
                    .any(|it| it == name)
            };
            remove_where(headers, |name| {
                name != HOST && name != AUTHORIZATION && !is_listed(name)
            });
            headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        for (name, text) in &settings.headers {
            remove_where(headers, |other| is_spelled_like(other, name));
            let value = self.fill(text, target)?;
            headers.extend((!value.is_empty()).then(|| (name.clone(), value)));
        }
        Some(())
    }

    /// Returns the outcome of a 2xx response if the policy has the style of Gateway API, and that differs.
    pub(super) fn standard_success(
        &self,
        settings: &ExternalAuth,
        response: &Response<Bytes>,
    ) -> Option<AuthAnswer> {
        (settings.style == AuthStyle::GatewayApi && response.status().is_success()).then_some(())?;
        if response.status() != StatusCode::OK {
            let mut refusal = Response::new(Bytes::new());
            *refusal.status_mut() = StatusCode::FORBIDDEN;
            return Some(AuthAnswer::Responds(Box::new(refusal)));
        }
        let mut all = Some(response.headers())
            .filter(|_| settings.allowed_response_headers.is_empty())?
            .clone();
        let cookies = all.get_all(SET_COOKIE).iter().cloned().collect();
        let present = HeaderSet::of(&all);
        remove_hop_by_hop(&mut all, present);
        let copied = all.iter().filter(|(name, _)| !NOT_COPIED.contains(name));
        let headers = copied
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        Some(AuthAnswer::Passes { headers, cookies })
    }

    /// Returns the outcome of a response with which the service does not allow the request.
    pub(super) fn refusal(
        &self,
        settings: &ExternalAuth,
        hidden: &[Hidden],
        response: Box<Response<Bytes>>,
    ) -> AuthAnswer {
        let location = || {
            self.fill(
                settings.sign_in_url.as_ref()?,
                &self.target(hidden)?.to_string(),
            )
        };
        let mut own = Response::new(Bytes::new());
        *own.status_mut() = response.status();
        let passed: &[_] = match response.status() {
            StatusCode::UNAUTHORIZED if let Some(location) = location() => {
                *own.status_mut() = StatusCode::FOUND;
                own.headers_mut().insert(LOCATION, location);
                &[SET_COOKIE]
            }
            _ if settings.style != AuthStyle::Nginx => return AuthAnswer::Responds(response),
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
