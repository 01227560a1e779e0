//! Prints resources and status in one line, which a case can state.

use itertools::Itertools as _;
use serde_json::Value;

use super::world::certificate;

/// Returns the JSON at `pointer` without quotes, or `absent`. The certificate appears as `PEM`.
pub(super) fn flat(document: &Value, pointer: &str) -> String {
    let Some(value) = document.pointer(pointer).filter(|value| !value.is_null()) else {
        return "absent".to_owned();
    };
    let pem = certificate()["tls.crt"].to_string();
    let text = value.to_string().replace(pem.trim_matches('"'), "PEM");
    text.replace("\\\"", "'").replace('"', "")
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns each condition as `Type(Reason)`, after `!` if it is false and `?` if it is unknown.
/// The reason is omitted if it repeats the type, and so is a listener's `!Conflicted(NoConflicts)`.
fn conditions(owner: &Value) -> String {
    let condition = |condition: &Value| {
        let [name, status, reason] =
            ["/type", "/status", "/reason"].map(|field| flat(condition, field));
        match status.as_str() {
            "True" if name == reason => name,
            "True" => format!("{name}({reason})"),
            "False" => format!("!{name}({reason})"),
            _ => format!("?{name}({reason})"),
        }
    };
    let all = elements(&owner["conditions"]).map(condition);
    all.filter(|text| text != "!Conflicted(NoConflicts)")
        .join(" ")
}

/// Returns the conditions and `attachedRoutes` of a listener.
pub(super) fn listener(status: &Value, name: &str) -> String {
    let found = elements(&status["listeners"]).find(|listener| listener["name"] == name);
    found.map_or("none".to_owned(), |listener| {
        format!(
            "{} routes={}",
            conditions(listener),
            listener["attachedRoutes"]
        )
    })
}

/// Returns the conditions of an object, or `PARENT[CONDITIONS]` for each parent or ancestor.
pub(super) fn status(status: &Value) -> String {
    let entries = elements(&status["parents"]).chain(elements(&status["ancestors"]));
    let entries = entries.map(|entry| {
        let reference = entry.get("parentRef").unwrap_or(&entry["ancestorRef"]);
        format!("{}[{}]", flat(reference, "/name"), conditions(entry))
    });
    match conditions(status) + &entries.format(" ").to_string() {
        text if text.is_empty() => "none".to_owned(),
        text => text,
    }
}
