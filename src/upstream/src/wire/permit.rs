//! Limits the large buffers of a worker. They save system calls, but a stalled peer ties them up.

use std::sync::Arc;

const PERMITS_MAX: usize = 16;

thread_local! {
    static COUNTS: [Arc<()>; 2] = Default::default();
}

/// A kind of buffer.
pub(super) enum Buffer {
    Read,
    Write,
}

/// The permission to have one large buffer, once it is acquired.
#[derive(Debug, Default)]
pub(super) struct Permit(Option<Arc<()>>);

impl Permit {
    /// Returns false if others have all permits.
    pub(super) fn acquire(&mut self, buffer: Buffer) -> bool {
        if self.0.is_none() {
            self.0 = COUNTS.with(|counts| {
                Some(&counts[buffer as usize])
                    .filter(|count| Arc::strong_count(count) <= PERMITS_MAX)
                    .cloned()
            });
        }
        self.0.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dropped_permit_is_available_again() {
        let mut all: [Permit; PERMITS_MAX + 1] = Default::default();
        assert_eq!(
            all.iter_mut()
                .position(|permit| !permit.acquire(Buffer::Read)),
            Some(PERMITS_MAX)
        );
        all[0] = Permit::default();
        assert!(all[PERMITS_MAX].acquire(Buffer::Read));
    }
}
