//! Tests the generated code in `proto/`, which is committed so that a build needs no protobuf compiler.

use std::path::Path;
use std::{env, fs};

const GENERATED: &str = "raftgate.peer.v1.rs";

#[test]
fn the_generated_code_matches_its_proto_file() {
    let folder = "../../proto";
    let output = tempfile::tempdir().unwrap();
    let descriptors = protox::compile(["peer.proto"], [folder]).unwrap();
    let generator = tonic_prost_build::configure().bytes(".").out_dir(&output);
    generator.compile_fds(descriptors).unwrap();
    let generated = fs::read_to_string(output.path().join(GENERATED)).unwrap();
    let path = Path::new(folder).join(GENERATED);
    if env::var_os("RECORD").is_some() {
        fs::write(&path, &generated).unwrap();
    }
    assert!(
        fs::read_to_string(&path).unwrap() == generated,
        "run `RECORD=1 cargo test -p raftgate-base generated_code`"
    );
}
