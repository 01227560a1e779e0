//! Finds the commit that `--version` shows.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo:rustc-env=BUILD_COMMIT={}", commit());
}

/// Returns `BUILD_COMMIT`, or the commit of the sources, or `unknown` outside a repository.
fn commit() -> String {
    // Other profiles keep their commit until the sources change, so that a commit costs no build.
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release")
        && env::var("OPT_LEVEL").is_ok_and(|level| level != "0");
    let history = is_release.then_some(".git/logs/HEAD");
    let paths = ["src", ".cargo", "Cargo.toml", "Cargo.lock"]
        .into_iter()
        .chain(history);
    for path in paths.filter(|path| Path::new(path).exists()) {
        println!("cargo:rerun-if-changed={path}");
    }
    println!("cargo:rerun-if-env-changed=BUILD_COMMIT");
    let described = || {
        let arguments = "--git-dir=.git describe --always --abbrev=8 --exclude=* --dirty=-modified";
        let output = Command::new("git").args(arguments.split(' ')).output();
        String::from_utf8(output.ok()?.stdout).ok()
    };
    let found = env::var("BUILD_COMMIT").ok().or_else(described);
    let word = found.as_deref().and_then(|it| it.split_whitespace().next());
    word.unwrap_or("unknown").to_owned()
}
