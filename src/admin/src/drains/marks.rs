//! Sets, renews and ends the marks that take endpoints out of use.

use std::time::Duration;

use axum::extract::Request;
use raftgate_api as api;
use raftgate_checks::{Finding, codes};
use raftgate_model::drain::{ALL, Action, Claim, DEPLOY, Mark, WAITS};
use raftgate_model::{Kind, Name, Outcome, State, Status, units};

use super::{check_listed, current_table, own_service};
use crate::Shared;
use crate::protocol::call::{Admitted, Call};
use crate::protocol::consistency::current_state;
use crate::protocol::fields::read;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, now, ok_at, time};
use crate::protocol::target::Segments;
use crate::write::proposal::propose;

const DEFAULT_DURATION: Duration = Duration::from_secs(600);
const DURATIONS: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(5)..=Duration::from_secs(24 * 3600);
const OWNER_BYTES_MAX: usize = 256;

/// `PUT /v1/services/{service}/marks/{target}`
pub(crate) async fn put(
    Admitted(shared, call): Admitted,
    Segments((service, target)): Segments<(String, String)>,
    request: Request,
) -> Reply {
    let body: api::MarkRequest = read(&shared, &call, request).await?;
    let mark = requested(&call, &body)?;
    let state = current_state(&shared, &call).await?;
    if mark.wait_millis.is_some() && !state.is_upgraded() {
        return Err(Problem::invalid_at(
            "/maxWait",
            "needs feature level 53; upgrade all nodes, and run `raftgate cluster raise-feature-level`",
        ));
    }
    // A restarted backend may have left its registry, and its mark must last until it is back.
    let needs_endpoint = ![ALL, DEPLOY].contains(&&*target)
        && Mark::find(state.status(), &service, &target, now()).is_none();
    check(
        &shared,
        &call,
        &state,
        &service,
        Some(&*target).filter(|_| needs_endpoint && !body.renew),
    )
    .await?;
    call.trail.endpoint(&target);
    let action = if body.renew {
        Action::Renew(mark.clone())
    } else {
        Action::Acquire(mark.clone())
    };
    let (state, changed) = claim(&shared, &call, &service, &target, action).await?;
    let subject = match &*target {
        DEPLOY => format!("the deploy of service {service}"),
        ALL => format!("the mark on service {service}"),
        target => format!("the mark on {target} of service {service}"),
    };
    match Mark::find(state.status(), &service, &target, now()) {
        Some(stored) if stored.owner == mark.owner => {}
        Some(Mark { actor, until, .. }) if target == DEPLOY => {
            return Err(Problem::conflict(format!(
                "{actor} is already deploying service {service}; if that command was killed, retry after {}",
                time(until)
            )));
        }
        Some(Mark {
            actor,
            owner,
            until,
            ..
        }) => {
            return Err(Problem::conflict(format!(
                "{subject} belongs to {owner:?}, and {actor} has set it until {}; to end it, run `raftgate endpoint \
                 resume {service}`",
                time(until)
            )));
        }
        None => return Err(Problem::conflict(format!("{subject} has ended"))),
    }
    if body.renew {
        call.trail.poll();
    }
    Ok(ok_at(
        state.revision(),
        &api::Marks {
            changed,
            marks: of_service(state.status(), &service),
        },
    ))
}

/// `DELETE /v1/services/{service}/marks/{target}`: returns 200 even if there is no such mark.
pub(crate) async fn delete(
    Admitted(shared, call): Admitted,
    Segments((service, target)): Segments<(String, String)>,
) -> Reply {
    let mut state = current_state(&shared, &call).await?;
    check(&shared, &call, &state, &service, None).await?;
    call.trail.endpoint(&target);
    // A mark that has ended by this node's clock may still be in force on another node.
    let stored = Mark::list(state.status()).find(|mark| (mark.0, mark.1) == (&service, &target));
    let owner = stored.map(|(_, _, mark)| mark.owner);
    let mut changed = false;
    match owner.filter(|owner| call.parameters.get("owner").is_none_or(|own| own == owner)) {
        Some(owner) => {
            (state, changed) =
                claim(&shared, &call, &service, &target, Action::Release(owner)).await?
        }
        None => call.trail.unchanged(),
    }
    Ok(ok_at(
        state.revision(),
        &api::Marks {
            changed,
            marks: of_service(state.status(), &service),
        },
    ))
}

fn requested(call: &Call, body: &api::MarkRequest) -> Result<Mark, Problem> {
    let duration = body
        .duration
        .as_deref()
        .map_or(Some(DEFAULT_DURATION), units::duration);
    let duration = duration.filter(|duration| DURATIONS.contains(duration));
    let duration =
        duration.ok_or_else(|| Problem::invalid_at("/for", "must be a duration from 5s to 24h"))?;
    let millis = u64::try_from(duration.as_millis()).unwrap_or_default();
    let is_valid = |owner: &String| {
        (1..=OWNER_BYTES_MAX).contains(&owner.len()) && !owner.contains(char::is_control)
    };
    if !body.owner.as_ref().is_none_or(is_valid) {
        return Err(Problem::invalid_at(
            "/owner",
            format!("must be one line of 1 to {OWNER_BYTES_MAX} bytes"),
        ));
    }
    let wait = body.max_wait.as_deref().map(|text| {
        let wait = units::duration(text).filter(|wait| WAITS.contains(wait));
        wait.ok_or_else(|| Problem::invalid_at("/maxWait", "must be a duration from 1s to 5m"))
    });
    let actor = call.principal.actor();
    Ok(Mark {
        owner: body.owner.clone().unwrap_or(actor.clone()),
        actor,
        until: now().plus_millis(millis),
        millis,
        wait_millis: wait.transpose()?.map(|wait| wait.as_millis() as u64),
    })
}

/// Checks that the client may edit the service, and that the service lists `address`.
async fn check(
    shared: &Shared,
    call: &Call,
    state: &State,
    service: &str,
    address: Option<&str>,
) -> Result<(), Problem> {
    let table = current_table(shared, state).await?;
    let found = own_service(call, state, &table, service)?;
    call.trail.resource(Kind::Service, service);
    address.map_or(Ok(()), |address| check_listed(found, address))
}

/// Commits a claim. Returns a state that includes it, and whether it has changed anything.
async fn claim(
    shared: &Shared,
    call: &Call,
    service: &str,
    target: &str,
    action: Action,
) -> Result<(State, bool), Problem> {
    let claim = Claim {
        service: service.to_owned(),
        target: target.to_owned(),
        action,
        now: now(),
        is_time_confirmed: shared.admin.cluster.is_clock_confirmed(),
    };
    let changed = matches!(
        propose(shared, call, claim.command()).await?,
        Outcome::Applied { changed: true, .. }
    );
    let state = call
        .read(shared)
        .await
        .map_err(|problem| Problem::unknown_outcome(problem.detail()))?;
    Ok((state, changed))
}

fn described(target: &str) -> &str {
    if target == ALL {
        "any endpoint"
    } else {
        target
    }
}

/// Returns the marks of a service that have not ended.
pub(crate) fn of_service(status: &Status, service: &str) -> Vec<api::Mark> {
    let own = Mark::list(status).filter(|(own, _, mark)| *own == service && now() < mark.until);
    own.map(
        |(
            _,
            target,
            Mark {
                owner,
                actor,
                until,
                ..
            },
        )| api::Mark {
            target: target.to_owned(),
            owner,
            actor,
            until: time(until),
        },
    )
    .collect()
}

/// Returns a notice for each mark that takes endpoints out of use.
pub(crate) fn notices(status: &Status) -> impl Iterator<Item = Finding> {
    let running =
        Mark::list(status).filter(|(_, target, mark)| *target != DEPLOY && now() < mark.until);
    running.filter_map(|(service, target, mark)| {
        let service = Name::in_effect(service).ok()?;
        let actor = if mark.owner == DEPLOY {
            format!("A deploy by {}", mark.actor)
        } else {
            mark.actor
        };
        Some(codes::endpoint_marked(
            (Kind::Service, &service),
            described(target),
            actor,
            time(mark.until),
        ))
    })
}
