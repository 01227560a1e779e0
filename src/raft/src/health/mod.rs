//! Background monitoring of member status, divergence and log size.

pub(super) mod clocks;
pub(super) mod compaction;
pub(super) mod divergence;
pub(super) mod exchange;
pub(super) mod fitness;
pub(super) mod further_writes;
pub(crate) mod links;
pub(super) mod member_reports;
pub(super) mod member_status;
pub(super) mod reception;
pub(super) mod report;
pub(super) mod stalls;
pub(super) mod troubles;
pub(super) mod writes;
