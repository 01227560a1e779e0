//! The responses that precede all routes and policies: ACME challenges, and the redirect to HTTPS.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, StatusCode, request};
use raftgate_model::redirect::HttpsRedirect;

use super::Admitted;
use crate::connection::Downstream;
use crate::exchange::respond::{Content, Reply};
use crate::message::error::ProxyError;

/// Returns true if [`respond`] or a login may have a response. This check is all that other requests pay.
#[inline]
pub(crate) fn applies(head: &request::Parts, admitted: &Admitted<'_>) -> bool {
    admitted.options.redirect_to_https.is_some() || admitted.path.of(&head.uri).starts_with("/.")
}

/// Returns the response, or `None` if the request goes to the routes. An unknown challenge does,
/// because a backend may use ACME too.
pub(crate) fn respond(
    connection: &Downstream,
    head: &request::Parts,
    admitted: &Admitted<'_>,
) -> Result<Option<Reply>, ProxyError> {
    let path = admitted.path.of(&head.uri);
    if head.method == Method::GET
        && let Some(text) = connection.worker().live.load().http_challenge(path)
    {
        let mut reply = Reply::without_body(StatusCode::OK);
        let media_type = HeaderValue::from_static("application/octet-stream");
        reply.head.headers_mut().insert(CONTENT_TYPE, media_type);
        reply.content = Content::Whole(Bytes::from(text.to_owned()));
        return Ok(Some(reply));
    }
    let redirect = admitted.options.redirect_to_https;
    let location = redirect.and_then(|it| it.location(&head.headers, path, head.uri.query()));
    let reply = location.map(|location| Reply::redirect(HttpsRedirect::STATUS, location));
    reply.transpose()
}
