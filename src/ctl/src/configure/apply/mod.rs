//! The `apply` command, which applies files atomically as one revision.
//!
//! Input that fits in one transaction is buffered and sent as a single transaction. Larger input is
//! streamed to `PUT /v1/config` as it is read. The node stages the upload and activates it once it
//! is complete.

mod check;
mod output;
#[cfg(test)]
pub(crate) mod tests;

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use bytes::Bytes;
use futures_util::{Stream, stream};
use parking_lot::Mutex;
use raftgate_api::findings::Class;
use raftgate_api::{FieldError, WriteOutcome, WriteResult};
use raftgate_model::Kind;
use raftgate_model::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX};
use reqwest::Method;

use check::check;
use output::print_applied;
pub(crate) use output::{print_awaited, print_written};

use crate::arguments::{ApplyArguments, DiffArguments};
use crate::changes::impact::{Checked, Confirms};
use crate::client::{
    CallError, Client, RESPONSE_TIME_MAX, RETRY_ADVICE, UPLOAD_ABORTED, with_query,
};
use crate::input::documents::{DocumentError, Files, Item};
use crate::input::reading::Reading;
use crate::output::differences::diff_lines;
use crate::output::findings::{class_of, is_risk, messages, print_findings};
use crate::output::node_warning::reworded;
use crate::output::print::{out, warning};
use crate::output::prompt::confirm_warnings;

/// Creates or updates the resources in the files.
pub(crate) async fn run(client: &Client, arguments: &ApplyArguments) -> anyhow::Result<()> {
    arguments.impact.check(arguments.dry_run)?;
    arguments.trial.check(arguments.wait)?;
    let (mut response, checked) = send(
        client,
        arguments,
        Reading::of(arguments.files.clone(), arguments.gateways.clone()),
    )
    .await?;
    if let Some(trial) = response.trial.take() {
        return arguments
            .trial
            .follow(client, checked, response, trial)
            .await;
    }
    checked.after_write(client, &mut response).await;
    print_applied(client, &response, arguments)?;
    arguments.impact.report(&response)
}

/// Prints the changes that `apply` would make, field by field. Returns true if there are any.
pub(crate) async fn diff(
    client: &Client,
    DiffArguments {
        files,
        gateways,
        prune,
        selection,
        impact,
    }: DiffArguments,
) -> anyhow::Result<bool> {
    let reading = Reading::of(files.clone(), gateways.clone());
    let arguments = ApplyArguments {
        files,
        gateways,
        prune,
        selection,
        impact,
        yes: false,
        dry_run: true,
        wait: false,
        strict: false,
        verbose: true,
        trial: Default::default(),
    };
    let (response, _) = send(client, &arguments, reading).await?;
    print_findings(&response);
    let changes = response.changes.as_deref().unwrap_or_default();
    diff_lines(changes).iter().for_each(out);
    let omitted = response.changes_omitted.unwrap_or(0);
    if omitted > 0 {
        out(format!("and {omitted} more would change"));
    }
    arguments.impact.report(&response)?;
    Ok(omitted > 0 || !changes.is_empty())
}

/// Sends the resources from `reading` and returns the node's response and the result of the check
/// before it.
async fn send(
    client: &Client,
    arguments: &ApplyArguments,
    mut reading: Reading,
) -> anyhow::Result<(WriteResult, Checked)> {
    let mut items = Vec::new();
    let is_complete = fill(&mut reading, &mut items).await?;
    let can_reread = arguments
        .files
        .iter()
        .all(|path| path.is_file() || path.is_dir());
    let asks = (arguments.prune || can_reread)
        && !(arguments.dry_run || arguments.yes || arguments.strict);
    let preview = |impact| ApplyArguments {
        dry_run: true,
        wait: false,
        impact,
        ..arguments.clone()
    };
    let mut checked = Checked::too_large(Vec::new(), arguments.yes);
    let response = if is_complete {
        ensure!(
            !(items.is_empty() && arguments.prune),
            "the files contain no resources, so --prune would delete everything; nothing was \
             applied"
        );
        reading
            .files()
            .lock()
            .warnings()
            .for_each(|text| warning(&text));
        check(client, arguments.prune, arguments.strict, &reading.files())
            .await
            .map_err(|error| anyhow!("{error}\n  nothing was applied"))?;
        if !arguments.dry_run {
            let files = reading.files();
            let dry_run = async |impact| transact(client, &preview(impact), &items, &files).await;
            checked = Checked::before_write(arguments.yes, Confirms::Risks, dry_run).await?;
        }
        transact(&checked.client(client), arguments, &items, &reading.files()).await?
    } else if asks {
        // The input is too large to keep, so it is read twice.
        ensure!(
            can_reread,
            "a large input from a pipe cannot be previewed; pass --yes or --strict"
        );
        let previewed = upload(client, &preview(Default::default()), items, reading).await?;
        let shown = messages(&previewed, |finding| {
            is_risk(&previewed, finding) || class_of(finding) == Some(Class::Loss)
        });
        confirm_warnings(&shown, arguments.yes)?;
        checked = Checked::too_large(shown, !previewed.lost_guards.is_empty());
        let reading = Reading::of(arguments.files.clone(), arguments.gateways.clone());
        upload(&checked.client(client), arguments, Vec::new(), reading).await?
    } else {
        upload(&checked.client(client), arguments, items, reading).await?
    };
    Ok((response, checked))
}

/// Reads resources until they exceed the limits of one transaction. Returns true if the input ended
/// first.
async fn fill(reading: &mut Reading, items: &mut Vec<Item>) -> Result<bool, DocumentError> {
    let mut byte_count = 0;
    while items.len() <= TRANSACTION_OPERATIONS_MAX && byte_count <= TRANSACTION_BYTES_MAX {
        let Some(batch) = reading.next().await? else {
            return Ok(true);
        };
        byte_count += batch.iter().map(Item::byte_count).sum::<usize>();
        items.extend(batch);
    }
    Ok(false)
}

/// Returns `path` with the query parameters that correspond to the flags.
fn path_of(path: &str, arguments: &ApplyArguments) -> String {
    let flags = [
        (arguments.prune, "prune=true"),
        (arguments.dry_run, "dryRun=true"),
        (arguments.wait, "wait=live"),
        (arguments.strict, "strict=true"),
    ];
    let mut selection = arguments.selection.clone();
    // The node must not prune the kinds that this version does not know.
    if arguments.prune && selection.kinds.is_empty() {
        selection.kinds = Kind::ALL.into();
    }
    with_query(
        path,
        &flags,
        &[
            selection.query(),
            arguments.impact.query(),
            arguments.trial.query(),
        ]
        .concat(),
    )
}

async fn transact(
    client: &Client,
    arguments: &ApplyArguments,
    items: &[Item],
    files: &Mutex<Files>,
) -> Result<WriteResult, CallError> {
    let is_selective = !arguments.selection.query().is_empty();
    let (method, path, begin, before, extra_time) =
        if arguments.prune || is_selective || items.is_empty() {
            // Pruning may delete far more resources than the files contain, so allow extra time.
            (Method::PUT, "/v1/config", BEGIN, "", RESPONSE_TIME_MAX)
        } else {
            (
                Method::POST,
                "/v1/transactions",
                r#"{"operations":["#,
                r#""op":"put","#,
                Duration::ZERO,
            )
        };
    let mut body = begin.to_owned();
    write(items, before, &mut true, &mut body);
    body.push_str(END);
    let response = client
        .write_text(method, &path_of(path, arguments), body, extra_time)
        .await;
    let response = response.map_err(|error| located(error, &files.lock(), items))?;
    Ok(reworded(response, |text| {
        files.lock().locate_warning(text, items)
    }))
}

/// The JSON text that precedes the items of a configuration. [`END`] follows the items.
const BEGIN: &str = r#"{"items":["#;
const END: &str = "\n]}\n";

fn write(items: &[Item], before: &str, is_first: &mut bool, text: &mut String) {
    for item in items {
        text.push_str(if mem::take(is_first) { "\n" } else { ",\n" });
        item.write(before, text);
    }
}

async fn upload(
    client: &Client,
    arguments: &ApplyArguments,
    first: Vec<Item>,
    reading: Reading,
) -> anyhow::Result<WriteResult> {
    ensure!(
        !client.has_gate(),
        "--ready needs files that fit into one transaction, so nothing was applied; apply the services separately"
    );
    let server = client.choose(true).await?;
    let files = reading.files();
    let failure = Arc::new(Mutex::new(None));
    let body = Upload {
        client: client.clone(),
        is_pruning: arguments.prune,
        is_strict: arguments.strict,
        first,
        reading,
        is_first: true,
        is_finished: false,
        failure: Arc::clone(&failure),
    };
    let response = client
        .upload(&server, &path_of("/v1/config", arguments), body.chunks())
        .await;
    files.lock().warnings().for_each(|text| warning(&text));
    if let Some(error) = failure.lock().take() {
        anyhow::bail!("{error}\n  {UPLOAD_ABORTED}");
    }
    let response =
        response.map_err(|error| with_retry_advice(located(error, &files.lock(), &[])))?;
    Ok(reworded(response, |text| {
        files.lock().locate_warning(text, &[])
    }))
}

/// A request body that is produced while the files are read.
struct Upload {
    /// The client for the checks that run at the end of the input.
    client: Client,
    is_pruning: bool,
    is_strict: bool,
    /// The resources that were read before the upload started.
    first: Vec<Item>,
    reading: Reading,
    /// True until the first item has been written.
    is_first: bool,
    is_finished: bool,
    /// Receives the error if the files cannot be read completely or cannot be applied.
    failure: Arc<Mutex<Option<anyhow::Error>>>,
}

impl Upload {
    /// Returns the body as a stream of chunks. A `None` item aborts the upload.
    fn chunks(self) -> impl Stream<Item = Option<Bytes>> + Send + 'static {
        stream::unfold(self, |mut upload| async {
            upload.next().await.map(|chunk| (chunk, upload))
        })
    }

    async fn next(&mut self) -> Option<Option<Bytes>> {
        if self.is_finished {
            return None;
        }
        let mut text = if self.is_first {
            BEGIN.to_owned()
        } else {
            String::new()
        };
        match self.batch().await {
            Ok(Some(items)) => write(&items, "", &mut self.is_first, &mut text),
            Ok(None) => {
                self.is_finished = true;
                text.push_str(END);
            }
            Err(error) => {
                self.is_finished = true;
                *self.failure.lock() = Some(error);
                return Some(None);
            }
        }
        Some(Some(text.into()))
    }

    /// Returns the next batch of resources. At the end of the input, runs the final checks and
    /// returns `None`.
    async fn batch(&mut self) -> anyhow::Result<Option<Vec<Item>>> {
        if !self.first.is_empty() {
            return Ok(Some(mem::take(&mut self.first)));
        }
        let batch = self.reading.next().await?;
        if batch.is_none() {
            check(
                &self.client,
                self.is_pruning,
                self.is_strict,
                &self.reading.files(),
            )
            .await?;
        }
        Ok(batch)
    }
}

/// Converts the request paths in a rejection into file locations.
fn located(error: CallError, files: &Files, items: &[Item]) -> CallError {
    match error {
        CallError::Refused(mut problem) => {
            for FieldError { path, message } in &mut problem.errors {
                // With --strict, a warning is an error without a path.
                if path.is_empty() {
                    if problem.detail.contains(message.as_str()) {
                        problem.detail.clear();
                    }
                    *message = files.locate_warning(message, items);
                }
                *path = files.locate(path, items);
            }
            if problem.errors.len() == 1 {
                // The detail only repeats the single error, with a path that refers to the request.
                problem.detail.clear();
            }
            CallError::Refused(problem)
        }
        other => other,
    }
}

/// Adds retry advice to a rejection whose outcome is unknown.
fn with_retry_advice(error: CallError) -> CallError {
    match error {
        CallError::Refused(mut problem) if problem.outcome == Some(WriteOutcome::Unknown) => {
            let separator = if problem.detail.is_empty() { "" } else { "; " };
            problem.detail.push_str(separator);
            problem.detail.push_str(RETRY_ADVICE);
            CallError::Refused(problem)
        }
        other => other,
    }
}
