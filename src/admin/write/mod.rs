//! The way of every write: a transaction is proposed (or tried, for `dryRun`), its outcome told, and waited for to be live.
//!
//! What a client learns of a failed write is decided here alone: a refusal is deterministic and final; `notApplied` means that nothing
//! was proposed; `unknown` means that nobody can tell. Nothing is tried again here: [`crate::raft::Node::propose`] does what is safe.

pub(super) mod certificates;
mod consumers;
pub(super) mod content;
mod discoveries;
pub(super) mod findings;
mod first_reports;
mod hostnames;
mod limit_captures;
mod missing_ports;
mod named_resources;
pub(super) mod offline;
mod placeholders;
pub(super) mod sealing;
pub(super) mod warnings;
pub(super) mod write_result;
pub(super) mod write_warnings;

use http::header;
use http::request::Parts;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use self::warnings::Warnings;
use self::write_result::{Served, WriteResult, deleted};
use super::Shared;
use super::protocol::body::offload;
use super::protocol::call::{Call, wait_published};
use super::protocol::headers::idempotency_key;
use super::protocol::problem::{Problem, unreadable};
use super::protocol::query::Parameters;
use super::protocol::render::{change_word, created_change, key_value, now, shown_value};
use crate::model::spec::FieldError;
use crate::model::{
    Command, CommandBody, Digest, IdempotencyKey, Outcome, Refusal, ResourceKey, Revision, State,
    Transaction,
};
use crate::raft::{NotAppliedKind, ProposeError};

/// Query parameters of every write.
pub(crate) const WRITE_PARAMETERS: [&str; 3] = ["dryRun", "wait", "strict"];

/// What the client wants beside the change itself.
#[derive(Debug)]
pub(crate) struct WriteOptions {
    /// Only say what it would do.
    pub(crate) dry_run: bool,
    /// Answer once it is live everywhere.
    wait_live: bool,
    /// Whether a warning refuses the write.
    pub(crate) strict: bool,
    /// Apply it once, however often it is sent.
    pub(crate) idempotency: Option<IdempotencyKey>,
}

impl WriteOptions {
    /// Reads the wishes of a request with this body.
    pub(crate) fn read(
        parts: &Parts,
        parameters: &Parameters,
        actor: &str,
        body: &[u8],
    ) -> Result<WriteOptions, Problem> {
        WriteOptions::without_key(parameters)?.keyed(parts, actor, Sha256::digest(body).into())
    }

    /// Reads what can be read before the body came.
    pub(crate) fn without_key(parameters: &Parameters) -> Result<WriteOptions, Problem> {
        let dry_run = parameters.flag("dryRun")?;
        let wait_live = parameters.choice("wait", "live", "commit")?;
        if dry_run && wait_live {
            return Err(Problem::malformed(
                "query parameters \"dryRun\" and \"wait\" exclude each other",
            ));
        }
        Ok(WriteOptions {
            dry_run,
            wait_live,
            strict: parameters.flag("strict")?,
            idempotency: None,
        })
    }

    /// Refuses a strict write that has warnings. Each becomes an error without a path.
    pub(crate) fn check_warnings(&self, warnings: &Warnings) -> Result<(), Problem> {
        let lines = if self.strict {
            warnings.clone().lines()
        } else {
            Vec::new()
        };
        if lines.is_empty() {
            return Ok(());
        }
        Err(Problem::invalid(
            lines
                .into_iter()
                .map(|line| error(String::new(), line))
                .collect(),
        ))
    }

    /// Reads the idempotency key of a request whose body has this SHA-256.
    pub(crate) fn keyed(
        self,
        parts: &Parts,
        actor: &str,
        body_sha256: [u8; 32],
    ) -> Result<WriteOptions, Problem> {
        let key = idempotency_key(&parts.headers)?;
        let request_sha256 = || fingerprint(parts, &body_sha256);
        let idempotency = key.map(|key| IdempotencyKey {
            scoped_key: format!("{actor}\0{key}"),
            request_sha256: request_sha256(),
        });
        Ok(WriteOptions {
            idempotency,
            ..self
        })
    }

    /// What is remembered of a request that brought a secret in plain text: nobody who reads State can try guesses on it without the node's
    /// key. Nodes that seal with unlike keys take a retry at one of them for another request.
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

/// What a request asks for: method, target, preconditions and body.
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

/// How a request names the parts of its transaction, for problems.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// One resource, named by the path.
    Single,
    /// `/operations/3`, `/preconditions/0`.
    Transaction,
}

/// Does what the client wishes with `transaction`.
pub(crate) async fn perform(
    shared: &Shared,
    call: &Call,
    transaction: Transaction,
    wishes: &WriteOptions,
    shape: Shape,
) -> Result<WriteResult, Problem> {
    if wishes.dry_run {
        let state = shared
            .admin
            .cluster
            .read(call.deadline)
            .await
            .map_err(|error| unreadable(&error))?;
        return dry_run(call, transaction, state, shape).await;
    }
    let deleted = deleted(&transaction.operations);
    let done = done_of(
        propose(shared, call, CommandBody::Transaction(transaction)).await?,
        shape,
    )?;
    Ok(await_live(
        shared,
        call,
        wishes,
        done.with_deleted(|key| deleted.contains(key)),
    )
    .await)
}

/// What was done, or the problem that tells why not.
pub(crate) fn done_of(outcome: Outcome, shape: Shape) -> Result<WriteResult, Problem> {
    match outcome {
        Outcome::Refused { revision, refusal } => Err(refused(revision, &refusal, shape)),
        Outcome::Applied {
            revision,
            changed,
            results,
        } => Ok(WriteResult::applied(revision, changed, results)),
    }
}

/// Waits until this node serves `done`, so that its author can send a request right after the response; with `wait=live` until every member does.
/// A node that serves no table yet has nothing to wait for.
pub(crate) async fn await_live(
    shared: &Shared,
    call: &Call,
    wishes: &WriteOptions,
    done: WriteResult,
) -> WriteResult {
    let revision = done.revision;
    let deadline = call.deadline;
    let has_table = || shared.admin.live.load().published_at().is_some();
    if wishes.wait_live {
        let (members, warnings) =
            first_reports::await_with_instances(shared, revision, deadline).await;
        return done
            .with_served(Served::By(members))
            .with_warnings(warnings);
    }
    let served = if has_table() && wait_published(shared, revision, deadline).await.is_ok() {
        Served::Here
    } else {
        Served::NotHere
    };
    done.with_served(served)
}

/// Proposes `body` in the caller's name.
pub(crate) async fn propose(
    shared: &Shared,
    call: &Call,
    body: CommandBody,
) -> Result<Outcome, Problem> {
    shared
        .admin
        .cluster
        .propose(command(call, body), call.deadline)
        .await
        .map_err(|error| not_proposed(&error))
}

fn command(call: &Call, body: CommandBody) -> Command {
    Command {
        proposed_at: now(),
        actor: call.actor.to_string(),
        body,
    }
}

/// Says what `transaction` would do at `state`.
pub(crate) async fn dry_run(
    call: &Call,
    mut transaction: Transaction,
    state: State,
    shape: Shape,
) -> Result<WriteResult, Problem> {
    // A remembered outcome would tell what happened long ago, not what would happen now.
    transaction.idempotency = None;
    let bytes = transaction
        .operations
        .iter()
        .map(crate::model::Operation::byte_count)
        .sum();
    let command = command(call, CommandBody::Transaction(transaction));
    if let Some(reason) = command.body.refused_at(state.feature_level()) {
        return Err(Problem::conflict(reason));
    }
    offload(bytes, move || match state.preview(&command) {
        (Outcome::Refused { revision, refusal }, _) => Err(refused(revision, &refusal, shape)),
        (
            Outcome::Applied {
                revision,
                changed,
                results,
            },
            after,
        ) => {
            let done = WriteResult::applied(revision, changed, results)
                .with_deleted(|key| after.get(key).is_none());
            Ok(done.rehearsed(state.revision(), difference(&state, &after)))
        }
    })
    .await
}

/// What differs from `before` to `after`, resource by resource.
fn difference(before: &State, after: &State) -> Value {
    let spec = |resource: Option<&std::sync::Arc<crate::model::Resource>>| {
        resource.map(|resource| shown_value(resource.key.kind, &resource.spec))
    };
    let changes = after.changes_since(before).filter_map(|(old, new)| {
        let mut value = key_value(&new.or(old)?.key);
        value["change"] = json!(change_word(old.is_some(), new.is_some()));
        let created = |resource: Option<&std::sync::Arc<crate::model::Resource>>| {
            resource.map(|resource| resource.created_revision)
        };
        if let Some(created) = created_change(created(old), created(new)) {
            value["createdRevision"] = created;
        }
        value["before"] = json!(spec(old));
        value["after"] = json!(spec(new));
        Some(value)
    });
    changes.collect()
}

fn not_proposed(error: &ProposeError) -> Problem {
    match error {
        ProposeError::NotApplied {
            kind: NotAppliedKind::Unsupported,
            reason,
        } => Problem::conflict(reason.as_str()),
        ProposeError::NotApplied {
            kind: NotAppliedKind::NoLeader | NotAppliedKind::NoQuorum,
            reason,
        } => Problem::unavailable(format!(
            "nothing was applied: no leader was found before the deadline ({reason})"
        )),
        ProposeError::NotApplied { reason, .. } => {
            Problem::unavailable(format!("nothing was applied: {reason}"))
        }
        ProposeError::Unknown { reason } => {
            Problem::unknown_outcome(format!("the write may have been applied: {reason}"))
        }
        ProposeError::TooLarge { bytes, limit } => Problem::too_large(format!(
            "the transaction takes {bytes} bytes in the log, the limit is {limit}"
        )),
    }
}

/// The problem that tells of a refusal at `revision`.
pub(crate) fn refused(revision: Revision, refusal: &Refusal, shape: Shape) -> Problem {
    let place = |list: &str, index: u32| match shape {
        Shape::Single => String::new(),
        Shape::Transaction => format!("/{list}/{index}"),
    };
    let problem = match refusal {
        Refusal::Precondition {
            index,
            key,
            present,
        } => failed_precondition(key, *present).with_error(match shape {
            Shape::Single => None,
            Shape::Transaction => Some(error(
                place("preconditions", *index),
                describe(key, *present),
            )),
        }),
        Refusal::StateRevision { present } => Problem::precondition(
            format!("the configuration is at revision {present}"),
            Some(*present),
        ),
        Refusal::NotFound { index, key } => Problem::not_found(format!("{key} does not exist"))
            .with_error(match shape {
                Shape::Single => None,
                Shape::Transaction => Some(error(
                    place("operations", *index),
                    format!("{key} does not exist"),
                )),
            }),
        Refusal::DuplicateOperation { index, key } => Problem::invalid_at(
            place("operations", *index),
            format!("{key} is changed twice in one transaction"),
        ),
        Refusal::TooLarge { what, count, limit } => {
            Problem::too_large(format!("{count} {what}, the limit is {limit}"))
        }
        Refusal::IdempotencyKeyReused => Problem::idempotency_key_reused(),
        Refusal::IdempotencyMemoryFull => {
            Problem::unavailable("too many idempotency keys are remembered at present")
        }
        Refusal::StagingFull => {
            Problem::unavailable("too many large uploads are in progress; retry later")
        }
        Refusal::Upload { .. } => {
            Problem::unavailable("the upload took too long, and the cluster has discarded it")
        }
    };
    problem.at(revision)
}

fn failed_precondition(key: &ResourceKey, present: Option<Revision>) -> Problem {
    Problem::precondition(describe(key, present), present)
}

fn describe(key: &ResourceKey, present: Option<Revision>) -> String {
    match present {
        Some(present) => format!("{key} is at revision {present}"),
        None => format!("{key} does not exist"),
    }
}

fn error(path: String, message: String) -> FieldError {
    FieldError { path, message }
}
