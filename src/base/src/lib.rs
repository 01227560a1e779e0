//! The parts of a node that several crates need. Nothing belongs here that only one of them uses.

pub mod backoff;
pub mod clock;
pub mod descriptors;
pub mod durable;
pub mod key_exchange;
pub mod limits;
pub mod membership;
pub mod memory;
mod opaque;
pub mod pb;
pub mod priority;
pub mod sandbox;
pub mod stream;
pub mod task;
pub mod testing;
pub mod time;

/// Marks a released type that contains a lock as unwind safe. It was so with the standard locks,
/// although it ignored their poisoning.
#[macro_export]
macro_rules! unwind_safe {
    ($name:ident $(<$parameter:ident>)?) => {
        impl$(<$parameter>)? std::panic::UnwindSafe for $name$(<$parameter>)? {}
        impl$(<$parameter>)? std::panic::RefUnwindSafe for $name$(<$parameter>)? {}
    };
}
