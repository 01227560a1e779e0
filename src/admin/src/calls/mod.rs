//! The table of calls, from which both the router and the OpenAPI document are built.
//!
//! The table also enforces two parts of each description: the required right, and the names of the
//! query parameters. The tests check the responses against the document.

mod access;
mod advice;
mod certificates;
mod invalidations;
mod overview;
mod parameters;
mod table;
mod trials;
mod upkeep;
mod usage;

use std::sync::{Arc, LazyLock};

use axum::handler::Handler;
use axum::middleware::from_fn_with_state;
use axum::response::IntoResponse;
use axum::routing::{MethodFilter, MethodRouter, on};
use axum::{Extension, Router};
use http::{Method, header};
use schemars::JsonSchema;

use self::parameters::{CALL_OPTIONS, DRY_RUN, IDEMPOTENCY_KEY, IMPACT, MESSAGE, STRICT, WAIT};
use super::Shared;
use super::protocol::call::admit;
use crate::api::openapi::{self, Body, Description, Location, Parameter, Reply, Right};
use crate::model::Kind;
use crate::model::schema::json::file_schema;

const JSON: &str = "application/json";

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

/// Returns true if the call at `path` accepts the call options and rejects unknown parameters.
/// Probes and scrapers, which use the other calls, may add parameters of their own.
fn is_versioned(path: &str) -> bool {
    path.starts_with("/v1/")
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

/// A call and its handler.
struct Entry {
    call: Description,
    handler: MethodRouter<Arc<Shared>>,
}

/// Calls that are listed together and require the same right.
#[derive(Clone, Copy)]
struct Group {
    tag: &'static str,
    right: Right,
}

impl Group {
    /// Returns the same group for a call that requires another right.
    fn needing(self, right: Right) -> Group {
        Group { right, ..self }
    }

    /// Starts an entry, with the parameters and problems that follow from its right and path.
    fn call<T: 'static>(
        self,
        method: Method,
        path: &str,
        handler: impl Handler<T, Arc<Shared>>,
        id: &str,
        summary: &str,
    ) -> Entry {
        let filter =
            MethodFilter::try_from(method.clone()).expect("the table uses standard methods");
        let mut entry = Entry {
            call: Description {
                method,
                path: path.to_owned(),
                id: id.to_owned(),
                tag: self.tag,
                summary: summary.to_owned(),
                right: self.right,
                parameters: Vec::new(),
                request: Vec::new(),
                replies: Vec::new(),
                problems: Vec::new(),
            },
            handler: on(filter, handler),
        };
        if self.right != Right::Public {
            entry = entry.fails(&[401, 403, 503]);
        }
        if matches!(
            self.right,
            Right::Register | Right::Write | Right::Administer
        ) && entry.call.method != Method::GET
        {
            entry = entry.accepts(&[MESSAGE]);
        }
        if is_versioned(path) {
            entry = entry.accepts(&CALL_OPTIONS).fails(&[400, 409, 500]);
        }
        entry
    }
}

impl Entry {
    /// Passes `kind` to the handler.
    fn of_kind(mut self, kind: Kind) -> Entry {
        self.handler = self.handler.route_layer(Extension(kind));
        self
    }

    /// Adds parameters.
    fn accepts(mut self, parameters: &[Parameter]) -> Entry {
        self.call.parameters.extend(parameters);
        self
    }

    /// Adds the statuses of problems.
    fn fails(mut self, statuses: &[u16]) -> Entry {
        self.call.problems.extend(statuses);
        self
    }

    /// Adds the parameters and problems of a call that creates a revision.
    fn writes(self) -> Entry {
        self.accepts(&[DRY_RUN, IMPACT, WAIT, STRICT, IDEMPOTENCY_KEY])
            .fails(&[412, 413, 422, 504])
    }

    /// Adds the parameters of a trial, and its response if one can start.
    fn may_try(self, can_start: bool) -> Entry {
        let entry = self.accepts(&trials::SETTINGS);
        match can_start {
            true => entry.returns::<crate::api::WriteResult>(202, "The trial has started."),
            false => entry,
        }
    }

    /// Adds a form of the request body, and the problems of reading a body.
    fn body_as(mut self, media_type: &'static str, body: Body) -> Entry {
        self.call.request.push((media_type, body));
        self.fails(&[408, 413, 415, 422])
    }

    /// Sets the request body to a `T` in JSON.
    fn body<T: JsonSchema>(self) -> Entry {
        self.body_as(JSON, Body::of::<T>())
    }

    /// Adds a response, without a body so far.
    fn status(mut self, status: u16, description: &'static str) -> Entry {
        self.call.replies.push(Reply {
            status,
            description,
            content: Vec::new(),
            headers: Vec::new(),
        });
        self
    }

    /// Adds a form of the body to the latest response.
    fn content(mut self, media_type: &'static str, body: Body) -> Entry {
        if let Some(reply) = self.call.replies.last_mut() {
            reply.content.push((media_type, body));
        }
        self
    }

    /// Adds a header to the latest response.
    fn header(mut self, header: Parameter) -> Entry {
        if let Some(reply) = self.call.replies.last_mut() {
            reply.headers.push(header);
        }
        self
    }

    /// Adds a response whose body is a `T` in JSON.
    fn returns<T: JsonSchema>(self, status: u16, description: &'static str) -> Entry {
        self.status(status, description)
            .content(JSON, Body::of::<T>())
    }
}
