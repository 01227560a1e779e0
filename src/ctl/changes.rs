//! What a write changed, or would change, field by field.

use serde_json::Value;

use super::print::{BAD, DIM, GOOD, WARN, list, styled, text};

/// Each changed resource, and the fields that differ in an updated one. `verb` goes before "created".
pub(super) fn change_lines(answer: &Value, verb: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for change in list(answer, "changes") {
        let word = text(change, "change");
        let style = match word {
            "created" => GOOD,
            "deleted" => BAD,
            _ => WARN,
        };
        lines.push(format!(
            "{} {} {verb}{}",
            text(change, "kind"),
            text(change, "name"),
            styled(style, word)
        ));
        if word == "updated" {
            let created = &change["createdRevision"];
            differences(
                &created["before"],
                &created["after"],
                &mut "/createdRevision".to_owned(),
                &mut lines,
            );
            differences(
                &change["before"],
                &change["after"],
                &mut String::new(),
                &mut lines,
            );
        }
    }
    lines
}

/// Adds a line for each value that differs, with the path to it.
fn differences(before: &Value, after: &Value, path: &mut String, lines: &mut Vec<String>) {
    let length = path.len();
    let mut go_on = |key: &dyn std::fmt::Display, before: Option<&Value>, after: Option<&Value>| {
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
                .for_each(|key| go_on(key, old.get(key), new.get(key)));
        }
        (Value::Array(old), Value::Array(new)) => {
            (0..old.len().max(new.len()))
                .for_each(|index| go_on(&index, old.get(index), new.get(index)));
        }
        _ => {
            let shown = |value: &Value| {
                if value.is_null() {
                    "nothing".to_owned()
                } else {
                    value.to_string()
                }
            };
            lines.push(format!(
                "  {path}: {} {} {}",
                shown(before),
                styled(DIM, "->"),
                shown(after)
            ));
        }
    }
}
