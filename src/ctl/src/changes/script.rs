//! The command `script test`, which runs the examples of scripts without a cluster.

use std::path::PathBuf;

use anyhow::ensure;
use itertools::Itertools as _;
use raftgate_model::schema::respell::respelled;
use raftgate_model::spec::parse_policy;
use raftgate_model::{Kind, Name};
use serde_json::{Map, Value};

use crate::arguments::ScriptCommand;
use crate::input::reading::Reading;
use crate::output::print::out;

/// Runs the examples of the scripts in resource files. This blocks.
///
/// # Errors
///
/// Fails if a file is not valid, or an example has another result than it expects.
pub fn run(ScriptCommand::Test { files }: &ScriptCommand) -> anyhow::Result<()> {
    let policies = policies(files)?;
    let names = files.iter().map(|path| path.display()).join(", ");
    ensure!(!policies.is_empty(), "{names}: no Policy has a `script`");
    let (mut total, mut failed) = (0, 0);
    for policy in &policies {
        let name = Name::new(policy["name"].as_str().unwrap_or_default())?;
        for (title, result) in results(&name, &policy["spec"]) {
            total += 1;
            failed += usize::from(result.is_err());
            out(result.map_or_else(
                |error| format!("FAILED  {name}: {title}: {error}"),
                |()| format!("ok      {name}: {title}"),
            ));
        }
    }
    ensure!(failed == 0, "{failed} of {total} checks failed");
    Ok(())
}

fn policies(files: &[PathBuf]) -> anyhow::Result<Vec<Value>> {
    let mut reading = Reading::of(files.to_vec(), Vec::new());
    let mut policies = Vec::new();
    while let Some(batch) = reading.next_blocking()? {
        let resources = batch.into_iter().map(|mut item| item.take_value());
        // A misspelled section is reported rather than skipped.
        let has_script = |spec: &Map<_, _>| {
            spec.keys()
                .any(|key: &String| key.to_lowercase().starts_with("scr"))
        };
        policies.extend(resources.filter(|it| {
            it["kind"] == Kind::Policy.as_str() && it["spec"].as_object().is_some_and(has_script)
        }));
    }
    Ok(policies)
}

/// Returns the title and the result of each check.
fn results(name: &Name, spec: &Value) -> Vec<(String, Result<(), String>)> {
    let respelled = || respelled(Kind::Policy.info().spec(), spec);
    let parsed = parse_policy(spec).or_else(|errors| parse_policy(&respelled().ok_or(errors)?));
    let script = match parsed {
        Ok(parsed) => parsed.spec.script.unwrap_or_default(),
        Err(errors) => {
            return errors
                .into_iter()
                .map(|it| (format!("/spec{}", it.path), Err(it.message)))
                .collect();
        }
    };
    let checked = raftgate_script::check(name, &script);
    for mistake in checked.iter().flat_map(|it| &it.warnings) {
        crate::output::print::warning(&format!("{name}: {mistake}"));
    }
    match checked.map(|it| it.examples) {
        Err(failure) => vec![("loading".to_owned(), Err(failure.to_string()))],
        Ok(results) if results.is_empty() => {
            vec![("the script loads, but has no examples".to_owned(), Ok(()))]
        }
        Ok(results) => {
            let titles = script.examples.iter().enumerate();
            let titles = titles.map(|(index, it)| {
                it.name
                    .clone()
                    .unwrap_or_else(|| format!("examples/{index}"))
            });
            titles.zip(results).collect()
        }
    }
}
