//! Reads the filters that live and kept requests share.

use std::time::Duration;

use raftgate_model::{Kind, Name, hostname, units};
use raftgate_observe::{RequesterFilter, TailFilter};

use super::traffic::route_filter;
use crate::protocol::call::Call;
use crate::protocol::problem::Problem;

/// Parses the query parameter `name`, which must be as `expected` says.
pub(super) fn parsed<T>(
    call: &Call,
    name: &str,
    expected: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, Problem> {
    let invalid = |given| {
        Problem::malformed(format!(
            "query parameter {name:?} must be {expected}, not {given:?}"
        ))
    };
    call.parameters
        .get(name)
        .map(|given| parse(given.trim()).ok_or_else(|| invalid(given)))
        .transpose()
}

pub(super) fn filters(call: &Call) -> Result<(TailFilter, RequesterFilter), Problem> {
    let client = &call.principal;
    let tails_max = client.limits.tails.unwrap_or(u32::MAX) as usize;
    let statuses = parsed(
        call,
        "status",
        "a status such as 404, or a class such as 5xx",
        statuses,
    )?;
    let duration = parsed(
        call,
        "minDuration",
        "a duration such as 250ms",
        units::duration,
    )?;
    let filter = TailFilter {
        team: client
            .scope
            .as_ref()
            .map(|_| (client.name.to_string(), tails_max)),
        routes: route_filter(call)?,
        host: parsed(call, "host", "a hostname", host)?,
        statuses: statuses.unwrap_or((0, u16::MAX)),
        seconds_min: duration.unwrap_or(Duration::ZERO).as_secs_f64(),
    };
    let requester = RequesterFilter {
        id: parsed(call, "id", "an ID or its start", |id| {
            (!id.is_empty()).then(|| id.to_owned())
        })?,
        client: parsed(
            call,
            "client",
            "an IP address or a network",
            RequesterFilter::network,
        )?,
        consumer: parsed(call, "consumer", "a consumer's name", |name| {
            Some(Name::new(name).ok()?.to_string())
        })?,
    };
    // The result would otherwise confirm the guess of a hidden name.
    if let Some(name) = requester
        .consumer
        .as_ref()
        .filter(|name| !client.knows(Kind::Consumer, name))
    {
        client.check_name(Kind::Consumer, name)?;
    }
    Ok((filter, requester))
}

fn host(text: &str) -> Option<String> {
    let text = hostname::to_ascii(text);
    Some(hostname::without_dot(hostname::host_of(&text)?).to_ascii_lowercase())
}

/// Parses `404` or `5xx` into the lowest and the highest status.
fn statuses(text: &str) -> Option<(u16, u16)> {
    let text = text.to_ascii_lowercase();
    let bound = |digits| {
        let status: u16 = text.replacen("xx", digits, 1).parse().ok()?;
        (100..600).contains(&status).then_some(status)
    };
    bound("00").zip(bound("99"))
}
