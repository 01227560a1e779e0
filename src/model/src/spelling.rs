//! "Did you mean" suggestions for mistyped names.

use super::{Kind, Name, State};

/// The maximum edit distance of a suggestion. It is small because long names often share most of
/// their characters.
const DISTANCE_MAX: usize = 3;
/// The maximum number of candidates to compare.
const COMPARED_MAX: usize = 5_000;
/// The maximum length of a name that gets a suggestion.
const NAME_BYTES_MAX: usize = 64;

/// Returns `; did you mean ...?` with the known name closest to `name`, or an empty string if none
/// is close.
pub fn suggestion<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> String {
    known
        .take(COMPARED_MAX)
        .filter(|candidate| {
            *candidate != name && candidate.len().abs_diff(name.len()) <= DISTANCE_MAX
        })
        .map(|candidate| (distance(name, candidate), candidate))
        .filter(|(distance, candidate)| {
            *distance <= candidate.len().div_ceil(3).min(DISTANCE_MAX)
                && *distance < candidate.len()
        })
        .min()
        .map_or_else(String::new, |(_, candidate)| {
            format!("; did you mean {candidate:?}?")
        })
}

/// Returns a [`suggestion`] from the names of the resources of `kind`.
pub fn suggested_resource(name: &Name, kind: Kind, state: &State) -> String {
    suggestion(
        name.as_str(),
        state
            .resources_after(kind, None)
            .map(|resource| resource.key.name.as_str()),
    )
}

/// Returns the case-insensitive Levenshtein distance, or `usize::MAX` if `left` is too long.
pub fn distance(left: &str, right: &str) -> usize {
    if left.len() > NAME_BYTES_MAX {
        return usize::MAX;
    }
    strsim::levenshtein(&left.to_lowercase(), &right.to_lowercase())
}
