//! Tests which features each kind of build selects.

#![cfg(test)]

use std::collections::BTreeSet;
use std::process::Command;

/// Returns each package of a build with its features.
fn packages(arguments: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .current_dir(raftgate_testing::in_repository(""))
        .args([
            "tree",
            "--locked",
            "--color=never",
            "--prefix=none",
            // Build scripts and tests use it with equal features, so Cargo lists the dependencies of
            // only one of these two builds.
            "--prune=tempfile",
            "--format={p} ,{f},",
        ])
        .args(arguments)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().map(|line| line.replace(" (*)", "")).collect()
}

#[test]
fn the_installed_program_has_no_feature_for_tests() {
    let installed = packages(&["--edges=no-dev", "--package=raftgate"]);
    let tested = packages(&[]);
    for (package, feature) in [("raftgate", ",testing,"), ("tokio ", ",test-util,")] {
        let has_feature = |line: &&String| line.starts_with(package) && line.contains(feature);
        assert_ne!(tested.iter().find(has_feature), None);
        assert_eq!(installed.iter().find(has_feature), None);
    }
}

#[test]
fn the_tests_reuse_every_library_of_the_demo() {
    let rebuilt = &packages(&["--edges=no-dev"]) - &packages(&[]);
    assert_eq!(rebuilt, BTreeSet::new());
}
