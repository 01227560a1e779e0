//! Rejects placeholders in secret fields. The check runs on writes rather than in the parser,
//! because stored resources must always load.

use serde_json::Value;

use super::content::at;
use crate::model::Kind;
use crate::model::secret_text::{PLACEHOLDER_ERROR, is_placeholder};
use crate::model::spec::FieldError;

/// Checks every secret field of `spec`, which is at `pointer` in the request.
pub(super) fn check_placeholders(
    kind: Kind,
    spec: &Value,
    pointer: &str,
) -> Result<(), Vec<FieldError>> {
    let mut errors = Vec::new();
    let mut check = |owner: &Value, pointer: &str, fields: &[&str]| {
        let found = fields
            .iter()
            .filter(|field| owner[**field].as_str().is_some_and(is_placeholder));
        errors.extend(found.map(|field| at(format!("{pointer}/{field}"), PLACEHOLDER_ERROR)));
    };
    if kind == Kind::Consumer {
        for (list, fields) in [
            ("apiKeys", &["key"][..]),
            ("passwords", &["password", "hash"]),
        ] {
            for (index, entry) in spec[list].as_array().into_iter().flatten().enumerate() {
                check(entry, &format!("{pointer}/{list}/{index}"), fields);
            }
        }
    } else {
        check(spec, pointer, kind.secret_fields());
    }
    if errors.is_empty() {
        Ok(())
    } else {
        Err(errors)
    }
}
