//! Makes backends alternate between failing and working.

use std::time::Duration;

use super::act::{Act, FaultError};
use crate::backend::{Backend, Behaviour, probe};
use crate::cluster::wait_for;

/// The time limit for a backend to change its behaviour. The limit is short because backends run as
/// tasks inside the suite.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The failure modes, in order. A backend works normally between them.
const TURN: [Behaviour; 4] = [
    Behaviour::Gone,
    Behaviour::Resets,
    Behaviour::Slow,
    Behaviour::HalfCloses,
];

/// Makes half of the backends misbehave, each cycling through the failure modes in a different
/// order. Requests to the other half must not be affected.
pub(super) async fn flap(act: &mut Act<'_>) -> Result<(), FaultError> {
    let all = &act.context.test.backends;
    let mut victims: Vec<&Backend> = all.iter().collect();
    act.rng.shuffle(&mut victims);
    victims.truncate(all.len() / 2);
    let names = victims
        .iter()
        .map(|backend| backend.name.as_str())
        .collect::<Vec<_>>()
        .join(", ");
    act.begin(names.clone());
    let mut wrong = None;
    let step = act.planned.length / (2 * TURN.len() as u32);
    'turns: for turn in 0..TURN.len() {
        for (place, backend) in victims.iter().enumerate() {
            wrong = set_and_verify(backend, TURN[(turn + place) % TURN.len()])
                .await
                .err();
            if wrong.is_some() {
                break 'turns;
            }
        }
        if turn == 0 {
            act.took_effect(format!("{names}: {TURN:?} in turn, each seen by a probe"));
        }
        act.hold_for(step).await;
        for backend in &victims {
            backend.behave(Behaviour::Well);
        }
        act.hold_for(step).await;
    }
    victims
        .iter()
        .for_each(|backend| backend.behave(Behaviour::Well));
    if let Some(wrong) = wrong {
        return Err(wrong);
    }
    act.heal();
    for backend in &victims {
        set_and_verify(backend, Behaviour::Well).await?;
    }
    act.healed("all backends answer");
    Ok(())
}

async fn set_and_verify(backend: &Backend, behaviour: Behaviour) -> Result<(), FaultError> {
    backend.behave(behaviour);
    let seen = wait_for(TIMEOUT, || async {
        Some(probe(backend.address).await).filter(|&seen| seen == behaviour)
    })
    .await;
    seen.map(drop).ok_or_else(|| {
        FaultError::Missed(format!(
            "{} did not switch to {behaviour:?} in time",
            backend.name
        ))
    })
}
