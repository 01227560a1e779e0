//! The paths of a node, and the checks that no other node uses them.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use raftgate_config::NodeConfig;

use super::{quoted, service};
use crate::arguments::MachineArguments;
use crate::cluster::certs::{KEY_MODE, PUBLIC_MODE, write};

/// The first line of a file that these commands have written.
pub(super) const MARK: &str =
    "# Written by `raftgate cluster create` or `join`. The command line recognises this line.";
pub(crate) const SYSTEM_FILE: &str = "/etc/raftgate/node.toml";
/// The file in `tls` that exists while `create` is writing.
pub(super) const CREATING: &str = "creating";
const PACKAGED_FILE: &str = include_str!("../../../../../cluster/debian/node.toml");

/// Returns the file of the system's node, if `create` or `join` has written it.
pub(crate) fn system_node() -> Option<PathBuf> {
    fs::read_to_string(SYSTEM_FILE)
        .is_ok_and(|text| text.contains(MARK))
        .then(|| SYSTEM_FILE.into())
}

pub(super) struct Layout {
    pub(super) config: PathBuf,
    pub(super) data: PathBuf,
    pub(super) backups: PathBuf,
    /// The text of a file that an earlier run has written, with the operator's edits.
    pub(super) earlier: Option<String>,
}

impl Layout {
    pub(super) fn checked(machine: &MachineArguments) -> anyhow::Result<Layout> {
        let [config, data, backups] = if machine.service {
            service::check()?;
            [
                SYSTEM_FILE,
                "/var/lib/raftgate",
                "/var/lib/raftgate-backups",
            ]
            .map(PathBuf::from)
        } else {
            let dir = std::path::absolute(&machine.dir)?;
            ["node.toml", "data", "backups"].map(|name| dir.join(name))
        };
        let earlier = match fs::read_to_string(&config) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            text => Some(text.with_context(|| config.display().to_string())?)
                .filter(|text| text != PACKAGED_FILE),
        };
        let layout = Layout {
            config,
            data,
            backups,
            earlier,
        };
        let other = |path: &Path| {
            format!(
                "{} belongs to another node, so nothing was changed; move it away, or choose \
                 another --dir",
                path.display()
            )
        };
        ensure!(
            layout
                .earlier
                .as_ref()
                .is_none_or(|text| text.contains(MARK)),
            other(&layout.config)
        );
        ensure!(
            layout.earlier.is_some() || layout.is_unused(),
            other(&layout.data)
        );
        Ok(layout)
    }

    /// Returns true if the data directory belongs to a member.
    pub(super) fn has_node(&self) -> bool {
        self.data.join("identity").exists()
    }

    /// Returns true unless a node has had the data directory. A refused `join` leaves only its key.
    pub(super) fn is_unused(&self) -> bool {
        let mut entries = fs::read_dir(&self.data).into_iter().flatten().flatten();
        entries.all(|entry| entry.file_name() == "tls" || entry.file_name() == "lost+found")
            && !self.tls("ca-key.pem").exists()
    }

    /// Returns true if the files are those of an interrupted `create`, whose node has never run.
    pub(super) fn is_half_created(&self) -> bool {
        self.tls(CREATING).exists() && !self.data.join("log").exists()
    }

    /// Returns the steps that free the data directory without losing anything, as lines of a message.
    pub(super) fn steps_to_clear(&self) -> String {
        let data = quoted(&self.data);
        let mut steps = String::new();
        if self.data.join("cluster-keys.json").exists() {
            steps += &format!(
                "\n  raftgate secrets export --data-dir {data} KEYS   # the key may exist only \
                 here"
            );
        }
        if self.has_node() {
            let file = quoted(&self.config);
            steps += &format!(
                "\n  raftgate backup --local BACKUP --node-config {file}   # start the node for \
                 this, and then stop it"
            );
        }
        if !self.is_unused() {
            steps += &format!(
                "\n  mv {data} {}",
                quoted(&self.data.with_added_extension("old"))
            );
        }
        steps
    }

    /// Returns the host in the earlier file.
    pub(super) fn earlier_host(&self) -> Option<String> {
        let config = NodeConfig::parse(self.earlier.as_ref()?, &self.config).ok()?;
        Some(config.cluster.advertise?.rsplit_once(':')?.0.to_owned())
    }

    pub(super) fn tls(&self, name: &str) -> PathBuf {
        self.data.join("tls").join(name)
    }

    pub(super) fn write_tls(&self, files: &[(&str, &str)]) -> anyhow::Result<()> {
        let dir = self.tls("");
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&dir)
            .with_context(|| dir.display().to_string())?;
        for (name, text) in files {
            let mode = if name.ends_with("-key.pem") {
                KEY_MODE
            } else {
                PUBLIC_MODE
            };
            write(&self.tls(name), text.as_bytes(), mode)?;
        }
        Ok(())
    }
}
