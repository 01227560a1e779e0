//! Serves the console, whose files are in `web` and are embedded in the program.
//!
//! The files contain no data, so they need no authentication. The page uses only the admin API, with
//! relative URLs, so it also works under a path prefix.

mod login;

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use http::{HeaderMap, StatusCode, header};
use raftgate_model::Digest;

use super::Shared;
use super::protocol::headers::already_has;
use super::protocol::problem::Problem;

/// The path and content of each file. `build.rs` lists them.
static FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/console_files.rs"));

const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
                                       img-src 'self'; connect-src 'self'; base-uri 'none'; \
                                       form-action 'none'; frame-ancestors 'none'; \
                                       require-trusted-types-for 'script'; trusted-types 'none'";

/// Builds the routes for `/` and `/console/*`.
pub(super) fn routes(is_enabled: bool) -> Router<Arc<Shared>> {
    if !is_enabled {
        let detail = "the console is switched off on this node by `admin.console`";
        return Router::new().route("/", get(async move || Problem::not_found(detail)));
    }
    FILES
        .iter()
        .fold(login::routes(), |router, &(name, bytes)| {
            let path = match name {
                "index.html" => "/".to_owned(),
                _ => format!("/console/{name}"),
            };
            router.route(&path, get(async move |headers| file(name, bytes, &headers)))
        })
}

fn file(name: &str, bytes: &'static [u8], request: &HeaderMap) -> Response {
    static TAG: LazyLock<header::HeaderValue> = LazyLock::new(|| {
        let digest = Digest::of_parts(FILES.iter().map(|(_, bytes)| *bytes)).to_string();
        let tag = format!("\"{digest:.16}\"");
        tag.parse().expect("a digest is a valid header value")
    });
    let content_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::REFERRER_POLICY, "no-referrer"),
        // The browser checks the tag, so that it never runs the page of a previous version.
        (header::CACHE_CONTROL, "no-cache"),
    ];
    let tag = [(header::ETAG, TAG.clone())];
    match already_has(request, &TAG) {
        true => (StatusCode::NOT_MODIFIED, headers, tag).into_response(),
        false => (headers, tag, bytes).into_response(),
    }
}
