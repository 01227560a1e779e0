//! The `delete` command, which removes resources atomically.

use anyhow::ensure;
use itertools::Itertools as _;
use raftgate_api::{Op, Operation, Transaction, WriteResult};
use raftgate_model::limits::TRANSACTION_OPERATIONS_MAX;
use reqwest::Method;

use crate::arguments::{DeleteArguments, ImpactArguments};
use crate::changes::impact::{Checked, Confirms};
use crate::client::{CallError, Client, with_query};
use crate::configure::apply::print_written;
use crate::input::documents::{Item, ItemReceiver as _, read_files};
use crate::input::reading::Reading;
use crate::output::print::{GOOD, out, styled, warning};

/// Deletes the resources that are named on the command line or defined in files.
pub(crate) async fn run(client: &Client, arguments: &DeleteArguments) -> anyhow::Result<()> {
    arguments.impact.check(arguments.dry_run)?;
    let keys = match arguments.kind {
        Some(kind) => {
            let key = |name: &String| (kind.to_string(), name.clone());
            arguments.names.iter().map(key).collect()
        }
        None => keys_in_files(arguments).await?,
    };
    let keys: Vec<(String, String)> = keys.into_iter().unique().collect();
    let delete = |(kind, name): &(String, String)| Operation {
        op: Op::Delete,
        kind: kind.clone(),
        name: name.clone(),
        spec: None,
    };
    let body = Transaction {
        preconditions: Vec::new(),
        operations: keys.iter().map(delete).collect(),
    };
    let send = async |client: &Client, path: &str| {
        let mut outcome = client.write(Method::POST, path, &body).await;
        if let Err(CallError::Refused(problem)) = &mut outcome {
            problem
                .errors
                .iter_mut()
                .for_each(|error| error.path.clear());
        }
        outcome
    };
    let dry_run = async |impact: ImpactArguments| {
        send(
            client,
            &with_query(
                "/v1/transactions",
                &[(true, "dryRun=true")],
                &[impact.query(), arguments.trial.query()].concat(),
            ),
        )
        .await
    };
    if arguments.dry_run {
        let response = dry_run(arguments.impact.clone()).await?;
        print_written(&response);
        return arguments.impact.report(&response);
    }
    let checked = Checked::before_write(arguments.yes, Confirms::Warnings, dry_run).await?;
    let path = with_query("/v1/transactions", &[], &arguments.trial.query());
    let mut response = send(&checked.client(client), &path).await?;
    if let Some(trial) = response.trial.take() {
        return arguments
            .trial
            .follow(client, checked, response, trial)
            .await;
    }
    for (kind, name) in &keys {
        out(format!("{kind} {name} {}", styled(GOOD, "deleted")));
    }
    checked.after_write(client, &mut response).await;
    let summary = WriteResult {
        changed: true,
        results: Vec::new(),
        ..response
    };
    print_written(&summary);
    Ok(())
}

/// Returns the kind and name of each resource in the files.
async fn keys_in_files(arguments: &DeleteArguments) -> anyhow::Result<Vec<(String, String)>> {
    let paths = arguments.files.clone();
    let gateways = arguments.gateways.clone();
    let mut reading = Reading::by(move |batches| {
        batches.with_files(|files| {
            files.select_gateways(gateways);
            files.skip_secrets();
        });
        read_files(&paths, batches)
    });
    let mut keys = Vec::new();
    while let Some(batch) = reading.next().await? {
        keys.extend(batch.into_iter().map(Item::into_key));
        ensure!(
            keys.len() <= TRANSACTION_OPERATIONS_MAX,
            "the files contain more than {TRANSACTION_OPERATIONS_MAX} resources, so nothing was \
             deleted; split them, or run `apply --prune` with the resources to keep"
        );
    }
    reading
        .files()
        .lock()
        .warnings()
        .for_each(|text| warning(&text));
    ensure!(!keys.is_empty(), "the files contain no resources to delete");
    Ok(keys)
}
