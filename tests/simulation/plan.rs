//! Generates the fault schedule for a seed.

use std::time::Duration;

use raftgate_model::NodeId;

/// The length of the fault phase. All faults are healed afterwards.
pub(crate) const LENGTH: Duration = Duration::from_secs(7);

/// The start or end of a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Event {
    Crash(NodeId),
    Start(NodeId),
    /// Drops all messages from the first node to the second.
    Cut(NodeId, NodeId),
    Repair(NodeId, NodeId),
    SlowDisk(NodeId),
    FastDisk(NodeId),
    /// Sets the maximum latency between two nodes, in milliseconds.
    Latency(NodeId, NodeId, u64),
}

/// The maximum latency of a healthy link.
pub(crate) const LATENCY_MS: u64 = 2;

/// Returns the events and their times, in chronological order.
pub(crate) fn make(random: &mut fastrand::Rng, nodes: &[NodeId]) -> Vec<(Duration, Event)> {
    let mut events = Vec::new();
    let mut nodes = nodes.to_vec();
    if random.u8(..3) == 0 {
        // Keep one node down until the others have purged the entries it lacks, so that it needs a
        // snapshot. No other fault may restart this node.
        let offline = nodes.remove(random.usize(..nodes.len()));
        both(
            &mut events,
            Duration::from_millis(random.u64(250..450)),
            LENGTH,
            Event::Crash(offline),
            Event::Start(offline),
        );
    }
    let mut at = Duration::from_millis(random.u64(500..2_000));
    while at < LENGTH {
        let end = at + Duration::from_millis(random.u64(30..2_500));
        let mut order = nodes.clone();
        random.shuffle(&mut order);
        let one = order[0];
        let other = order[1];
        match random.u8(..10) {
            0..4 => {
                let count = [1, 1, 2, nodes.len()][random.usize(..4)];
                for &id in &order[..count] {
                    events.push((at, Event::Crash(id)));
                    events.push((
                        end + Duration::from_millis(random.u64(..200)),
                        Event::Start(id),
                    ));
                }
            }
            4 => both(
                &mut events,
                at,
                end,
                Event::Cut(one, other),
                Event::Repair(one, other),
            ),
            5 | 6 => {
                for &id in &order[1..] {
                    both(
                        &mut events,
                        at,
                        end,
                        Event::Cut(one, id),
                        Event::Repair(one, id),
                    );
                    both(
                        &mut events,
                        at,
                        end,
                        Event::Cut(id, one),
                        Event::Repair(id, one),
                    );
                }
            }
            7 => both(
                &mut events,
                at,
                end,
                Event::Latency(one, other, random.u64(20..300)),
                Event::Latency(one, other, LATENCY_MS),
            ),
            _ => both(
                &mut events,
                at,
                end,
                Event::SlowDisk(one),
                Event::FastDisk(one),
            ),
        }
        at += Duration::from_millis(random.u64(200..1_800));
    }
    events.sort_by_key(|(at, _)| *at);
    events
}

fn both(
    events: &mut Vec<(Duration, Event)>,
    at: Duration,
    end: Duration,
    fault: Event,
    heal: Event,
) {
    events.extend([(at, fault), (end, heal)]);
}
