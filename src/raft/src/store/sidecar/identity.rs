//! The file that records which cluster and node a data directory belongs to.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use raftgate_model::NodeId;
use serde::{Deserialize, Serialize};

use super::sync_directory;
use crate::store::codec::{seal, unseal};
use crate::store::types::{ClusterId, Incarnation};

const VERSION: u8 = 1;
const CONTEXT: &[u8] = b"identity";

/// The owner of a data directory. It is written before the node's first vote and never changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The random ID that the cluster received at bootstrap.
    pub cluster_id: ClusterId,
    /// The cluster's configured name.
    pub cluster_name: String,
    /// The node's ID.
    pub node_id: NodeId,
    /// The random ID of this data directory.
    pub incarnation: Incarnation,
}

#[derive(Serialize, Deserialize)]
struct DiskIdentity {
    cluster_id: [u8; 16],
    cluster_name: String,
    node_id: NodeId,
    incarnation: [u8; 16],
}

/// The identity file, which does not exist until the node belongs to a cluster.
#[derive(Debug)]
pub struct IdentityFile {
    path: PathBuf,
    identity: Option<Identity>,
}

impl IdentityFile {
    /// Reads the file in `directory`. Blocks.
    pub(crate) fn open(directory: &Path) -> io::Result<IdentityFile> {
        let path = directory.join("identity");
        let identity = match fs::read(&path) {
            Ok(bytes) => Some(decode(&bytes)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        Ok(IdentityFile { path, identity })
    }

    /// Returns true if `directory` contains an identity file.
    pub fn exists_in(directory: &Path) -> bool {
        directory.join("identity").exists()
    }

    /// Returns the identity, if it has been written.
    pub fn get(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    /// Writes the identity, and blocks until it is durable. Writing the same identity again does
    /// nothing, and writing a different one fails.
    pub fn write(&mut self, identity: Identity) -> io::Result<()> {
        match &self.identity {
            Some(present) if *present == identity => return Ok(()),
            Some(present) => {
                return Err(io::Error::other(format!(
                    "the data directory already belongs to {present:?}"
                )));
            }
            None => {}
        }
        let disk = DiskIdentity {
            cluster_id: identity.cluster_id.0,
            cluster_name: identity.cluster_name.clone(),
            node_id: identity.node_id,
            incarnation: identity.incarnation.0,
        };
        let temporary = self.path.with_extension("tmp");
        let mut file = File::create(&temporary)?;
        file.write_all(&seal(VERSION, CONTEXT, &disk)?)?;
        file.sync_all()?;
        fs::rename(&temporary, &self.path)?;
        sync_directory(self.path.parent().unwrap_or(Path::new(".")))?;
        self.identity = Some(identity);
        Ok(())
    }
}

fn decode(bytes: &[u8]) -> io::Result<Identity> {
    let disk: DiskIdentity = unseal(VERSION, CONTEXT, bytes)?;
    Ok(Identity {
        cluster_id: ClusterId(disk.cluster_id),
        cluster_name: disk.cluster_name,
        node_id: disk.node_id,
        incarnation: Incarnation(disk.incarnation),
    })
}
