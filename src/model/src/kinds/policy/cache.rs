//! The section `cache`.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use super::cache_key::{self, KeySettings};
use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::schema::{Field, Type};

const OBJECT_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The settings for storing a rule's responses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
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
    /// The parts of a request that select its entry.
    pub key: KeySettings,
    /// The lifetimes that replace `default_ttl` and `forced_ttl` for some statuses.
    pub ttl_by_status: BTreeMap<u16, Duration>,
    /// The lifetime that replaces the one that a response states.
    pub forced_ttl: Option<Duration>,
    /// Whether a lifetime in `CDN-Cache-Control` replaces `Cache-Control`.
    pub uses_cdn_control: bool,
    /// A hash of the settings whose change ends the entries. It is valid only within this process.
    pub fingerprint: u64,
}

/// Returns true for the statuses that describe a request or its client rather than the resource.
pub fn is_never_cached(status: u16) -> bool {
    matches!(
        status,
        ..200 | 206 | 304 | 401 | 407 | 408 | 412 | 416 | 429 | 431
    )
}

impl CacheSettings {
    /// Returns the policy's own lifetime for a response, which may be zero, if it covers that status.
    pub fn ttl_for(&self, status: u16) -> Option<Duration> {
        let is_plain = matches!(status, 200 | 203 | 204 | 300 | 301 | 308 | 410);
        let general = is_plain.then(|| self.forced_ttl.unwrap_or(self.default_ttl));
        self.ttl_by_status.get(&status).copied().or(general)
    }
}

fn key_and_lifetime_fields() -> impl Iterator<Item = Field> {
    let lifetimes = [
        Field::new(
            "ttlByStatus",
            Type::duration("0s", "8760h").map(32),
            "The lifetimes for statuses, as in `{404: 10s}`. They take the place of `defaultTtl` \
             and `forceTtl`.",
        ),
        Field::new(
            "forceTtl",
            Type::duration("1s", "8760h"),
            "The lifetime of a response, even if it states another or `no-cache`.",
        ),
        Field::new(
            "useCdnCacheControl",
            Type::Bool,
            "Whether `CDN-Cache-Control` replaces `Cache-Control` if it has a lifetime.",
        ),
    ];
    cache_key::fields()
        .into_iter()
        .chain(lifetimes.map(Field::harmless))
}

pub(super) fn field() -> Field {
    let duration = |name, doc| Field::new(name, Type::duration("0s", "8760h"), doc).or("0s");
    let fields = [
        duration(
            "defaultTtl",
            "The lifetime of a response that states none. With `0s`, such a response is not \
             stored.",
        ),
        Field::new(
            "maxObjectSize",
            Type::Size,
            "The size of the largest body that is stored, up to 64 MiB.",
        )
        .or("1MiB"),
        duration(
            "staleWhileRevalidate",
            "The time after its lifetime for which a response is served while the node fetches a \
             new one.",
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
        Type::object(
            fields
                .map(Field::harmless)
                .into_iter()
                .chain(key_and_lifetime_fields()),
        ),
        "A cache of responses in each node's memory.",
    )
    .harmless()
}

pub(super) fn parse(cursor: &Cursor<'_>, report: &mut Report) -> Option<CacheSettings> {
    let object = cursor.object(report)?;
    let [default_ttl, stale_while_revalidate, stale_if_error] =
        ["defaultTtl", "staleWhileRevalidate", "staleIfError"]
            .map(|name| object.duration(name, report));
    let is_per_caller = object.boolean("perCaller", report);
    let key = cache_key::parse(&object, report);
    let ttl_by_status = object.optional("ttlByStatus", |field| ttl_by_status(field, report));
    let forced_ttl = object.optional("forceTtl", |field| field.duration(report));
    if let Some(field) = object
        .get("forceTtl")
        .filter(|_| default_ttl > Some(Duration::ZERO))
    {
        field.fail(report, "replaces `defaultTtl`; remove one of them");
    }
    let uses_cdn_control = object.optional("useCdnCacheControl", |field| field.boolean(report));
    let mut hasher = DefaultHasher::new();
    let times = [default_ttl, stale_while_revalidate, stale_if_error];
    (times, &key, &ttl_by_status, forced_ttl, uses_cdn_control).hash(&mut hasher);
    let field = object.require("maxObjectSize", report)?;
    let size = Some(field.size(report)?).filter(|it| (1..=OBJECT_BYTES_MAX).contains(it));
    Some(CacheSettings {
        object_bytes_max: field.check(report, size.ok_or("must be between 1B and 64MiB"))? as usize,
        default_ttl: default_ttl?,
        stale_while_revalidate: stale_while_revalidate?,
        stale_if_error: stale_if_error?,
        is_per_caller: is_per_caller?,
        key: key?,
        ttl_by_status: ttl_by_status?.unwrap_or_default(),
        forced_ttl: forced_ttl?,
        uses_cdn_control: uses_cdn_control?.unwrap_or_default(),
        fingerprint: hasher.finish(),
    })
}

fn ttl_by_status(cursor: &Cursor<'_>, report: &mut Report) -> Option<BTreeMap<u16, Duration>> {
    let members = cursor.members(report)?;
    let read = |(name, field): (&str, Cursor<'_>)| {
        let status = match name
            .parse()
            .ok()
            .filter(|it| name.len() == 3 && (200..600).contains(it))
        {
            None => Err("must have statuses from 200 to 599 as its keys, such as 404".to_owned()),
            Some(status) if is_never_cached(status) => Err(format!(
                "{status} is never stored, because it describes one request; remove it"
            )),
            Some(status) => Ok(status),
        };
        Some((cursor.check(report, status)?, field.duration(report)?))
    };
    members.into_iter().map(read).collect()
}
