//! The sections `concurrency` and `priority`, which keep one caller from taking a backend.

use super::fields::{ENTRIES_MAX, limit_keys, report_only};
use super::parse::rate_limit::{groups, keys};
use crate::limits::LEVEL_OF_0_8;
use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::schema::{Field, Type};
use crate::spec::LimitKey;

const LEVELS: [(&str, Priority); 3] = [
    ("High", Priority::High),
    ("Normal", Priority::Normal),
    ("Low", Priority::Low),
];

/// A cluster-wide limit on the requests that are open at a time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Concurrency {
    /// The limit for callers that belong to none of the `groups`.
    pub requests: u32,
    /// The keys that select a count. If empty, all requests share one count.
    pub by: Box<[LimitKey]>,
    /// The limits for groups. If several apply, the highest is used.
    pub groups: Box<[(Box<str>, u32)]>,
    /// Whether the limit only counts the requests that it would refuse.
    pub is_report_only: bool,
}

impl Concurrency {
    /// Returns true if the limit depends on the authenticated caller.
    pub fn needs_caller(&self) -> bool {
        !self.groups.is_empty() || self.by.iter().any(LimitKey::needs_caller)
    }
}

/// The rank of a request in a service's queue. An earlier variant goes first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Priority {
    /// The request goes before all others.
    High,
    /// The rank of a request without the section.
    #[default]
    Normal,
    /// The request goes after all others.
    Low,
}

impl Priority {
    /// All ranks, in the order in which they leave a queue.
    pub const ALL: [Priority; 3] = [Priority::High, Priority::Normal, Priority::Low];

    /// Returns the name used in documents.
    pub fn as_str(self) -> &'static str {
        LEVELS[self as usize].0
    }
}

/// The section `priority`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Priorities {
    /// The rank of callers that belong to none of the `groups`.
    pub level: Priority,
    /// The ranks of groups. If several apply, the highest is used.
    pub groups: Box<[(Box<str>, Priority)]>,
}

pub(super) fn concurrency_field() -> Field {
    let doc = "The number of requests that may be open at a time. Further requests get 429.";
    let requests = Field::required("requests", Type::Integer(1..=1_000_000), doc).harmless();
    let section = Type::object([
        requests.clone(),
        limit_keys("The attributes to count by, as in `rateLimit`. With `[]`, all requests share one count."),
        Field::new(
            "groups",
            Type::object([requests]).map(ENTRIES_MAX),
            "Separate limits for groups of consumers or tokens, by name. A caller in several groups gets the \
             highest of their limits.",
        )
        .harmless(),
        report_only(),
    ]);
    let doc = "A limit on the open requests of each caller, which all nodes share.";
    Field::new("concurrency", section, doc)
        .harmless()
        .since(LEVEL_OF_0_8)
}

pub(super) fn priority_field() -> Field {
    let section = Type::object([
        Field::new("level", Type::choice(&LEVELS), "The priority of callers that are in none of the groups.")
            .harmless()
            .or("Normal"),
        Field::new(
            "groups",
            Type::choice(&LEVELS).map(ENTRIES_MAX),
            "The priorities of groups of consumers or tokens, by name. A caller in several groups gets the \
             highest of their priorities.",
        )
        .harmless(),
    ]);
    let doc = "The order in which requests leave the queue of a service that is at its limit.";
    Field::new("priority", section, doc)
        .harmless()
        .since(LEVEL_OF_0_8)
}

pub(super) fn concurrency(cursor: &Cursor<'_>, report: &mut Report) -> Option<Concurrency> {
    let object = cursor.object(report)?;
    let requests = object.integer("requests", report);
    let by = keys(&object, report);
    let groups = groups(&object, report, |group, report| {
        group.object(report)?.integer("requests", report)
    });
    Some(Concurrency {
        is_report_only: object.boolean("reportOnly", report)?,
        requests: requests?,
        by: by?,
        groups: groups?,
    })
}

pub(super) fn priorities(cursor: &Cursor<'_>, report: &mut Report) -> Option<Priorities> {
    let object = cursor.object(report)?;
    let level = object.choice("level", &LEVELS, report);
    let groups = groups(&object, report, |group, report| {
        group.choice(&LEVELS, report)
    });
    Some(Priorities {
        level: level?,
        groups: groups?,
    })
}
