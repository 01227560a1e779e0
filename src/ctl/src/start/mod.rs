//! The commands with which a user gets started.

pub(crate) mod demo;
pub(crate) mod init;
