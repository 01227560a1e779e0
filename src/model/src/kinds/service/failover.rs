//! A service's `fallback` and `retryBuffer`.

use crate::kinds::policy::place::{is_below, prefix};
use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::schema::{Field, Type};
use crate::{Kind, Name};

/// The share of a worker's buffers that long bodies may take.
const BUFFER_BYTES_MAX: usize = 32 << 20;

/// The service that gets the requests which the endpoints cannot serve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failover {
    /// The other service.
    pub service: Name,
    /// The statuses of an endpoint that also lead there.
    pub codes: Vec<u16>,
    /// The prefix of this service's paths, and that of the other's. Both lack their last slash.
    pub prefixes: Option<[String; 2]>,
}

impl Failover {
    /// Returns the fallback's path for one of this service, if it differs.
    pub fn path_for(&self, path: &str) -> Option<String> {
        let [old, new] = self
            .prefixes
            .as_ref()
            .filter(|[old, _]| path != "*" && is_below(path, old))?;
        Some(match [new.as_str(), &path[old.len()..]] {
            ["", ""] => "/".to_owned(),
            parts => parts.concat(),
        })
    }
}

pub(super) fn field() -> Field {
    let service = Type::reference(
        Kind::Service,
        "requests that need the fallback get 500 until it does",
    );
    let prefixes = [
        Field::required(
            "from",
            Type::text(1024),
            "The prefix that this service gets, such as `/v1`.",
        ),
        Field::required(
            "to",
            Type::text(1024),
            "The prefix that the fallback gets instead.",
        ),
    ];
    let fields = Type::object([
        Field::required("service", service, "The service that gets the request."),
        Field::new(
            "codes",
            Type::Integer(400..=599).list(200),
            "The statuses that lead to the fallback if they remain after the retries.",
        )
        .harmless(),
        Field::new(
            "replacePrefix",
            Type::object(prefixes.map(Field::harmless)),
            "Another base path. Paths without the prefix stay as they are.",
        )
        .harmless(),
    ]);
    Field::new(
        "fallback",
        fields.shorthand("service"),
        "Another service, which is used if no endpoint can be reached or the breaker is open.",
    )
    .harmless()
}

pub(super) fn buffer_field() -> Field {
    Field::new(
        "retryBuffer",
        Type::Size,
        "The size up to which a body is kept for retries and the fallback. Defaults to 1 MiB, and \
         is at most 32 MiB.",
    )
    .harmless()
}

pub(super) fn parse(cursor: &Cursor<'_>, report: &mut Report) -> Option<Failover> {
    let object = cursor.object(report)?;
    Some(Failover {
        prefixes: object.optional("replacePrefix", |field| {
            let object = field.object(report)?;
            Some([
                object.read("from", prefix, report)?,
                object.read("to", prefix, report)?,
            ])
        })?,
        codes: object.each("codes", Cursor::short, report),
        service: object.require("service", report)?.name(report)?,
    })
}

pub(super) fn buffer(cursor: &Cursor<'_>, report: &mut Report) -> Option<usize> {
    let bytes = usize::try_from(cursor.size(report)?)
        .ok()
        .filter(|bytes| *bytes <= BUFFER_BYTES_MAX);
    cursor.check(report, bytes.ok_or("must be at most 32MiB"))
}
