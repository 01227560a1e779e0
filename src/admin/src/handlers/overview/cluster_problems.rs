//! Finds the problems of members and tokens.

use std::time::SystemTime;

use raftgate_checks::{Finding, codes};
use raftgate_model::State;
use raftgate_raft::{ClusterStatus, MemberStatus, Role, Trouble, TroubleKind};

use super::expiry::{expiry_phrase, is_near};
use crate::Shared;
use crate::handlers::accounts::lasting_tokens;
use crate::protocol::render::{now, system_time, time};

/// The time for which a member may serve an outdated revision.
const LAG_MILLIS_MAX: u64 = 60_000;
const TOKEN_WARNING_DAYS: u64 = 7;

/// Returns the problems of the members, as this node sees them.
pub(super) fn of_members(shared: &Shared, status: &ClusterStatus, state: &State) -> Vec<Finding> {
    let mut problems = Vec::new();
    if !status.quorum {
        let cause = status
            .removed
            .as_deref()
            .or(status.bootstrap_failed.as_deref());
        let cause = cause.unwrap_or("It keeps proxying, but cannot accept changes.");
        problems.push(match status.node_id {
            0 => codes::not_joined(cause).on([0]),
            id => codes::no_quorum(id, cause).on([id]),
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
        let diverged = member
            .diverged
            .as_ref()
            .map(|difference| codes::diverged(member.id, difference));
        let found = match member.reachable {
            true => diverged.or_else(|| outdated(member, state)),
            false => member
                .is_missed()
                .then(|| unreachable(shared, status, member)),
        };
        problems.extend(found.map(|finding| finding.on([member.id])));
    }
    problems.extend(troubles.into_iter().map(of_trouble));
    problems
}

fn of_trouble(trouble: Trouble) -> Finding {
    let Trouble { node, detail, .. } = trouble;
    let finding = match trouble.kind {
        TroubleKind::FurtherWrites => codes::further_writes(node, detail),
        TroubleKind::OldDisk => codes::old_disk(node, detail),
        TroubleKind::OtherCluster => codes::other_cluster(node, detail),
        TroubleKind::NotReceiving => codes::not_receiving(node, detail),
        TroubleKind::SecondAddress => codes::second_address(node, detail),
        TroubleKind::ClockSkew => codes::clock_skew(node, detail),
        TroubleKind::DiskHung => codes::disk_hung(node, detail),
        TroubleKind::PeerPortUnreachable => codes::peer_port_unreachable(node, detail),
        TroubleKind::WritesFailing => codes::writes_failing(node, detail),
        TroubleKind::LargePacketsLost => codes::large_packets_lost(node, detail),
        TroubleKind::BackupFailing => codes::backup_failing(node, detail),
        TroubleKind::RenewalFailing => codes::renewal_failing(node, detail),
        TroubleKind::PromotionFailing => codes::promotion_failing(detail),
        TroubleKind::RotationUnfinished => codes::rotation_unfinished(detail),
        TroubleKind::KeyNotExported => return codes::key_not_exported(detail),
    };
    Finding {
        recovering: trouble.is_over,
        ..finding.on([node])
    }
}

fn unreachable(shared: &Shared, status: &ClusterStatus, member: &MemberStatus) -> Finding {
    let voters = || status.members.iter().filter(|it| it.role == Role::Voter);
    let reachable = voters().filter(|it| it.reachable).count();
    let total = voters().count();
    let is_last = status.quorum && member.role == Role::Voter && reachable == total / 2 + 1;
    let effect = if is_last {
        " If another voter fails, changes stop."
    } else {
        ""
    };
    let silence = shared.admin.cluster.silence_of(member.id);
    let since = silence.and_then(|silence| SystemTime::now().checked_sub(silence));
    Finding {
        since: since.map(system_time),
        ..codes::member_unreachable(member.id, status.node_id, &member.peer_address, effect)
    }
}

fn outdated(member: &MemberStatus, state: &State) -> Option<Finding> {
    let served = member.published.filter(|it| *it < state.revision())?;
    let next = state.history_at(served.next()).or(state.history().next())?;

    (next.at.plus_millis(LAG_MILLIS_MAX) < now()).then(|| Finding {
        since: Some(time(next.at)),
        ..codes::revision_outdated(member.id, served, state.revision())
    })
}

/// Returns a warning for each token that expires soon.
pub(super) fn of_tokens(state: &State) -> impl Iterator<Item = Finding> {
    let expiring = lasting_tokens(state).filter(|(.., end)| is_near(*end, TOKEN_WARNING_DAYS));
    expiring.map(|(account, id, end)| Finding {
        resource: Some(format!("Account/{account}")),
        ..codes::token_expiring(account.to_string(), expiry_phrase(end), id)
    })
}
