//! Prints results, and asks the user for confirmations.

pub(crate) mod confirmation;
pub(crate) mod differences;
pub(crate) mod findings;
pub(crate) mod node_warning;
pub(crate) mod pages;
pub(crate) mod print;
pub(crate) mod progress;
pub(crate) mod prompt;
