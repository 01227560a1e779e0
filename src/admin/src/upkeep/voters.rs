//! `PUT /v1/cluster/voters`.

use axum::extract::Request;
use raftgate_api as api;
use raftgate_model::Stored as _;
use raftgate_model::spec::format_duration;
use raftgate_model::upkeep::VoterGoal;

use super::{checked_state, duration, write};
use crate::protocol::call::Admitted;
use crate::protocol::fields::read;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, ok_at};

pub(crate) async fn put(Admitted(shared, call): Admitted, request: Request) -> Reply {
    let mut body: api::VoterGoal = read(&shared, &call, request).await?;
    let after = duration(
        body.exchange_after.as_deref(),
        "/exchangeAfter",
        10..=86_400,
    )?;
    let state = checked_state(&shared, &call).await?;
    let document = match body.count {
        None if after.is_none() => VoterGoal::remove(""),
        None => {
            return Err(Problem::invalid_at(
                "/exchangeAfter",
                "applies only to a goal of 3 or 5 voters",
            ));
        }
        Some(count @ (3 | 5)) => {
            let exchange_after = after.unwrap_or(VoterGoal::default().exchange_after);
            body.exchange_after = Some(format_duration(exchange_after));
            VoterGoal {
                count,
                exchange_after,
            }
            .put("")
        }
        Some(_) => return Err(Problem::invalid_at("/count", "valid values are 3 and 5")),
    };
    write(&shared, &call, vec![document]).await?;
    Ok(ok_at(state.revision(), &body))
}
