//! The kinds of faults, with their names and durations.

use std::time::Duration;

macro_rules! faults {
    ($($(#[doc = $doc:literal])+ $variant:ident = $name:literal, $least:literal ..= $most:literal;)+) => {
        /// A fault that a test can request.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub(crate) enum Fault {
            $($(#[doc = $doc])+ $variant,)+
        }

        impl Fault {
            /// All faults.
            pub(crate) const ALL: &[Fault] = &[$(Fault::$variant),+];

            /// Returns the name used on the command line and in the history.
            pub(crate) fn name(self) -> &'static str {
                match self { $(Fault::$variant => $name,)+ }
            }

            /// Returns the minimum and maximum duration, in milliseconds. A lasting fault has none.
            pub(crate) fn length_ms(self) -> (u64, u64) {
                match self { $(Fault::$variant => ($least, $most),)+ }
            }
        }
    };
}

faults! {
    /// Kills a follower with SIGKILL.
    KillFollower = "kill-follower", 500..=3000;
    /// Kills the leader with SIGKILL.
    KillLeader = "kill-leader", 500..=3000;
    /// Crashes a node at an armed crash point, such as between a write and its sync or between
    /// writing two files.
    CrashPoint = "crash-point", 100..=800;
    /// Kills a majority simultaneously.
    KillMajority = "kill-majority", 500..=3000;
    /// Kills all nodes simultaneously.
    KillAll = "kill-all", 200..=1500;
    /// Kills the leader and restarts it immediately, before its lease expires.
    RestartLeader = "restart-leader", 300..=1200;
    /// Pauses a follower with SIGSTOP.
    PauseFollower = "pause-follower", 1000..=6000;
    /// Pauses the leader with SIGSTOP.
    PauseLeader = "pause-leader", 1000..=6000;
    /// Pauses a majority with SIGSTOP.
    PauseMajority = "pause-majority", 1000..=4000;
    /// Partitions the network with the leader in the minority.
    PartitionLeaderMinority = "partition-leader-minority", 2000..=5000;
    /// Isolates one follower.
    PartitionLeaderMajority = "partition-leader-majority", 2000..=5000;
    /// Blocks traffic in one direction between the leader and one or more nodes.
    PartitionOneWay = "partition-one-way", 2000..=5000;
    /// Splits the cluster into two halves, with one node that can reach both halves.
    PartitionBridge = "partition-bridge", 2000..=5000;
    /// Lets each node reach only its two neighbours. With three nodes, cuts the link between one
    /// pair of nodes instead.
    PartitionRing = "partition-ring", 2000..=5000;
    /// Isolates every node, for longer than the grant of a trial lasts.
    PartitionAll = "partition-all", 6000..=8000;
    /// Creates and heals different partitions several times per second.
    PartitionFlapping = "partition-flapping", 3000..=6000;
    /// Drops a fraction of all packets. On loopback, breaks connections instead.
    Loss = "loss", 2000..=6000;
    /// Delays all traffic.
    Delay = "delay", 2000..=6000;
    /// Limits bandwidth to less than the nodes need.
    SlowLink = "slow-link", 2000..=5000;
    /// Closes connections in the middle of a message, so that only part of the message arrives.
    CutMidFrame = "cut-mid-frame", 2000..=6000;
    /// Silences one direction of existing connections until they are reset, so that not even a
    /// close is delivered. New connections are not affected.
    HalfOpen = "half-open", 2000..=5000;
    /// Cuts the power to one node.
    PowerCutOne = "power-cut-one", 300..=2000;
    /// Cuts the power to a majority of nodes simultaneously.
    PowerCutMajority = "power-cut-majority", 300..=2000;
    /// Cuts the power to all nodes simultaneously.
    PowerCutAll = "power-cut-all", 200..=1000;
    /// Fills a disk.
    DiskFull = "disk-full", 2000..=4000;
    /// Makes all writes to a disk block without returning an error.
    StuckDisk = "stuck-disk", 1500..=5000;
    /// Limits a disk to a few writes per second.
    SlowDisk = "slow-disk", 3000..=6000;
    /// Shifts a node's wall clock by minutes, weeks or a year, and later restores it.
    ClockJump = "clock-jump", 2000..=5000;
    /// Moves all wall clocks hours ahead, as if the cluster had been idle.
    IdleHours = "idle-hours", 2000..=4000;
    /// Restarts a follower from an older copy of its data.
    OldDisk = "old-disk", 1000..=3000;
    /// Starts a copy of a follower at another address, next to the original or instead of it.
    Clone = "clone", 1000..=3000;
    /// Truncates or corrupts a file between a kill and a restart.
    TornFile = "torn-file", 200..=1000;
    /// Restarts a node with its old ID but without its data.
    WipedDisk = "wiped-disk", 500..=1000;
    /// Transfers leadership to another node.
    LeaderTransfer = "leader-transfer", 500..=1500;
    /// Restarts each node in turn with SIGTERM.
    RollingRestart = "rolling-restart", 500..=1000;
    /// Replaces a node's process with `raftgate restart`. No request may fail.
    InPlace = "in-place", 500..=1000;
    /// Kills the old or the new process in the middle of `raftgate restart`.
    KillInPlace = "kill-in-place", 500..=1000;
    /// Restarts each node in turn with another build, and then again with the original build.
    RollingUpgrade = "rolling-upgrade", 500..=1000;
    /// Isolates a node until the log entries that it is missing have been purged.
    SnapshotBehind = "snapshot-behind", 1000..=2000;
    /// Makes hundreds of changes per second.
    SwapStorm = "swap-storm", 3000..=6000;
    /// Makes backends cycle through failure modes: not listening, resetting connections, responding
    /// slowly and half-closing connections.
    FlappingBackends = "flapping-backends", 4000..=7000;
    /// Creates 10,000 routes in one transaction and deletes them in another.
    HugeChange = "huge-change", 1000..=2000;
    /// Makes every write and sync fail while the process keeps running.
    DiskError = "disk-error", 2000..=4000;
    /// Swaps the peer addresses of two nodes, as seen from the leader.
    WrongPeer = "wrong-peer", 2000..=4000;
    /// Delays every sync of every node by 80 ms.
    LastingSync80 = "lasting-sync-80", 0..=0;
    /// Delays every sync of every node by 500 ms.
    LastingSync500 = "lasting-sync-500", 0..=0;
    /// Adds 300 ms to every round trip between nodes.
    LastingDelay = "lasting-delay", 0..=0;
    /// Pauses every node repeatedly, for up to 500 ms.
    LastingPauses = "lasting-pauses", 0..=0;
    /// Kills the leader, and keeps it down for longer than a failover may take.
    KillLeaderOnce = "kill-leader-once", 18000..=20000;
    /// Freezes a follower's disk for so long that `status` must name it.
    HungDiskFollower = "hung-disk-follower", 22000..=25000;
    /// Freezes the leader's disk for so long that it must hand over.
    HungDiskLeader = "hung-disk-leader", 22000..=25000;
    /// Freezes the disks of a majority, so that all writes fail.
    HungDiskMajority = "hung-disk-majority", 22000..=25000;
    /// Resets connections to the leader's peer port, while its own connections work.
    PeerPortRefused = "peer-port-refused", 22000..=25000;
    /// Drops packets to the leader's peer port, while its own connections work.
    PeerPortDropped = "peer-port-dropped", 22000..=25000;
    /// Drops the leader's large packets, and then writes ten routes.
    WrongMtu = "wrong-mtu", 22000..=25000;
    /// Limits all links to 4 Mbit/s, and then writes 1.5 MB of routes.
    NarrowLink = "narrow-link", 22000..=25000;
    /// Reverts a follower's disk while a minority is down, and restarts all nodes, the leader last.
    OldDiskRestart = "old-disk-restart", 6000..=8000;
}

/// The nemesis that runs two to four concurrent lanes of faults.
pub(crate) const MIX: &str = "mix";
/// The nemesis that injects no faults.
pub(crate) const NONE: &str = "none";

impl Fault {
    /// Looks up a fault by name.
    pub(crate) fn by_name(name: &str) -> Option<Fault> {
        Fault::ALL
            .iter()
            .copied()
            .find(|fault| fault.name() == name)
    }

    /// The faults that `mix` chooses from. They are quick to inject and heal, and together cover
    /// all areas.
    pub(crate) const MIXABLE: &[Fault] = &[
        Fault::KillFollower,
        Fault::KillLeader,
        Fault::KillMajority,
        Fault::PauseFollower,
        Fault::PauseLeader,
        Fault::PartitionLeaderMinority,
        Fault::PartitionLeaderMajority,
        Fault::PartitionOneWay,
        Fault::PartitionRing,
        Fault::PartitionFlapping,
        Fault::Loss,
        Fault::PowerCutOne,
        Fault::PowerCutMajority,
        Fault::StuckDisk,
        Fault::SwapStorm,
    ];

    /// Returns true if the fault acts on proxied TCP connections rather than packets, and so needs
    /// loopback isolation.
    pub(crate) fn acts_on_connections(self) -> bool {
        matches!(
            self,
            Fault::Delay
                | Fault::SlowLink
                | Fault::NarrowLink
                | Fault::CutMidFrame
                | Fault::HalfOpen
                | Fault::LastingDelay
        )
    }

    /// Returns true if the fault slows down all nodes until the test ends.
    pub(crate) fn is_lasting(self) -> bool {
        self.slows_syncs() || matches!(self, Fault::LastingDelay | Fault::LastingPauses)
    }

    /// Returns true if the fault needs the library that delays syncs.
    pub(crate) fn slows_syncs(self) -> bool {
        matches!(self, Fault::LastingSync80 | Fault::LastingSync500)
    }

    /// Returns true if the fault filters only some packets of the leader's links.
    pub(crate) fn filters_leader(self) -> bool {
        matches!(
            self,
            Fault::PeerPortRefused | Fault::PeerPortDropped | Fault::WrongMtu
        )
    }

    /// Returns true if the cluster must cope with the fault before it is healed (I16).
    pub(crate) fn requires_progress(self) -> bool {
        self.is_lasting()
            || self.filters_leader()
            || matches!(
                self,
                Fault::KillLeaderOnce
                    | Fault::NarrowLink
                    | Fault::HungDiskFollower
                    | Fault::HungDiskLeader
                    | Fault::HungDiskMajority
            )
    }

    /// Returns true if the fault runs once per test, concurrently with any others.
    pub(crate) fn runs_once(self) -> bool {
        self.requires_progress() || self == Fault::OldDiskRestart
    }

    /// Returns true if the fault needs libfaketime.
    pub(crate) fn acts_on_clocks(self) -> bool {
        matches!(self, Fault::ClockJump | Fault::IdleHours)
    }

    /// Returns true if the fault restarts the nodes one at a time, while writes must continue.
    pub(crate) fn is_rolling(self) -> bool {
        matches!(self, Fault::RollingRestart | Fault::RollingUpgrade)
    }

    /// Returns the fault's duration, given a random number `draw` between 0 and 1.
    pub(crate) fn length(self, draw: f64) -> Duration {
        let (least, most) = self.length_ms();
        let least = Duration::from_millis(least);
        least + (Duration::from_millis(most) - least).mul_f64(draw)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_round_trip() {
        for &fault in Fault::ALL {
            assert_eq!(Fault::by_name(fault.name()), Some(fault));
            let (least, most) = fault.length_ms();
            assert!(least < most || fault.is_lasting(), "{}", fault.name());
        }
        assert_eq!(Fault::by_name("kill-nobody"), None);
    }
}
