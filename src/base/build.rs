//! Compiles `proto/` with protox, a protobuf compiler written in Rust, so `protoc` is not needed.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

const PROTO: &str = "../../proto";

/// The comment that marks the lines which the released messages lack.
const LATER: &str = "// Since ";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed={PROTO}");
    let descriptors = protox::compile(["peer.proto"], [PROTO])?;
    tonic_prost_build::configure()
        .bytes(".")
        .compile_fds(descriptors)?;

    let released = PathBuf::from(env::var("OUT_DIR")?).join("released");
    fs::create_dir_all(&released)?;
    let text = fs::read_to_string(format!("{PROTO}/peer.proto"))?;
    let lines: Vec<_> = text.lines().filter(|line| !line.contains(LATER)).collect();
    fs::write(released.join("peer.proto"), lines.join("\n"))?;
    let descriptors = protox::compile(["peer.proto"], [&released])?;
    tonic_prost_build::configure()
        .bytes(".")
        .out_dir(released)
        .compile_fds(descriptors)?;
    Ok(())
}
