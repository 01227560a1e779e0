//! The `rollback` and `undo` commands.

use raftgate_api::{ResourceName, Rollback};
use raftgate_model::{ResourceKey, Revision};
use reqwest::Method;

use crate::arguments::{ImpactArguments, RollbackOptions};
use crate::changes::impact::{Checked, Confirms};
use crate::client::{Client, with_query};
use crate::configure::apply::print_awaited;

/// Runs `rollback REVISION [KIND/NAME...]`.
pub(crate) async fn roll_back(
    client: &Client,
    revision: u64,
    resources: &[ResourceKey],
    options: &RollbackOptions,
) -> anyhow::Result<()> {
    let name = |key: &ResourceKey| ResourceName {
        kind: key.kind.to_string(),
        name: key.name.to_string(),
    };
    let body = Rollback {
        to_revision: Some(Revision(revision)),
        resources: (!resources.is_empty()).then(|| resources.iter().map(name).collect()),
        revert: None,
    };
    send(client, &body, options).await
}

/// Runs `undo REVISION`.
pub(crate) async fn undo(
    client: &Client,
    revision: u64,
    options: &RollbackOptions,
) -> anyhow::Result<()> {
    let body = Rollback {
        revert: Some(Revision(revision)),
        ..Rollback::default()
    };
    send(client, &body, options).await
}

async fn send(client: &Client, body: &Rollback, options: &RollbackOptions) -> anyhow::Result<()> {
    let waits = options.wait && !options.dry_run;
    options.impact.check(options.dry_run)?;
    options.trial.check(waits)?;
    let write = async |client: &Client, is_dry_run: bool, impact: ImpactArguments| {
        let flags = [
            (is_dry_run, "dryRun=true"),
            (waits && !is_dry_run, "wait=live"),
            (options.strict, "strict=true"),
        ];
        let path = with_query(
            "/v1/rollback",
            &flags,
            &[impact.query(), options.trial.query()].concat(),
        );
        client.write(Method::POST, &path, body).await
    };
    let mut checked = Checked::default();
    if !options.dry_run {
        let dry_run = async |impact| write(client, true, impact).await;
        checked = Checked::before_write(options.yes, Confirms::Risks, dry_run).await?;
    }
    let writer = checked.client(client);
    let mut response = write(&writer, options.dry_run, options.impact.clone()).await?;
    if let Some(trial) = response.trial.take() {
        return options.trial.follow(client, checked, response, trial).await;
    }
    checked.after_write(client, &mut response).await;
    print_awaited(client, &response, waits)?;
    options.impact.report(&response)
}
