//! Host patterns, and the hashes that serve as index keys.

use std::hash::{BuildHasher, Hasher};

use foldhash::quality::FixedState;
use imbl::shared_ptr::DefaultSharedPtr;

/// The host pattern of a route without hostnames.
pub const ANY_HOST: &str = "*";

/// The hasher, which uses the same seed on every node and in every run.
///
/// A fixed seed is safe because keys come only from accepted documents. A request with a colliding
/// hash merely fails the comparison, and the search continues.
const HASH: FixedState = FixedState::with_seed(0x7261_6674_6761_7465);

/// The number of prefix hashes stored inline. Deeper paths require an allocation.
const INLINE_DEPTHS: usize = 8;

/// A persistent hash map that uses the fixed seed.
pub(crate) type TextMap<K, V> = imbl::GenericHashMap<K, V, FixedState, DefaultSharedPtr>;

/// Returns an empty [`TextMap`].
pub(crate) fn text_map<K, V>() -> TextMap<K, V> {
    TextMap::with_hasher(HASH)
}

/// A route's hostname, parsed as a pattern for request hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HostPattern<'a> {
    /// Exactly this host.
    Exact(&'a str),
    /// One or more labels before this suffix (without its dot).
    Wildcard(&'a str),
    /// Every host.
    Any,
}

impl<'a> HostPattern<'a> {
    /// Parses a route's hostname.
    pub(crate) fn parse(hostname: &'a str) -> HostPattern<'a> {
        match hostname.strip_prefix("*.") {
            Some(suffix) => HostPattern::Wildcard(suffix),
            None if hostname == ANY_HOST => HostPattern::Any,
            None => HostPattern::Exact(hostname),
        }
    }

    /// Returns the hostname or suffix, or an empty string for [`HostPattern::Any`].
    pub(crate) fn text(self) -> &'a str {
        match self {
            HostPattern::Exact(text) | HostPattern::Wildcard(text) => text,
            HostPattern::Any => "",
        }
    }

    /// Returns the host half of an index key.
    pub(crate) fn hash(self) -> u64 {
        let kind = match self {
            HostPattern::Exact(_) => 0,
            HostPattern::Wildcard(_) => 1,
            HostPattern::Any => return 0,
        };
        let mut hasher = HASH.build_hasher();
        hasher.write_u8(kind);
        hasher.write(self.text().as_bytes());
        hasher.finish()
    }
}

/// Returns the suffixes of `host` that a wildcard could match, with their label counts, longest
/// first. For `a.b.c`, these are `b.c` and `c`.
pub(crate) fn suffixes(host: &str) -> impl Iterator<Item = (usize, &str)> {
    let labels = label_count(host);
    let dots = host
        .bytes()
        .enumerate()
        .filter(|(_, byte)| *byte == b'.')
        .zip(1..);
    dots.filter(|((at, _), _)| *at > 0)
        .map(move |((at, _), dot)| (labels - dot, &host[at + 1..]))
}

/// Returns the number of labels in `host`.
pub(crate) fn label_count(host: &str) -> usize {
    host.bytes().filter(|&byte| byte == b'.').count() + 1
}

/// Returns the number of elements in a path or prefix, which equals its number of slashes.
pub(crate) fn depth(path: &str) -> usize {
    path.bytes().filter(|&byte| byte == b'/').count()
}

/// Combines the hashes of a host pattern and a path into an index key.
pub(crate) fn key(host: u64, path: u64) -> u64 {
    host.rotate_left(32) ^ path
}

/// Hashes a string with the fixed seed.
pub(crate) fn text_hash(text: &str) -> u64 {
    let mut hasher = HASH.build_hasher();
    hasher.write(text.as_bytes());
    hasher.finish()
}

/// Returns the hash that [`Prefixes`] computes for `prefix` in any path that starts with it.
pub(crate) fn prefix_hash(prefix: &str) -> u64 {
    Prefixes::new(prefix, usize::MAX).last().hash
}

/// The positions of the slashes in a path.
///
/// The first 64 bytes are scanned eight at a time, without data-dependent branches. One such branch
/// per path element would be the main cost of hashing a path.
struct Slashes<'p> {
    path: &'p [u8],
    /// One bit for each of the first 64 bytes, set if that byte is a slash.
    first: u64,
}

/// The number of bytes that the bit mask covers.
const MARKED_BYTES: usize = u64::BITS as usize;
const WORD_BYTES: usize = 8;

impl<'p> Slashes<'p> {
    fn of(path: &'p [u8]) -> Slashes<'p> {
        let (words, rest) = path[..path.len().min(MARKED_BYTES)].as_chunks::<WORD_BYTES>();
        let words = words
            .iter()
            .zip((0..).step_by(WORD_BYTES))
            .map(|(word, at)| slashes_of(*word) << at);
        let first = words.fold(0, |all, bits| all | bits);
        let last = match path.last_chunk::<WORD_BYTES>() {
            _ if rest.is_empty() => 0,
            // This word overlaps the last complete word.
            Some(word) => slashes_of(*word) << (path.len() - WORD_BYTES),
            None => rest
                .iter()
                .zip(0..)
                .map(|(byte, at)| u64::from(*byte == b'/') << at)
                .sum(),
        };
        Slashes {
            path,
            first: first | last,
        }
    }

    /// Returns the position of the first slash at or after `from`, or the path's length if there is
    /// none.
    fn next_from(&self, from: usize) -> usize {
        let marked = if from < MARKED_BYTES {
            self.first >> from
        } else {
            0
        };
        if marked != 0 {
            return from + marked.trailing_zeros() as usize;
        }
        let unmarked = from.max(MARKED_BYTES).min(self.path.len());
        self.path[unmarked..]
            .iter()
            .position(|byte| *byte == b'/')
            .map_or(self.path.len(), |at| unmarked + at)
    }
}

/// Returns a mask with one bit set for each slash in `word`. The lowest bit is the first byte.
fn slashes_of(word: [u8; WORD_BYTES]) -> u64 {
    const LOW_BITS: u64 = u64::from_ne_bytes([0x7f; WORD_BYTES]);
    let differing = u64::from_le_bytes(word) ^ u64::from_ne_bytes([b'/'; WORD_BYTES]);
    // Sets the high bit of each zero byte and clears all other bits.
    let same = !(((differing & LOW_BITS) + LOW_BITS) | differing | LOW_BITS);
    // Moves bit `8 * i` to bit `56 + i`.
    (same >> 7).wrapping_mul(0x0102_0408_1020_4080) >> 56
}

/// A path prefix that ends at an element boundary.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Prefix {
    /// The prefix length in bytes.
    pub(crate) end: usize,
    /// The path half of an index key.
    pub(crate) hash: u64,
}

/// All prefixes of a path that end at an element boundary, starting with the empty prefix. They are
/// hashed in one pass.
#[derive(Debug)]
pub(crate) struct Prefixes {
    inline: [Prefix; INLINE_DEPTHS],
    spilled: Vec<Prefix>,
    count: usize,
}

impl Prefixes {
    /// Hashes the prefixes with at most `depth_max` elements. The path `*` has only the empty
    /// prefix.
    pub(crate) fn new(path: &str, depth_max: usize) -> Prefixes {
        let mut hasher = HASH.build_hasher();
        let mut prefixes = Prefixes {
            inline: [Prefix::default(); INLINE_DEPTHS],
            spilled: Vec::new(),
            count: 0,
        };
        prefixes.push(Prefix {
            end: 0,
            hash: hasher.finish(),
        });
        let slashes = Slashes::of(path.as_bytes());
        let mut start = 0;
        while prefixes.count <= depth_max && path.as_bytes().get(start) == Some(&b'/') {
            let end = slashes.next_from(start + 1);
            hasher.write(&path.as_bytes()[start..end]);
            prefixes.push(Prefix {
                end,
                hash: hasher.finish(),
            });
            start = end;
        }
        prefixes
    }

    /// Returns the prefix with `depth` elements, if the path has that many.
    pub(crate) fn get(&self, depth: usize) -> Option<Prefix> {
        if depth >= self.count {
            return None;
        }
        self.inline
            .get(depth)
            .or_else(|| self.spilled.get(depth - INLINE_DEPTHS))
            .copied()
    }

    fn last(&self) -> Prefix {
        self.get(self.count - 1).unwrap_or_default()
    }

    fn push(&mut self, prefix: Prefix) {
        match self.inline.get_mut(self.count) {
            Some(place) => *place = prefix,
            None => self.spilled.push(prefix),
        }
        self.count += 1;
    }
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;

    #[test]
    fn prefixes_end_where_elements_end() {
        let mut rng = Rng::with_seed(3);
        for _ in 0..3_000 {
            let length = rng.usize(..100);
            let path: String = (0..length)
                .map(|at| {
                    if at == 0 || rng.u8(..4) == 0 {
                        '/'
                    } else {
                        rng.char('.'..='o')
                    }
                })
                .collect();
            let ends = path
                .bytes()
                .enumerate()
                .skip(1)
                .filter(|(_, byte)| *byte == b'/')
                .map(|(at, _)| at);
            let ends: Vec<usize> = [0]
                .into_iter()
                .chain(ends)
                .chain((length > 0).then_some(length))
                .collect();
            let prefixes = Prefixes::new(&path, usize::MAX);
            let found: Vec<usize> = (0..)
                .map_while(|depth| prefixes.get(depth))
                .map(|prefix| prefix.end)
                .collect();
            assert_eq!(found, ends, "{path}");
            for (depth, end) in ends.iter().enumerate() {
                assert_eq!(
                    prefix_hash(&path[..*end]),
                    prefixes.get(depth).unwrap().hash,
                    "{path} {depth}"
                );
            }
        }
        assert_eq!(Prefixes::new("*", usize::MAX).last().end, 0);
        assert_eq!(
            Prefixes::new("/a/b/c", 2).get(3).map(|prefix| prefix.end),
            None
        );
    }
}
