//! The phase that replaces `forward` for a service with `files`.

use std::time::{Duration, SystemTime};

use http::header::{
    ACCEPT, ACCEPT_RANGES, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG,
    LAST_MODIFIED, RANGE, VARY,
};
use http::{HeaderValue, Method, Request, StatusCode, request};
use raftgate_model::Name;
use raftgate_model::header_value;
use raftgate_model::path::has_dot_segment;
use raftgate_model::spec::{Fallback, Files};
use raftgate_table::CODINGS;
use raftgate_table::decision::Decision;

use super::Routed;
use super::prepare::Prepared;
use super::prepare::backend::Backend;
use super::respond::{Content, Reply, edit_response};
use crate::files::body::FileBody;
use crate::files::conditions::{Selection, Version};
use crate::files::lookup::{Found, Lookup, LookupError, Opened};
use crate::files::tags;
use crate::message::compression::accepted;
use crate::message::error::ProxyError;
use crate::message::filter;

fn lookup(
    routed: Routed<'_>,
    name: &Name,
    files: &Files,
    path: &str,
) -> Result<Lookup, ProxyError> {
    let config = routed.connection.worker().settings.get();

    let confinement = routed.matched.snapshot.confinement(name, files);
    let lacks_root = || {
        ProxyError::no_files(
            name,
            &format!("this node lacks `files.roots.{}`", files.root),
        )
    };
    Lookup::new(config, files, confinement, path).ok_or_else(lacks_root)
}

/// Waits for the disk, until the exchange's idle timeout.
async fn from_disk<T>(
    routed: Routed<'_>,
    name: &Name,
    work: impl Future<Output = Result<T, LookupError>>,
) -> Result<T, ProxyError> {
    match routed.connection.unless_stalled(std::pin::pin!(work)).await {
        Some(Ok(result)) => Ok(result),
        Some(Err(LookupError::File(rustix::io::Errno::ACCESS))) => Err(ProxyError::of_file(
            StatusCode::FORBIDDEN,
            "the gateway may not read the file",
        )),
        Some(Err(error)) => Err(ProxyError::no_files(name, &error.to_string())),
        None => Err(ProxyError::response_timeout(name)),
    }
}

/// Replaces a decision with that for the service's fallback, for as long as the file is missing. This
/// comes before the policies, because the fallback has its own.
pub(super) async fn follow_fallbacks<'a>(
    routed: Routed<'a>,
    head: &request::Parts,
    backend: Option<usize>,
    decision: &mut Decision<'a>,
) -> Result<(), ProxyError> {
    while let Some((files, target)) = decision.files_with_fallback().zip(decision.target) {
        let name = &target.service.id.name;
        let path = routed
            .matched
            .path_for(&target, routed.admitted.path.of(&head.uri));
        // The decision refuses a rewrite that leaves its directory.
        if has_dot_segment(&path) {
            break;
        }
        let found = from_disk(routed, name, lookup(routed, name, files, &path)?.run()).await?;
        if !matches!(found, Found::Nothing) {
            break;
        }
        *decision = routed.resolve(head, backend, target.passed + 1);
    }
    Ok(())
}

/// Responds with the file that the request names.
pub(super) async fn serve_file(
    routed: Routed<'_>,
    backend: &Backend<'_>,
    files: &Files,
    prepared: Prepared,
) -> Result<Reply, ProxyError> {
    let name = &backend.service.id.name;
    let request = prepared.request.map(drop);
    let target = prepared.file_uri.as_deref().unwrap_or(request.uri());
    // A script may have changed the method.
    if ![Method::GET, Method::HEAD].contains(request.method()) {
        return Err(ProxyError::file_method());
    }
    let mut lookup = lookup(routed, name, files, request.uri().path())?;
    // Clients expect a range to be one of the original file.
    if !request.headers().contains_key(RANGE) {
        lookup.codings = accepted(&CODINGS, |(name, _)| name, request.headers());
    }
    let path = routed.admitted.path.of(target);

    let accept = request
        .headers()
        .get(ACCEPT)
        .and_then(|it| it.to_str().ok());
    lookup.accepts_html = accept.is_some_and(|it| it.contains("text/html"));
    let mut reply = match from_disk(routed, name, lookup.run()).await? {
        Found::Directory(_) if !path.ends_with('/') => {
            // Browsers would read a second slash as the start of another host.
            let mut location = format!("/{}/", path.trim_start_matches('/'));
            location.extend(target.query().into_iter().flat_map(|query| ["?", query]));
            Reply::redirect(StatusCode::MOVED_PERMANENTLY, location)?
        }
        Found::File(file) | Found::Directory(Some(file)) => {
            let tag = async { Ok(tags::of(&file, &lookup.root).await?) };
            let tag = from_disk(routed, name, tag).await?;
            reply(&request, file, &tag)?
        }
        // Filters skip errors, so that a long `Cache-Control` does not apply to a missing file.
        Found::ErrorPage(file) => return error_page(&request, file),
        Found::Directory(None) | Found::Nothing => {
            return Err(ProxyError::of_file(
                StatusCode::NOT_FOUND,
                "there is no such file",
            ));
        }
    };
    if matches!(&files.fallback, Some(Fallback::File(it)) if it.skips_assets)
        && lookup.accepts_html
        && lookup.has_extension()
    {
        reply
            .head
            .headers_mut()
            .append(VARY, HeaderValue::from_static("Accept"));
    }
    for filters in backend.all_filters() {
        filter::modify_response(filters, reply.head.headers_mut());
    }
    edit_response(backend, reply.head.headers_mut());
    Ok(reply)
}

/// Responds with a file and the status 404, regardless of the request's conditions.
fn error_page(request: &Request<()>, file: Opened) -> Result<Reply, ProxyError> {
    let mut plain = Request::new(());
    plain.method_mut().clone_from(request.method());
    let mut reply = reply(&plain, file, "")?;
    *reply.head.status_mut() = StatusCode::NOT_FOUND;
    for name in [ACCEPT_RANGES, ETAG, LAST_MODIFIED] {
        reply.head.headers_mut().remove(name);
    }
    Ok(reply)
}

fn reply(request: &Request<()>, file: Opened, tag: &str) -> Result<Reply, ProxyError> {
    let size = file.stat.st_size.unsigned_abs();
    // Reproducible builds set the time of all files to 0 or 1.
    let seconds = u64::try_from(file.stat.st_mtime).ok().filter(|it| *it > 1);
    let modified =
        seconds.and_then(|it| SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(it)));
    #[expect(clippy::disallowed_methods, reason = "the times of files are real")]
    let now = SystemTime::now();
    let modified = modified.filter(|time| *time <= now);
    let is_get = request.method() == Method::GET;
    let (status, part) = match (Version {
        tag,
        modified,
        size,
    })
    .select(request.headers(), is_get)
    {
        Selection::Whole => (StatusCode::OK, 0..size),
        Selection::Part(part) => (StatusCode::PARTIAL_CONTENT, part),
        Selection::NotModified => (StatusCode::NOT_MODIFIED, 0..0),
        Selection::PreconditionFailed => {
            return Err(ProxyError::of_file(
                StatusCode::PRECONDITION_FAILED,
                "the file has changed",
            ));
        }
        Selection::Unsatisfiable => return Err(ProxyError::file_range(size)),
    };
    let mut reply = Reply::without_body(status);
    let headers = reply.head.headers_mut();
    headers.reserve(8);
    let mut insert = |name, text: String| {
        headers.extend(header_value(text).ok().map(|value| (name, value)));
    };
    insert(ETAG, tag.to_owned());
    if let Some(modified) = modified {
        insert(LAST_MODIFIED, httpdate::fmt_http_date(modified));
    }
    if status == StatusCode::PARTIAL_CONTENT {
        insert(
            CONTENT_RANGE,
            format!("bytes {}-{}/{size}", part.start, part.end - 1),
        );
    }
    if status != StatusCode::NOT_MODIFIED {
        let charset = if file.media_type.starts_with("text/") {
            "; charset=utf-8"
        } else {
            ""
        };
        insert(CONTENT_TYPE, [file.media_type, charset].concat());
        headers.insert(CONTENT_LENGTH, (part.end - part.start).into());
        headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        headers.extend(
            file.coding
                .map(|it| (CONTENT_ENCODING, HeaderValue::from_static(it))),
        );
    }
    headers.insert(VARY, HeaderValue::from_static("Accept-Encoding"));
    let sent = if is_get { part } else { 0..0 };
    reply.content = Content::File(FileBody::new(file.handle, sent));
    Ok(reply)
}
