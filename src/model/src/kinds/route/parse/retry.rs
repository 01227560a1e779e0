//! Parses the `retry` field of a rule.

use http::StatusCode;

use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::spec::Retry;

/// Parses a `retry` object. If it is empty, only connection failures are retried.
pub(crate) fn retry(cursor: &Cursor<'_>, report: &mut Report) -> Option<Retry> {
    let object = cursor.object(report)?;
    let codes = codes(&object.list("codes", report), report);
    let attempts = object.integer("attempts", report);
    let backoff = object.duration("backoff", report);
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
        let code = field.short(report);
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
