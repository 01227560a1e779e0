//! The phase that replaces `forward` for a service with `files`.

use std::time::{Duration, SystemTime};

use http::header::{
    ACCEPT, ACCEPT_RANGES, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG,
    LAST_MODIFIED, RANGE, VARY,
};
use http::{HeaderValue, Method, Request, StatusCode, Uri, request};

use super::Routed;
use super::exchange_record::ExchangeRecord;
use super::prepare::backend::Backend;
use super::prepare::rewritten_path;
use super::respond::{Content, Reply, edit_response};
use crate::files::body::FileBody;
use crate::files::conditions::{Selection, Version};
use crate::files::lookup::{CODINGS, Found, Lookup, LookupError, Opened};
use crate::files::{aliases, tags};
use crate::message::compression::accepted;
use crate::message::error::ProxyError;
use crate::message::filter;
use crate::model::spec::{Fallback, Files};
use crate::table::RequestView;

fn reads(method: &Method) -> bool {
    [Method::GET, Method::HEAD].contains(method)
}

fn lookup(
    routed: Routed<'_>,
    backend: &Backend<'_>,
    files: &Files,
    path: &str,
) -> Result<Lookup, ProxyError> {
    let config = routed.connection.worker().settings.get();
    let name = &backend.service.id.name;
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
    backend: &Backend<'_>,
    work: impl Future<Output = Result<T, LookupError>>,
) -> Result<T, ProxyError> {
    let name = &backend.service.id.name;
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

/// Replaces the backend's service with its fallback for as long as it lacks the file. This comes
/// before the policies, because the fallback has its own.
pub(super) async fn follow_fallbacks(
    routed: Routed<'_>,
    head: &request::Parts,
    backend: &mut Backend<'_>,
    record: &mut ExchangeRecord,
) -> Result<(), ProxyError> {
    let path = routed.admitted.path.of(&head.uri);
    let mut rewritten = None;
    for filters in backend.all_filters() {
        rewritten = rewritten_path(filters, path, routed.matched)?
            .map(String::from)
            .or(rewritten);
    }
    while let Some((files, name)) = backend.files().zip(backend.fallback()) {
        if reads(&head.method) {
            let lookup = lookup(routed, backend, files, rewritten.as_deref().unwrap_or(path))?;
            if !matches!(
                from_disk(routed, backend, lookup.run()).await?,
                Found::Nothing
            ) {
                break;
            }
        }
        backend.fall_back(name, record)?;
    }
    Ok(())
}

/// Responds with the file that `request` names. `target` is the client's, before any rewrite.
pub(super) async fn serve_file(
    routed: Routed<'_>,
    backend: &Backend<'_>,
    files: &Files,
    request: Request<()>,
    target: &Uri,
) -> Result<Reply, ProxyError> {
    if !reads(request.method()) {
        return Err(ProxyError::file_method());
    }
    let mut lookup = lookup(routed, backend, files, request.uri().path())?;
    // Clients expect a range to be one of the original file.
    if !request.headers().contains_key(RANGE) {
        lookup.codings = accepted(&CODINGS, |(name, _)| name, request.headers());
    }
    let path = routed.admitted.path.of(target);
    check_aliases(routed, backend, &request, path, files)?;
    let accept = request
        .headers()
        .get(ACCEPT)
        .and_then(|it| it.to_str().ok());
    lookup.accepts_html = accept.is_some_and(|it| it.contains("text/html"));
    let mut reply = match from_disk(routed, backend, lookup.run()).await? {
        Found::Directory(_) if !path.ends_with('/') => {
            // Browsers would read a second slash as the start of another host.
            let mut location = format!("/{}/", path.trim_start_matches('/'));
            location.extend(target.query().into_iter().flat_map(|query| ["?", query]));
            Reply::redirect(StatusCode::MOVED_PERMANENTLY, location)?
        }
        Found::File(file) | Found::Directory(Some(file)) => {
            let tag = async { Ok(tags::of(&file, &lookup.root).await?) };
            let tag = from_disk(routed, backend, tag).await?;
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

/// Refuses a path if only another path of the same file is guarded.
fn check_aliases(
    routed: Routed<'_>,
    backend: &Backend<'_>,
    request: &Request<()>,
    path: &str,
    files: &Files,
) -> Result<(), ProxyError> {
    let (matched, host) = (routed.matched, routed.admitted.authority.host());
    if !matched.is_on_guarded_host(host) {
        return Ok(());
    }
    // A rule names the first service of a chain of fallbacks.
    let services = || {
        backend
            .passed()
            .iter()
            .chain([&backend.service])
            .map(|it| &it.id.name)
    };
    let is_guarded = |path: &String| {
        let alias = RequestView {
            listener: &routed.admitted.options.name,
            host,
            path,
            query: request.uri().query(),
            method: request.method(),
            headers: request.headers(),
        };
        services().any(|service| match files.extensions.is_empty() {
            true => matched.has_guarded_alias(&alias, service),
            false => matched.has_guarded_twin(&alias, service),
        })
    };
    match aliases::of(path, files).iter().any(is_guarded) {
        true => Err(ProxyError::ambiguous_path()),
        false => Ok(()),
    }
}

fn reply(request: &Request<()>, file: Opened, tag: &str) -> Result<Reply, ProxyError> {
    let size = file.stat.st_size.unsigned_abs();
    // Reproducible builds set the time of all files to 0 or 1.
    let seconds = u64::try_from(file.stat.st_mtime).ok().filter(|it| *it > 1);
    let modified =
        seconds.and_then(|it| SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(it)));
    let modified = modified.filter(|it| *it <= SystemTime::now());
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
        headers.extend(HeaderValue::try_from(text).ok().map(|value| (name, value)));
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
