//! The `raftgate` program, which runs a node, a local command or a client command.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    raftgate::program::main()
}
