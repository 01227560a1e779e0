//! The write path: proposes a transaction (or previews it, for `dryRun`), waits until it is live,
//! and reports the outcome.
//!
//! | step | module |
//! |---|---|
//! | turn a request's documents into operations | `content`; `offline` without a cluster |
//! | validate each spec, and protect its secrets | the crate `admission`, and `secret_use` |
//! | check a scoped write against the current configuration | `scoped` and `claims`; `growth` for its limits |
//! | find the effects across resources | the crate `checks`, through `checking` |
//! | refuse an opening, or a lost guard without consent | `gate` |
//! | record the keys that a write revokes | `revocation` |
//! | propose, and wait | `proposal`; `first_reports` waits for registries, and `ports` for listeners |
//! | respond | `write_result`, or `failure` |

pub(super) mod checking;
pub(super) mod claims;
pub(super) mod content;
pub(super) mod failure;
mod fallbacks;
mod first_reports;
mod gate;
pub(super) mod growth;
mod managed;
pub(super) mod offline;
mod ports;
pub(super) mod proposal;
pub(super) mod revocation;
pub(super) mod scoped;
pub(super) mod secret_use;
pub(super) mod write_result;

use std::sync::Arc;

use http::header;
use http::request::Parts;
use raftgate_api as api;
use raftgate_checks::{Effect, Findings, risks};
use raftgate_model::trial::Settings;
use raftgate_model::{
    CommandBody, Digest, IdempotencyKey, Operation, Precondition, Resource, State, Transaction,
};
use sha2::{Digest as _, Sha256};

use self::checking::{examine, present};
use self::content::{Content, check_limits, gone};
use self::failure::Shape;
pub(crate) use self::gate::Gate;
use self::proposal::{byte_count, preview, propose, result_of};
use self::write_result::{Served, WriteResult, deleted};
use super::Shared;
use super::access::Principal;
use super::protocol::body::offload;
use super::protocol::call::{Call, wait_published};
use super::protocol::headers::idempotency_key;
use super::protocol::problem::Problem;
use super::protocol::render::{Detail, change_word, created_change, now, shown_value};
use crate::drains::drain::{DrainOptions, Subject};
use crate::drains::ready::ProbeOptions;
use crate::impact::prediction::{Period, predict};
use crate::trials;
use futures_util::future::OptionFuture;

/// The options of a write request.
#[derive(Debug)]
pub(crate) struct WriteOptions {
    /// Whether to only preview the changes.
    pub(crate) dry_run: bool,
    /// Whether to delay the response until the write is live on all members.
    wait_live: bool,
    /// The options, if the response is also delayed until the former endpoints are drained.
    drain: Option<DrainOptions>,
    /// The options, if the write waits until its new endpoints are ready.
    ready: Option<ProbeOptions>,
    /// The findings that stop the write.
    pub(crate) gate: Gate,
    /// Whether the API keys that the write removes are revoked permanently.
    revokes: bool,
    /// The settings, if the write is to become a trial.
    pub(crate) trial: Option<Settings>,
    /// The key that prevents a retried write from being applied twice.
    pub(crate) idempotency: Option<IdempotencyKey>,
    client: Arc<Principal>,
}

impl WriteOptions {
    /// Parses the options of a request, given its body.
    pub(crate) fn read(parts: &Parts, call: &Call, body: &[u8]) -> Result<WriteOptions, Problem> {
        let options = WriteOptions::without_key(call)?;
        if idempotency_key(&parts.headers)?.is_none() {
            return Ok(options);
        }
        options.keyed(parts, Sha256::digest(body).into())
    }

    /// Parses the options that do not depend on the body.
    pub(crate) fn without_key(call: &Call) -> Result<WriteOptions, Problem> {
        let parameters = &call.parameters;
        let dry_run = parameters.flag("dryRun")?;
        let (wait_live, drain) = DrainOptions::of_write(call)?;
        if dry_run && wait_live {
            return Err(Problem::malformed(
                "query parameters \"dryRun\" and \"wait\" are mutually exclusive",
            ));
        }
        Period::of(call)?;
        Ok(WriteOptions {
            dry_run,
            wait_live,
            drain,
            ready: ProbeOptions::of_write(call)?,
            gate: Gate::of(call)?,
            revokes: parameters.flag("revoke")?,
            trial: trials::start::settings(call)?,
            idempotency: None,
            client: Arc::clone(&call.principal),
        })
    }

    /// Waits until the new endpoints of `operations` are ready, if the request asks for that. `is_partial` is true
    /// if the write has further operations.
    pub(crate) async fn await_ready(
        &self,
        shared: &Shared,
        call: &Call,
        operations: &[Operation],
        is_partial: bool,
    ) -> Result<Option<api::ProbeResults>, Problem> {
        match &self.ready {
            None => Ok(None),
            Some(_) if is_partial => Err(Problem::too_large(
                "`ready` needs a write that fits into one transaction; change the services separately",
            )),
            Some(ready) => Box::pin(ready.before_write(shared, call, operations))
                .await
                .map(Some),
        }
    }

    /// Refuses a write to `state` whose findings stop it.
    pub(crate) fn check(&self, findings: &Findings, state: &State) -> Result<(), Problem> {
        self.gate.check(findings, state, &self.client)
    }

    /// Adds the request's idempotency key, given the SHA-256 digest of the body.
    pub(crate) fn keyed(
        self,
        parts: &Parts,
        body_sha256: [u8; 32],
    ) -> Result<WriteOptions, Problem> {
        let key = idempotency_key(&parts.headers)?;
        let request_sha256 = || fingerprint(parts, &body_sha256);
        let idempotency = key.map(|key| IdempotencyKey {
            scoped_key: format!("{}\0{key}", self.client.actor()),
            request_sha256: request_sha256(),
        });
        Ok(WriteOptions {
            idempotency,
            ..self
        })
    }

    /// Replaces the request hash with a keyed hash if the request contained a plaintext secret, so
    /// that someone who can read the state cannot guess the secret offline. As a result, a node
    /// with a different sealing key treats a retry as a different request.
    pub(crate) fn guarded(self, shared: &Shared, had_plain_secret: bool) -> WriteOptions {
        if !had_plain_secret {
            return self;
        }
        let keyring = shared.admin.live.keyring();
        let guarded = |key: IdempotencyKey| {
            let fingerprint = keyring.fingerprint(&key.request_sha256).unwrap_or_default();
            IdempotencyKey {
                request_sha256: Digest::of_parts([fingerprint.as_bytes()]).0,
                ..key
            }
        };
        WriteOptions {
            idempotency: self.idempotency.map(guarded),
            ..self
        }
    }
}

/// Hashes the method, target, preconditions and body of a request.
fn fingerprint(parts: &Parts, body_sha256: &[u8; 32]) -> [u8; 32] {
    let header = |name| {
        parts
            .headers
            .get(name)
            .map_or(&[][..], http::HeaderValue::as_bytes)
    };
    let target = parts
        .uri
        .path_and_query()
        .map_or("", http::uri::PathAndQuery::as_str);
    let conditions = [header(header::IF_MATCH), header(header::IF_NONE_MATCH)];
    Digest::of_parts([
        parts.method.as_str().as_bytes(),
        target.as_bytes(),
        conditions[0],
        conditions[1],
        body_sha256,
    ])
    .0
}

/// Checks `content` against the table, and commits or previews it as one transaction.
pub(crate) async fn transact(
    shared: &Arc<Shared>,
    call: &Call,
    content: Content,
    preconditions: Vec<Precondition>,
    options: WriteOptions,
    shape: Shape,
) -> Result<(WriteResult, Findings), Problem> {
    check_limits(&content.operations)?;
    let options = options.guarded(shared, content.written.had_plain_secret);
    content.check_patterns(&shared.admin.live.load())?;
    let state = checked_state(shared, call).await?;
    let deletes = content
        .operations
        .iter()
        .filter(|operation| operation.spec().is_none());
    let removed = Vec::from_iter(deletes.map(|operation| operation.key().clone()));
    let written = scoped::check_routes(shared, call, content.written, &removed).await?;
    let effect = Effect {
        gone: gone(&content.operations),
        removed: Some(removed),
        operations: content.operations.clone(),
        is_partial: false,
    };
    let mut warnings =
        Findings::from_iter(risks::of_credentials(&state, &effect.operations, now()));
    if !effect.gone.is_empty() {
        let shared = Arc::clone(shared);
        let operations = effect.operations.clone();
        let search = move || {
            Ok(present(&shared, &shared.admin.cluster.state())
                .deletes(&gone(&operations), &operations))
        };
        warnings.add(offload(usize::MAX, search).await?);
    }
    let reverted = trials::reverted::find(&state, |key| {
        content.operations.iter().any(|operation| {
            operation.key() == key && operation.spec() == state.get(key).map(|stored| &stored.spec)
        })
    });
    warnings.append(Box::pin(examine(shared, call, state.clone(), written, effect)).await);
    options.check(&warnings, &state)?;
    drop(state);
    let transaction = Transaction {
        preconditions,
        operations: content.operations,
        idempotency: options.idempotency.clone(),
    };
    let ready = options
        .await_ready(shared, call, &transaction.operations, false)
        .await?;
    let result = perform(shared, call, transaction, &options, shape).await?;
    warnings.add(trials::reverted::abort(shared, call, reverted, options.dry_run).await?);
    Ok((WriteResult { ready, ..result }, warnings))
}

/// Returns the state against which a write is checked. A follower may lack the write that the same client has just
/// made through another node, so it asks the leader first.
async fn checked_state(shared: &Shared, call: &Call) -> Result<State, Problem> {
    let cluster = &shared.admin.cluster;
    let status = cluster.status();
    if status.leader == Some(status.node_id) {
        return Ok(cluster.state());
    }
    call.read(shared).await
}

/// Commits or previews `transaction`, depending on the options.
async fn perform(
    shared: &Shared,
    call: &Call,
    transaction: Transaction,
    options: &WriteOptions,
    shape: Shape,
) -> Result<WriteResult, Problem> {
    if options.dry_run || options.trial.is_some() {
        let state = call.read(shared).await?;
        if let Some(scope) = &call.principal.scope {
            scoped::check_transaction(scope, &state, &transaction)?;
        }
        return match options.trial.as_ref().filter(|_| !options.dry_run) {
            Some(settings) => {
                Box::pin(trials::start::start(
                    shared,
                    call,
                    settings,
                    transaction,
                    state,
                    shape,
                ))
                .await
            }
            None => Box::pin(dry_run(shared, call, transaction, state, shape)).await,
        };
    }
    if options.revokes {
        Box::pin(revocation::record(shared, call, &transaction, shape)).await?;
    }
    let deleted = deleted(&transaction.operations);
    let outcome = match &call.principal.scope {
        Some(scope) => Box::pin(scoped::commit(shared, call, scope, transaction)).await?,
        None => propose(shared, call, CommandBody::Transaction(transaction)).await?,
    };
    let result = result_of(outcome, shape)?;
    Ok(await_live(
        shared,
        call,
        options,
        result.with_deleted(|key| deleted.contains(key)),
    )
    .await)
}

/// Waits until this node serves the write, so that the client can rely on the change as soon as the
/// response arrives. With `wait=live`, waits for every member. A node that has no table yet, or
/// whose table no longer follows the cluster, does not wait.
pub(crate) async fn await_live(
    shared: &Shared,
    call: &Call,
    options: &WriteOptions,
    result: WriteResult,
) -> WriteResult {
    let revision = result.revision;
    let deadline = call.deadline;
    let live = &shared.admin.live;
    let follows = !live.is_frozen();
    let has_table = || follows && live.load().published_at().is_some();
    if options.wait_live {
        let (mut members, mut warnings) =
            Box::pin(first_reports::await_with_instances(shared, call, revision)).await;
        warnings.extend(ports::await_all(shared, call, &result, &mut members).await);
        let subject = if result.changed {
            Subject::Revision(revision)
        } else {
            Subject::Repeated(result.last_change())
        };
        let drain = options
            .drain
            .as_ref()
            .map(|drain| Box::pin(drain.after_write(shared, call, subject)));
        return WriteResult {
            served: Served::By(members),
            drain: OptionFuture::from(drain).await,
            warnings,
            ..result
        };
    }
    let served = if has_table() && wait_published(shared, revision, deadline).await.is_ok() {
        Served::Here
    } else {
        Served::NotHere
    };
    let warnings = ports::await_here(shared, call, &result).await;
    WriteResult {
        served,
        warnings,
        ..result
    }
}

/// Describes the effect of `transaction` on `state`.
pub(crate) async fn dry_run(
    shared: &Shared,
    call: &Call,
    transaction: Transaction,
    state: State,
    shape: Shape,
) -> Result<WriteResult, Problem> {
    let bytes = byte_count(&transaction);
    let (result, after) = preview(shared, call, transaction, state.clone(), shape).await?;
    let is_trial = call.parameters.get("trial").is_some();
    let (before, changed) = (state.clone(), after.clone());
    let changes = offload(bytes, move || {
        if is_trial {
            trials::start::check(&before, &changed)?;
        }
        Ok(difference(&before, &changed))
    });
    let mut result = result.into_dry_run(state.revision(), changes.await?);
    if let Some(period) = Period::of(call)? {
        result.impact = Some(predict(shared, call, period, state, after).await?);
    }
    Ok(result)
}

/// Lists the resources that differ between `before` and `after`.
fn difference(before: &State, after: &State) -> Vec<api::Change> {
    let spec =
        |resource: &Arc<Resource>| shown_value(resource.key.kind, &resource.spec, Detail::Full);
    let created = |resource: &Arc<Resource>| resource.created_revision;
    let changes = after.changes_since(before).filter_map(|(old, new)| {
        let key = &new.or(old)?.key;
        Some(api::Change {
            kind: key.kind.to_string(),
            name: key.name.to_string(),
            change: change_word(old.is_some(), new.is_some()).to_owned(),
            created_revision: created_change(old.map(created), new.map(created)),
            before: old.map(spec),
            after: new.map(spec),
        })
    });
    changes.collect()
}
