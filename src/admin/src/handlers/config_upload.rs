//! `PUT /v1/config`: applies a configuration document as a single revision, even if there are
//! concurrent writers.
//!
//! The body is the document described in [`super::config_document`], in JSON or YAML. A YAML body
//! may also be a stream of such documents or of single `{kind, name, spec}` documents. Unless
//! `prune` is set, resources that the document does not list are kept. `prefix`, `kind` and the
//! client's scope limit both the resources that the document may list and those that are pruned.
//!
//! The body is parsed as it arrives ([`super::config_reader`]) and compared with the state from a
//! linearizable read. Only the differences are proposed, so a large file with one change results in
//! a small transaction. Changes that do not fit in one transaction are staged in the log in batches
//! and then activated together ([`super::staging`]). Both the transaction and the activation
//! succeed only if the state has not changed since the read. If the state has changed, the handler
//! accounts for the concurrent writes and proposes the changes again. The transaction of an account
//! with a scope depends only on the resources that it changes.
//!
//! `Raftgate-Timeout` limits each step of a large upload, such as receiving the next piece of the
//! body or committing a batch. [`StepDeadlines`] also limits the whole upload.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use bytes::Bytes;
use http::StatusCode;
use http_body_util::BodyExt as _;
use raftgate_checks::{Findings, codes};
use raftgate_model::{Kind, Operation, Precondition, Revision, Selection, State, Transaction};
use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::config_reader::{BodyReader, DesiredConfig, Reading};
use super::staging::{Basis, Upload};
use super::step_deadlines::StepDeadlines;
use crate::protocol::body::discard;
use crate::protocol::call::{Admitted, Call};
use crate::protocol::document::Format;
use crate::protocol::headers::{body_format, state_condition};
use crate::protocol::problem::Problem;
use crate::protocol::render::Reply;
use crate::write::checking::{self, conflicts_since, examine};
use crate::write::failure::Shape;
use crate::write::scoped::check_routes;
use crate::write::secret_use::first_key;
use crate::write::write_result::{WriteResult, deleted};
use crate::write::{WriteOptions, await_live, dry_run};
use crate::{Shared, trials};

/// The maximum number of concurrent uploads on a node. Each upload keeps a few batches in memory.
pub(crate) const CONFIGURATIONS_MAX: usize = 16;

/// The maximum number of body pieces queued for the parser.
const PIECES_MAX: usize = 4;

/// The latest `since` of the kinds that a prune covers if the client names none. A client that does not know a later
/// kind omits its resources from an export, and must not delete them by applying that export.
const UNNAMED_KINDS_SINCE: u32 = 52;

/// `PUT /v1/config?prune=true`
pub(crate) async fn put(Admitted(shared, call): Admitted, request: Request) -> Reply {
    let (parts, body) = request.into_parts();
    let prune = call.parameters.flag("prune")?;
    let expected = state_condition(&parts.headers)?;
    let format = body_format(&parts.headers, &[Format::Json, Format::Yaml])?;
    let options = WriteOptions::without_key(&call)?;
    let requested = call.parameters.selection()?;
    let pruned = prune.then(|| prunable(&call, &requested)).transpose()?;
    let Some(_place) = shared.budgets.configurations.take(&call.principal) else {
        return Err(Problem::unavailable(
            "too many configuration uploads are in progress on this node; retry later",
        ));
    };
    let mut pace = StepDeadlines::new(&call);
    let base = call.read(&shared).await?;
    let mut upload = Upload::new(&shared, &call);
    let (batches, received) = mpsc::channel(1);
    let live = Arc::clone(&shared.admin.live);
    let listeners = shared.admin.http_listeners();
    let reading = Reading {
        first_key: Some(first_key(&shared, &call)),
        base: base.clone(),
        live,
        listeners,
        requested,
        pruned,
        scope: call.principal.scope.clone(),
        dry_run: options.dry_run,
        batches,
    };
    let (mut desired, body_sha256) =
        read_and_stage(body, format, reading, received, &mut upload, &mut pace).await?;
    let options = options
        .keyed(&parts, body_sha256)?
        .guarded(&shared, desired.written.had_plain_secret);
    let mut all_warnings = std::mem::take(&mut desired.warnings);
    let written = std::mem::take(&mut desired.written);
    // The conflicts of so many routes are read from the table afterwards.
    let before = Some(shared.admin.live.load()).filter(|table| {
        written.is_large() && (written.has(Kind::GrpcRoute) || table.has_contest())
    });
    if before.is_some() {
        call.principal.check_unscoped(
            "write more than 10,000 routes at a time in a cluster with GRPCRoutes",
        )?;
        all_warnings.add(
            options
                .gate
                .is_strict
                .then(codes::conflicts_unchecked)
                .or(options.dry_run.then(codes::conflicts_pending)),
        );
    }
    let mut effect = std::mem::take(&mut desired.effect);
    if !upload.is_staged() && desired.omitted == 0 {
        effect.operations = desired.pending.operations().to_vec();
        effect.is_partial = false;
    } else if upload.is_staged()
        && (written.has(Kind::Policy) || base.resources_after(Kind::Policy, None).next().is_some())
        && let Some(staged) = upload.operations(pace.step(Duration::ZERO)).await?
    {
        effect.operations = [&staged, desired.pending.operations()].concat();
        effect.is_partial = false;
    }
    let written = check_routes(
        &shared,
        &call,
        written,
        effect.removed.as_deref().unwrap_or_default(),
    )
    .await?;
    all_warnings.append(examine(&shared, &call, base.clone(), written, effect).await);
    options.check(&all_warnings, &base)?;
    let reverted = trials::reverted::find(&base, |key| desired.keeps(key));
    let result = apply_config(
        &shared,
        &mut pace,
        base,
        &mut desired,
        upload,
        expected,
        &options,
    )
    .await?;
    let aborted = trials::reverted::abort(
        &shared,
        pace.step(Duration::ZERO),
        reverted,
        options.dry_run,
    );
    all_warnings.add(aborted.await?);
    all_warnings.append(std::mem::take(&mut desired.warnings));
    // The results may come from an earlier call with the same idempotency key. Resources deleted by
    // that call appear neither in the document nor among the pending operations.
    let deleted = deleted(desired.pending.operations());
    let mut result = result.with_deleted(|key| deleted.contains(key) || !desired.names(key));
    result.unchanged = Some(desired.unchanged_count());
    if let Some(before) = before.filter(|_| !options.dry_run) {
        let deadline = pace.step(Duration::ZERO).deadline;
        let mut conflict_warnings =
            conflicts_since(&shared, before, result.revision, deadline, move |key| {
                desired.names(key)
            })
            .await;
        conflict_warnings.append(all_warnings);
        all_warnings = conflict_warnings;
    }
    Ok(result.response(StatusCode::OK, all_warnings, &call.principal))
}

/// Returns the part of `requested` that the client may prune.
fn prunable(call: &Call, requested: &Selection) -> Result<Selection, Problem> {
    let names_kinds = call.parameters.get("kind").is_some();
    let requested = &requested
        .clone()
        .with_kinds(|kind| names_kinds || kind.info().since <= UNNAMED_KINDS_SINCE);
    if call.principal.scope.is_none() {
        return Ok(requested.clone());
    }
    let visible = call.principal.visible(requested.clone());
    let writable = visible.with_kinds(|kind| kind.info().is_delegable);
    if writable.is_empty() {
        call.principal
            .check_unscoped(&format!("prune resources with {requested}"))?;
    }
    Ok(writable)
}

/// Reads the body and stages every full batch. Returns the remaining changes and the body's SHA-256
/// hash.
async fn read_and_stage(
    body: Body,
    format: Format,
    reading: Reading,
    batches: mpsc::Receiver<Vec<Operation>>,
    upload: &mut Upload,
    pace: &mut StepDeadlines,
) -> Result<(DesiredConfig, [u8; 32]), Problem> {
    let (pieces, receiver) = mpsc::channel(PIECES_MAX);
    let reader =
        tokio::task::spawn_blocking(move || reading.run(BodyReader::new(receiver), format));
    let mut body_pace = pace.clone();
    let pumped = pump(body, pieces, &mut body_pace);
    let staged = stage_all(batches, upload, pace);
    // If any of the three tasks finishes, its channels close, which makes the other two finish as
    // well.
    let (pumped, staged, read) = tokio::join!(pumped, staged, reader);
    let body_sha256 = pumped?;
    staged?;
    let desired =
        read.map_err(|error| Problem::internal(format!("the reader failed: {error}")))??;
    Ok((desired, body_sha256))
}

/// Forwards the body to the parser piece by piece. Returns the SHA-256 hash of the body, or of the
/// part read so far if the parser stopped early.
async fn pump(
    mut body: Body,
    pieces: mpsc::Sender<io::Result<Bytes>>,
    pace: &mut StepDeadlines,
) -> Result<[u8; 32], Problem> {
    let mut hasher = Sha256::new();
    loop {
        let problem = match timeout_at(pace.step(Duration::ZERO).deadline, body.frame()).await {
            Ok(None) => return Ok(hasher.finalize().into()),
            Ok(Some(Ok(frame))) => {
                let Ok(data) = frame.into_data() else {
                    continue;
                };
                hasher.update(&data);
                if pieces.send(Ok(data)).await.is_err() {
                    // Drain the body, because a client that is blocked on writing would never read
                    // the error response. Errors while draining can be ignored.
                    let _ = timeout_at(pace.step(Duration::ZERO).deadline, discard(body)).await;
                    return Ok(hasher.finalize().into());
                }
                continue;
            }
            Ok(Some(Err(error))) => {
                Problem::malformed(format!("the request body was interrupted: {error}"))
            }
            Err(_) => Problem::slow_request(
                "the next part of the request body did not arrive within Raftgate-Timeout",
            ),
        };
        // A truncated body must not be mistaken for a complete one.
        let _ = pieces.send(Err(io::ErrorKind::UnexpectedEof.into())).await;
        return Err(problem);
    }
}

async fn stage_all(
    mut batches: mpsc::Receiver<Vec<Operation>>,
    upload: &mut Upload,
    pace: &mut StepDeadlines,
) -> Result<(), Problem> {
    while let Some(operations) = batches.recv().await {
        upload.stage(operations, pace).await?;
    }
    Ok(())
}

async fn apply_config(
    shared: &Shared,
    pace: &mut StepDeadlines,
    base: State,
    desired: &mut DesiredConfig,
    upload: Upload,
    expected: Option<Revision>,
    options: &WriteOptions,
) -> Result<WriteResult, Problem> {
    let is_partial = upload.is_staged() || desired.omitted > 0;
    let call = pace.step(Duration::ZERO);
    let ready = options
        .await_ready(shared, call, desired.pending.operations(), is_partial)
        .await?;
    let result = write_config(shared, pace, base, desired, upload, expected, options).await?;
    Ok(WriteResult { ready, ..result })
}

async fn write_config(
    shared: &Shared,
    pace: &mut StepDeadlines,
    base: State,
    desired: &mut DesiredConfig,
    mut upload: Upload,
    expected: Option<Revision>,
    options: &WriteOptions,
) -> Result<WriteResult, Problem> {
    if options.dry_run {
        let preconditions = vec![Precondition::State {
            revision: expected.unwrap_or(base.revision()),
        }];
        let transaction = Transaction {
            preconditions,
            operations: desired.pending.take(),
            idempotency: None,
        };
        let result = dry_run(
            shared,
            pace.step(Duration::ZERO),
            transaction,
            base,
            Shape::Single,
        )
        .await?;
        return Ok(result.with_omitted(desired.omitted));
    }
    // A request with an idempotency key is recorded even if it changes nothing, so that a later
    // retry is also guaranteed to change nothing.
    let is_idle =
        !upload.is_staged() && desired.pending.is_empty() && options.idempotency.is_none();
    if is_idle && expected.is_none_or(|expected| expected == base.revision()) {
        pace.call.trail.unchanged();
        return Ok(await_live(
            shared,
            pace.step(Duration::ZERO),
            options,
            WriteResult::nothing(base.revision()),
        )
        .await);
    }
    let mut present = base;
    let last = pace.step(Duration::ZERO).deadline;
    for attempt in 0_u64.. {
        if let Some(result) = upload
            .conclude(
                &mut desired.pending,
                Basis {
                    expected,
                    present: &present,
                    attempt,
                },
                options,
                pace,
            )
            .await?
        {
            return Ok(result);
        }
        if Instant::now() >= last.max(pace.call.deadline) {
            break;
        }
        let state = pace.call.read(shared).await?;
        let operations = desired.catch_up(&state)?;
        if desired.is_pruning() {
            let risks =
                checking::present(shared, &state).risks(&operations, |key| desired.changes(key));
            let risks = Findings::from_iter(risks);
            options.check(&risks, &state)?;
            desired.warnings.append(risks);
        }
        let batches = operations
            .into_iter()
            .filter_map(|it| desired.pending.push(it));
        for full in batches.collect::<Vec<_>>() {
            upload.stage(full, pace).await?;
        }
        present = state;
    }
    Err(Problem::unavailable(
        "concurrent writes changed the configuration before every attempt to apply this one; \
         retry later",
    ))
}
