//! Finds the commit that `--version` shows, and chooses how the program is linked.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo:rustc-env=BUILD_COMMIT={}", commit());
    // A process reads all of its relocations at the start, and they then stay in its memory.
    // Packing them saves 2.5 MiB, but the program then does not start with an older glibc.
    println!("cargo:rerun-if-env-changed=BUILD_PORTABLE");
    if env::var_os("BUILD_PORTABLE").is_none() && can_load_packed_relocations() {
        println!("cargo:rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
    }
}

/// Returns true if the program is built for this machine, and its glibc has version 2.36 or later.
fn can_load_packed_relocations() -> bool {
    let version = || -> Option<(u32, u32)> {
        let output = Command::new("getconf")
            .arg("GNU_LIBC_VERSION")
            .output()
            .ok()?;
        let text = String::from_utf8(output.stdout).ok()?;
        let mut numbers = text.trim().strip_prefix("glibc ")?.split('.');
        Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
    };
    env::var("HOST") == env::var("TARGET") && version() >= Some((2, 36))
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
