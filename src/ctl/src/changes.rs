//! Formats the changes of a write or dry run, field by field.

use serde_json::Value;

use super::print::{BAD, DIM, GOOD, WARN, styled};
use crate::api::Change;

/// Returns a line for each changed resource and for each changed field of an updated resource.
/// `verb` is inserted before words such as "created".
pub(super) fn change_lines(changes: &[Change], verb: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for change in changes {
        let word = change.change.as_str();
        let style = match word {
            "created" => GOOD,
            "deleted" => BAD,
            _ => WARN,
        };
        lines.push(format!(
            "{} {} {verb}{}",
            change.kind,
            change.name,
            styled(style, word)
        ));
        if word == "updated" {
            if let Some(created) = &change.created_revision {
                differences(
                    &created.before.0.into(),
                    &created.after.0.into(),
                    &mut "/createdRevision".to_owned(),
                    &mut lines,
                );
            }
            differences(
                change.before.as_ref().unwrap_or(&Value::Null),
                change.after.as_ref().unwrap_or(&Value::Null),
                &mut String::new(),
                &mut lines,
            );
        }
    }
    lines
}

/// Appends one line per difference, showing the path and both values.
fn differences(before: &Value, after: &Value, path: &mut String, lines: &mut Vec<String>) {
    let length = path.len();
    let mut descend =
        |key: &dyn std::fmt::Display, before: Option<&Value>, after: Option<&Value>| {
            path.push_str(&format!("/{key}"));
            differences(
                before.unwrap_or(&Value::Null),
                after.unwrap_or(&Value::Null),
                path,
                lines,
            );
            path.truncate(length);
        };
    match (before, after) {
        _ if before == after => {}
        (Value::Object(old), Value::Object(new)) => {
            let added = new.keys().filter(|key| !old.contains_key(*key));
            old.keys()
                .chain(added)
                .for_each(|key| descend(key, old.get(key), new.get(key)));
        }
        (Value::Array(old), Value::Array(new)) => {
            (0..old.len().max(new.len()))
                .for_each(|index| descend(&index, old.get(index), new.get(index)));
        }
        _ => {
            let format_value = |value: &Value| {
                if value.is_null() {
                    "nothing".to_owned()
                } else {
                    value.to_string()
                }
            };
            lines.push(format!(
                "  {path}: {} {} {}",
                format_value(before),
                styled(DIM, "->"),
                format_value(after)
            ));
        }
    }
}
