//! Implements `raftgate recover` and `raftgate restore`, which run the [`raftgate_raft::store`] operations
//! for a configuration and describe the results.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use raftgate_config::NodeConfig;
use raftgate_identity::secrets::rotation::{Holder, unreadable};
use raftgate_identity::secrets::{
    ClusterKeys, Import, ImportedKey, KeyFileError, Keyring, SecretLocation, new_token,
};
use raftgate_model::access::{LIFETIME_DEFAULT, Token, parse_lifetime, sha256};
use raftgate_model::schema::Protection;
use raftgate_model::schema::walk::sealed_secrets;
use raftgate_model::secret_text::masked;
use raftgate_model::{Kind, Name, Resource, Revision, Timestamp};
use raftgate_raft::store::{
    self, Backup, BackupError, ClusterId, LogId, Member, Recovered, RecoveryError, Survivor,
    SurvivorReport,
};
use raftgate_table::Snapshot;
use thiserror::Error;

use super::ownership::KeepOwner;

/// The outcome of a recovery.
#[derive(Debug, Clone)]
pub enum Recovery {
    /// A new cluster was created.
    Done(Recovered),
    /// An interrupted recovery was completed.
    Finished(Recovered),
    /// The user did not confirm, and nothing was changed.
    Declined,
}

impl fmt::Display for Recovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Recovery::Done(Recovered { cluster_id, kept }) => {
                writeln!(
                    f,
                    "recovered as cluster {cluster_id}; the old data is kept as {}",
                    kept.display()
                )?;
            }
            Recovery::Finished(Recovered { cluster_id, kept }) => {
                let kept = kept.display();
                writeln!(
                    f,
                    "completed the interrupted recovery of cluster {cluster_id}; the old data is \
                     kept as {kept}"
                )?;
            }
            Recovery::Declined => return f.write_str("not confirmed: nothing was changed"),
        }
        writeln!(f, "{NEXT_STEP}")?;
        f.write_str(
            "the other members are refused from now on, but their disks have the cluster's keys; \
             if those may be in other hands, run `raftgate cluster rotate` before you invite a \
             node",
        )
    }
}

/// Creates a new single-node cluster from the stopped node that `config` describes. `agree`
/// receives a description of the data and must confirm the recovery. Blocks on disk I/O.
///
/// # Errors
///
/// Fails if the data directory is in use, damaged or unusable, or if `agree` fails. No data is ever
/// deleted, and calling this function again resumes the recovery.
pub fn recover<E>(
    config: &NodeConfig,
    agree: impl FnOnce(&str) -> Result<bool, E>,
) -> Result<Recovery, E>
where
    E: From<RecoveryError>,
{
    let _owner = KeepOwner(&config.data_dir);
    if let Some(recovered) = store::finish_interrupted(&config.data_dir)? {
        keep_keys(config, &recovered);
        return Ok(Recovery::Finished(recovered));
    }
    let survivor = Survivor::examine(&config.data_dir, config.node_id, &config.cluster.name)?;
    let mut description = describe(survivor.report());
    if let Some(leader) = survivor.better_survivor() {
        description.push_str(&format!(
            "\n- This node has started from an older copy of its disk, so recovering from it \
             loses acknowledged writes. Start or recover node {leader} instead, if its disk \
             exists."
        ));
    }
    if survivor.has_accounts() {
        description.push_str(
            "\n- The accounts keep the tokens that this node knows. The latest revocations may be \
             lost, so check `raftgate access history` afterwards.",
        );
    }
    if !agree(&description)? {
        return Ok(Recovery::Declined);
    }
    let (peer_address, admin_address) =
        addresses(config, survivor.report().identity.node_id, survivor.own());
    let recovered = survivor.found_cluster(peer_address, admin_address)?;
    keep_keys(config, &recovered);
    Ok(Recovery::Done(recovered))
}

/// Copies the cluster's sealing keys into the recovered data directory.
fn keep_keys(config: &NodeConfig, recovered: &Recovered) {
    if let Err(error) = ClusterKeys::keep(&recovered.kept, &config.data_dir) {
        tracing::error!(%error, from = %recovered.kept.display(),
            "failed to copy the encryption keys: copy cluster-keys.json manually");
    }
}

/// The reason that a backup could not be restored.
#[derive(Debug, Error)]
pub enum RestoreError {
    /// The configuration does not identify the first member.
    #[error("configuration key `{key}`: {message}")]
    Config {
        /// The configuration key.
        key: &'static str,
        /// The problem with the key.
        message: &'static str,
    },
    /// A key file is unusable.
    #[error(transparent)]
    Key(#[from] KeyFileError),
    /// The backup or the data directory is unusable.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// No admin token can be created.
    #[error(transparent)]
    Token(#[from] std::io::Error),
}

/// A new cluster created from a backup.
#[derive(Clone)]
pub struct Restored {
    cluster_id: ClusterId,
    revision: Revision,
    resource_count: usize,
    /// Warnings about secrets and their keys.
    pub(super) unopened: Vec<String>,
    /// An admin account and its new token, if the backup has accounts.
    admin: Option<(Name, String)>,
}

impl fmt::Debug for Restored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&masked(&self.to_string()))
    }
}

impl fmt::Display for Restored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Restored {
            cluster_id,
            revision,
            resource_count,
            unopened,
            admin,
        } = self;
        writeln!(
            f,
            "restored as cluster {cluster_id}, at revision {revision} with {resource_count} \
             resources"
        )?;
        unopened
            .iter()
            .try_for_each(|line| writeln!(f, "warning: {line}"))?;
        if let Some((account, token)) = admin {
            writeln!(
                f,
                "a backup contains no tokens; this new one of the account {account} is valid for \
                 {LIFETIME_DEFAULT} and is shown only once:\n{token}"
            )?;
        }
        f.write_str(NEXT_STEP)
    }
}

/// The instructions printed after a single-node cluster has been created.
const NEXT_STEP: &str = "start this node with `raftgate serve`, and add each further node with \
                         `raftgate cluster invite` and `join`; without `cluster.tls.ca_key`, \
                         start it with an empty data directory and `raftgate serve --join` instead";

/// Creates a new cluster from the file `backup`. The node that `config` describes becomes its only
/// member. `key_files` contain the encryption keys for the backup's secrets. Blocks on disk I/O.
///
/// # Errors
///
/// Fails if the backup is damaged or from a newer version, the data directory is not empty, or the
/// configuration lacks `node_id` or uses peer port 0.
pub fn restore(
    config: &NodeConfig,
    backup: &Path,
    key_files: &[PathBuf],
) -> Result<Restored, RestoreError> {
    found(config, key_files, || Ok(Backup::read(backup)?))
}

/// Creates the data directory of a cluster whose first state is the result of `read`.
pub(super) fn found(
    config: &NodeConfig,
    key_files: &[PathBuf],
    read: impl FnOnce() -> Result<Backup, RestoreError>,
) -> Result<Restored, RestoreError> {
    let config_error = |key, message| RestoreError::Config { key, message };
    let node_id = config.node_id.ok_or(config_error(
        "node_id",
        "is missing, but is required as the first member's id",
    ))?;
    let (peer_address, admin_address) = addresses(config, node_id, None);
    if peer_address.ends_with(":0") {
        return Err(config_error(
            "cluster.peer_address",
            "port 0 changes at every start, but other nodes need a fixed address to join this one",
        ));
    }
    // Read the keys first, so that nothing is written if they are unusable.
    let keys = key_files
        .iter()
        .map(|file| ImportedKey::read(file))
        .collect::<Result<Vec<_>, _>>()?;
    let keyring = Arc::new(Keyring::load(
        config.secrets.key_file.as_deref(),
        &config.secrets.previous_key_files,
    )?);
    let mut backup = read()?;
    let _owner = KeepOwner(&config.data_dir);
    let admin = add_token(config, &mut backup)?;
    let cluster_id = backup.restore(
        &config.data_dir,
        node_id,
        &config.cluster.name,
        peer_address,
        admin_address,
    )?;
    let import = ClusterKeys::import_for(&config.data_dir, &keys, &needed_keys(&backup))?;
    ClusterKeys::open(&config.data_dir, Arc::clone(&keyring))?;
    if config.local.backup.is_some() {
        let is_new = |id: &String| import.as_ref().is_some_and(|import| import.new_key == *id);
        let imported = Vec::from_iter(keyring.key_ids().filter(|id| !is_new(id)));
        raftgate_identity::secrets::exports::record(&config.data_dir, &imported)?;
    }
    let mut warnings = unopened_secrets(&backup, &keyring);
    warnings.extend(lost_keys(&backup, &keyring));
    warnings.extend(
        import
            .into_iter()
            .flat_map(|import| import_warnings(import, &keyring)),
    );
    Ok(Restored {
        admin,
        unopened: warnings,
        cluster_id,
        revision: backup.state().revision(),
        resource_count: backup.state().len(),
    })
}

/// Describes the backup's secrets that `keyring` cannot decrypt.
fn unopened_secrets(backup: &Backup, keyring: &Arc<Keyring>) -> Vec<String> {
    let table = Snapshot::with_keyring(Arc::clone(keyring)).rebuilt(backup.state());
    let unopened = table
        .not_compiled()
        .filter(|(key, _)| key.kind == Kind::Certificate);
    let unopened = unopened.map(|(key, reason)| format!("{key} will not be served: {reason}"));
    let has_secrets = |kind: &Kind| kind.info().has_secrets(Protection::Sealed);
    let others = Kind::ALL
        .into_iter()
        .filter(|kind| has_secrets(kind) && *kind != Kind::Certificate)
        .flat_map(|kind| backup.state().resources_after(kind, None));
    let mut warnings = Vec::from_iter(unopened);
    warnings.extend(others.filter_map(|resource| unopened_secret(resource, keyring)));
    if !warnings.is_empty() {
        let fix =
            "if you have that key, move the new data directory away, and restore with --key-file";
        warnings.push(fix.to_owned());
    }
    warnings
}

/// Gives an admin account a new token, unless the node's certificate is a credential. Returns the account's
/// name and the token.
fn add_token(
    config: &NodeConfig,
    backup: &mut Backup,
) -> Result<Option<(Name, String)>, RestoreError> {
    let new = new_token()?;
    let lifetime = parse_lifetime(LIFETIME_DEFAULT).unwrap_or_default();
    let token = Token::new(
        &new.id,
        sha256(&new.text),
        Timestamp::of(SystemTime::now()),
        lifetime,
    );
    let needs_token = config.renewal.is_none() || !config.shares_cluster_ca();
    let admin = needs_token
        .then(|| backup.add_admin_token(token))
        .flatten()
        .map(|name| (name, new.text));
    Ok(admin)
}

fn import_warnings(import: Import, keyring: &Keyring) -> impl Iterator<Item = String> {
    let Import {
        new_key,
        dropped_count,
    } = import;
    let of_new = (keyring.sealing_id().as_ref() == Some(&new_key)).then(|| {
        format!(
            "a rotation may have retired the backup's keys, so new secrets get the new key \
             {new_key}; save it with `raftgate secrets export`, and if the backup is older than a \
             rotation, run `raftgate cluster rotate` again"
        )
    });
    let of_dropped = (dropped_count > 0).then(|| {
        format!(
            "the {dropped_count} oldest keys were not imported; keep their file for older backups"
        )
    });
    of_new.into_iter().chain(of_dropped)
}

/// Verifies a backup as `restore` does, and describes it. Blocks on disk I/O.
pub(crate) fn check_backup(path: &Path) -> Result<String, BackupError> {
    let backup = Backup::read(path)?;
    let state = backup.state();
    let mut text = format!(
        "a valid backup of revision {}, with {} resources",
        state.revision(),
        state.len()
    );
    for key in needed_keys(&backup) {
        text += &format!("\n  its secrets need the key {key}, which is not in the backup");
    }
    Ok(text)
}

/// Returns the IDs of the keys with which a backup's current secrets are sealed.
fn needed_keys(backup: &Backup) -> Vec<String> {
    let ids = unreadable(backup.state(), &[])
        .into_iter()
        .map(|(_, id)| id);
    Vec::from_iter(BTreeSet::from_iter(ids))
}

/// Returns a warning for each key that `keyring` lacks for the secrets that the cluster made itself.
fn lost_keys(backup: &Backup, keyring: &Keyring) -> impl Iterator<Item = String> {
    let secrets = unreadable(backup.state(), &Vec::from_iter(keyring.key_ids())).into_iter();
    let ids = secrets.filter_map(|(holder, id)| matches!(holder, Holder::Status(_)).then_some(id));
    BTreeSet::from_iter(ids).into_iter().map(|id| {
        format!(
            "the key {id} is missing, so the cluster will order its certificates again; to keep \
             them, move the new data directory away, and restore with --key-file"
        )
    })
}

/// Returns a warning if `keyring` cannot unseal a secret of the resource.
fn unopened_secret(resource: &Resource, keyring: &Keyring) -> Option<String> {
    let key = &resource.key;
    let spec = serde_json::from_slice(&resource.spec).ok()?;
    let secrets = sealed_secrets(key.kind, &spec);
    secrets.iter().find_map(|(found, sealed)| {
        let location = SecretLocation {
            kind: key.kind,
            name: &key.name,
            field: &found.location,
        };
        let error = keyring.open(location, sealed).err()?;
        Some(format!("{key} will not work: {}: {error}", found.pointer))
    })
}

/// Returns the node's peer and admin addresses from the configuration. For port 0, uses the address
/// in the old membership.
fn addresses(config: &NodeConfig, node_id: u64, own: Option<&Member>) -> (String, String) {
    let bound = |address: SocketAddr, old: Option<&String>| match old {
        Some(old) if address.port() == 0 => old.clone(),
        _ => address.to_string(),
    };
    let cluster = &config.cluster;
    let configured = cluster
        .advertise
        .as_ref()
        .or_else(|| cluster.initial_members.get(&node_id))
        .cloned();
    let peer =
        configured.unwrap_or_else(|| bound(cluster.peer_address, own.map(|own| &own.peer_address)));
    let admin = config.admin.advertise.clone();
    let admin =
        admin.unwrap_or_else(|| bound(config.admin.address, own.map(|own| &own.admin_address)));
    (peer, admin)
}

/// Describes the consequences of a recovery for the confirmation prompt.
fn describe(report: &SurvivorReport) -> String {
    let show = |log_id: Option<LogId>| {
        log_id.map_or_else(
            || "none".to_owned(),
            |id| format!("term {}, index {}", id.leader_id.term, id.index),
        )
    };
    let identity = &report.identity;
    let voters: Vec<String> = report
        .voters
        .iter()
        .map(|(id, member)| format!("{id} ({})", member.peer_address))
        .collect();
    let mut lines = vec![
        format!(
            "node {} of cluster {:?} ({})",
            identity.node_id, identity.cluster_name, identity.cluster_id
        ),
        format!("  voters:          {}", voters.join(", ")),
        format!("  last entry:      {}", show(report.last)),
        format!(
            "  known committed: {} (revision {})",
            show(report.committed),
            report.committed_revision
        ),
        format!(
            "  revision:        {} with {} resources",
            report.revision, report.resource_count
        ),
        String::new(),
        "This creates a new cluster with a new id, and makes this node its only member. Use it \
         only if a majority of the members have permanently lost their disks."
            .to_owned(),
        "- Entries that the other members committed but this node had not received are lost. The \
         remaining disks cannot show whether there are any, so recover the surviving node with \
         the highest last entry, by term and then by index."
            .to_owned(),
    ];
    lines.push(match report.uncommitted_count() {
        0 => "- Every entry in this node's log is known to be committed.".to_owned(),
        count => format!(
            "- {count} entries become committed although this disk does not record them as \
             committed (revision {} to {}). Some may have been reported to clients as failed or \
             unknown.",
            report.committed_revision, report.revision
        ),
    });
    lines.push(
        "- The other members do not belong to the new cluster and will be refused, so their \
         machines join under new IDs. They must stay stopped, because together they might still \
         form a majority of the old cluster. All invitations end."
            .to_owned(),
    );
    lines.push(
        "- The current contents of the data directory are kept, next to it or inside it. The \
         exact location is printed at the end."
            .to_owned(),
    );
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use raftgate_model::Revision;
    use raftgate_raft::store::{Identity, Incarnation, LeaderId};

    use super::*;

    #[test]
    fn the_description_says_what_is_at_stake() {
        let log_id = |term, index| Some(LogId::new(LeaderId { term, node_id: 2 }, index));
        let identity = Identity {
            cluster_id: ClusterId([7; 16]),
            cluster_name: "shop".to_owned(),
            node_id: 3,
            incarnation: Incarnation([8; 16]),
        };
        let mut report = SurvivorReport {
            identity,
            voters: BTreeMap::from([(
                3,
                Member {
                    peer_address: "h:3".to_owned(),
                    ..Member::default()
                },
            )]),
            committed: log_id(4, 10),
            committed_revision: Revision(8),
            last: log_id(5, 12),
            revision: Revision(9),
            resource_count: 6,
        };
        let text = describe(&report);
        let words = [
            "node 3 of cluster \"shop\"",
            "3 (h:3)",
            "term 5, index 12",
            "term 4, index 10 (revision 8)",
            "9 with 6 resources",
            "2 entries become committed",
            "revision 8 to 9",
            "had not received are lost",
            "kept",
        ];
        for word in words {
            assert!(text.contains(word), "{word:?} is not in\n{text}");
        }
        report.committed = report.last;
        assert!(
            describe(&report).contains("Every entry in this node's log is known to be committed")
        );
    }
}
