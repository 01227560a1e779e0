//! Builds the description of one call.

use std::sync::Arc;

use axum::Extension;
use axum::handler::Handler;
use axum::routing::{MethodFilter, MethodRouter, on};
use http::Method;
use raftgate_api::openapi::{Body, Description, Parameter, Reply, Right};
use raftgate_model::Kind;
use schemars::JsonSchema;

use super::parameters::{
    ALLOW_GUARD_LOSS, CALL_OPTIONS, CHECK, DRY_RUN, FORCE, GRACE, IDEMPOTENCY_KEY, IMPACT, MESSAGE,
    READY, STRICT, TRIAL_SETTINGS, WAIT_OR_DRAIN, WITHOUT,
};
use crate::Shared;

pub(super) const JSON: &str = "application/json";

/// Returns true if the call at `path` accepts the call options and rejects unknown parameters.
/// Probes and scrapers, which use the other calls, may add parameters of their own.
pub(super) fn is_versioned(path: &str) -> bool {
    path.starts_with("/v1/")
}

/// A call and its handler.
pub(super) struct Entry {
    pub(super) call: Description,
    pub(super) handler: MethodRouter<Arc<Shared>>,
}

/// Calls that are listed together and require the same right.
#[derive(Clone, Copy)]
pub(super) struct Group {
    pub(super) tag: &'static str,
    pub(super) right: Right,
}

impl Group {
    /// Returns the same group for a call that requires another right.
    pub(super) fn needing(self, right: Right) -> Group {
        Group { right, ..self }
    }

    pub(super) fn get<T: 'static>(
        self,
        path: &str,
        handler: impl Handler<T, Arc<Shared>>,
        id: &str,
        summary: &str,
    ) -> Entry {
        self.call(Method::GET, path, handler, id, summary)
    }

    pub(super) fn post<T: 'static>(
        self,
        path: &str,
        handler: impl Handler<T, Arc<Shared>>,
        id: &str,
        summary: &str,
    ) -> Entry {
        self.call(Method::POST, path, handler, id, summary)
    }

    /// Starts an entry, with the parameters and problems that follow from its right and path.
    pub(super) fn call<T: 'static>(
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
    pub(super) fn of_kind(mut self, kind: Kind) -> Entry {
        self.handler = self.handler.route_layer(Extension(kind));
        self
    }

    /// Adds parameters.
    pub(super) fn accepts(mut self, parameters: &[Parameter]) -> Entry {
        self.call.parameters.extend(parameters);
        self
    }

    /// Adds the statuses of problems.
    pub(super) fn fails(mut self, statuses: &[u16]) -> Entry {
        self.call.problems.extend(statuses);
        self
    }

    /// Adds the parameters and problems of a call that creates a revision.
    pub(super) fn writes(self) -> Entry {
        self.accepts(&[DRY_RUN, IMPACT, WAIT_OR_DRAIN, STRICT, IDEMPOTENCY_KEY])
            .accepts(&[ALLOW_GUARD_LOSS, READY, CHECK, GRACE, FORCE, WITHOUT])
            .fails(&[409, 412, 413, 422, 504])
    }

    /// Adds the parameters of a trial, and its response if one can start.
    pub(super) fn may_try(self, can_start: bool) -> Entry {
        let entry = self.accepts(&TRIAL_SETTINGS);
        match can_start {
            true => entry.returns::<raftgate_api::WriteResult>(202, "The trial has started."),
            false => entry,
        }
    }

    /// Adds a form of the request body, and the problems of reading a body.
    pub(super) fn body_as(mut self, media_type: &'static str, body: Body) -> Entry {
        self.call.request.push((media_type, body));
        self.fails(&[408, 413, 415, 422])
    }

    /// Sets the request body to a `T` in JSON.
    pub(super) fn body<T: JsonSchema>(self) -> Entry {
        self.body_as(JSON, Body::of::<T>())
    }

    /// Adds a response, without a body so far.
    pub(super) fn status(mut self, status: u16, description: &'static str) -> Entry {
        self.call.replies.push(Reply {
            status,
            description,
            content: Vec::new(),
            headers: Vec::new(),
        });
        self
    }

    /// Adds a form of the body to the latest response.
    pub(super) fn content(mut self, media_type: &'static str, body: Body) -> Entry {
        if let Some(reply) = self.call.replies.last_mut() {
            reply.content.push((media_type, body));
        }
        self
    }

    /// Adds a header to the latest response.
    pub(super) fn header(mut self, header: Parameter) -> Entry {
        if let Some(reply) = self.call.replies.last_mut() {
            reply.headers.push(header);
        }
        self
    }

    /// Adds a response whose body is a `T` in JSON.
    pub(super) fn returns<T: JsonSchema>(self, status: u16, description: &'static str) -> Entry {
        self.status(status, description)
            .content(JSON, Body::of::<T>())
    }
}
