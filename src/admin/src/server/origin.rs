//! Rejects writes that a browser sends on behalf of a cross-origin web page.
//!
//! A `POST` without `Content-Type` needs no preflight request, so omitting the CORS headers is not
//! enough to block it. The check applies to all callers, because browsers present client
//! certificates automatically.

use axum::extract::Request;
use http::{HeaderMap, HeaderValue, Method, header};
use raftgate_model::header_value;

use crate::protocol::problem::Problem;

/// Refuses cross-origin requests other than `GET` and `HEAD` with 403.
pub(crate) fn check(request: &mut Request) -> Result<(), Problem> {
    // HTTP/2 carries the host in the URI, but the host checks read the `Host` header.
    if let Some(host) = request
        .uri()
        .authority()
        .and_then(|authority| header_value(authority.as_str()).ok())
    {
        request.headers_mut().insert(header::HOST, host);
    }
    if !matches!(*request.method(), Method::GET | Method::HEAD)
        && is_cross_origin(request.headers())
    {
        let detail = "the request comes from a cross-origin web page, which may only use GET and \
                      HEAD; use the command line, or a client that sends neither Origin nor \
                      Sec-Fetch-Site";
        return Err(Problem::forbidden(detail));
    }
    Ok(())
}

fn is_cross_origin(headers: &HeaderMap) -> bool {
    let mut sites = headers.get_all("sec-fetch-site").iter().peekable();
    if sites.peek().is_some() {
        return sites.any(|site| site != "same-origin" && site != "none");
    }
    // Browsers send `Sec-Fetch-Site` only to HTTPS and loopback URLs.
    let host = headers
        .get(header::HOST)
        .and_then(|host| host.to_str().ok());
    let is_own = |origin: &HeaderValue| {
        origin
            .to_str()
            .ok()
            .zip(host)
            .is_some_and(|(origin, host)| has_host(origin, host))
    };
    !headers.get_all(header::ORIGIN).iter().all(is_own)
}

/// Returns true if the host and port of `origin` match a `Host` header.
fn has_host(origin: &str, host: &str) -> bool {
    let (authority, default_port) = match origin.split_once("://") {
        Some(("http", authority)) => (authority, ":80"),
        Some(("https", authority)) => (authority, ":443"),
        _ => return false,
    };
    let authority = authority.strip_suffix(default_port).unwrap_or(authority);
    authority.eq_ignore_ascii_case(host.strip_suffix(default_port).unwrap_or(host))
}
