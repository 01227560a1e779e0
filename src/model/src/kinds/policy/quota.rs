//! The section `quota` of a `Policy`.

use http::HeaderName;

use super::parse::group;
use crate::kinds::route::parse::matches::header_name;
use crate::schema::cursor::{Cursor, Object};
use crate::schema::report::Report;
use crate::schema::{Field, Type};
use crate::spec::ClaimPath;
use crate::usage::{Calendar, Unit};

const UNITS: [(&str, Unit); 3] = [
    ("Hour", Unit::Hour),
    ("Day", Unit::Day),
    ("Month", Unit::Month),
];
/// The largest integer of a structured header (RFC 9651).
const LIMIT_MAX: u64 = 999_999_999_999_999;
/// The requests of unknown cost that a caller may always have in flight.
const IN_FLIGHT_DEFAULT: u32 = 16;
/// The tokens that must be left for each request beyond those.
const RESERVED_TOKENS: u64 = 16_000;

/// An amount that each caller may use in each period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuotaSettings {
    /// The amount for callers in none of the `groups`, if they have a limit.
    pub limit: Option<u64>,
    /// The amounts for groups.
    pub groups: Vec<(Box<str>, Option<u64>)>,
    /// The periods.
    pub calendar: Calendar,
    /// The claim that names a caller, instead of its consumer.
    pub claim: Option<ClaimPath>,
    /// The price of a request.
    pub cost: Cost,
    /// The field `cost.tokens.includeUsage`.
    pub includes_usage: bool,
    /// Whether the limit only counts the requests that it would refuse.
    pub is_report_only: bool,
    /// The field `maxInFlight`.
    in_flight_max: Option<u32>,
}

/// The source of a request's price.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cost {
    /// Each request costs 1.
    Request,
    /// A header or trailer of the response.
    Header(HeaderName),
    /// The `usage` in a model's response.
    Tokens,
}

impl QuotaSettings {
    /// Returns false if the quota only counts.
    pub fn can_refuse(&self) -> bool {
        self.has_limit() && !self.is_report_only
    }

    /// Returns true if the quota would refuse some requests without `reportOnly`.
    pub fn has_limit(&self) -> bool {
        self.limit.is_some()
            || self.in_flight_max.is_some()
            || self.groups.iter().any(|(_, limit)| limit.is_some())
    }

    /// Returns the highest limit for a caller in these groups.
    pub fn limit_for(&self, groups: &[Box<str>]) -> Option<u64> {
        let own = self
            .groups
            .iter()
            .filter(|(name, _)| groups.contains(name))
            .map(|(_, limit)| *limit);
        own.max_by_key(|limit| limit.unwrap_or(u64::MAX))
            .unwrap_or(self.limit)
    }

    /// Returns the number of requests that a caller may have in flight at one node, given its limit and the rest of it.
    pub fn in_flight_max(&self, limit_and_rest: Option<(u64, u64)>) -> Option<u32> {
        self.in_flight_max.or_else(|| {
            let (limit, rest) = limit_and_rest?;
            let reserve = match self.cost {
                Cost::Request => return None,
                Cost::Header(_) => limit / 100 + 1,
                Cost::Tokens => RESERVED_TOKENS,
            };
            Some(IN_FLIGHT_DEFAULT.max(u32::try_from(rest / reserve).unwrap_or(u32::MAX)))
        })
    }

    /// Returns the unit of the amounts. Totals keep 13 labels of each length, so these lengths must differ.
    pub fn unit(&self) -> &'static str {
        match self.cost {
            Cost::Request => "requests",
            Cost::Header(_) => "cost",
            Cost::Tokens => "tokens",
        }
    }
}

pub(super) fn field() -> Field {
    let field = |name, ty, doc| Field::new(name, ty, doc).harmless();
    let limit = || {
        field(
            "limit",
            Type::Count,
            "The amount for each caller and period. Without it, the usage is only counted.",
        )
    };
    let cost = Type::object([
        field(
            "header",
            Type::text(256),
            "The response header or trailer with the cost.",
        ),
        field(
            "tokens",
            Type::object([field(
                "includeUsage",
                Type::Bool,
                "Whether OpenAI's streams are asked to state their usage.",
            )]),
            "The tokens that a model's response states. Write at least `{}`.",
        ),
    ]);
    let fields = Type::object([
        limit(),
        field(
            "per",
            Type::choice(&UNITS),
            "The period, which follows the calendar.",
        )
        .or("Month"),
        field(
            "timeZone",
            Type::text(64),
            "The calendar's time zone, such as `Europe/Berlin`.",
        )
        .or("UTC"),
        field(
            "by",
            Type::text(256),
            "The name of a caller: `consumer` or `claim:NAME`.",
        )
        .or("consumer"),
        field(
            "groups",
            Type::object([limit()]).map(64),
            "Other limits for groups of callers. The highest applies.",
        ),
        field("cost", cost, "The cost of a request. Defaults to 1."),
        field(
            "maxInFlight",
            Type::Integer(1..=1_000_000),
            "The requests that a caller may have in flight at one node. With `cost`, the default \
             depends on the rest of its limit.",
        ),
        super::fields::report_only(),
    ]);
    field(
        "quota",
        fields,
        "An amount for each caller, which outlasts edits and restarts.",
    )
}

pub(super) fn parse(cursor: &Cursor<'_>, report: &mut Report) -> Option<QuotaSettings> {
    let object = cursor.object(report)?;
    let unit = object.choice("per", &UNITS, report)?;
    let calendar = object.read(
        "timeZone",
        |zone| {
            Calendar::new(unit, zone)
                .ok_or("is not a known time zone; write a name such as Europe/Berlin or UTC")
        },
        report,
    );
    let claim = |text: &str| match text.strip_prefix("claim:") {
        Some(name) if !name.is_empty() => Ok(Some(ClaimPath(name.into()))),
        _ => (text == "consumer")
            .then_some(None)
            .ok_or("valid values are consumer and claim:NAME"),
    };
    let mut groups = Vec::new();
    if let Some(field) = object.get("groups") {
        for (name, member) in field.members(report)? {
            groups.extend(report.in_member(field.path(), name, |report| {
                Some((
                    member.check(report, group(name))?,
                    limit(&member.object(report)?, report)?,
                ))
            }));
        }
    }
    let (cost, includes_usage) = object
        .optional("cost", |field| cost(field, report))?
        .unwrap_or((Cost::Request, false));
    Some(QuotaSettings {
        is_report_only: object.boolean("reportOnly", report)?,
        limit: limit(&object, report)?,
        groups,
        calendar: calendar?,
        claim: object.read("by", claim, report)?,
        cost,
        includes_usage,
        in_flight_max: object.optional("maxInFlight", |field| field.integer(report))?,
    })
}

fn limit(object: &Object<'_>, report: &mut Report) -> Option<Option<u64>> {
    object.optional("limit", |field| {
        let number = field
            .text()
            .parse()
            .ok()
            .filter(|number| *number <= LIMIT_MAX && !field.is_string());
        field.check(
            report,
            number.ok_or(
                "must be a whole number from 0, with at most 15 digits; omit it for no limit",
            ),
        )
    })
}

fn cost(cursor: &Cursor<'_>, report: &mut Report) -> Option<(Cost, bool)> {
    let object = cursor.object(report)?;
    match (object.get("header"), object.get("tokens")) {
        (Some(field), None) => Some((Cost::Header(field.read(header_name, report)?), false)),
        (None, Some(field)) => {
            let asks = field
                .object(report)?
                .optional("includeUsage", |field| field.boolean(report))?;
            Some((Cost::Tokens, asks == Some(true)))
        }
        _ => cursor.check(report, Err("must have either `header` or `tokens: {}`")),
    }
}
