//! The nemesis, which schedules, injects and heals faults.
//!
//! A [`plan::Plan`] is derived from the seed alone. One async function runs each planned fault from
//! injection to healing, so no explicit state machine is needed. [`act::Act`] records the events,
//! and a fault is `ok` in the history only after its effect has been observed.

mod act;
mod backends;
mod clock;
mod confirmation;
mod context;
mod copies;
mod crash;
mod disk_error;
mod disks;
mod files;
mod huge;
mod in_place;
mod kind;
mod leadership;
mod peers;
mod plan;
mod processes;
#[cfg(test)]
mod rehearsal;
mod splits;
mod storm;

use std::time::Duration;

use tokio::task::JoinSet;

use crate::cluster::isolation::Isolation;
use crate::cluster::{Settings, shell};
use crate::test::Workload;

pub(crate) use act::FaultError;
pub(crate) use context::FaultContext;
pub(crate) use kind::{Fault, MIX, NONE};
pub(crate) use plan::Plan;

use act::Act;
use plan::Planned;

/// Returns the missing requirement if a fault cannot be injected into this program on this machine.
/// This check does not require any running nodes.
pub(crate) fn refusal(fault: Fault, settings: &Settings, workload: Workload) -> Option<String> {
    let namespaces = settings.isolation == Isolation::Namespaces;
    let images = || {
        (!namespaces).then(|| {
            "this fault needs a disk image per node: run as root, with --isolation namespaces"
                .to_owned()
        })
    };
    match fault {
        Fault::PowerCutOne
        | Fault::PowerCutMajority
        | Fault::PowerCutAll
        | Fault::DiskFull
        | Fault::StuckDisk
        | Fault::HungDiskFollower
        | Fault::HungDiskLeader
        | Fault::HungDiskMajority
        | Fault::DiskError => images(),
        Fault::SlowDisk => images().or_else(crate::cluster::Throttle::refusal),
        fault if fault.acts_on_clocks() => settings
            .faketime
            .is_none()
            .then(|| "libfaketime is not installed (Debian: apt-get install faketime)".to_owned()),
        fault if fault.slows_syncs() => (!shell::exists("cc"))
            .then(|| "cc is not installed (Debian: apt-get install gcc)".to_owned()),
        fault if fault.filters_leader() => (!namespaces).then(|| {
            "packets can be filtered only in namespaces: run as root, with --isolation namespaces"
                .to_owned()
        }),
        Fault::CrashPoint => crash::refusal(&settings.binary),
        fault if fault.acts_on_connections() => namespaces.then(|| {
            "this fault acts on TCP connections, not packets: run it alone, or with --isolation \
             loopback"
                .to_owned()
        }),
        Fault::WrongPeer => (!namespaces).then(|| {
            "addresses can be swapped only in namespaces: run as root, with --isolation namespaces"
                .to_owned()
        }),
        Fault::Clone => (!namespaces).then(|| {
            "a clone needs the network of its original: run as root, with --isolation namespaces"
                .to_owned()
        }),
        Fault::RollingUpgrade => settings
            .other_binary
            .is_none()
            .then(|| "needs another build: --other-binary PATH".to_owned()),
        Fault::SwapStorm => (workload == Workload::Set).then(|| {
            "the set workload writes each route only once: choose another --workload".to_owned()
        }),
        _ => None,
    }
}

/// Runs the plan until the fault phase ends. Each fault is healed before this returns.
pub(crate) async fn play(context: &FaultContext, plan: Plan) -> anyhow::Result<()> {
    let mut lanes = JoinSet::new();
    for lane in plan.lanes {
        let context = context.clone();
        lanes.spawn(async move {
            for planned in lane {
                context.wait_until(planned.at).await;
                if context.is_over() {
                    break;
                }
                play_one(&context, planned).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(lane) = lanes.join_next().await {
        lane??;
    }
    Ok(())
}

async fn play_one(context: &FaultContext, planned: Planned) -> anyhow::Result<()> {
    let mut act = Act::new(context, planned);
    let act = &mut act;
    let played = match planned.fault {
        Fault::KillFollower
        | Fault::KillLeader
        | Fault::KillLeaderOnce
        | Fault::KillMajority
        | Fault::KillAll => processes::kill(act).await,
        Fault::CrashPoint => crash::crash(act).await,
        Fault::RestartLeader => processes::restart_leader(act).await,
        Fault::PauseFollower | Fault::PauseLeader | Fault::PauseMajority => {
            processes::pause(act).await
        }
        Fault::InPlace | Fault::KillInPlace => in_place::restart(act).await,
        Fault::RollingRestart => processes::rolling_restart(act).await,
        Fault::RollingUpgrade => processes::rolling_upgrade(act).await,
        Fault::PartitionLeaderMinority
        | Fault::PartitionLeaderMajority
        | Fault::PartitionOneWay
        | Fault::PartitionBridge
        | Fault::PartitionRing
        | Fault::PartitionAll
        | Fault::Loss
        | Fault::Delay
        | Fault::SlowLink
        | Fault::CutMidFrame
        | Fault::HalfOpen
        | Fault::LastingDelay
        | Fault::PeerPortRefused
        | Fault::PeerPortDropped
        | Fault::WrongMtu
        | Fault::NarrowLink => splits::split(act).await,
        Fault::PartitionFlapping => splits::flap(act).await,
        Fault::PowerCutOne | Fault::PowerCutMajority | Fault::PowerCutAll => {
            disks::power_cut(act).await
        }
        Fault::DiskFull => disks::fill(act).await,
        Fault::StuckDisk
        | Fault::HungDiskFollower
        | Fault::HungDiskLeader
        | Fault::HungDiskMajority => disks::freeze(act).await,
        Fault::SlowDisk => disks::slow(act).await,
        Fault::LastingSync80 => disks::delay_syncs(act, 80).await,
        Fault::LastingSync500 => disks::delay_syncs(act, 500).await,
        Fault::LastingPauses => processes::pause_repeatedly(act).await,
        Fault::ClockJump => clock::jump(act).await,
        Fault::IdleHours => clock::skip_hours(act).await,
        Fault::OldDisk => copies::revert(act).await,
        Fault::OldDiskRestart => copies::revert_and_restart(act).await,
        Fault::Clone => copies::clone(act).await,
        Fault::TornFile => files::tear(act).await,
        Fault::WipedDisk => files::wipe(act).await,
        Fault::LeaderTransfer => leadership::transfer(act).await,
        Fault::SnapshotBehind => splits::fall_behind(act).await,
        Fault::SwapStorm => storm::swap(act).await,
        Fault::FlappingBackends => backends::flap(act).await,
        Fault::HugeChange => huge::change(act).await,
        Fault::DiskError => disk_error::fail(act).await,
        Fault::WrongPeer => peers::swap(act).await,
    };
    match played {
        Ok(()) => Ok(()),
        Err(FaultError::Harness(error)) => {
            if let Some(failure) = act.ended().await {
                give_up(act, &failure);
                return Ok(());
            }
            act.gave_up(&format!("{error:#}"));
            Err(error.context(format!("nemesis {}", planned.fault.name())))
        }
        Err(failure) => {
            give_up(act, &failure);
            Ok(())
        }
    }
}

/// Aborts a fault. If the gateway misbehaved, the fault's nodes are excluded from further faults.
fn give_up(act: &mut Act<'_>, failure: &FaultError) {
    if matches!(failure, FaultError::Product(_) | FaultError::Ended(_)) {
        act.lose();
    }
    act.gave_up(&failure.to_string());
    act.context.note(act.planned.fault, failure);
}

/// The maximum time from a node's start to its first response.
const START_TIMEOUT: Duration = Duration::from_secs(40);
