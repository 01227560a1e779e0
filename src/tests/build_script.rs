//! Tests the build script outside `.cargo/config.toml`, as `cargo install --git` runs it.

use std::process::Command;

#[test]
fn a_build_that_would_use_jitter_entropy_fails_with_the_reason() {
    let folder = tempfile::tempdir().unwrap();
    let script = folder.path().join("script");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/build.rs");
    let mut rustc = Command::new("rustc");
    rustc.args(["--edition=2024", source, "-o"]).arg(&script);
    assert!(rustc.status().unwrap().success());
    for (value, is_refused) in [(None, true), (Some("0"), true), (Some("1"), false)] {
        let variable = value.map(|value| ("AWS_LC_SYS_NO_JITTER_ENTROPY", value));
        let output = Command::new(&script).env_clear().envs(variable).output();
        let printed = String::from_utf8(output.unwrap().stdout).unwrap();
        let error = printed
            .lines()
            .find(|line| line.starts_with("cargo::error="));
        let names_fix = error.map(|line| line.ends_with("AWS_LC_SYS_NO_JITTER_ENTROPY=1"));
        assert_eq!(names_fix, is_refused.then_some(true), "{printed}");
    }
}
