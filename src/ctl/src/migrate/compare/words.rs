//! Compares texts word by word, without the words that vary by themselves.

use std::collections::BTreeSet;

use itertools::Itertools as _;

pub(super) struct Change<'t> {
    /// The old and the new word at the first difference.
    pub(super) first: [&'t [u8]; 2],
    /// The stable words that the new text lacks.
    pub(super) lost: Vec<&'t [u8]>,
}

pub(super) fn is_separator(byte: &u8) -> bool {
    byte.is_ascii_whitespace() || b"\"<>,;?&".contains(byte)
}

/// Returns the words that differ in `new`, although all `repeated` texts have them like `old`.
pub(super) fn change<'t>(
    old: &'t [u8],
    repeated: &[&'t [u8]],
    new: &'t [u8],
) -> Option<Change<'t>> {
    let words = |text: &'t [u8]| text.split_inclusive(is_separator).collect_vec();
    let [old, new] = [old, new].map(words);
    let repeated = repeated.iter().copied().map(words).collect_vec();
    let is_aligned = repeated
        .iter()
        .chain([&new])
        .all(|other| other.len() == old.len());
    // If the number of words varies, only the stable start and the stable end can be compared.
    let moved = [false, true].into_iter().find_map(|is_backwards| {
        let word = |words: &[&'t [u8]], index: usize| {
            let index = if is_backwards {
                words.len().checked_sub(index + 1)
            } else {
                Some(index)
            };
            index
                .and_then(|index| words.get(index).copied())
                .unwrap_or_default()
        };
        let is_stable = |index: &usize| {
            repeated
                .iter()
                .all(|other| word(other, *index) == word(&old, *index))
        };
        let stable = (0..=old.len())
            .take_while(|index| is_aligned || is_stable(index))
            .filter(is_stable);
        stable
            .map(|index| [word(&old, index), word(&new, index)])
            .find(|[old, new]| old != new)
    });
    // Between them, a word that all old texts have must at least occur.
    let sets = repeated.iter().map(BTreeSet::from_iter).collect_vec();
    let kept = BTreeSet::from_iter(&new);
    let mut lost = old
        .iter()
        .copied()
        .filter(|word| !kept.contains(word) && sets.iter().all(|set| set.contains(word)))
        .peekable();
    let first = moved.or(lost.peek().filter(|_| !is_aligned).map(|word| [*word, &[]]))?;
    Some(Change {
        first,
        lost: lost.collect(),
    })
}
