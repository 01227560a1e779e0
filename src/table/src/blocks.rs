//! The blocks in a snapshot, and the search for those that apply to a caller.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use imbl::OrdMap;
use raftgate_base::clock;
use raftgate_model::block::{Block, BlockId, Target};
use raftgate_model::{Name, Status, Stored as _};

use crate::Snapshot;

/// A stored block, with the number of requests and connections that it has refused on this node.
#[derive(Debug)]
pub struct CountedBlock {
    /// The caller and the routes.
    pub id: BlockId,
    /// The author and the time.
    pub block: Block,
    hits: AtomicU64,
}

impl CountedBlock {
    /// Counts a refusal.
    pub fn note_hit(&self) {
        self.hits.fetch_add(1, Relaxed);
    }

    /// Returns the number of refusals.
    pub fn hits(&self) -> u64 {
        self.hits.load(Relaxed)
    }

    /// Returns true if the block has not ended.
    pub fn is_active(&self) -> bool {
        clock::now() < self.block.until
    }
}

/// An address as a number, after all IPv4 addresses if it is one of IPv6.
type Point = (bool, u128);

fn point(address: IpAddr) -> Point {
    match address {
        IpAddr::V4(address) => (false, address.to_bits().into()),
        IpAddr::V6(address) => (true, address.to_bits()),
    }
}

/// Returns a number that never falls as points rise, and that differs for all IPv4 addresses.
fn coarse((is_v6, bits): Point) -> u64 {
    if is_v6 {
        (bits >> 65) as u64 | 1 << 63
    } else {
        bits as u64
    }
}

#[derive(Debug)]
struct Range {
    first: Point,
    last: Point,
    /// The index of the narrowest range that contains this one.
    wider: Option<usize>,
    block: Arc<CountedBlock>,
}

/// The stored blocks. Some may have ended.
#[derive(Debug, Default)]
pub struct Blocks {
    /// The blocks in the order of their networks, which puts a network before those inside it.
    all: OrdMap<BlockId, Arc<CountedBlock>>,
    ranges: Vec<Range>,
    /// The [`coarse`] start of each range, which is quicker to search.
    starts: Vec<u64>,
    of_consumers: HashMap<Name, Vec<Arc<CountedBlock>>>,
    has_teams: bool,
}

impl Blocks {
    /// Returns the blocks of `new`, if they differ from these, which are those of `old`.
    pub(super) fn following(&self, old: &Status, new: &Status) -> Option<Blocks> {
        let mut changed = new
            .changes_since(old)
            .filter_map(|key| key.strip_prefix(Block::PREFIX))
            .peekable();
        changed.peek()?;
        let mut all = self.all.clone();
        for (text, id) in changed.filter_map(|text| Some((text, text.parse::<BlockId>().ok()?))) {
            let former = all.remove(&id);
            if let Some(block) = Block::read(new, text) {
                let extended = former.filter(|former| block.since <= former.block.until);
                let hits = extended.map_or(0, |former| former.hits()).into();
                all.insert(id.clone(), Arc::new(CountedBlock { id, block, hits }));
            }
        }
        Some(Blocks::of(all))
    }

    fn of(all: OrdMap<BlockId, Arc<CountedBlock>>) -> Blocks {
        let mut blocks = Blocks::default();
        for block in all.values().cloned() {
            blocks.has_teams |= !block.id.prefixes.is_empty();
            match &block.id.target {
                Target::Consumer(name) => blocks
                    .of_consumers
                    .entry(name.clone())
                    .or_default()
                    .push(block),
                Target::Network(network) => {
                    let first = point(network.network());
                    let last = point(network.broadcast());
                    let wider = blocks.around(first).next();
                    blocks.starts.push(coarse(first));
                    blocks.ranges.push(Range {
                        first,
                        last,
                        wider,
                        block,
                    });
                }
            }
        }
        Blocks { all, ..blocks }
    }

    /// Returns the indexes of the ranges that contain `point`, narrowest first. Networks never overlap in part, so
    /// each of them also contains the last range that starts at or before the point.
    fn around(&self, point: Point) -> impl Iterator<Item = usize> {
        let key = coarse(point);
        let mut count = self.starts.partition_point(|start| *start <= key);
        if self.ranges[..count]
            .last()
            .is_some_and(|range| range.first > point)
        {
            count = self.ranges.partition_point(|range| range.first <= point);
        }
        std::iter::successors(count.checked_sub(1), |index| self.ranges[*index].wider)
            .filter(move |index| point <= self.ranges[*index].last)
    }

    /// Returns the number of stored blocks.
    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns true if no block is stored.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty() && self.of_consumers.is_empty()
    }

    /// Returns true if a block may apply to only some routes.
    #[inline]
    pub fn has_teams(&self) -> bool {
        self.has_teams
    }

    /// Returns all stored blocks, in the order of their targets.
    pub fn all(&self) -> impl Iterator<Item = &CountedBlock> {
        self.all.values().map(|block| &**block)
    }

    /// Returns the active blocks whose network contains `address`, on any routes.
    fn containing(&self, address: IpAddr) -> impl Iterator<Item = &CountedBlock> {
        let around = self.around(point(address.to_canonical()));
        around
            .map(|index| &*self.ranges[index].block)
            .filter(|block| block.is_active())
    }

    /// Returns an active block of a client on `route`. Without a route, only blocks on all routes apply.
    #[inline]
    pub fn of_address(&self, address: IpAddr, route: Option<&Name>) -> Option<&CountedBlock> {
        if self.ranges.is_empty() {
            return None;
        }
        self.containing(address)
            .find(|block| block.id.covers(route))
    }

    /// Works like [`Blocks::of_address`] for a consumer.
    pub fn of_consumer(&self, consumer: &Name, route: Option<&Name>) -> Option<&CountedBlock> {
        let mut own = self
            .of_consumers
            .get(consumer)?
            .iter()
            .map(|block| &**block);
        own.find(|block| block.id.covers(route) && block.is_active())
    }
}

impl Snapshot {
    /// Returns the blocks. The reference changes only with them.
    #[inline]
    pub fn blocks(&self) -> &Arc<Blocks> {
        &self.blocks
    }
}

#[cfg(test)]
mod tests {
    use raftgate_model::block::Order;
    use raftgate_model::{Command, State, Timestamp};

    use super::*;

    #[test]
    fn the_search_agrees_with_a_scan_of_nested_networks() {
        let mut random = fastrand::Rng::with_seed(1);
        let address = |random: &mut fastrand::Rng| match random.bool() {
            true => IpAddr::from([10, 0, 0, random.u8(..)]),
            false => IpAddr::from([0, 0, 0, 0, 0, 0, 0xa00, random.u16(..256)]),
        };
        let route = Name::new("a-web").unwrap();
        let mut state = State::default();
        let mut table = Snapshot::empty();
        for _ in 0..60 {
            let host = ipnet::IpNet::from(address(&mut random));
            let network = ipnet::IpNet::new(host.addr(), host.prefix_len() - random.u8(..6))
                .unwrap()
                .trunc();
            let id = format!("{}/{network}", random.choice(["", "a-", "b-"]).unwrap());
            let until = Timestamp(random.choice([1, u64::MAX]).unwrap());
            let block = Block {
                actor: "a".into(),
                message: None,
                since: Timestamp(0),
                until,
            };
            let order = Order {
                set: Some((block, vec![id.parse::<BlockId>().unwrap().to_string()])),
                ..Order::default()
            };
            state.apply(&Command {
                proposed_at: Timestamp(1),
                actor: "test".into(),
                body: order.command(),
            });
            table = table.rebuilt(&state);
            for (client, route) in (0..200).map(|round| {
                (
                    address(&mut random),
                    Some(&route).filter(|_| round % 2 == 0),
                )
            }) {
                let applies = |block: &CountedBlock| {
                    let contains = matches!(&block.id.target, Target::Network(network) if network.contains(&client));
                    contains && block.is_active() && block.id.covers(route)
                };
                let blocks = table.blocks();
                assert_eq!(
                    blocks.of_address(client, route).is_some(),
                    blocks.all().any(applies),
                    "{client}"
                );
            }
        }
        assert_eq!(
            table.blocks().all().count(),
            Block::all(state.status()).count()
        );
    }
}
