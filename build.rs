//! Refuses a build that could abort, finds the commit that `--version` shows, and chooses how the program is linked.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

const MERGING: &str = "-Wl,--icf=all";

/// The variable that keeps aws-lc from seeding itself from CPU jitter. aws-lc has no feature for that, and
/// `cargo install --git` ignores `.cargo/config.toml`.
const NO_JITTER: &str = "AWS_LC_SYS_NO_JITTER_ENTROPY";

fn main() {
    println!("cargo:rerun-if-env-changed={NO_JITTER}");
    if env::var(NO_JITTER).as_deref() != Ok("1") {
        println!(
            "cargo::error=this build would seed its random numbers from CPU jitter, which aborts the program on some \
             virtual machines; build it again with the environment variable {NO_JITTER}=1"
        );
        return;
    }
    println!("cargo:rustc-env=BUILD_COMMIT={}", commit());
    // Many instances of generic functions have the same machine code. GNU ld cannot merge them.
    if can_link_with(MERGING) {
        println!("cargo:rustc-link-arg-bins={MERGING}");
    }
    // A process reads all of its relocations at the start, and they then stay in its memory.
    // Packing them saves 2.5 MiB, but the program then does not start with an older glibc.
    println!("cargo:rerun-if-env-changed=BUILD_PORTABLE");
    if env::var_os("BUILD_PORTABLE").is_none() && can_load_packed_relocations() {
        println!("cargo:rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
    }
}

/// Returns true if the linker for the target accepts an argument.
fn can_link_with(argument: &str) -> bool {
    let link = || -> Option<bool> {
        let directory = PathBuf::from(env::var_os("OUT_DIR")?);
        fs::write(directory.join("empty.rs"), "fn main() {}").ok()?;
        let flags = env::var("CARGO_ENCODED_RUSTFLAGS").ok()?;
        let mut rustc = Command::new(env::var_os("RUSTC")?);
        rustc
            .current_dir(directory)
            .args(["empty.rs", "--target", &env::var("TARGET").ok()?]);
        rustc.args(flags.split('\x1f').filter(|flag| !flag.is_empty()));
        rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
        Some(
            rustc
                .arg(format!("-Clink-arg={argument}"))
                .output()
                .ok()?
                .status
                .success(),
        )
    };
    env::var("PROFILE").is_ok_and(|profile| profile == "release") && link() == Some(true)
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
