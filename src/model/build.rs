//! Sets `cfg(strict)`, with which a parser panics if it disagrees with its kind's declaration.

use std::env::var;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(strict)");
    // A release build of the whole workspace has the feature too.
    if cfg!(feature = "testing") && var("PROFILE").is_ok_and(|profile| profile == "debug") {
        println!("cargo::rustc-cfg=strict");
    }
}
