//! Parses the `RequestMirror` filter of a rule.

use super::backend;
use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::spec::{RequestMirror, Share};

/// Parses the settings of a `RequestMirror` filter.
pub(crate) fn request_mirror(cursor: &Cursor<'_>, report: &mut Report) -> Option<RequestMirror> {
    let object = cursor.object(report)?;
    let service = backend(&object, report);
    let share = match (object.get("percent"), object.get("fraction")) {
        (None, None) => Some(Share {
            numerator: 1,
            denominator: 1,
        }),
        (Some(percent), None) => percent.integer(report).map(|numerator| Share {
            numerator,
            denominator: 100,
        }),
        (None, Some(field)) => fraction(&field, report),
        (Some(percent), Some(_)) => {
            percent.fail(
                report,
                "`percent` and `fraction` are mutually exclusive: remove one",
            );
            None
        }
    };
    Some(RequestMirror {
        service: service?,
        share: share?,
    })
}

fn fraction(cursor: &Cursor<'_>, report: &mut Report) -> Option<Share> {
    let object = cursor.object(report)?;
    let numerator = object.integer("numerator", report);
    let denominator = object.integer("denominator", report);
    let share = Share {
        numerator: numerator?,
        denominator: denominator?,
    };
    if share.numerator > share.denominator {
        cursor.fail(
            report,
            format!(
                "the numerator must not exceed the denominator, which is {}",
                share.denominator
            ),
        );
        return None;
    }
    Some(share)
}
