//! The field `buffering` of a service.

use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::schema::{Field, Type};

/// The directions in which bodies are buffered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Buffering {
    /// Whether a request's body is read completely before an endpoint is chosen.
    pub requests: bool,
    /// Whether a response's body is read at the backend's pace.
    pub responses: bool,
}

pub(super) fn field() -> Field {
    let switch = |name, doc| Field::new(name, Type::Bool, doc).harmless().or(true);
    let directions = Type::object([
        switch(
            "requests",
            "Whether a request's body is read completely before it is forwarded.",
        ),
        switch(
            "responses",
            "Whether a response's body is read as fast as the backend sends it.",
        ),
    ]);
    let doc = "Keeps slow clients from occupying the backend. `{}` buffers both directions. Without it, \
               bodies are streamed.";
    Field::new("buffering", directions, doc).harmless()
}

pub(super) fn parse(field: &Cursor<'_>, report: &mut Report) -> Option<Buffering> {
    if !field.is_object() {
        field.fail(
            report,
            "must be `{}` to buffer both directions; remove it to stream them",
        );
        return None;
    }
    let object = field.object(report)?;
    Some(Buffering {
        requests: object.boolean("requests", report)?,
        responses: object.boolean("responses", report)?,
    })
}
