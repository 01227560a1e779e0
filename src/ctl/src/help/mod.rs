//! The commands that describe the kinds and the command line, without a node.

pub(crate) mod completions;
pub(crate) mod describe;
