//! Transfers leadership through the admin API.

use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::json;

use super::act::{Act, FaultError};
use crate::cluster::wait_for;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Requests a transfer to a random follower, and waits until that node is the leader.
pub(super) async fn transfer(act: &mut Act<'_>) -> Result<(), FaultError> {
    let leader = act.leader().await?;
    let target = act.shuffled(Some(leader))[0];
    act.nodes = vec![leader, target];
    act.begin(format!("from node {leader} to node {target}"));
    let cluster = act.cluster();
    let began = Instant::now();
    let called = cluster
        .call(
            leader,
            Method::POST,
            "/v1/cluster/leader",
            &json!({"id": target}),
        )
        .await;
    let (status, body) = called.map_err(|error| FaultError::Missed(format!("{error:#}")))?;
    match status {
        200..300 => {}
        404 | 405 | 501 => {
            return Err(FaultError::NotInjectable(
                "this build has no membership API".to_owned(),
            ));
        }
        _ => return Err(FaultError::Missed(format!("{status}: {}", body["detail"]))),
    }
    let leads = wait_for(TIMEOUT, || async {
        cluster.leader().await.filter(|&now| now == target)
    })
    .await;
    if leads.is_none() {
        return Err(FaultError::Missed(format!(
            "node {target} did not become the leader within {TIMEOUT:?}"
        )));
    }
    act.took_effect(format!(
        "node {target} became the leader after {} ms",
        began.elapsed().as_millis()
    ));
    act.hold().await;
    act.heal();
    act.healed("");
    Ok(())
}
