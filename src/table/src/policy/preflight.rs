//! Recognizes the CORS preflights that `exemptPreflights` lets through.

use http::header::{
    ACCESS_CONTROL_REQUEST_METHOD, AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, ORIGIN,
    TRANSFER_ENCODING, UPGRADE,
};
use http::{HeaderName, Method};
use raftgate_model::client_info::is_spelled_like;
use raftgate_model::spec::Authentication;

use super::Question;

/// Headers that make some frameworks handle a request as if it had another method.
static METHOD_OVERRIDES: [HeaderName; 3] = [
    HeaderName::from_static("x-http-method-override"),
    HeaderName::from_static("x-http-method"),
    HeaderName::from_static("x-method-override"),
];

/// Returns the method that the request announces, if the request looks like a genuine browser
/// preflight.
///
/// Any client can add the two preflight headers. A request that also has a body, a credential
/// header or a method override is therefore authenticated like any other request.
pub(super) fn announced_method(
    methods: &Authentication,
    key_headers: &[HeaderName],
    question: &Question<'_>,
) -> Option<Method> {
    let headers = question.headers;
    let occurs_once = |name| headers.get_all(name).iter().count() == 1;
    if question.method != Method::OPTIONS
        || !occurs_once(ORIGIN)
        || !occurs_once(ACCESS_CONTROL_REQUEST_METHOD)
    {
        return None;
    }
    let key_header = methods.api_key.iter().map(|method| &method.header);
    let credential_headers = key_header.chain(methods.jwt.iter().map(|method| &method.header));
    let mut unexpected = credential_headers
        .chain(key_headers)
        .chain(&METHOD_OVERRIDES);
    let is_forged = [
        AUTHORIZATION,
        COOKIE,
        CONTENT_TYPE,
        TRANSFER_ENCODING,
        UPGRADE,
    ]
    .iter()
    .any(|name| headers.contains_key(name))
        || headers
            .get(CONTENT_LENGTH)
            .is_some_and(|length| length != "0")
        || unexpected.any(|other| headers.keys().any(|name| is_spelled_like(name, other)));
    if is_forged {
        return None;
    }
    Method::from_bytes(headers.get(ACCESS_CONTROL_REQUEST_METHOD)?.as_bytes()).ok()
}
