//! Turns a write with the parameter `trial` into a trial.

use std::collections::BTreeSet;
use std::sync::Arc;

use itertools::Itertools as _;
use raftgate_admission::at;
use raftgate_api as api;
use raftgate_model::Operation;
use raftgate_model::schema::walk::references_in;
use raftgate_model::trial::{
    Record, Running, Settings, TEAM_TRIALS_MAX, TRIALS_MAX, TrialId, parse_share,
};
use raftgate_model::{
    Chunk, CommandBody, Digest, IdempotencyKey, Kind, Outcome, Refusal, Resource, ResourceKey,
    State, Stored as _, Transaction,
};
use raftgate_upstream::census::Place;
use serde_json::Value;

use super::calls::{Known, find, of_running};
use crate::Shared;
use crate::drains::drain::withdrawn;
use crate::protocol::body::offload;
use crate::protocol::call::Call;
use crate::protocol::problem::Problem;
use crate::protocol::render::{change_word, now};
use crate::write::failure::Shape;
use crate::write::proposal::{preview, propose, result_of, write_status};
use crate::write::scoped::unchanged;
use crate::write::write_result::WriteResult;

const CHANGES_LISTED: usize = 50;
const EXPECTATIONS_MAX: usize = 20;

/// Reads the parameter `trial`, and those that depend on it.
pub(crate) fn settings(call: &Call) -> Result<Option<Settings>, Problem> {
    let parameters = &call.parameters;
    let invalid = |name: &'static str| {
        move |problem: &str| Problem::malformed(format!("query parameter {name:?}: {problem}"))
    };
    let Some(duration) = parameters.get("trial") else {
        let mut dependent = ["expect", "tolerance", "slowAfter", "ifQuiet"].into_iter();
        let given = dependent.find(|name| parameters.get(name).is_some());
        return given.map_or(Ok(None), |name| Err(invalid(name)("it requires \"trial\"")));
    };
    if parameters.get("wait").is_some_and(|wait| wait != "commit") {
        return Err(invalid("wait")(
            "a trial has no revision yet; read `/v1/trials/{id}` instead",
        ));
    }
    let mut settings = Settings {
        duration: Settings::parse_duration(duration).map_err(invalid("trial"))?,
        promotes_if_quiet: parameters.choice("ifQuiet", "promote", "abort")?,
        ..Settings::default()
    };
    for text in parameters
        .get("expect")
        .into_iter()
        .flat_map(|it| it.split(','))
    {
        settings
            .expected
            .push(text.parse().map_err(invalid("expect"))?);
    }
    if settings.expected.len() > EXPECTATIONS_MAX {
        let problem =
            format!("it may have up to {EXPECTATIONS_MAX} values; use classes such as 4xx");
        return Err(invalid("expect")(&problem));
    }
    if let Some(text) = parameters.get("tolerance") {
        settings.tolerance = parse_share(text).map_err(invalid("tolerance"))?;
    }
    if let Some(text) = parameters.get("slowAfter") {
        settings.slow_after = Settings::parse_slow_after(text).map_err(invalid("slowAfter"))?;
        settings.compares_speed = false;
    }
    // A request that hangs counts only once it is slow.
    if 5 * settings.slow_after > settings.duration {
        return Err(invalid("slowAfter")(
            "it may be at most a fifth of the trial's duration; try the change for longer",
        ));
    }
    Ok(Some(settings))
}

/// Returns the problem of a trial that does not fit in one transaction.
pub(crate) fn too_large() -> Problem {
    Problem::too_large(
        "a trial must fit in one transaction; split the change, or apply it without a trial",
    )
}

/// Checks that the cluster can try the change from `before` to `after`.
pub(crate) fn check(before: &State, after: &State) -> Result<(), Problem> {
    let stream_kinds = Kind::ALL.into_iter().filter(|kind| kind.is_stream_route());
    let stream_routes = stream_kinds.flat_map(|kind| before.resources_after(kind, None));
    let of_streams = stream_routes.flat_map(|route| references_in(route.key.kind, &route.spec));
    let of_streams = BTreeSet::from_iter(of_streams.map(|reference| reference.target));
    let errors = after.changes_since(before).filter_map(|(old, new)| {
        let key = &new.or(old)?.key;
        let reason = obstacle(key, [old, new].map(|it| it.map(|it| &**it)), &of_streams)?;
        Some(at(
            "",
            format!(
                "{key} cannot be tried, because {reason}; apply it without a trial, after a dry \
                 run"
            ),
        ))
    });
    match Vec::from_iter(errors) {
        errors if errors.is_empty() => Ok(()),
        errors => Err(Problem::invalid(errors)),
    }
}

/// Returns the reason why the change of a resource cannot be split by request.
fn obstacle(
    key: &ResourceKey,
    versions: [Option<&Resource>; 2],
    of_streams: &BTreeSet<ResourceKey>,
) -> Option<&'static str> {
    let differs = |pointer: &str| {
        let [old, new] = versions.map(|resource| {
            let spec: Value = serde_json::from_slice(&resource?.spec).ok()?;
            spec.pointer(pointer).cloned()
        });
        old != new
    };
    match key.kind {
        kind if !kind.can_be_tried() => Some("its kind cannot be split by request"),
        _ if of_streams.contains(key) => {
            Some("a TCP, TLS or UDP route uses it, and connections cannot be compared")
        }
        Kind::Service => differs("/discovery").then_some("its `discovery` applies to all requests"),
        Kind::Policy => differs("/authentication/oidc").then_some("a login spans several requests"),
        _ => None,
    }
}

/// Starts a trial of `transaction`, which was computed from `state`.
pub(crate) async fn start(
    shared: &Shared,
    call: &Call,
    settings: &Settings,
    mut transaction: Transaction,
    state: State,
    shape: Shape,
) -> Result<WriteResult, Problem> {
    let key = transaction.idempotency.take();
    let id = key
        .as_ref()
        .map_or_else(|| TrialId(fastrand::u32(..)), id_of);
    let request = key.map(|key| Digest(key.request_sha256));
    if let Some(known) = find(&state, id) {
        if request.is_none() || known.record().request != request {
            return Err(Problem::idempotency_key_reused());
        }
        let after = match &known {
            Known::Running(running) => state.with_trial(running),
            Known::Ended(_) => None,
        };
        return started(shared, call, known.shown(shared).await, state, after).await;
    }
    let (result, after) = preview(shared, call, transaction.clone(), state.clone(), shape).await?;
    check(&state, &after)?;
    let mut operations = transaction.operations;
    operations.retain(|it| state.get(it.key()) != after.get(it.key()));
    if operations.is_empty() {
        return Ok(result);
    }
    if let Some(running) = find_same(&state, &operations, settings) {
        let note = raftgate_checks::codes::trial_exists(running.record.id.to_string());
        let trial = of_running(&running.record, None);
        return Ok(WriteResult {
            warnings: vec![note],
            ..started(shared, call, trial, state, Some(after)).await?
        });
    }
    let mut preconditions = transaction.preconditions;
    preconditions.extend(unchanged(&state, &operations));
    let keys = operations.iter().map(|operation| operation.key());
    check_overlap(&state, &keys.clone().collect(), call)?;
    let change = |key: &ResourceKey| {
        let word = change_word(state.get(key).is_some(), after.get(key).is_some());
        (key.clone(), word.to_owned())
    };
    let principal = &call.principal;
    let running = Running {
        record: Record {
            id,
            actor: principal.actor(),
            team: principal.scope.as_ref().map(|_| principal.name.to_string()),
            message: call.message.clone(),
            started_at: now(),
            changes: keys.take(CHANGES_LISTED).map(change).collect(),
            changes_omitted: operations.len().saturating_sub(CHANGES_LISTED),
            settings: settings.clone(),
            request,
        },
        credential: principal.credential.clone(),
        term: shared.admin.cluster.status().term,
        preconditions,
    };
    let chunk = Chunk {
        upload: running.record.upload(),
        sequence: 0,
        operations,
    };
    store(shared, call, chunk, &running).await?;
    let trial = of_running(&running.record, None);
    started(shared, call, trial, state, Some(after)).await
}

/// Returns the result of a write whose `trial` would change `state` to `after`.
async fn started(
    shared: &Shared,
    call: &Call,
    mut trial: api::Trial,
    state: State,
    after: Option<State>,
) -> Result<WriteResult, Problem> {
    let revision = state.revision();
    if let Some(after) = after {
        let live = shared.admin.live.load();
        let client = Arc::clone(&call.principal);
        let find_new = move || Ok(withdrawn(&live, &after, &state, &client));
        let places = offload(usize::MAX, find_new).await?.into_iter();
        let named = places.map(|Place { service, address }| api::EndpointRef { service, address });
        trial.new_endpoints = named.collect();
    }
    Ok(WriteResult {
        trial: Some(trial),
        ..WriteResult::nothing(revision)
    })
}

/// Returns the running trial that has these operations and settings.
fn find_same(state: &State, operations: &[Operation], settings: &Settings) -> Option<Running> {
    let is_same = |running: &Running| {
        let own = state
            .trial_operations(&running.record)
            .into_iter()
            .flatten();
        running.record.settings == *settings
            && own
                .sorted_by_key(|operation| operation.key())
                .eq(operations.iter().sorted_by_key(|operation| operation.key()))
    };
    Running::all(state.status())
        .map(|(_, running)| running)
        .find(is_same)
}

/// Derives the ID from the idempotency key, so that a repeated request finds its trial.
fn id_of(key: &IdempotencyKey) -> TrialId {
    let [first, second, third, fourth, ..] = Digest::of_parts([key.scoped_key.as_bytes()]).0;
    TrialId(u32::from_be_bytes([first, second, third, fourth]))
}

/// Refuses a second trial of a resource, because the promotion of either would abort the other. Also
/// refuses a second one of a team.
fn check_overlap(state: &State, keys: &BTreeSet<&ResourceKey>, call: &Call) -> Result<(), Problem> {
    let mut of_team = None;
    for (id, running) in Running::all(state.status()) {
        if running.record.team.as_deref() == Some(&*call.principal.name) {
            of_team = Some(running.record.id);
        }
        let operations = state
            .trial_operations(&running.record)
            .into_iter()
            .flatten();
        let shared = operations
            .map(|it| it.key())
            .filter(|key| keys.contains(key));
        let shared = shared.take(3).join(", ");
        if !shared.is_empty() {
            return Err(Problem::conflict(format!(
                "trial {id} already changes {shared}; wait for it, or run `raftgate trial abort \
                 {id}`"
            )));
        }
    }
    of_team.map_or(Ok(()), |id| {
        Err(Problem::conflict(format!(
            "a team may run one trial at a time; wait for {id}, or run `raftgate trial abort {id}`"
        )))
    })
}

/// Stores the operations, and then the document. The leader discards an upload that stays without one.
async fn store(
    shared: &Shared,
    call: &Call,
    chunk: Chunk,
    running: &Running,
) -> Result<(), Problem> {
    let id = running.record.id.to_string();
    call.trail.trial(&id);
    let staged = propose(shared, call, CommandBody::Stage(chunk)).await;
    let staged = staged.map_err(Problem::of_staging)?;
    if let Outcome::Refused {
        refusal: Refusal::StagingFull,
        ..
    } = staged
    {
        return Err(Problem::conflict(format!(
            "too many trials are running: a cluster may have {TRIALS_MAX}, all teams together \
             {TEAM_TRIALS_MAX}, and each team one; see `raftgate trial list`"
        )));
    }
    result_of(staged, Shape::Single)?;
    write_status(shared, call, vec![running.put(&id)]).await?;
    Ok(())
}
