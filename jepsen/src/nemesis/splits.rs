//! Network faults: partitions, loss, delay and flapping, and isolating a node until it needs a
//! snapshot.

use std::time::{Duration, Instant};

use fastrand::Rng;
use reqwest::Method;
use serde_json::json;

use super::act::{Act, FaultError};
use super::huge;
use super::kind::Fault;
use crate::cluster::network::{Affected, Link, Port, Rule, Rules, Token, partition};
use crate::cluster::{Cluster, wait_for};

/// The time limit for a rule to affect some traffic. Heartbeats normally hit the rule much sooner.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(4);
/// The minimum and maximum duration of each partition while flapping.
const FLAP_MS: (u64, u64) = (100, 700);
const LOSS_PERCENT: (u32, u32) = (10, 50);
const DELAY_MS: (u64, u64) = (20, 200);
const LASTING_ROUND_TRIP: Duration = Duration::from_millis(300);
const TORN_PERCENT: (u32, u32) = (2, 10);
/// The range of bandwidth limits. The bandwidth is sufficient for heartbeats, but not for the
/// test's writes.
const BYTES_PER_SECOND: (u32, u32) = (8_000, 64_000);

/// Applies the fault's network rules, and later removes them.
pub(super) async fn split(act: &mut Act<'_>) -> Result<(), FaultError> {
    let leader = act.leader().await?;
    let order = act.shuffled(Some(leader));
    let rules = rules(act.planned.fault, leader, &order, &mut act.rng);
    act.nodes = if act.planned.fault.filters_leader() {
        vec![leader]
    } else if act.planned.fault == Fault::NarrowLink {
        // Writes must continue at every node.
        Vec::new()
    } else {
        nodes_of(&rules)
    };
    act.begin(describe(&rules));
    let network = &act.cluster().network;
    let token = network.disturb(rules.clone()).await?;
    let cluster = act.cluster();
    let fault = act.planned.fault;
    let large_write = async {
        match fault {
            Fault::WrongMtu => huge::submit(cluster, leader, 10, 200).await,
            Fault::NarrowLink => huge::submit(cluster, leader, 1_300, 1_000).await,
            _ => Ok(()),
        }
    };
    let (written, held) = tokio::join!(large_write, hold(act, &rules));
    network.restore(token).await?;
    written?;
    // The count is reset whenever another fault changes the rules.
    act.healed(format!("affected {} in total", held?));
    Ok(())
}

/// Keeps `rules` in force for the fault's duration, and returns the traffic that they have affected.
async fn hold(act: &mut Act<'_>, rules: &Rules) -> Result<Affected, FaultError> {
    let met = effect(act, rules).await?;
    act.took_effect(format!("{}; affected {met} so far", describe(rules)));
    act.hold().await;
    let total = act.cluster().network.met(rules.keys().copied()).await?;
    act.heal();
    Ok(total)
}

/// Creates a different partition every few hundred milliseconds.
pub(super) async fn flap(act: &mut Act<'_>) -> Result<(), FaultError> {
    let leader = act.leader().await?;
    act.nodes = act.cluster().members();
    act.begin("");
    let network = &act.cluster().network;
    let began = Instant::now();
    let mut splits = 0;
    let mut met = Affected::default();
    while began.elapsed() < act.planned.length && !act.context.is_over() {
        let side = act.shuffled(None);
        let (one, other) = side.split_at(act.rng.usize(1..=side.len() / 2));
        let rules = partition(&side, &[one, other]);
        let token = network.disturb(rules.clone()).await?;
        let span = act.rng.u64(FLAP_MS.0..=FLAP_MS.1);
        act.hold_for(Duration::from_millis(span)).await;
        met += network.met(rules.keys().copied()).await?;
        splits += 1;
        network.restore(token).await?;
        act.hold_for(Duration::from_millis(span / 2)).await;
    }
    if met == Affected::default() {
        return Err(FaultError::Missed(format!(
            "{splits} splits affected no traffic"
        )));
    }
    act.took_effect(format!(
        "{splits} splits affected {met}; node {leader} was the leader before"
    ));
    act.heal();
    act.healed("");
    Ok(())
}

/// Waits until the rules have affected some traffic.
async fn effect(act: &Act<'_>, rules: &Rules) -> Result<Affected, FaultError> {
    let network = &act.cluster().network;
    let met = wait_for(EFFECT_TIMEOUT, || async {
        network
            .met(rules.keys().copied())
            .await
            .ok()
            .filter(|met| met.pieces > 0)
    });
    met.await
        .ok_or_else(|| FaultError::Missed("the rules affected no traffic".to_owned()))
}

fn nodes_of(rules: &Rules) -> Vec<u32> {
    let mut nodes: Vec<u32> = rules.keys().flat_map(|&(from, to)| [from, to]).collect();
    nodes.sort_unstable();
    nodes.dedup();
    nodes
}

fn describe(rules: &Rules) -> String {
    let rule = |(&(from, to), rule): (&Link, &Rule)| match rule {
        rule if rule.cut => format!("{from}>{to}"),
        rule if rule.loss_percent > 0 => format!("{from}>{to} loses {} %", rule.loss_percent),
        rule if rule.torn_percent > 0 => format!("{from}>{to} cuts {} %", rule.torn_percent),
        rule if rule.peer_port != Port::Open => format!("{from}>{to} peer port"),
        rule if rule.has_wrong_mtu => format!("{from}>{to} drops large packets"),
        rule if rule.half_open => format!("{from}>{to} half-open"),
        Rule {
            bytes_per_second: Some(rate),
            ..
        } => format!("{from}>{to} {rate} bytes/s"),
        rule => format!("{from}>{to} {} ms later", rule.delay.as_millis()),
    };
    rules.iter().map(rule).collect::<Vec<_>>().join(" ")
}

/// Builds the link rules for a fault. `others` lists the followers, in any order.
fn rules(fault: Fault, leader: u32, others: &[u32], rng: &mut Rng) -> Rules {
    let all: Vec<u32> = others.iter().copied().chain([leader]).collect();
    let minority = all.len().saturating_sub(1) / 2;
    let everywhere = |rule: Rule| {
        let pairs = all
            .iter()
            .flat_map(|&a| all.iter().map(move |&b| (a, b)))
            .filter(|(a, b)| a != b);
        pairs.map(|link| (link, rule)).collect::<Rules>()
    };
    let to_leader = |peer_port| {
        let rule = Rule {
            peer_port,
            ..Rule::SOUND
        };
        others.iter().map(|&id| ((id, leader), rule)).collect()
    };
    match fault {
        Fault::PartitionLeaderMinority => {
            // Group the leader with as many nodes as possible without forming a majority.
            let (companions, rest) = others.split_at(minority.saturating_sub(1));
            let side: Vec<u32> = companions.iter().copied().chain([leader]).collect();
            partition(&all, &[&side, rest])
        }
        Fault::PartitionLeaderMajority => {
            partition(&all, &[&others[..1], &without(&all, &others[..1])])
        }
        Fault::PartitionOneWay => one_way(leader, others, Rule::CUT, rng),
        Fault::HalfOpen => one_way(
            leader,
            others,
            Rule {
                half_open: true,
                ..Rule::SOUND
            },
            rng,
        ),
        Fault::PartitionBridge => {
            // One random node can reach all the others, which are split into two halves.
            let bridge = all[rng.usize(..all.len())];
            let rest = without(&all, &[bridge]);
            let (one, other) = rest.split_at(rest.len() / 2);
            partition(&rest, &[one, other])
        }
        Fault::PartitionAll => partition(&all, &Vec::from_iter(all.chunks(1))),
        Fault::PartitionRing => {
            let ring = &all;
            let count = ring.len();
            let distance = |a: usize, b: usize| (a + count - b) % count;
            let near = |a: usize, b: usize| match count {
                // In a ring of three, all nodes are neighbours, so cut one link instead.
                3 => a + b != 1,
                _ => distance(a, b) == 1 || distance(b, a) == 1,
            };
            let pairs = (0..count).flat_map(|a| (0..count).map(move |b| (a, b)));
            pairs
                .filter(|&(a, b)| a != b && !near(a, b))
                .map(|(a, b)| ((ring[a], ring[b]), Rule::CUT))
                .collect()
        }
        Fault::PeerPortRefused => to_leader(Port::Refused),
        Fault::PeerPortDropped => to_leader(Port::Dropped),
        Fault::WrongMtu => {
            let rule = Rule {
                has_wrong_mtu: true,
                ..Rule::SOUND
            };
            others
                .iter()
                .map(|&other| ((leader, other), rule))
                .collect()
        }
        Fault::NarrowLink => everywhere(Rule {
            bytes_per_second: Some(500_000),
            ..Rule::SOUND
        }),
        Fault::LastingDelay => everywhere(Rule {
            delay: LASTING_ROUND_TRIP / 2,
            ..Rule::SOUND
        }),
        Fault::Loss => everywhere(Rule {
            loss_percent: rng.u32(LOSS_PERCENT.0..=LOSS_PERCENT.1),
            ..Rule::SOUND
        }),
        Fault::CutMidFrame => everywhere(Rule {
            torn_percent: rng.u32(TORN_PERCENT.0..=TORN_PERCENT.1),
            ..Rule::SOUND
        }),
        Fault::SlowLink => everywhere(Rule {
            bytes_per_second: Some(rng.u32(BYTES_PER_SECOND.0..=BYTES_PER_SECOND.1)),
            ..Rule::SOUND
        }),
        _ => everywhere(Rule {
            delay: Duration::from_millis(rng.u64(DELAY_MS.0..=DELAY_MS.1)),
            ..Rule::SOUND
        }),
    }
}

/// Applies `rule` in one direction between the leader and one or more followers.
fn one_way(leader: u32, others: &[u32], rule: Rule, rng: &mut Rng) -> Rules {
    let targets = &others[..rng.usize(1..=others.len())];
    let outward = rng.bool();
    targets
        .iter()
        .map(|&other| {
            (
                if outward {
                    (leader, other)
                } else {
                    (other, leader)
                },
                rule,
            )
        })
        .collect()
}

pub(super) fn without(all: &[u32], some: &[u32]) -> Vec<u32> {
    all.iter()
        .copied()
        .filter(|id| !some.contains(id))
        .collect()
}

/// Isolates a node from all others until the returned token is used to restore the network.
pub(super) async fn isolate(cluster: &Cluster, id: u32) -> anyhow::Result<Token> {
    let members = cluster.members();
    let others = without(&members, &[id]);
    cluster
        .network
        .disturb(partition(&members, &[&[id], &others]))
        .await
}

/// Isolates a follower, and fills the log until the entries that the follower is missing have been
/// purged.
pub(super) async fn fall_behind(act: &mut Act<'_>) -> Result<(), FaultError> {
    let leader = act.leader().await?;
    let victims: Vec<u32> = act.shuffled(Some(leader)).into_iter().take(1).collect();
    act.claim(victims)?;
    let cluster = act.cluster();
    let behind = act.nodes[0];
    let others = without(&cluster.members(), &act.nodes);
    act.begin("");
    let installed_before = cluster
        .metric(behind, SNAPSHOTS_INSTALLED)
        .await
        .unwrap_or(0.0);
    let token = cluster
        .network
        .disturb(partition(&cluster.members(), &[&act.nodes, &others]))
        .await?;
    let purged = fill_log(cluster, behind, &others).await;
    if let Ok(description) = &purged {
        act.took_effect(description.clone());
        act.hold().await;
        act.heal();
    }
    cluster.network.restore(token).await?;
    purged?;
    let installed = wait_for(SNAPSHOT_TIMEOUT, || async {
        cluster
            .metric(behind, SNAPSHOTS_INSTALLED)
            .await
            .filter(|&count| count > installed_before)
    });
    if installed.await.is_none() {
        return Err(FaultError::Product(format!(
            "node {behind} did not receive a snapshot within {SNAPSHOT_TIMEOUT:?} after the fault \
             was healed"
        )));
    }
    act.healed(format!("node {behind} installed a snapshot"));
    Ok(())
}

const SNAPSHOTS_INSTALLED: &str = "raftgate_raft_snapshots_installed_total";
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit for filling the log.
const FILL_TIMEOUT: Duration = Duration::from_secs(90);
/// The number of endpoints in a filler service. This makes the service about 100 KB in size.
const FILLER_ENDPOINTS: u32 = 2_000;
const FILLERS: u32 = 4;

/// Writes large services through `others` until they have all purged entries that `behind` lacks.
pub(super) async fn fill_log(
    cluster: &Cluster,
    behind: u32,
    others: &[u32],
) -> Result<String, FaultError> {
    let index = |id, field: &'static str| async move {
        cluster.get(id, "/v1/cluster").await?[field].as_u64()
    };
    let has = index(behind, "lastLogIndex").await.ok_or_else(|| {
        FaultError::Missed(format!("node {behind} does not report its last log index"))
    })?;
    let deadline = Instant::now() + FILL_TIMEOUT;
    for round in 0u32.. {
        let endpoint = |n: u32| {
            json!({"address": format!("10.{}.{}.{}:{}", n % 250, n / 250,
            round % 250, 1000 + round / 250)})
        };
        let body = json!({"endpoints": (0..FILLER_ENDPOINTS).map(endpoint).collect::<Vec<_>>()});
        let node = others[round as usize % others.len()];
        // Ignore errors, because the loop's exit condition depends only on the log indexes.
        let _ = cluster
            .call(
                node,
                Method::PUT,
                &format!("/v1/services/filler-{}", round % FILLERS),
                &body,
            )
            .await;
        let mut purged = Vec::new();
        for &id in others {
            purged.extend(index(id, "purgedIndex").await);
        }
        if purged.len() == others.len() && purged.iter().all(|&purged| purged > has) {
            return Ok(format!(
                "the log of node {behind} ends at {has}, and the other nodes have purged up to \
                 {purged:?}"
            ));
        }
        if Instant::now() > deadline {
            return Err(FaultError::Missed(format!(
                "nothing beyond {has} was purged within {FILL_TIMEOUT:?}: {purged:?}"
            )));
        }
    }
    Err(FaultError::Missed("no more rounds".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(fault: Fault, nodes: u32) -> Vec<Link> {
        let others: Vec<u32> = (2..=nodes).collect();
        rules(fault, 1, &others, &mut Rng::with_seed(1))
            .into_keys()
            .collect()
    }

    #[test]
    fn leader_is_on_the_requested_side() {
        assert_eq!(
            cut(Fault::PartitionLeaderMinority, 3),
            [(1, 2), (1, 3), (2, 1), (3, 1)]
        );
        // Nodes 1 and 2 are separated from 3, 4 and 5.
        let five = cut(Fault::PartitionLeaderMinority, 5);
        assert!(
            !five.contains(&(1, 2))
                && five.contains(&(1, 3))
                && five.contains(&(5, 2))
                && five.len() == 12
        );
        assert_eq!(
            cut(Fault::PartitionLeaderMajority, 3),
            [(1, 2), (2, 1), (2, 3), (3, 2)]
        );
    }

    #[test]
    fn one_way_is_one_way() {
        let links = cut(Fault::PartitionOneWay, 5);
        assert!(!links.is_empty() && links.iter().all(|&(from, to)| !links.contains(&(to, from))));
    }

    #[test]
    fn connection_faults_are_described() {
        let description = |fault| describe(&rules(fault, 1, &[2], &mut Rng::with_seed(1)));
        for (fault, words) in [
            (Fault::CutMidFrame, "1>2 cuts "),
            (Fault::SlowLink, " bytes/s 2>1 "),
            (Fault::HalfOpen, " half-open"),
            (Fault::Delay, " ms later 2>1"),
        ] {
            assert!(description(fault).contains(words), "{}", description(fault));
        }
        let wave = rules(Fault::HalfOpen, 1, &[2, 3], &mut Rng::with_seed(1));
        assert!(
            !wave.is_empty()
                && wave
                    .keys()
                    .all(|&(from, to)| !wave.contains_key(&(to, from))),
            "{wave:?}"
        );
    }

    #[test]
    fn each_node_of_a_ring_reaches_two_and_a_bridge_all() {
        let ring = cut(Fault::PartitionRing, 5);
        assert!((1..=5).all(|node| ring.iter().filter(|&&(from, _)| from == node).count() == 2));
        assert_eq!(cut(Fault::PartitionRing, 3).len(), 2);
        let bridge = cut(Fault::PartitionBridge, 5);
        assert_eq!(
            (1..=5)
                .filter(|node| bridge.iter().all(|(from, to)| from != node && to != node))
                .count(),
            1
        );
    }
}
