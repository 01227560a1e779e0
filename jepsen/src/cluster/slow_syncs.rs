//! Delays every `fsync` and `fdatasync` of all nodes with a preloaded library.
//!
//! The suite and the library communicate through the sizes of two files: `sync-delay` has one byte
//! per millisecond, and `sync-count` has one per delayed sync.

use std::fs;

use anyhow::Context as _;

use super::Settings;
use super::shell::run_with;

const LIBRARY: &str = "slow_syncs.so";

/// Compiles the library, and adds it to the nodes' environment.
pub(crate) async fn preload(settings: &mut Settings) -> anyhow::Result<()> {
    fs::create_dir_all(&settings.scratch)?;
    let directory = format!("-DDIRECTORY={:?}", settings.scratch);
    let library = format!("{}/{LIBRARY}", settings.scratch.display());
    let arguments = ["-shared", "-fPIC", &directory, "-o", &library, "-xc", "-"];
    run_with("cc", &arguments, include_str!("slow_syncs.c")).await?;
    let libraries = match &settings.faketime {
        Some(faketime) => format!("{library}:{}", faketime.display()),
        None => library,
    };
    settings
        .environment
        .push(("LD_PRELOAD".to_owned(), libraries));
    Ok(())
}

/// Returns true if the nodes have the library.
pub(crate) fn is_preloaded(settings: &Settings) -> bool {
    settings
        .environment
        .iter()
        .any(|(_, value)| value.contains(LIBRARY))
}

/// Sets the delay of all further syncs.
pub(crate) fn set_delay(settings: &Settings, millis: usize) -> anyhow::Result<()> {
    fs::write(settings.scratch.join("sync-delay"), vec![0; millis]).context("set the sync delay")
}

/// Returns the number of syncs that were delayed.
pub(crate) fn count(settings: &Settings) -> u64 {
    fs::metadata(settings.scratch.join("sync-count")).map_or(0, |file| file.len())
}
