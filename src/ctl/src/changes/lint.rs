//! The `lint` command, and the dismissal of its advice.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use raftgate_api::{Advice, AdviceDismissal, AllAdvice, Exposure};
use raftgate_model::ResourceKey;
use raftgate_model::spec::FieldError;
use reqwest::Method;
use serde_json::{Value, json};

use crate::arguments::Output;
use crate::changes::check::validate_files;
use crate::client::Client;
use crate::observe::printable;
use crate::output::print::{WARN, note, out, print_or_parse, styled, table};

/// Prints one piece of advice to stderr.
pub fn print_advice(text: &str) {
    note(format!("{} {}", styled(WARN, "advice:"), printable(text)));
}

pub(crate) async fn run(client: &Client, output: Output) -> anyhow::Result<ExitCode> {
    let all: AllAdvice = client.get("/v1/advice").await?;
    let status = show(&all, output)?;
    if let Some(Advice {
        rule, kind, name, ..
    }) = all.items.first()
    {
        note(format!(
            "If a setting is intended, dismiss its advice, as in `raftgate dismiss {rule} \
             {}/{name}`.",
            kind.to_lowercase()
        ));
    }
    Ok(status)
}

/// Shows the advice that `lint` returns for the resources in `paths`.
///
/// # Errors
///
/// Returns an error if a file cannot be read or a node would reject its resources.
pub fn lint_files(
    paths: &[PathBuf],
    output: Output,
    lint: impl FnOnce(&mut dyn Iterator<Item = Value>) -> Result<AllAdvice, Vec<FieldError>>,
) -> anyhow::Result<ExitCode> {
    let mut all = AllAdvice::default();
    validate_files(paths, Vec::new(), false, |resources| {
        all = lint(resources)?;
        Ok(Vec::new())
    })?;
    show(&all, output)
}

fn show(all: &AllAdvice, output: Output) -> anyhow::Result<ExitCode> {
    if print_or_parse::<Value>(json!(all), output)?.is_some() {
        for advice in &all.items {
            out(format!(
                "{} {}",
                styled(WARN, "advice:"),
                printable(&advice.to_string())
            ));
        }
        let notes = all
            .findings
            .iter()
            .filter(|finding| finding.level != "advice");
        notes.map(crate::output::findings::line).for_each(out);
        if all.items.is_empty() {
            out("no advice");
        }
    }
    Ok(if all.items.is_empty() {
        ExitCode::SUCCESS
    } else {
        crate::DIFFERS.into()
    })
}

/// Runs `lint --open`.
pub(crate) async fn open(client: &Client, output: Output) -> anyhow::Result<()> {
    let exposure: Exposure = client.get("/v1/exposure").await?;
    if print_or_parse::<Value>(json!(exposure), output)?.is_some() {
        let rows = exposure.items.iter().map(|open| {
            vec![
                format!("{} {}", open.kind, open.name),
                open.rule.to_string(),
                open.service.clone(),
                printable(open.example.trim_matches('`')),
            ]
        });
        if exposure.items.is_empty() && !exposure.incomplete {
            out("a stranger can reach no backend");
        } else {
            table(
                &["ROUTE", "RULE", "SERVICE", "EXAMPLE"],
                &Vec::from_iter(rows),
            );
        }
    }
    ensure!(
        !exposure.incomplete,
        "the list is incomplete, because there are too many or too complex rules"
    );
    Ok(())
}

/// Runs `dismiss RULE KIND/NAME`.
pub(crate) async fn dismiss(
    client: &Client,
    rule: String,
    resource: Option<ResourceKey>,
) -> anyhow::Result<()> {
    let key = resource.context(
        "name a revision, or a rule and a resource, as in `raftgate dismiss any-consumer \
         policy/keys`",
    )?;
    let body = AdviceDismissal {
        rule,
        kind: key.kind.to_string(),
        name: key.name.to_string(),
    };
    let AdviceDismissal { rule, .. } = client
        .change(Method::POST, "/v1/advice/dismissals", &body)
        .await?;
    out(format!("dismissed {rule} for {key}"));
    Ok(())
}
