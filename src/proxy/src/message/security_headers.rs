//! Browser security headers, from the `securityHeaders` section of a policy.

use http::header::{
    REFERRER_POLICY, STRICT_TRANSPORT_SECURITY, X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
};
use http::{HeaderMap, HeaderValue};
use raftgate_model::header_value;
use raftgate_model::spec::SecurityHeaders;

/// The security headers for one response.
#[derive(Debug)]
pub(crate) struct SecurityAdvice {
    strict_transport_security: Option<HeaderValue>,
}

impl SecurityAdvice {
    /// Builds the headers. HSTS is included only if `is_secured`, because it is forbidden over
    /// cleartext (RFC 6797 §7.2).
    pub(crate) fn of(advice: &SecurityHeaders, is_secured: bool) -> SecurityAdvice {
        let age = advice.strict_transport_security.as_secs();
        let scope = if advice.include_subdomains {
            "; includeSubDomains"
        } else {
            ""
        };
        let value =
            (is_secured && age > 0).then(|| header_value(format!("max-age={age}{scope}")).ok());
        SecurityAdvice {
            strict_transport_security: value.flatten(),
        }
    }

    /// Adds the headers that the response does not already have.
    pub(crate) fn write(self, headers: &mut HeaderMap) {
        let fixed = [
            (X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
            (X_FRAME_OPTIONS, HeaderValue::from_static("SAMEORIGIN")),
            (
                REFERRER_POLICY,
                HeaderValue::from_static("strict-origin-when-cross-origin"),
            ),
        ];
        let all = self
            .strict_transport_security
            .map(|value| (STRICT_TRANSPORT_SECURITY, value))
            .into_iter()
            .chain(fixed);
        for (name, value) in all {
            headers.entry(name).or_insert(value);
        }
    }
}
