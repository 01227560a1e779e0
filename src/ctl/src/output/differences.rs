//! Formats the changes of a write or dry run, field by field.

use std::iter::zip;

use raftgate_api::Change;
use serde_json::Value;

use crate::output::print::{BAD, DIM, GOOD, WARN, styled};

/// Returns a line for each changed resource and for each changed field of an updated resource.
/// `verb` is inserted before words such as "created".
pub(crate) fn change_lines(changes: &[Change], verb: &str) -> Vec<String> {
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

/// Works like [`change_lines`] for a dry run, and adds the content of each new resource.
pub(crate) fn diff_lines(changes: &[Change]) -> Vec<String> {
    let mut lines = Vec::new();
    for change in changes {
        lines.extend(change_lines(std::slice::from_ref(change), "would be "));
        let created = change.after.as_ref().filter(|_| change.change == "created");
        let text = created
            .and_then(|spec| serde_norway::to_string(spec).ok())
            .unwrap_or_default();
        lines.extend(
            text.lines()
                .map(|line| styled(GOOD, format!("  + {}", line.replace(char::is_control, " ")))),
        );
    }
    lines
}

/// Appends the part of two texts that lies between their common first and last lines.
fn changed_lines(old: &str, new: &str, path: &str, lines: &mut Vec<String>) {
    let [old, new] = [old, new].map(|text| Vec::from_iter(text.lines()));
    let is_same = |(one, other): &(&&str, &&str)| one == other;
    let start = zip(&old, &new).take_while(is_same).count();
    let [old, new] = [&old[start..], &new[start..]];
    let end = zip(old.iter().rev(), new.iter().rev())
        .take_while(is_same)
        .count();
    lines.push(format!("  {path}, from line {}:", start + 1));
    for (sign, style, text) in [('-', BAD, old), ('+', GOOD, new)] {
        let printed = |line: &&str| format!("    {sign} {}", line.replace(char::is_control, " "));
        lines.extend(
            text[..text.len() - end]
                .iter()
                .map(|line| styled(style, printed(line))),
        );
    }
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
        (Value::String(old), Value::String(new))
            if old.lines().count() > 1 && old.lines().ne(new.lines()) =>
        {
            changed_lines(old, new, path, lines);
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
