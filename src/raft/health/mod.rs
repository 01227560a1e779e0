//! Background monitoring of member status, divergence and log size.

pub(super) mod compaction;
pub(super) mod divergence;
pub(super) mod member_status;
