//! The settings of the work that a node does by itself: backups, and the renewal of its certificate.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;

use super::ConfigError;
use super::file::ClusterFile;
use super::local::real;
use super::validate::{Checked, within};
use super::value::Span;

const DAY: Duration = Duration::from_secs(86_400);

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BackupFile {
    dir: PathBuf,
    every: Option<Span>,
    keep: Option<usize>,
}

/// The `backup` section.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupConfig {
    /// The directory of the files, outside the data directory.
    pub dir: PathBuf,
    /// The interval between backups.
    pub every: Duration,
    /// The number of files to keep, at least 1.
    pub keep: usize,
}

/// The keys of `cluster.tls` with which a node signs its own certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RenewalConfig {
    /// The file with the CA's key. If it is missing, another member sends it.
    pub ca_key: PathBuf,
    /// The validity of each certificate.
    pub lifetime: Duration,
}

pub(super) fn backup(
    file: BackupFile,
    data_dir: &Path,
    is_ephemeral: bool,
) -> Checked<BackupConfig> {
    if is_ephemeral {
        return Err(ConfigError::key(
            "backup",
            "cannot be set on an ephemeral node; set it on the voters",
        ));
    }
    if real(&file.dir).starts_with(real(data_dir)) {
        return Err(ConfigError::key(
            "backup.dir",
            "is inside `data_dir`, which a restore needs empty; choose another directory",
        ));
    }
    let keep = file.keep.unwrap_or(10);
    within("backup.keep", keep, 1, 10_000)?;
    Ok(BackupConfig {
        dir: file.dir,
        every: period("backup.every", file.every.map_or(DAY / 2, |span| span.0), 1)?,
        keep,
    })
}

pub(super) fn renewal(cluster: &ClusterFile) -> Checked<Option<RenewalConfig>> {
    const LIFETIME: &str = "cluster.tls.lifetime";
    let Some(tls) = &cluster.tls else {
        return Ok(None);
    };
    match &tls.ca_key {
        None if tls.lifetime.is_some() => Err(ConfigError::key(
            LIFETIME,
            "needs `cluster.tls.ca_key`; set that, or remove it",
        )),
        None => Ok(None),
        Some(_) if cluster.ephemeral => Err(ConfigError::key(
            "cluster.tls.ca_key",
            "cannot be set on an ephemeral node; remove it, and delete the file",
        )),
        Some(ca_key) => Ok(Some(RenewalConfig {
            ca_key: ca_key.clone(),
            lifetime: period(
                LIFETIME,
                tls.lifetime.as_ref().map_or(90 * DAY, |span| span.0),
                60,
            )?,
        })),
    }
}

fn period(key: &str, value: Duration, seconds_min: u64) -> Checked<Duration> {
    if (Duration::from_secs(seconds_min)..=365 * DAY).contains(&value) {
        Ok(value)
    } else {
        Err(ConfigError::key(
            key,
            format!("must be between \"{seconds_min}s\" and \"365d\""),
        ))
    }
}
