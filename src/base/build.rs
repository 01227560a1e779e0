//! Compiles `proto/` with protox, a protobuf compiler written in Rust, so `protoc` is not needed.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

const PROTO: &str = "../../proto";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed={PROTO}");
    for folder in ["", "released"] {
        let output = PathBuf::from(env::var("OUT_DIR")?).join(folder);
        fs::create_dir_all(&output)?;
        let descriptors = protox::compile(["peer.proto"], [format!("{PROTO}/{folder}")])?;
        tonic_prost_build::configure()
            .bytes(".")
            .out_dir(output)
            .compile_fds(descriptors)?;
    }
    Ok(())
}
