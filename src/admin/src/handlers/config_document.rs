//! `/v1/config`: the whole configuration as one document.
//!
//! The document is `{"items": [{"kind", "name", "spec"}, ...]}`, in JSON or YAML. A YAML body may
//! also be a stream of such documents or of single `{kind, name, spec}` documents. `PUT` must be
//! able to accept any `GET` response, regardless of its size. Each YAML document has to be parsed
//! as a whole, so `GET` keeps the documents small by returning one per resource.
//!
//! This module implements `GET`, and [`super::config_upload`] implements `PUT`.

use std::collections::VecDeque;
use std::convert::Infallible;

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use futures_util::stream;
use http::{HeaderValue, StatusCode, header};
use raftgate_api::ConfigItem;
use raftgate_model::{Kind, Resource, ResourceKey, Selection, State};

use crate::protocol::call::Admitted;
use crate::protocol::consistency::state_for;
use crate::protocol::document::Format;
use crate::protocol::headers::{REVISION, already_has, response_format, tag_of};
use crate::protocol::render::{Detail, Reply, append, shown, shown_value};

/// `GET /v1/config`
pub(crate) async fn get(Admitted(shared, call): Admitted, request: Request) -> Reply {
    let selection = call.principal.visible(call.parameters.selection()?);
    let state = state_for(&shared, &call).await?;
    let revision = state.revision();
    let tag = tag_of(revision);
    let mut response = if already_has(request.headers(), &tag) {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        stream_config(
            state,
            selection,
            call.principal.detail(),
            response_format(request.headers()),
        )
    };
    response.headers_mut().insert(header::ETAG, tag);
    response
        .headers_mut()
        .insert(REVISION, HeaderValue::from(revision.0));
    response
        .headers_mut()
        .insert(header::VARY, HeaderValue::from_static("accept"));
    Ok(response)
}

/// Streams the selected resources in chunks, so that a large configuration is never held in memory as a
/// single string.
fn stream_config(state: State, selection: Selection, detail: Detail, format: Format) -> Response {
    let start = Cursor {
        state,
        selection,
        detail,
        format,
        kinds: Kind::ALL.into(),
        after: None,
        has_items: false,
    };
    let body = Body::from_stream(stream::unfold(start, |cursor| async { cursor.next() }));
    let content_type = match format {
        Format::Json => "application/json",
        Format::Yaml => "application/yaml",
    };
    (
        [(header::CONTENT_TYPE, HeaderValue::from_static(content_type))],
        body,
    )
        .into_response()
}

/// The number of resources per chunk.
const CHUNK_ITEMS: usize = 64;

/// The current position in a configuration that is being streamed.
struct Cursor {
    state: State,
    selection: Selection,
    detail: Detail,
    format: Format,
    /// The current kind, followed by the remaining kinds. Empty when the stream is complete.
    kinds: VecDeque<Kind>,
    after: Option<ResourceKey>,
    /// Whether at least one item has been written.
    has_items: bool,
}

impl Cursor {
    /// Returns the next chunk and the advanced cursor.
    fn next(mut self) -> Option<(Result<Vec<u8>, Infallible>, Cursor)> {
        let kind = *self.kinds.front()?;
        let mut chunk = Vec::new();
        let after = self.after.take();
        let state = self.state.clone();
        let selection = self.selection.clone();
        let mut resources =
            selection.resources_after(&state, kind, after.as_ref().map(|key| &key.name));
        for resource in resources.by_ref().take(CHUNK_ITEMS) {
            self.write(resource, &mut chunk);
            self.after = Some(resource.key.clone());
        }
        if resources.next().is_none() {
            self.kinds.pop_front();
            self.after = None;
        }
        if self.kinds.is_empty() {
            self.end(&mut chunk);
        }
        Some((Ok(chunk), self))
    }

    fn write(&mut self, resource: &Resource, chunk: &mut Vec<u8>) {
        let key = &resource.key;
        let kind = key.kind.as_str().to_owned();
        let name = key.name.as_str().to_owned();
        match self.format {
            Format::Json => {
                let separator = if self.has_items {
                    ",\n"
                } else {
                    "{\"items\":[\n"
                };
                chunk.extend_from_slice(separator.as_bytes());
                let spec = shown(key.kind, &resource.spec, self.detail);
                append(chunk, &ConfigItem { kind, name, spec });
            }
            Format::Yaml => {
                let spec = shown_value(key.kind, &resource.spec, self.detail);
                let item = serde_norway::to_string(&ConfigItem { kind, name, spec });
                chunk.extend_from_slice(b"---\n");
                chunk.extend_from_slice(item.unwrap_or_default().as_bytes());
            }
        }
        self.has_items = true;
    }

    fn end(&self, chunk: &mut Vec<u8>) {
        let end = match (self.format, self.has_items) {
            (Format::Json, true) => "\n]}\n",
            (Format::Json, false) => "{\"items\":[]}\n",
            (Format::Yaml, true) => "",
            (Format::Yaml, false) => "items: []\n",
        };
        chunk.extend_from_slice(end.as_bytes());
    }
}
