//! The program's entry point.
//!
//! A future is compiled in the crate that polls it, and this crate is optimised for speed. So it only calls
//! `raftgate_server`, which is optimised for size.

use std::process::ExitCode;

pub(crate) const VERSION: &str =
    concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_COMMIT"), ")");

/// Runs the command of this process, and returns the exit status.
pub fn main() -> ExitCode {
    raftgate_server::program::main(VERSION)
}
