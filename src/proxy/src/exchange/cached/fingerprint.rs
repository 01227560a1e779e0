//! Identifies a rule by its content, so that its entries outlast the edits of other rules.

use std::cell::RefCell;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Weak};

use foldhash::HashMap;
use raftgate_table::CompiledRule;

const KNOWN_MAX: usize = 16_384;

thread_local! {
    /// The results by each rule's address, which the weak reference keeps from being reused. A rule
    /// has no room for its own.
    static KNOWN: RefCell<HashMap<usize, (Weak<CompiledRule>, u64)>> = RefCell::default();
}

/// Returns a hash of the settings that can change a rule's responses. It is the same on all workers.
pub(super) fn of(compiled: &Arc<CompiledRule>) -> u64 {
    KNOWN.with_borrow_mut(|known| {
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        let (_, hash) = known
            .entry(Arc::as_ptr(compiled).addr())
            .or_insert_with(|| {
                let rule = &compiled.rule;
                let of_backends = rule
                    .backend_refs
                    .iter()
                    .filter(|backend| !backend.filters.is_empty());
                let of_backends =
                    Vec::from_iter(of_backends.map(|backend| (&backend.name, &backend.filters)));
                let text = format!("{:?}", (&rule.matches[..], &rule.filters, of_backends,));
                (
                    Arc::downgrade(compiled),
                    BuildHasherDefault::<DefaultHasher>::new().hash_one(text),
                )
            });
        *hash
    })
}
