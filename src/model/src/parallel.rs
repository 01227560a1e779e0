//! Spreads work on a list over all cores.

use std::num::NonZero;
use std::panic::resume_unwind;
use std::thread;

/// Calls `work` with one slice of `items` for each core, and returns the results in the order of the slices.
pub fn in_parts<'a, T: Sync, R: Send>(
    items: &'a [T],
    work: impl Fn(&'a [T]) -> R + Sync,
) -> Vec<R> {
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    thread::scope(|scope| {
        let parts = items.chunks(items.len().div_ceil(cores).max(1));
        let threads = Vec::from_iter(parts.map(|part| scope.spawn(|| work(part))));
        let results = threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
        results.collect()
    })
}
