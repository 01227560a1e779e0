//! The section `cache`.

use std::time::Duration;

use crate::limits::CACHE_LEVEL;
use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::schema::{Field, Type};

const OBJECT_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The settings for storing a rule's responses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CacheSettings {
    /// The lifetime of a response that states none. With zero, such a response is not stored.
    pub default_ttl: Duration,
    /// The size of the largest body that is stored.
    pub object_bytes_max: usize,
    /// The default for the directive `stale-while-revalidate`.
    pub stale_while_revalidate: Duration,
    /// The default for the directive `stale-if-error`.
    pub stale_if_error: Duration,
    /// Whether a response that cannot be shared is stored for its caller.
    pub is_per_caller: bool,
}

pub(super) fn field() -> Field {
    let duration = |name, doc| Field::new(name, Type::duration("0s", "8760h"), doc).or("0s");
    let fields = [
        duration(
            "defaultTtl",
            "The lifetime of a response that states none. With `0s`, such a response is not stored.",
        ),
        Field::new(
            "maxObjectSize",
            Type::Size,
            "The size of the largest body that is stored, up to 64 MiB.",
        )
        .or("1MiB"),
        duration(
            "staleWhileRevalidate",
            "The time after its lifetime for which a response is served while the node fetches a new one.",
        ),
        duration(
            "staleIfError",
            "The time after its lifetime for which a response replaces a 500, 502, 503 or 504.",
        ),
        Field::new(
            "perCaller",
            Type::Bool,
            "Whether a response that cannot be shared is stored for its caller.",
        )
        .or(false),
    ];
    Field::new(
        "cache",
        Type::object(fields.map(Field::harmless)),
        "A cache of responses in each node's memory.",
    )
    .harmless()
    .since(CACHE_LEVEL)
}

pub(super) fn parse(cursor: &Cursor<'_>, report: &mut Report) -> Option<CacheSettings> {
    let object = cursor.object(report)?;
    let [default_ttl, stale_while_revalidate, stale_if_error] =
        ["defaultTtl", "staleWhileRevalidate", "staleIfError"]
            .map(|name| object.duration(name, report));
    let is_per_caller = object.boolean("perCaller", report);
    let field = object.require("maxObjectSize", report)?;
    let size = Some(field.size(report)?).filter(|it| (1..=OBJECT_BYTES_MAX).contains(it));
    Some(CacheSettings {
        object_bytes_max: field.check(report, size.ok_or("must be between 1B and 64MiB"))? as usize,
        default_ttl: default_ttl?,
        stale_while_revalidate: stale_while_revalidate?,
        stale_if_error: stale_if_error?,
        is_per_caller: is_per_caller?,
    })
}
