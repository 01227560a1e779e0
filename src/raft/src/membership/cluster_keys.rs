//! Distributes encryption keys for secrets among the members if no key is configured.
//!
//! The leader creates a key once all members can accept keys, provided that no member has a key
//! yet. Each member sends its keys to the members that lack them, but never sends them unencrypted
//! to another machine. A key is used for encryption only after all members have it
//! ([`ClusterKeys::confirm`]). Ephemeral nodes do not count: a voter sends them its keys whenever
//! their status shows that they lack one.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raftgate_base::pb::peer as pb;
use raftgate_identity::secrets::ClusterKeys;
use raftgate_model::NodeId;

use crate::health::report::Report;
use crate::node_core::Core;
use crate::peers::{CallError, call};
use crate::shared::Shared;
use std::sync::OnceLock;

const INTERVAL: Duration = Duration::from_millis(200);
/// The interval once this node's keys are settled, when only a new voter could need them.
const SETTLED_INTERVAL: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The encryption keys for secrets, once this node shares them with other members.
#[derive(Debug, Default)]
pub(crate) struct Keys {
    pub(crate) sharing: OnceLock<KeySharing>,
}

/// This node's keys, and whether its connections to other members are encrypted.
#[derive(Debug)]
pub(crate) struct KeySharing {
    pub(crate) keys: Arc<ClusterKeys>,
    pub(crate) is_encrypted: bool,
}

/// The key status that a member reports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct KeyReport {
    /// Whether the member's version and settings allow it to receive keys.
    pub(crate) takes_keys: bool,
    /// Whether the member's configuration specifies a key.
    pub(crate) is_configured: bool,
    pub(crate) keys: Vec<String>,
    /// The IDs of the keys that are confirmed to have reached all members.
    pub(crate) shared_keys: Vec<String>,
    /// All keys of the member, unless it is too old to say.
    pub(crate) usage: Option<pb::KeyUse>,
}

impl KeySharing {
    fn is_settled(&self) -> bool {
        let keys = self.keys.keys();
        keys.iter().all(|key| key.is_shared) && self.keys.keyring().can_seal()
    }

    pub(crate) fn report(&self) -> KeyReport {
        let keys = self.keys.keys();
        let ids = |is_wanted: fn(bool) -> bool| {
            keys.iter()
                .filter(|key| is_wanted(key.is_shared))
                .map(|key| key.id.clone())
                .collect()
        };
        KeyReport {
            takes_keys: true,
            is_configured: self.keys.is_configured(),
            keys: ids(|_| true),
            shared_keys: ids(|is_shared| is_shared),
            usage: Some(pb::KeyUse {
                opening: self.keys.keyring().key_ids().collect(),
                sealing: self.keys.keyring().sealing_id().unwrap_or_default(),
            }),
        }
    }
}

/// Creates and distributes keys until the node stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    let core = &shared.core;
    let mut pause = Duration::ZERO;
    while core
        .stopping
        .run_until_cancelled(tokio::time::sleep(pause))
        .await
        .is_some()
    {
        pause = INTERVAL;
        if let Some(sharing) = shared.attached.keys.sharing.get() {
            shared.attached.keys.choose_sealing_key(core);
            shared.attached.keys.share_keys(core, sharing).await;
            if core.tiers.is_active() && sharing.is_settled() {
                pause = SETTLED_INTERVAL;
            }
        }
    }
}

impl Keys {
    async fn share_keys(&self, core: &Core, sharing: &KeySharing) {
        let others: Vec<_> = core
            .other_members()
            .into_iter()
            .filter(|id| !core.tiers.is_ephemeral(*id))
            .map(|id| (id, core.member_reports.report(id)))
            .collect();
        let mut own = sharing.keys.keys();
        for (id, report) in &others {
            if let Some(report) = report.as_ref().filter(|report| report.is_fresh()) {
                self.send_missing_keys(core, *id, report).await;
            }
        }
        // A new member must not seal with a retired key while the current one is on its way.
        let mut shared_by_peers = others
            .iter()
            .flat_map(|(_, report)| report)
            .flat_map(|report| &report.keys.shared_keys);
        let has_all = shared_by_peers.all(|id| own.iter().any(|key| key.id == *id));
        own.sort_by_key(|key| Reverse(sharing.keys.generation(&key.id)));
        for key in own.iter().filter(|key| has_all && !key.is_shared) {
            let has = |report: &Option<Arc<Report>>| {
                report
                    .as_ref()
                    .is_some_and(|report| report.keys.keys.contains(&key.id))
            };
            let is_confirmed_by_peer = others
                .iter()
                .flat_map(|(_, report)| report)
                .any(|report| report.keys.shared_keys.contains(&key.id));
            if is_confirmed_by_peer
                || (core.leader_with_quorum().is_some()
                    && others.iter().all(|(_, report)| has(report)))
            {
                let keys = Arc::clone(&sharing.keys);
                let id = key.id.clone();
                match core.blocking.run(move || keys.confirm(&id)).await {
                    Ok(()) => {
                        tracing::info!(key = key.id, "all members now share an encryption key")
                    }
                    Err(error) => tracing::error!(%error, "failed to write an encryption key"),
                }
            }
        }
        let can_begin = |(id, report): &(NodeId, Option<Arc<Report>>)| {
            let is_ready =
                |keys: &KeyReport| keys.takes_keys && !keys.is_configured && keys.keys.is_empty();
            report
                .as_ref()
                .is_some_and(|report| report.is_fresh() && is_ready(&report.keys))
                && is_confidential(core, *id, sharing)
        };
        let needs_key = own.is_empty() && !sharing.keys.is_configured();
        if needs_key && core.leads_with_quorum() && others.iter().all(can_begin) {
            let keys = Arc::clone(&sharing.keys);
            if let Err(error) = core.blocking.run(move || keys.create()).await {
                tracing::error!(%error, "failed to create an encryption key");
            }
        }
    }

    /// Returns true if nothing prevents the members from sharing a key.
    pub(crate) fn can_share_keys(&self, core: &Core) -> bool {
        let Some(sharing) = self.sharing.get() else {
            return false;
        };
        let takes_part = |id: NodeId| {
            let report = core.member_reports.report(id);
            is_confidential(core, id, sharing)
                && !core.is_silent(id)
                && report.is_none_or(|report| !report.keys.is_configured)
        };
        core.other_members()
            .into_iter()
            .all(|id| core.tiers.is_ephemeral(id) || takes_part(id))
    }

    /// Sends the keys that are missing from a member's `report`. Returns false if a call has failed.
    pub(crate) async fn send_missing_keys(&self, core: &Core, id: NodeId, report: &Report) -> bool {
        let Some(sharing) = self.sharing.get().filter(|_| report.keys.takes_keys) else {
            return true;
        };
        for key in sharing.keys.keys() {
            if !report.keys.keys.contains(&key.id)
                && is_confidential(core, id, sharing)
                && let Some(bytes) = sharing.keys.bytes(&key.id)
                && let Err(error) =
                    send_key(core, id, bytes.as_ref(), sharing.keys.generation(&key.id)).await
            {
                tracing::debug!(peer = id, %error, "failed to send an encryption key");
                return false;
            }
        }
        true
    }
}

async fn send_key(core: &Core, id: NodeId, key: &[u8], generation: u32) -> Result<(), CallError> {
    let request = pb::ShareKeyRequest {
        header: Some(core.identity.header(id)),
        key: Bytes::copy_from_slice(key),
        generation,
    };
    let mut client = core.member(id)?.control();
    call(
        core.timing.for_call_to(id, CALL_TIMEOUT),
        client.share_key(request),
    )
    .await
    .map(drop)
}

/// Returns true if messages to the member are encrypted or stay on this machine.
fn is_confidential(core: &Core, id: NodeId, sharing: &KeySharing) -> bool {
    let membership = core.tiers.membership();
    let member = membership.get_node(&id);
    sharing.is_encrypted || member.is_some_and(|it| is_own_machine(&it.peer_address))
}

fn is_own_machine(address: &str) -> bool {
    match address.parse::<SocketAddr>() {
        Ok(address) => address.ip().is_loopback(),
        Err(_) => address
            .rsplit_once(':')
            .is_some_and(|(host, _)| host.eq_ignore_ascii_case("localhost")),
    }
}

#[cfg(test)]
mod tests {
    use super::is_own_machine;

    #[test]
    fn only_loopback_is_this_machine() {
        for (address, expected) in [
            ("127.0.0.1:7081", true),
            ("127.9.9.9:1", true),
            ("[::1]:7081", true),
            ("localhost:7081", true),
            ("10.0.0.1:7081", false),
            ("[::]:7081", false),
            ("localhost.example:7081", false),
            ("node1:7081", false),
        ] {
            assert_eq!(is_own_machine(address), expected, "{address}");
        }
    }
}
