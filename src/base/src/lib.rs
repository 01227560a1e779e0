//! The parts of a node that several crates need. Nothing belongs here that only one of them uses.

pub mod backoff;
pub mod clock;
pub mod descriptors;
pub mod durable;
pub mod hyper_client;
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
