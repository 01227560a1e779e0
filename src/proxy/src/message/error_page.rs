//! Replaces the body of an error response with a page, if the client accepts the page's type.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use http::header::{
    ACCEPT_RANGES, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE, CONTENT_LENGTH,
    CONTENT_LOCATION, CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY_REPORT_ONLY, CONTENT_TYPE,
    ETAG, LAST_MODIFIED, LINK, TRAILER, VARY,
};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use raftgate_model::accept::{prefers_html, weight, weighted};
use raftgate_model::spec::ErrorPage;

const HTML: &str = "text/html";

/// The page for browsers if no policy has one. It names nothing internal, and loads nothing.
static BUILT_IN: LazyLock<ErrorPage> = LazyLock::new(|| ErrorPage {
    status_codes: vec![400..=599],
    content_type: HeaderValue::from_static("text/html; charset=utf-8"),
    body: include_str!("error_page.html").into(),
    from_backend: false,
});

/// The headers that describe the body that a page replaces.
const OF_BODY: [HeaderName; 18] = [
    ACCEPT_RANGES,
    CONTENT_DISPOSITION,
    CONTENT_ENCODING,
    CONTENT_LANGUAGE,
    CONTENT_LENGTH,
    CONTENT_LOCATION,
    CONTENT_SECURITY_POLICY,
    CONTENT_SECURITY_POLICY_REPORT_ONLY,
    ETAG,
    LAST_MODIFIED,
    LINK,
    TRAILER,
    HeaderName::from_static("content-digest"),
    HeaderName::from_static("content-md5"),
    HeaderName::from_static("cross-origin-embedder-policy"),
    HeaderName::from_static("digest"),
    HeaderName::from_static("repr-digest"),
    HeaderName::from_static("x-content-security-policy"),
];

/// The help that the built-in page shows, because the person can act on it. It is a response's extension.
#[derive(Debug, Clone)]
pub(crate) struct Hint {
    pub(crate) cause: Option<String>,
    /// The URL at which the person can log in as another user.
    pub(crate) other_user: Option<Box<str>>,
}

/// The source of an error response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErrorOrigin {
    Backend,
    /// A policy that responds without a body.
    Policy,
    Gateway,
}

/// Returns the body that replaces the one of `head`, and updates the headers to match. `pages` is
/// in the order of precedence.
pub(crate) fn replace(
    head: &mut Response<()>,
    source: ErrorOrigin,
    pages: &[Arc<ErrorPage>],
    accept: Option<&HeaderValue>,
    request_id: &HeaderValue,
) -> Option<Bytes> {
    let status = head.status();
    let pages = pages.iter().map(Arc::as_ref).filter(|page| {
        let mut ranges = page.status_codes.iter();
        (page.from_backend || source != ErrorOrigin::Backend)
            && ranges.any(|it| it.contains(&status.as_u16()))
    });
    let built_in =
        (source == ErrorOrigin::Gateway).then(|| (weight_of(&BUILT_IN, accept).min(1), &*BUILT_IN));
    let weighed = pages
        .map(|page| (weight_of(page, accept), page))
        .chain(built_in);
    let (weight, page) = weighed.min_by_key(|(weight, _)| std::cmp::Reverse(*weight))?;
    head.headers_mut()
        .append(VARY, HeaderValue::from_static("accept"));
    (weight > 0).then(|| {
        describe(page, head.headers_mut());
        let hint = head
            .extensions()
            .get()
            .filter(|_| std::ptr::eq(page, &*BUILT_IN));
        render(page, status, request_id, hint)
    })
}

/// Returns the client's preference for a page. `*/*` alone does not request HTML, because most API
/// clients send it.
fn weight_of(page: &ErrorPage, accept: Option<&HeaderValue>) -> u16 {
    let (media_type, _) = weighted(page.content_type.to_str().unwrap_or_default());
    match media_type.eq_ignore_ascii_case(HTML) && !prefers_html(accept) {
        true => 0,
        false => weight(accept, media_type),
    }
}

fn describe(page: &ErrorPage, headers: &mut HeaderMap) {
    for name in OF_BODY {
        headers.remove(name);
    }
    headers.insert(CONTENT_TYPE, page.content_type.clone());
}

fn render(
    page: &ErrorPage,
    status: StatusCode,
    request_id: &HeaderValue,
    hint: Option<&Hint>,
) -> Bytes {
    // The client can choose the ID. These references are plain text in HTML, JSON and scripts.
    let escape = |byte: &u8| match *byte {
        byte if byte.is_ascii_alphanumeric() || b"-_.:=+/".contains(&byte) => {
            char::from(byte).to_string()
        }
        byte => format!("&#{byte};"),
    };
    let request_id: String = request_id.as_bytes().iter().map(escape).collect();
    let body = page.body.replace("{status}", status.as_str());
    let body = body.replace("{reason}", status.canonical_reason().unwrap_or("Error"));
    let mut body = body.replace("{requestId}", &request_id);
    let as_text = |text: &str| {
        text.replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('"', "&quot;")
    };
    if let Some(cause) = hint.and_then(|it| it.cause.as_deref()) {
        body = body.replacen(
            "</h1>",
            &format!("</h1>\n<p>The cause: {}.</p>", as_text(cause)),
            1,
        );
    }
    if let Some(url) = hint.and_then(|it| it.other_user.as_deref()) {
        let link = format!(
            "<p><a href=\"{}\">Log in as another user</a></p>\n</main>",
            as_text(url)
        );
        body = body.replacen("</main>", &link, 1);
    }
    body.into()
}
