//! Finds the names in a script that would fail in a request, or carry a value to another request.
//!
//! Examples run only the paths that they cover. These checks read the whole source instead, but know
//! no types: a method counts as known if any object has one of its name.

mod bytecode;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mlua::{Table, Value};

use self::bytecode::{Access, Use};
use crate::api::METHODS;
use crate::engine::Engine;
use crate::job::{Failure, printable};

/// The maximum number of warnings for one script.
const WARNINGS_MAX: usize = 16;
/// The globals whose fields are checked.
const LIBRARIES: [&str; 9] = [
    "bit32", "crypto", "json", "math", "os", "string", "table", "url", "utf8",
];

/// Returns the globals that functions assign, each with the first line that does.
pub(crate) fn undeclared(source: &str) -> BTreeMap<String, usize> {
    let mut uses = bytecode::uses(source.trim_start_matches('\u{feff}')).unwrap_or_default();
    uses.sort_by_key(|used| Reverse(used.line));
    uses.iter()
        .filter(|used| used.access == Access::WriteGlobal && used.is_in_function)
        .map(|used| (used.name.clone(), used.line))
        .collect()
}

/// Returns the likely mistakes of a loaded script in the order of their lines, once for each name.
pub(crate) fn mistakes(engine: &Engine) -> Vec<Failure> {
    let Some(uses) = bytecode::uses(engine.script.source.trim_start_matches('\u{feff}')) else {
        return vec![Failure::new(
            "its names cannot be checked, so cover it with examples",
        )];
    };
    let written = |access| {
        BTreeSet::from_iter(
            uses.iter()
                .filter(|it| it.access == access)
                .map(|it| &*it.name),
        )
    };
    let (own_globals, own_fields) = (written(Access::WriteGlobal), written(Access::WriteField));
    let globals = engine.globals();
    let has = |table: &Table, name: &str| table.get(name).is_ok_and(|it: Value| !it.is_nil());
    let is_member = |library: &str, name: &str| {
        own_fields.contains(name) || globals.get(library).is_ok_and(|it| has(&it, name))
    };
    let mistake = |previous: Option<&Use>, Use { access, name, .. }: &Use| match access {
        Access::ReadGlobal if name == "require" => {
            Some("`require` fails, because there are no modules".to_owned())
        }
        Access::ReadGlobal if !has(&globals, name) && !own_globals.contains(&**name) => {
            Some(format!(
                "the global `{name}` does not exist; see docs/reference/scripts.md for the \
                 interface"
            ))
        }
        Access::ReadMember => {
            let library = previous
                .map(|it| &*it.name)
                .filter(|it| LIBRARIES.contains(it) && !own_globals.contains(it))?;
            (!is_member(library, name)).then(|| format!("`{library}.{name}` does not exist"))
        }
        Access::CallMethod if !METHODS.contains(&&**name) && !is_member("string", name) => {
            Some(format!(
                "no object has the method `{name}`; see docs/reference/scripts.md for the \
                 interface"
            ))
        }
        _ => None,
    };
    let previous = [None].into_iter().chain(uses.iter().map(Some));
    let found = previous
        .zip(&uses)
        .filter_map(|(previous, it)| Some((it.line, mistake(previous, it)?)));
    let mut seen = BTreeSet::new();
    let sorted = BTreeSet::from_iter(found).into_iter();
    let first = sorted
        .filter(|(_, message)| seen.insert(message.clone()))
        .take(WARNINGS_MAX);
    first
        .map(|(line, message)| Failure {
            line: Some(line),
            message: printable(&engine.script, &message),
        })
        .collect()
}
