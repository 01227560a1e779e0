//! The `membership` workload. The cluster grows, shrinks and replaces members, while the `register`
//! clients run.
//!
//! Node IDs are never reused, so each spare joins once. Changes are made one at a time, and each is
//! verified by reading it back.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value as Json, json};
use tokio::process::Command;

use super::{Choice, TestContext};
use crate::cluster::{Cluster, wait_for};
use crate::history::{Kind, Op, Process};

/// The number of nodes that may join during a test.
pub(crate) const SPARES: u32 = 4;
/// The minimum cluster size.
const MEMBERS_MIN: usize = 3;
/// The time limit for a change, allowing for concurrent faults.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit for a node to notice that it was removed.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before a removed node is killed, which allows in-flight proxied requests to finish.
const DRAIN_TIME: Duration = Duration::from_millis(500);
/// The pause between changes.
const PAUSE: Duration = Duration::from_secs(1);
/// The operator's client number. It is higher than the numbers of all regular clients.
const OPERATOR: u32 = 3_000;

/// Returns an explanation if the program under test cannot change its membership.
pub(crate) async fn refusal(cluster: &Cluster) -> Option<String> {
    let help = Command::new(&cluster.settings.binary)
        .args(["serve", "--help"])
        .output()
        .await;
    let knows = help.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains("--join"));
    (!knows).then(|| {
        "not injectable: this build has no membership API (`serve` has no --join)".to_owned()
    })
}

/// A membership change that the operator makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    Grow {
        spare: u32,
    },
    Shrink {
        member: u32,
    },
    Replace {
        member: u32,
        spare: u32,
    },
    DemoteAndPromote {
        member: u32,
    },
    /// Kills a voter, and removes it once the cluster itself has given its place to the spare.
    Exchange {
        member: u32,
        spare: u32,
    },
}

impl Change {
    fn nodes(self) -> Vec<u32> {
        match self {
            Change::Grow { spare } => vec![spare],
            Change::Shrink { member } | Change::DemoteAndPromote { member } => vec![member],
            Change::Replace { member, spare } | Change::Exchange { member, spare } => {
                vec![member, spare]
            }
        }
    }

    fn words(self) -> String {
        match self {
            Change::Grow { spare } => format!("add node {spare}"),
            Change::Exchange { member, spare } => {
                format!("let the cluster exchange node {member} for node {spare}")
            }
            Change::Shrink { member } => format!("remove node {member}"),
            Change::Replace { member, spare } => format!("replace node {member} with node {spare}"),
            Change::DemoteAndPromote { member } => {
                format!("demote node {member} and promote it again")
            }
        }
    }

    /// Returns the node that the change removes, if any.
    fn leaves(self) -> Option<u32> {
        match self {
            Change::Shrink { member }
            | Change::Replace { member, .. }
            | Change::Exchange { member, .. } => Some(member),
            Change::Grow { .. } | Change::DemoteAndPromote { .. } => None,
        }
    }
}

/// Changes the membership until the test ends.
pub(super) async fn run(context: TestContext) {
    let mut choice = Choice::new(context.seed, OPERATOR);
    let mut spares: Vec<u32> = (context.nodes + 1..=context.nodes + SPARES).rev().collect();
    let mut process = context.recorder.new_process();
    while !context.stopped() {
        context.pause(PAUSE + choice.think()).await;
        let change = choose(
            &mut choice,
            &context.cluster.members(),
            spares.last().copied(),
        );
        // Skip the change if a fault has claimed one of its nodes.
        let Ok(_claim) = context.cluster.claims.take(&change.nodes()) else {
            continue;
        };
        if matches!(
            change,
            Change::Grow { .. } | Change::Replace { .. } | Change::Exchange { .. }
        ) {
            spares.pop();
        }
        process = play(&context, process, change).await;
    }
}

fn choose(choice: &mut Choice, members: &[u32], spare: Option<u32>) -> Change {
    let member = choice.one_of(members).unwrap_or(1);
    let may_shrink = members.len() > MEMBERS_MIN;
    let turn = choice.key(4);
    match (spare, turn) {
        (Some(spare), 0) => Change::Grow { spare },
        (Some(spare), 1) => Change::Replace { member, spare },
        (Some(spare), 2) => Change::Exchange { member, spare },
        _ if may_shrink && turn < 3 => Change::Shrink { member },
        _ => Change::DemoteAndPromote { member },
    }
}

/// Makes a membership change and records it. Returns the process to use for the next change.
async fn play(context: &TestContext, process: Process, change: Change) -> Process {
    let op = Op::Membership {
        change: change.words(),
        leaves: change.leaves(),
    };
    context.recorder.invoke(process, None, op.clone());
    match make(&context.cluster, change).await {
        Ok(()) => {
            context.recorder.end(process, Kind::Ok, None, op, None);
            process
        }
        Err(error) => {
            context
                .recorder
                .end(process, Kind::Info, None, op, Some(error));
            context.recorder.new_process()
        }
    }
}

async fn make(cluster: &Cluster, change: Change) -> Result<(), String> {
    match change {
        Change::Grow { spare } => join(cluster, spare).await,
        Change::Exchange { member, spare } => exchange(cluster, member, spare).await,
        Change::Shrink { member } => remove(cluster, member).await,
        Change::Replace { member, spare } => {
            join(cluster, spare).await?;
            remove(cluster, member).await
        }
        Change::DemoteAndPromote { member } => {
            set_role(cluster, member, "learner").await?;
            set_role(cluster, member, "voter").await
        }
    }
}

/// Starts a spare node, waits until it has joined as a learner, and promotes it.
async fn join(cluster: &Cluster, spare: u32) -> Result<(), String> {
    start_learner(cluster, spare).await?;
    set_role(cluster, spare, "voter").await
}

/// Switches the automatic voters on for the rest of the test, and lets them replace `member`.
async fn exchange(cluster: &Cluster, member: u32, spare: u32) -> Result<(), String> {
    let goal = json!({"count": MEMBERS_MIN, "exchangeAfter": "10s"});
    let is_set = wait_for(CHANGE_TIMEOUT, || async {
        let response = cluster
            .call(
                cluster.leader().await?,
                Method::PUT,
                "/v1/cluster/voters",
                &goal,
            )
            .await;
        response
            .ok()
            .filter(|(_, body)| body["count"] == MEMBERS_MIN)
    });
    is_set.await.ok_or("the goal was not accepted")?;
    start_learner(cluster, spare).await?;
    cluster.set_member(member, false);
    tokio::time::sleep(DRAIN_TIME).await;
    cluster
        .node(member)
        .kill()
        .await
        .map_err(|error| format!("{error:#}"))?;
    let is_exchanged = wait_for(CHANGE_TIMEOUT, || async {
        (role(cluster, member).await?? == "learner").then_some(())
    })
    .await;
    // Faults can keep each leader from counting to the end.
    set_role(cluster, spare, "voter").await?;
    change_until(cluster, Method::DELETE, member, &Json::Null, |role| {
        role.is_none()
    })
    .await?;
    is_exchanged.ok_or_else(|| format!("node {member} was not exchanged within {CHANGE_TIMEOUT:?}"))
}

async fn start_learner(cluster: &Cluster, spare: u32) -> Result<(), String> {
    let through = cluster
        .members()
        .first()
        .copied()
        .ok_or("there are no members")?;
    let address = cluster.node(through).peer.to_string();
    let started = cluster
        .start_with(spare, &["--join".to_owned(), address])
        .await;
    started.map_err(|error| format!("{error:#}"))?;
    // From now on, the node is healed and restarted like any other member.
    cluster.set_member(spare, true);
    let learns = wait_for(CHANGE_TIMEOUT, || async {
        role(cluster, spare).await.flatten()
    })
    .await;
    learns.ok_or_else(|| {
        format!("node {spare} did not become a learner within {CHANGE_TIMEOUT:?}")
    })?;
    Ok(())
}

async fn set_role(cluster: &Cluster, id: u32, wanted: &str) -> Result<(), String> {
    change_until(
        cluster,
        Method::PATCH,
        id,
        &json!({"role": wanted}),
        |role| role == Some(wanted),
    )
    .await
}

/// Removes a member, verifies that the member notices its removal, and kills it.
async fn remove(cluster: &Cluster, id: u32) -> Result<(), String> {
    let removed = change_until(cluster, Method::DELETE, id, &Json::Null, |role| {
        role.is_none()
    })
    .await;
    if removed.is_ok() || role(cluster, id).await == Some(None) {
        cluster.set_member(id, false);
    }
    removed?;
    let knows = wait_for(REMOVAL_TIMEOUT, || async {
        cluster
            .get(id, "/readyz/control")
            .await
            .is_none()
            .then_some(())
    })
    .await;
    // Let in-flight requests finish. Clients do not send new requests to a removed node.
    tokio::time::sleep(DRAIN_TIME).await;
    cluster
        .node(id)
        .kill()
        .await
        .map_err(|error| format!("{error:#}"))?;
    knows.ok_or_else(|| {
        format!("node {id} was removed but still reports that its control plane is ready")
    })
}

/// Repeats a request until the change can be read back, because requests may be refused while there
/// is no leader.
async fn change_until(
    cluster: &Cluster,
    method: Method,
    id: u32,
    body: &Json,
    done: impl Fn(Option<&str>) -> bool,
) -> Result<(), String> {
    let last = std::sync::Mutex::new("no response".to_owned());
    let changed = wait_for(CHANGE_TIMEOUT, || async {
        let through = cluster.members().into_iter().find(|&member| member != id)?;
        let result = cluster
            .call(
                through,
                method.clone(),
                &format!("/v1/cluster/members/{id}"),
                body,
            )
            .await;
        let response = match result {
            Ok((status, response)) => format!("{status} {}", response["detail"]),
            Err(error) => format!("{error:#}"),
        };
        if let Ok(mut last) = last.lock() {
            *last = response;
        }
        let role = role(cluster, id).await?;
        done(role.as_deref()).then_some(())
    });
    let changed = changed.await;
    let last = last.into_inner().unwrap_or_default();
    changed.ok_or_else(|| {
        format!(
            "{method} of member {id}: not read back within {CHANGE_TIMEOUT:?}; last response: \
             {last}"
        )
    })
}

/// Returns a node's role according to the leader: `None` if there is no leader, or `Some(None)` if
/// the node is not a member.
async fn role(cluster: &Cluster, id: u32) -> Option<Option<String>> {
    let leader = cluster.leader().await?;
    let status = cluster.get(leader, "/v1/cluster").await?;
    let members = status["members"].as_array()?;
    let member = members
        .iter()
        .find(|member| member["id"].as_u64() == Some(u64::from(id)));
    Some(
        member
            .and_then(|member| member["role"].as_str())
            .map(str::to_owned),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_keep_three_members_and_use_each_spare_once() {
        for seed in 0..50 {
            let mut choice = Choice::new(seed, OPERATOR);
            let mut members = vec![1, 2, 3];
            let mut spares = vec![7, 6, 5, 4];
            for _ in 0..40 {
                match choose(&mut choice, &members, spares.last().copied()) {
                    Change::Grow { spare } => members.push(spare),
                    Change::Shrink { member } => members.retain(|&id| id != member),
                    Change::Replace { member, spare } | Change::Exchange { member, spare } => {
                        members.push(spare);
                        members.retain(|&id| id != member);
                    }
                    Change::DemoteAndPromote { member } => assert!(members.contains(&member)),
                }
                spares.retain(|spare| !members.contains(spare));
                assert!(members.len() >= MEMBERS_MIN, "{members:?}");
            }
        }
    }
}
