//! Parses the `retry` field of a rule.

use std::time::Duration;

use http::StatusCode;

use super::cursor::Cursor;
use super::report::Report;
use super::route::duration;
use crate::model::spec::duration::format_duration;
use crate::model::spec::route::Retry;

/// The maximum number of statuses to retry on, enough to list every status from 400 to 599.
const CODES_MAX: usize = 200;

/// The maximum number of retries for one request.
const ATTEMPTS_MAX: u32 = 100;

/// The default number of retries, which is the same as for a rule without `retry`.
const ATTEMPTS_DEFAULT: u32 = 1;

/// The default minimum delay before a retry.
const BACKOFF_DEFAULT: Duration = Duration::from_millis(25);

/// The largest allowed `backoff`.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Parses a `retry` object. If it is empty, only connection failures are retried.
pub(super) fn retry(cursor: &Cursor<'_>, report: &mut Report) -> Option<Retry> {
    let object = cursor.object(&["codes", "attempts", "backoff"], &[], report)?;
    let codes = codes(&object.list("codes", CODES_MAX, report), report);
    let attempts = object
        .get("attempts")
        .map_or(Some(ATTEMPTS_DEFAULT), |field| {
            field.integer(1..=ATTEMPTS_MAX, report)
        });
    let backoff = object
        .get("backoff")
        .map_or(Some(BACKOFF_DEFAULT), |field| backoff(&field, report));
    Some(Retry {
        codes: codes?,
        attempts: attempts?,
        backoff: backoff?,
    })
}

/// Parses the statuses. Returns `None` if any status is invalid.
fn codes(fields: &[Cursor<'_>], report: &mut Report) -> Option<Vec<StatusCode>> {
    let mut codes = Vec::with_capacity(fields.len());
    let mut all_valid = true;
    for field in fields {
        let code = field
            .integer(400..=599, report)
            .and_then(|code| u16::try_from(code).ok());
        match code.and_then(|code| StatusCode::from_u16(code).ok()) {
            Some(code) if codes.contains(&code) => {
                report.warn(
                    field.path(),
                    &format!("{} occurs twice in the list", code.as_u16()),
                );
            }
            Some(code) => codes.push(code),
            None => all_valid = false,
        }
    }
    all_valid.then_some(codes)
}

fn backoff(cursor: &Cursor<'_>, report: &mut Report) -> Option<Duration> {
    let wait = duration(cursor, report)?;
    if wait > BACKOFF_MAX {
        cursor.fail(
            report,
            format!(
                "must be from 0s to {}, found {}",
                format_duration(BACKOFF_MAX),
                format_duration(wait)
            ),
        );
        return None;
    }
    Some(wait)
}
