//! Compiles a policy's script and runs its examples. Only the node that receives a write does this, so
//! applying an entry runs no script.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use raftgate_identity::secrets::Keyring;
use raftgate_model::Name;
use raftgate_model::spec::{FieldError, parse_policy};
use raftgate_table::open_policy_secrets;
use serde_json::Value;

use crate::at;

/// The time for all scripts of one write.
const WRITE_TIME_MAX: Duration = Duration::from_secs(20);

/// Returns true if a body may contain a script, whose check is slow regardless of its size.
pub fn may_have_script(body: &[u8]) -> bool {
    [&b"\"script\""[..], b"\\u"]
        .iter()
        .any(|marker| memchr::memmem::find(body, marker).is_some())
}

/// Checks the script of a valid policy whose secrets are sealed, and returns its warnings.
/// `spent_micros` is the write's total.
pub(crate) fn check_script(
    name: &Name,
    policy: &Value,
    keyring: &Keyring,
    spent_micros: &AtomicU64,
) -> Result<Vec<String>, Vec<FieldError>> {
    let mut parsed = parse_policy(policy)?.spec;
    // The script reports its own secrets that stay sealed.
    drop(open_policy_secrets(name, &mut parsed, keyring));
    let Some(script) = &parsed.script else {
        return Ok(Vec::new());
    };
    if Duration::from_micros(spent_micros.load(Ordering::Relaxed)) > WRITE_TIME_MAX {
        return Err(vec![at(
            "/script",
            "the scripts of this write take too long to check; write them separately",
        )]);
    }
    let started = Instant::now();
    let checked = raftgate_script::check(name, script);
    spent_micros.fetch_add(started.elapsed().as_micros() as u64, Ordering::Relaxed);
    let checked = checked.map_err(|failure| vec![at("/script/source", failure.to_string())])?;
    let warnings = checked
        .warnings
        .iter()
        .map(|it| format!("/script/source: {it}"));
    let errors = checked
        .examples
        .into_iter()
        .zip(&script.examples)
        .enumerate()
        .filter_map(|(index, (result, example))| {
            let name = example
                .name
                .as_ref()
                .map(|name| format!("{name:?}: "))
                .unwrap_or_default();
            Some(at(
                format!("/script/examples/{index}"),
                name + &result.err()?,
            ))
        });
    match errors.collect::<Vec<_>>() {
        errors if errors.is_empty() => Ok(warnings.collect()),
        errors => Err(errors),
    }
}
