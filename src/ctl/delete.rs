//! The `delete` command, which removes resources of one kind atomically.

use itertools::Itertools as _;
use reqwest::Method;
use serde_json::{Value, json};

use super::apply::print_written;
use super::arguments::Kind;
use super::client::{CallError, Client};
use super::print::{GOOD, out, styled, warnings_of};
use super::prompt::{confirm_warnings, should_prompt};

pub(super) async fn run(
    client: &Client,
    kind: Kind,
    names: &[String],
    yes: bool,
) -> anyhow::Result<()> {
    let names: Vec<&String> = names.iter().unique().collect();
    let operations: Value = names
        .iter()
        .map(|name| json!({"op": "delete", "kind": kind.name, "name": name}))
        .collect();
    let body = json!({"operations": operations});
    let send = async |path| {
        let mut outcome = client.write(Method::POST, path, Some(&body)).await;
        if let Err(CallError::Refused(problem)) = &mut outcome {
            problem
                .errors
                .iter_mut()
                .for_each(|(pointer, _)| pointer.clear());
        }
        outcome
    };
    let shown = if should_prompt(yes) {
        warnings_of(&send("/v1/transactions?dryRun=true").await?)
    } else {
        Vec::new()
    };
    confirm_warnings(&shown, yes)?;
    let response = send("/v1/transactions").await?;
    // Older nodes do not report "deleted" in their results.
    names
        .iter()
        .for_each(|name| out(format!("{} {name} {}", kind.name, styled(GOOD, "deleted"))));
    let warnings: Value = warnings_of(&response)
        .into_iter()
        .filter(|text| !shown.contains(text))
        .collect();
    print_written(
        &json!({"revision": response["revision"], "live": response["live"], "warnings": warnings}),
        false,
    )
}
