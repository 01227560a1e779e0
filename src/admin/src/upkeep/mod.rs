//! The calls and tasks with which a cluster runs itself. The calls store an operator's wishes, and the
//! Raft node carries them out.

pub(crate) mod invitations;
pub(crate) mod key_export;
pub(crate) mod rotation;
pub(crate) mod voters;

use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use raftgate_identity::tls::SigningKey;
use raftgate_model::{State, units};
use raftgate_observe::AuditEntry;
use raftgate_raft::{Event, Host, Node, TroubleKind};

use crate::Shared;
use crate::protocol::call::Call;
use crate::protocol::consistency::current_state;
use crate::protocol::problem::Problem;
use crate::write::proposal::write_status;

const INTERVAL: Duration = Duration::from_secs(1);

type Documents = Vec<(String, Option<Bytes>)>;

/// Records the exports of keys and the revoked tokens that only this node's files show.
pub(crate) async fn record_files(shared: Weak<Shared>, node: Node) {
    while let Some(shared) = shared.upgrade() {
        let mut documents = shared.backups.unrecorded_exports().await;
        documents.extend(invitations::orphaned(&shared, node.node_id()));
        if !documents.is_empty()
            && let Err(error) = shared
                .admin
                .cluster
                .write_own(documents, 5 * INTERVAL)
                .await
        {
            tracing::debug!(%error, "an export or a revocation was not recorded yet");
        }
        drop(shared);
        tokio::time::sleep(INTERVAL).await;
    }
}

/// The services that the Raft node needs from the admin API.
#[derive(Debug)]
pub(crate) struct Process(pub(crate) Weak<Shared>);

impl Host for Process {
    fn zone(&self) -> Option<String> {
        self.0.upgrade()?.admin.settings.get().local.zone.clone()
    }

    fn troubles(&self) -> Vec<(TroubleKind, String)> {
        let Some(shared) = self.0.upgrade() else {
            return Vec::new();
        };
        let all = [
            (TroubleKind::BackupFailing, shared.backups.failure()),
            (TroubleKind::KeyNotExported, shared.backups.export_notice()),
        ];
        all.into_iter()
            .filter_map(|(kind, detail)| Some((kind, detail?)))
            .collect()
    }

    fn audit(&self, event: Event) {
        if let Some(shared) = self.0.upgrade() {
            shared.audit.note(AuditEntry {
                account: event.address.is_none().then(|| "raftgate".to_owned()),
                address: event.address,
                call: event.action.to_owned(),
                resources: event.subjects,
                status: Some(if event.refusal.is_some() { 403 } else { 200 }),
                refusal: event.refusal,
                ..AuditEntry::default()
            });
        }
    }
}

/// Returns the latest state, if the client may make these calls.
async fn checked_state(shared: &Shared, call: &Call) -> Result<State, Problem> {
    call.principal.check_unscoped("manage the members")?;
    current_state(shared, call).await
}

async fn write(shared: &Shared, call: &Call, documents: Documents) -> Result<(), Problem> {
    write_status(shared, call, documents).await.map(drop)
}

fn signing_node(shared: &Shared) -> Result<(&Node, Arc<SigningKey>), Problem> {
    let found = shared
        .admin
        .cluster
        .node()
        .and_then(|node| Some((node, node.signing_key()?)));
    found.ok_or_else(|| {
        Problem::conflict(
            "this node does not have the CA's key: set `cluster.tls.ca_key` in its file".to_owned(),
        )
    })
}

/// Parses an optional duration that must be within a range of `seconds`.
fn duration(
    text: Option<&str>,
    path: &str,
    seconds: RangeInclusive<u64>,
) -> Result<Option<Duration>, Problem> {
    let [min, max] = [seconds.start(), seconds.end()]
        .map(|&limit| raftgate_model::spec::format_duration(Duration::from_secs(limit)));
    let parse = |text| {
        let valid = units::duration(text).filter(|duration| seconds.contains(&duration.as_secs()));
        valid.ok_or_else(|| {
            Problem::invalid_at(path, format!("expected a duration from {min} to {max}"))
        })
    };
    text.map(parse).transpose()
}
