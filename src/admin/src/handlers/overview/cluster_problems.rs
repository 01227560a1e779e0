//! Finds the problems of members and tokens.

use std::time::SystemTime;

use super::problems::{Rule, expiry_phrase, is_near};
use crate::Shared;
use crate::api::Alert;
use crate::handlers::accounts::lasting_tokens;
use crate::model::State;
use crate::protocol::render::{now, system_time, time};
use crate::raft::{ClusterStatus, MemberStatus, Role, Trouble, TroubleKind};

/// The time for which a member may serve an outdated revision.
const LAG_MILLIS_MAX: u64 = 60_000;
const TOKEN_WARNING_DAYS: u64 = 7;

/// Returns the problems of the members, as this node sees them.
pub(super) fn of_members(shared: &Shared, status: &ClusterStatus, state: &State) -> Vec<Alert> {
    let mut problems = Vec::new();
    if !status.quorum {
        let text = match status.node_id {
            0 => "This node has not joined a cluster yet".to_owned(),
            id => format!("Node {id} has no quorum"),
        };
        let cause = status.removed.clone().or(status.bootstrap_failed.clone());
        let effect = "It keeps proxying, but cannot accept changes.";
        problems.push(Alert {
            nodes: vec![status.node_id],
            ..Rule::NoQuorum.critical(text, cause.unwrap_or_else(|| effect.to_owned()))
        });
    }
    let troubles = shared.admin.cluster.troubles();
    let has_further_writes =
        |id| (troubles.iter()).any(|it| (it.kind, it.node) == (TroubleKind::FurtherWrites, id));
    for member in status
        .members
        .iter()
        .filter(|it| !has_further_writes(it.id))
    {
        let diverged = member.diverged.as_ref().map(|difference| {
            let text = format!("Node {} has different data", member.id);
            Rule::Diverged.critical(text, difference)
        });
        let found = match member.reachable {
            true => diverged.or_else(|| outdated(member, state)),
            false => member
                .is_missed()
                .then(|| unreachable(shared, status, member)),
        };
        problems.extend(found.map(|alert| Alert {
            nodes: vec![member.id],
            ..alert
        }));
    }
    problems.extend(troubles.into_iter().map(of_trouble));
    problems
}

fn of_trouble(trouble: Trouble) -> Alert {
    let (rule, is_critical) = match trouble.kind {
        TroubleKind::FurtherWrites => (Rule::FurtherWrites, true),
        TroubleKind::OldDisk => (Rule::OldDisk, false),
        TroubleKind::OtherCluster => (Rule::OtherCluster, true),
        TroubleKind::NotReceiving => (Rule::NotReceiving, true),
        TroubleKind::SecondAddress => (Rule::SecondAddress, false),
        TroubleKind::ClockSkew => (Rule::ClockSkew, false),
        TroubleKind::DiskHung => (Rule::DiskHung, true),
        TroubleKind::PeerPortUnreachable => (Rule::PeerPortUnreachable, true),
        TroubleKind::WritesFailing => (Rule::WritesFailing, true),
        TroubleKind::LargePacketsLost => (Rule::LargePacketsLost, true),
        TroubleKind::BackupFailing => (Rule::BackupFailing, false),
        TroubleKind::RenewalFailing => (Rule::RenewalFailing, false),
        TroubleKind::PromotionFailing => (Rule::PromotionFailing, false),
        TroubleKind::RotationUnfinished => (Rule::RotationUnfinished, false),
        TroubleKind::KeyNotExported => {
            return Rule::KeyNotExported.notice(trouble.summary(), trouble.detail);
        }
    };
    let alert = Alert {
        nodes: vec![trouble.node],
        recovering: trouble.is_over,
        ..rule.warning(trouble.summary(), trouble.detail)
    };
    alert.critical_if(is_critical)
}

fn unreachable(shared: &Shared, status: &ClusterStatus, member: &MemberStatus) -> Alert {
    let voters = || status.members.iter().filter(|it| it.role == Role::Voter);
    let reachable = voters().filter(|it| it.reachable).count();
    let total = voters().count();
    let mut detail = format!(
        "Node {} gets no response from {}.",
        status.node_id, member.peer_address
    );
    if status.quorum && member.role == Role::Voter && reachable == total / 2 + 1 {
        detail.push_str(" If another voter fails, changes stop.");
    }
    let silence = shared.admin.cluster.silence_of(member.id);
    let since = silence.and_then(|silence| SystemTime::now().checked_sub(silence));
    Alert {
        since: since.map(system_time),
        ..Rule::MemberUnreachable.warning(format!("Node {} is unreachable", member.id), detail)
    }
}

fn outdated(member: &MemberStatus, state: &State) -> Option<Alert> {
    let served = member.published.filter(|it| *it < state.revision())?;
    let next = state.history_at(served.next()).or(state.history().next())?;
    let text = format!("Node {} still serves revision {served}", member.id);
    let detail = format!("The latest revision is {}.", state.revision());
    (next.at.plus_millis(LAG_MILLIS_MAX) < now()).then(|| Alert {
        since: Some(time(next.at)),
        ..Rule::RevisionOutdated.warning(text, detail)
    })
}

/// Returns a warning for each token that expires soon.
pub(super) fn of_tokens(state: &State) -> impl Iterator<Item = Alert> {
    let expiring = lasting_tokens(state).filter(|(.., end)| is_near(*end, TOKEN_WARNING_DAYS));
    expiring.map(|(account, id, end)| {
        let text = format!("A token of account {account} {}", expiry_phrase(end));
        let detail = format!("Create a new one, and revoke {id}.");
        Alert {
            resource: Some(format!("Account/{account}")),
            ..Rule::TokenExpiring.warning(text, detail)
        }
    })
}
