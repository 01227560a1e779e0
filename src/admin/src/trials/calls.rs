//! The calls under `/v1/trials`.

use std::cmp::Reverse;

use futures_util::future::join_all;
use raftgate_api as api;
use raftgate_checks::judge::trials::{Judged, TrialRule};
use raftgate_controllers::trials::{Decision, conclude};
use raftgate_model::trial::{
    Cause, Counts, Ended, Point, Progress, Record, Running, TrialId, Verdict,
};
use raftgate_model::{State, Stored as _};

use super::promotion::{check_scope, describe};
use crate::Shared;
use crate::access::Principal;
use crate::protocol::call::{Admitted, Call};
use crate::protocol::consistency::{current_state, state_for};
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, ok_at, time};
use crate::protocol::target::Segments;

/// The number of requests below which a promotion warns.
const FEW_REQUESTS: u64 = 1_000;

/// The document of a trial.
pub(super) enum Known {
    Running(Running),
    Ended(Ended),
}

impl Known {
    pub(super) fn record(&self) -> &Record {
        match self {
            Known::Running(Running { record, .. }) | Known::Ended(Ended { record, .. }) => record,
        }
    }

    /// Returns the trial as the API shows it.
    pub(super) async fn shown(&self, shared: &Shared) -> api::Trial {
        match self {
            Known::Running(Running { record, .. }) => {
                of_running(record, shared.trials.progress(record.id).await.as_ref())
            }
            Known::Ended(ended) => of_ended(ended),
        }
    }

    fn is_visible(&self, client: &Principal) -> bool {
        let record = self.record();
        let mut keys = record.changes.iter().map(|(key, _)| key);
        client.scope.is_none()
            || record.team.as_deref() == Some(&client.name)
            || (record.changes_omitted == 0 && keys.all(|key| client.sees(key.name.as_str())))
    }
}

pub(super) fn find(state: &State, id: TrialId) -> Option<Known> {
    let id = id.to_string();
    let running = Running::read(state.status(), &id).map(Known::Running);
    running.or_else(|| Ended::read(state.status(), &id).map(Known::Ended))
}

fn find_visible(state: &State, id: &str, client: &Principal) -> Result<Known, Problem> {
    let known = id.parse().ok().and_then(|id| find(state, id));
    known.filter(|it| it.is_visible(client)).ok_or_else(|| {
        Problem::not_found(format!(
            "there is no trial {id:?}; see `raftgate trial list`"
        ))
    })
}

pub(super) fn of_running(record: &Record, progress: Option<&Progress>) -> api::Trial {
    let group = |counts: &Counts| {
        let Judged {
            requests,
            bad: [server_errors, client_errors, redirects, slow],
            expected,
            ..
        } = TrialRule(&record.settings).judge(counts);
        api::TrialGroup {
            requests,
            server_errors,
            client_errors,
            redirects,
            slow,
            expected,
        }
    };
    let groups = progress.map(|progress| {
        let [trial, control] = progress.groups.each_ref().map(group);
        api::TrialGroups { trial, control }
    });
    let point = |point: &Point| api::TrialPoint {
        elapsed: point.elapsed,
        trial_requests: point.requests[0],
        trial_bad: point.bad[0],
        control_requests: point.requests[1],
        control_bad: point.bad[1],
    };
    let changes = record.changes.iter().map(|(key, change)| api::TrialChange {
        kind: key.kind.to_string(),
        name: key.name.to_string(),
        change: change.clone(),
    });
    let progress = progress.cloned().unwrap_or_default();
    api::Trial {
        id: record.id.to_string(),
        actor: record.actor.clone(),
        message: record.message.clone(),
        started_at: time(record.started_at),
        seconds: record.settings.duration.as_secs(),
        changes: changes.collect(),
        changes_omitted: record.changes_omitted,
        state: "running".to_owned(),
        step: progress.step,
        share: progress.share,
        nodes: progress.nodes,
        elapsed: progress.elapsed,
        groups,
        points: progress.points.iter().map(point).collect(),
        ..api::Trial::default()
    }
}

fn of_ended(ended: &Ended) -> api::Trial {
    let trial = of_running(&ended.record, ended.progress.as_ref());
    let Verdict {
        cause,
        reason,
        suggestion,
    } = ended.verdict.clone();
    let requests = trial.groups.as_ref().map_or(0, |it| it.trial.requests);
    let warning = match cause {
        Cause::Passed => (requests < FEW_REQUESTS).then(|| {
            format!(
                "with only {requests} requests, a fault that affects few of them goes unnoticed"
            )
        }),
        _ => Some(format!("the change was not judged to be good: {reason}")),
    };
    let idle = ended.progress.iter().flat_map(|it| &it.idle_routes);
    let idle = idle.filter(|_| cause == Cause::Passed);
    let idle =
        idle.map(|route| format!("route {route} had no request, so its change was not tested"));
    let warnings = warning.into_iter().chain(idle);
    api::Trial {
        ended_at: Some(time(ended.ended_at)),
        state: ended.revision.map_or("aborted", |_| "promoted").to_owned(),
        cause: Some(cause.as_str().to_owned()),
        reason: Some(reason),
        suggestion,
        warnings: warnings.filter(|_| ended.revision.is_some()).collect(),
        revision: ended.revision,
        ..trial
    }
}

/// `GET /v1/trials`
pub(crate) async fn list(Admitted(shared, call): Admitted) -> Reply {
    let only_running = call.parameters.choice("state", "running", "any")?;
    let state = state_for(&shared, &call).await?;
    let running = Running::all(state.status()).map(|(_, it)| Known::Running(it));
    let ended = (!only_running).then(|| Ended::all(state.status()));
    let all = running.chain(ended.into_iter().flatten().map(|(_, it)| Known::Ended(it)));
    let mut visible = Vec::from_iter(all.filter(|known| known.is_visible(&call.principal)));
    visible.sort_by_key(|known| Reverse(known.record().started_at));
    let shown = Vec::from_iter(visible.iter().map(|known| known.shown(&shared)));
    let mut items = join_all(shown).await;
    for ended in items.iter_mut().filter(|trial| trial.ended_at.is_some()) {
        ended.points.clear();
    }
    Ok(ok_at(state.revision(), &api::Trials { items }))
}

/// `GET /v1/trials/{id}`
pub(crate) async fn get(Admitted(shared, call): Admitted, Segments(id): Segments<String>) -> Reply {
    let state = state_for(&shared, &call).await?;
    let known = find_visible(&state, &id, &call.principal)?;
    Ok(ok_at(state.revision(), &known.shown(&shared).await))
}

/// `POST /v1/trials/{id}/promote`
pub(crate) async fn promote(
    Admitted(shared, call): Admitted,
    Segments(id): Segments<String>,
) -> Reply {
    let reason = by_client(&call, "has promoted it early");
    let decision = Decision::Promote(Verdict::new(Cause::Manual, reason));
    end(&shared, &call, &id, decision).await
}

/// `POST /v1/trials/{id}/abort`
pub(crate) async fn abort(
    Admitted(shared, call): Admitted,
    Segments(id): Segments<String>,
) -> Reply {
    let reason = by_client(&call, "has aborted it");
    let decision = Decision::Abort(Verdict::new(Cause::Manual, reason));
    end(&shared, &call, &id, decision).await
}

/// Returns the reason for a client's decision, with its message.
fn by_client(call: &Call, action: &str) -> String {
    let message = call.message.as_ref().map(|it| format!(": {it}"));
    format!(
        "{} {action}{}",
        call.principal.actor(),
        message.unwrap_or_default()
    )
}

/// Ends a trial for a client. The response is 409 if the trial has the opposite end.
async fn end(shared: &Shared, call: &Call, id: &str, decision: Decision) -> Reply {
    let state = current_state(shared, call).await?;
    let promotes = matches!(decision, Decision::Promote(_));
    let known = find_visible(&state, id, &call.principal)?;
    call.trail.trial(id);
    let ended = match known {
        Known::Ended(ended) => ended,
        Known::Running(running) => {
            // An admin may have tried more than the team could write.
            if let Some(scope) = call.principal.scope.as_ref().filter(|_| promotes) {
                let operations = state
                    .trial_operations(&running.record)
                    .into_iter()
                    .flatten();
                check_scope(shared, scope, &state, &Vec::from_iter(operations.cloned()))?;
            }
            let progress = shared.trials.progress(running.record.id).await;
            let ended = conclude(&shared.trials, &running, decision, progress, call.deadline).await;
            // One of the steps may have succeeded.
            ended.map_err(|error| {
                let detail = describe(&error);
                Problem::unknown_outcome(format!("{detail}; see `raftgate trial show {id}`"))
            })?
        }
    };
    match (ended.revision, promotes) {
        (Some(revision), false) => Err(Problem::conflict(format!(
            "trial {id} was already promoted; run `raftgate undo {revision}` instead"
        ))),
        (None, true) => Err(Problem::conflict(format!(
            "trial {id} was aborted: {}",
            ended.verdict.reason
        ))),
        (revision, _) => {
            let revision = revision.unwrap_or(state.revision());
            Ok(ok_at(revision, &of_ended(&ended)))
        }
    }
}
