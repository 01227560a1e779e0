//! The columns that summarise a spec in the tables of `raftgate get`.

use serde_json::Value;

/// The maximum number of names in a cell. `-o yaml` shows all of them.
const NAMES_MAX: usize = 5;

/// A column of a table of resources.
#[derive(Debug, Clone, Copy)]
pub struct Column {
    /// The heading, in capitals.
    pub heading: &'static str,
    /// Returns the cell for a spec, which may come from an older or newer node.
    pub cell: fn(&Value) -> String,
}

impl Column {
    pub(super) const fn new(heading: &'static str, cell: fn(&Value) -> String) -> Column {
        Column { heading, cell }
    }
}

/// Joins the first few `names` and appends the number of omitted names, because one long list would
/// widen every row of the table.
pub fn joined(names: &[impl AsRef<str>]) -> String {
    let shown = names.iter().take(NAMES_MAX);
    let mut shown: Vec<String> = shown.map(|name| name.as_ref().to_owned()).collect();
    if names.len() > NAMES_MAX {
        shown.push(format!("+{}", names.len() - NAMES_MAX));
    }
    shown.join(",")
}

/// Returns the elements of a list, or none if the value is not a list.
pub(super) fn elements(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Joins the strings at `pointer` in the elements of a list. Returns `None` if there are none.
pub(super) fn names(list: &Value, pointer: &str) -> Option<String> {
    let names: Vec<&str> = elements(list)
        .iter()
        .filter_map(|element| element.pointer(pointer)?.as_str())
        .collect();
    (!names.is_empty()).then(|| joined(&names))
}

/// Returns the cell, or a dash if there is none.
pub(super) fn or_dash(cell: Option<String>) -> String {
    cell.unwrap_or_else(|| "-".to_owned())
}

/// Returns a suffix that marks a spec with `enabled: false`.
pub(super) fn off(spec: &Value) -> &'static str {
    if spec["enabled"] == false {
        " (off)"
    } else {
        ""
    }
}
