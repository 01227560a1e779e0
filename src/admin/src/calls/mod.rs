//! The table of calls, from which both the router and the OpenAPI document are built.
//!
//! The table also enforces two parts of each description: the required right, and the names of the
//! query parameters. The tests check the responses against the document.

mod access;
mod advice;
mod callers;
mod certificates;
mod drains;
mod entry;
mod invalidations;
mod overview;
mod parameters;
mod table;
mod trials;
mod upkeep;
mod usage;

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::response::IntoResponse;
use http::header;
use raftgate_api::openapi::{self, Description, Location, Right};
use raftgate_model::schema::json::file_schema;

use self::entry::{Entry, JSON, is_versioned};
use super::Shared;
use super::protocol::call::admit;

/// Builds a router with the calls whose right satisfies `is_wanted`.
pub(super) fn routes(shared: &Arc<Shared>, is_wanted: fn(Right) -> bool) -> Router<Arc<Shared>> {
    let mut router = Router::new();
    for Entry { call, mut handler } in table::entries() {
        if !is_wanted(call.right) {
            continue;
        }
        if call.right != Right::Public {
            let query = call
                .parameters
                .iter()
                .filter(|one| one.location == Location::Query);
            let names =
                is_versioned(&call.path).then(|| query.map(|parameter| parameter.name).collect());
            let state = (Arc::clone(shared), call.right, names);
            handler = handler.route_layer(from_fn_with_state(state, admit));
        }
        router = router.route(&call.path, handler);
    }
    router
}

/// Returns the description of every call.
pub fn descriptions() -> Vec<Description> {
    table::entries()
        .into_iter()
        .map(|entry| entry.call)
        .collect()
}

/// `GET /openapi.json`
async fn openapi_document() -> impl IntoResponse {
    static TEXT: LazyLock<String> =
        LazyLock::new(|| format!("{}\n", openapi::document(&descriptions())));
    ([(header::CONTENT_TYPE, JSON)], TEXT.as_str())
}

/// `GET /schema.json`
async fn schema_document() -> impl IntoResponse {
    static TEXT: LazyLock<String> = LazyLock::new(|| format!("{}\n", file_schema()));
    ([(header::CONTENT_TYPE, JSON)], TEXT.as_str())
}
