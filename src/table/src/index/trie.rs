//! A persistent map keyed by 64-bit hashes, optimised for lookups among a million keys that are not
//! in the CPU cache.
//!
//! Leaves store their slots contiguously. Each branch has 16 children and consumes four bits of the
//! hash, starting with the most significant bits. With a million keys, a lookup traverses four
//! branches and incurs a cache miss at the leaf, while the upper levels stay cached. A change
//! copies one leaf and the branches above it.
//!
//! Leaves have no spare capacity, so the overhead is about 6 bytes per slot. By comparison, an
//! `imbl` hash map reserves 32 entries per node, and with a million routes each such map used 230
//! bytes per route.
//!
//! Several slots may have the same hash. The caller passes a predicate to choose among them.

use std::hint::black_box;
use std::sync::Arc;
use std::vec::IntoIter;

const DIGIT_BITS: u32 = 4;
const FAN: usize = 1 << DIGIT_BITS;
/// The depth at which all hash digits are used up. A leaf at this depth is never split.
const DEPTH_MAX: u32 = u64::BITS / DIGIT_BITS;
/// The maximum number of slots in a leaf. With a lower limit, the sixteen leaves produced by a
/// split would be mostly overhead. With a higher limit, each change would copy more slots.
const LEAF_MAX: usize = 24;

/// A value whose reference count is in a separate allocation.
///
/// Copying a node increments the reference count of everything in it. With a million keys, each
/// increment causes a cache miss, and the CPU cannot overlap the misses of atomic increments. It
/// can overlap those of plain reads, so all counts are read before the copy to fetch them in
/// parallel.
pub(crate) trait Counted: Clone {
    /// Returns the reference count that a clone would increment.
    fn count(&self) -> usize;
}

impl<T: ?Sized> Counted for Arc<T> {
    fn count(&self) -> usize {
        Arc::strong_count(self)
    }
}

/// Prefetches the reference counts of values that are about to be cloned.
fn prefetch_counts<'v, V: Counted + 'v>(values: impl Iterator<Item = &'v V>) {
    black_box(values.map(V::count).sum::<usize>());
}

#[derive(Debug, Clone)]
struct Slot<V> {
    hash: u64,
    value: V,
}

#[derive(Debug, Clone)]
enum Node<V> {
    Leaf(Arc<[Slot<V>]>),
    Branch(Arc<[Node<V>; FAN]>),
}

/// A map from hashes to values. Cloning takes O(1) time, and a change takes O(log n).
///
/// Invariants: no leaf above [`DEPTH_MAX`] has more than [`LEAF_MAX`] slots, each leaf is sorted by
/// hash, and `len` is the total number of slots.
#[derive(Debug, Clone)]
pub(crate) struct HashTrie<V> {
    root: Node<V>,
    len: usize,
}

impl<V> Default for HashTrie<V> {
    fn default() -> HashTrie<V> {
        HashTrie {
            root: Node::Leaf(Arc::default()),
            len: 0,
        }
    }
}

/// Returns the index of the first slot in a leaf whose hash is at least `hash`.
///
/// `rest` is the hash, rotated so that the digits that led to this leaf come last. Hashes are
/// evenly distributed, so `rest` predicts the index to within a few slots, and most of the leaf is
/// never read.
fn first_of<V>(slots: &[Slot<V>], hash: u64, rest: u64) -> usize {
    let guess = ((rest >> u32::BITS) * slots.len() as u64) >> u32::BITS;
    let (before, after) = slots.split_at(guess as usize);
    match before
        .iter()
        .rev()
        .take_while(|slot| slot.hash >= hash)
        .count()
    {
        0 => before.len() + after.iter().take_while(|slot| slot.hash < hash).count(),
        back => before.len() - back,
    }
}

/// Returns the four bits of `hash` that select a child at `depth`.
fn digit(hash: u64, depth: u32) -> usize {
    (hash >> (u64::BITS - DIGIT_BITS - depth * DIGIT_BITS)) as usize % FAN
}

impl<V> HashTrie<V> {
    /// Returns the number of values.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the value that has this hash and satisfies `predicate`.
    pub(crate) fn get(&self, hash: u64, predicate: impl Fn(&V) -> bool) -> Option<&V> {
        let mut node = &self.root;
        let mut rest = hash;
        loop {
            match node {
                Node::Branch(children) => {
                    rest = rest.rotate_left(DIGIT_BITS);
                    node = &children[rest as usize % FAN];
                }
                Node::Leaf(slots) => {
                    let same = slots[first_of(slots, hash, rest)..]
                        .iter()
                        .take_while(|slot| slot.hash == hash);
                    return same.map(|slot| &slot.value).find(|value| predicate(value));
                }
            }
        }
    }

    /// Returns all values in arbitrary order.
    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        let mut nodes = vec![&self.root];
        let mut leaf = [].iter();
        std::iter::from_fn(move || {
            loop {
                if let Some(Slot { value, .. }) = leaf.next() {
                    return Some(value);
                }
                match nodes.pop()? {
                    Node::Leaf(slots) => leaf = slots.iter(),
                    Node::Branch(children) => nodes.extend(children.iter()),
                }
            }
        })
    }

    /// Returns the values in the nodes that this trie does not share with `other`.
    pub(crate) fn unshared(&self, other: &HashTrie<V>) -> Vec<&V> {
        let mut values = Vec::new();
        let mut pairs = vec![(&self.root, &other.root)];
        while let Some(pair) = pairs.pop() {
            match pair {
                (Node::Leaf(own), Node::Leaf(theirs)) if Arc::ptr_eq(own, theirs) => {}
                (Node::Leaf(own), _) => values.extend(own.iter().map(|slot| &slot.value)),
                (Node::Branch(own), Node::Branch(theirs)) if Arc::ptr_eq(own, theirs) => {}
                (Node::Branch(own), Node::Branch(theirs)) => {
                    pairs.extend(own.iter().zip(theirs.iter()))
                }
                (Node::Branch(own), leaf) => pairs.extend(own.iter().map(|child| (child, leaf))),
            }
        }
        values
    }

    /// Builds a trie from values that are sorted by hash, without cloning them.
    pub(crate) fn from_sorted(values: Vec<(u64, V)>) -> HashTrie<V> {
        let len = values.len();
        let slots: Vec<Slot<V>> = values
            .into_iter()
            .map(|(hash, value)| Slot { hash, value })
            .collect();
        HashTrie {
            root: Node::build(&mut slots.into_iter(), len, 0),
            len,
        }
    }
}

impl<V: Counted> HashTrie<V> {
    /// Returns a mutable reference to the value that has this hash and satisfies `predicate`.
    pub(crate) fn get_mut(&mut self, hash: u64, predicate: impl Fn(&V) -> bool) -> Option<&mut V> {
        // Check first, so that a missing value does not cause any nodes to be copied.
        self.get(hash, &predicate)?;
        let mut node = &mut self.root;
        let mut rest = hash;
        loop {
            match node {
                Node::Branch(children) => {
                    rest = rest.rotate_left(DIGIT_BITS);
                    node = &mut own_children(children)[rest as usize % FAN];
                }
                Node::Leaf(slots) => {
                    return own_slots(slots)
                        .iter_mut()
                        .map(|slot| (slot.hash, &mut slot.value))
                        .find_map(|(found, value)| {
                            (found == hash && predicate(value)).then_some(value)
                        });
                }
            }
        }
    }

    /// Adds a value. Existing values with the same hash are kept.
    pub(crate) fn insert(&mut self, hash: u64, value: V) {
        self.root.insert(Slot { hash, value }, 0);
        self.len += 1;
    }

    /// Removes and returns the value that has this hash and satisfies `predicate`.
    pub(crate) fn remove(&mut self, hash: u64, predicate: impl Fn(&V) -> bool) -> Option<V> {
        let value = self.get(hash, &predicate)?.clone();
        self.root.remove(hash, &predicate, 0);
        self.len -= 1;
        Some(value)
    }
}

impl<V> Node<V> {
    /// Builds a node from the next `count` slots, which must be sorted by hash.
    fn build(slots: &mut IntoIter<Slot<V>>, count: usize, depth: u32) -> Node<V> {
        if count <= LEAF_MAX || depth == DEPTH_MAX {
            return Node::Leaf(slots.by_ref().take(count).collect());
        }
        let mut left = count;
        Node::Branch(Arc::new(std::array::from_fn(|place| {
            let count =
                slots.as_slice()[..left].partition_point(|slot| digit(slot.hash, depth) <= place);
            left -= count;
            Node::build(slots, count, depth + 1)
        })))
    }
}

impl<V: Clone> Counted for Node<V> {
    fn count(&self) -> usize {
        match self {
            Node::Leaf(slots) => slots.count(),
            Node::Branch(children) => children.count(),
        }
    }
}

/// Returns a leaf's slots mutably, copying them first if they are shared.
fn own_slots<V: Counted>(slots: &mut Arc<[Slot<V>]>) -> &mut [Slot<V>] {
    if slots.count() > 1 {
        prefetch_counts(slots.iter().map(|slot| &slot.value));
    }
    Arc::make_mut(slots)
}

/// Returns a branch's children mutably, copying them first if they are shared.
fn own_children<V: Counted>(children: &mut Arc<[Node<V>; FAN]>) -> &mut [Node<V>; FAN] {
    if children.count() > 1 {
        prefetch_counts(children.iter());
    }
    Arc::make_mut(children)
}

impl<V: Counted> Node<V> {
    fn insert(&mut self, slot: Slot<V>, depth: u32) {
        match self {
            Node::Branch(children) => {
                own_children(children)[digit(slot.hash, depth)].insert(slot, depth + 1)
            }
            Node::Leaf(slots) => {
                prefetch_counts(slots.iter().map(|slot| &slot.value));
                let is_full = slots.len() >= LEAF_MAX && depth < DEPTH_MAX;
                let (before, after) =
                    slots.split_at(slots.partition_point(|present| present.hash <= slot.hash));
                let all = before
                    .iter()
                    .cloned()
                    .chain([slot])
                    .chain(after.iter().cloned());
                if !is_full {
                    *slots = all.collect();
                    return;
                }
                let all: Vec<Slot<V>> = all.collect();
                let count = all.len();
                *self = Node::build(&mut all.into_iter(), count, depth);
            }
        }
    }

    /// Removes a slot, which must exist.
    fn remove(&mut self, hash: u64, predicate: &impl Fn(&V) -> bool, depth: u32) {
        match self {
            Node::Leaf(slots) => {
                if let Some(at) = slots
                    .iter()
                    .position(|slot| slot.hash == hash && predicate(&slot.value))
                {
                    prefetch_counts(slots.iter().map(|slot| &slot.value));
                    *slots = slots[..at]
                        .iter()
                        .chain(&slots[at + 1..])
                        .cloned()
                        .collect();
                }
            }
            Node::Branch(children) => {
                let children = own_children(children);
                children[digit(hash, depth)].remove(hash, predicate, depth + 1);
                let lengths = children.iter().map(|child| match child {
                    Node::Leaf(slots) => Some(slots.len()),
                    Node::Branch(_) => None,
                });
                // Merge at half the split threshold, so that repeatedly adding and removing one
                // slot does not split and merge the node each time.
                if lengths
                    .sum::<Option<usize>>()
                    .is_some_and(|count| count <= LEAF_MAX / 2)
                {
                    *self = Node::Leaf(children.iter().flat_map(Node::slots).cloned().collect());
                }
            }
        }
    }

    /// Returns the slots of a leaf, or an empty slice for a branch.
    fn slots(&self) -> &[Slot<V>] {
        match self {
            Node::Leaf(slots) => slots,
            Node::Branch(_) => &[],
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use fastrand::Rng;

    use super::*;

    impl Counted for u32 {
        fn count(&self) -> usize {
            1
        }
    }

    /// Returns a random hash. Some hashes collide, some differ only in their last digits, and most
    /// are far apart.
    fn hash(rng: &mut Rng) -> u64 {
        match rng.u8(..4) {
            0 => rng.u64(..40),
            1 => 0xabcd_0000_0000_0000 | rng.u64(..3),
            _ => rng.u64(..2_000).wrapping_mul(0x9e37_79b9_7f4a_7c15),
        }
    }

    fn assert_same(trie: &HashTrie<u32>, expected: &BTreeMap<u32, u64>) {
        assert_eq!(
            (trie.len(), trie.is_empty()),
            (expected.len(), expected.is_empty())
        );
        for (value, hash) in expected {
            assert_eq!(trie.get(*hash, |found| found == value), Some(value));
            assert_eq!(
                trie.get(hash.wrapping_add(7_000), |found| found == value),
                None
            );
        }
        let mut values: Vec<u32> = trie.values().copied().collect();
        values.sort_unstable();
        assert!(values.iter().eq(expected.keys()));
    }

    #[test]
    fn stores_inserted_values_and_leaves_older_clones_unchanged() {
        let mut rng = Rng::with_seed(1);
        let mut trie = HashTrie::default();
        let mut expected = BTreeMap::new();
        let mut kept = Vec::new();
        for number in 0..6_000 {
            if rng.u8(..3) == 0
                && let Some((value, hash)) = expected
                    .iter()
                    .nth(rng.usize(..expected.len().max(1)))
                    .map(|(v, h)| (*v, *h))
            {
                assert_eq!(trie.remove(hash, |found| *found == value), Some(value));
                assert_eq!(trie.remove(hash, |found| *found == value), None);
                expected.remove(&value);
            } else {
                let hash = hash(&mut rng);
                trie.insert(hash, number);
                expected.insert(number, hash);
            }
            if number % 1_000 == 0 {
                kept.push((trie.clone(), expected.clone()));
            }
        }
        kept.push((trie.clone(), expected.clone()));
        kept.iter()
            .for_each(|(trie, expected)| assert_same(trie, expected));
        for (value, hash) in &expected {
            assert_eq!(trie.remove(*hash, |found| found == value), Some(*value));
        }
        assert!(trie.is_empty() && trie.values().next().is_none());
        assert!(
            matches!(trie.root, Node::Leaf(_)),
            "branches are left: {trie:?}"
        );
        kept.iter()
            .for_each(|(trie, expected)| assert_same(trie, expected));
    }

    #[test]
    fn bulk_construction_equals_repeated_insertion() {
        let mut rng = Rng::with_seed(2);
        for count in [0, 1, LEAF_MAX, LEAF_MAX + 1, 5_000] {
            let expected: BTreeMap<u32, u64> = (0..count as u32)
                .map(|value| (value, hash(&mut rng)))
                .collect();
            let mut sorted: Vec<(u64, u32)> = expected
                .iter()
                .map(|(value, hash)| (*hash, *value))
                .collect();
            sorted.sort_unstable();
            assert_same(&HashTrie::from_sorted(sorted), &expected);
        }
    }

    #[test]
    fn mutating_a_value_does_not_affect_clones() {
        let mut trie = HashTrie::default();
        (0..1_000).for_each(|value: u32| trie.insert(u64::from(value % 100) << 50, value));
        let before = trie.clone();
        let hash = 7_u64 << 50;
        *trie.get_mut(hash, |value| *value == 207).unwrap() = 5_000;
        assert_eq!(trie.get_mut(hash, |value| *value == 207), None);
        assert_eq!(trie.get(hash, |value| *value == 5_000), Some(&5_000));
        assert_eq!(before.get(hash, |value| *value == 207), Some(&207));
        assert_eq!((trie.len(), before.len()), (1_000, 1_000));
    }
}
