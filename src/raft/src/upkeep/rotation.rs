//! Replaces the CA from the leader, and then all keys that a holder of the old CA could have obtained.
//!
//! Each step follows from the documents and the members' reports, so any leader can take the next step.
//! A majority stores the new CA's key before the log refers to that CA, so no single failure can lose the key.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use raftgate_base::pb::peer as pb;
use raftgate_identity::secrets::random_bytes;
use raftgate_identity::secrets::rotation::{Holder, still_sealed_with};
use raftgate_identity::tls::Authority;
use raftgate_model::login::{KEY_ID, LoginKey};
use raftgate_model::spec::SESSION_KEY;
use raftgate_model::upkeep::{ExposedKeys, NewAuthority, Rotation, SoleAuthority};
use raftgate_model::{Digest, NodeId, State, Stored as _};

use crate::controller::{self, Controller, Leadership};
use crate::health::compaction::members_to_compact;
use crate::health::troubles::{Trouble, TroubleKind};
use crate::membership::cluster_keys::Keys;
use crate::node::Node;
use crate::node_core::Core;
use crate::shared::Shared;
use crate::upkeep::authority;

const INTERVAL: Duration = Duration::from_millis(500);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

type Failure = Box<dyn Error + Send + Sync>;

/// A step of a rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RotationStep {
    /// The members receive the new CA.
    Spreading,
    /// All members sign with the CA that has this hash. An operator must finish the rotation.
    Ready(Digest),
    /// The members stop trusting the old CA.
    Distrusting,
    /// The cluster replaces its own keys, encrypts all secrets again, and compacts the logs.
    Rekeying,
}

/// The state of an unfinished rotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RotationProgress {
    /// The current step.
    pub step: RotationStep,
    /// The members that have not completed this step.
    pub waiting: Vec<NodeId>,
}

pub(crate) async fn run(node: Node) {
    let shared = node.shared();
    shared
        .core
        .stopping
        .run_until_cancelled(controller::run(node, &Rotator(Arc::clone(&shared))))
        .await;
}

impl Node {
    /// Returns the state of the rotation, if one is unfinished.
    pub fn rotation(&self) -> Option<RotationProgress> {
        progress(&self.shared())
    }

    /// Returns the new encryption key of the unfinished rotation, once all members encrypt with that key.
    pub fn rotated_key(&self) -> Option<String> {
        rotated_key(&self.shared().core, &self.shared().attached.keys)
    }

    /// Returns the secrets that the unfinished rotation has yet to encrypt with its new key.
    pub fn unrotated_secrets(&self) -> Vec<Holder> {
        let key = self.rotated_key();
        key.map_or_else(Vec::new, |key| unrotated(&self.state(), &key))
    }

    /// Returns false if this node has too many encryption keys to store those of another rotation.
    pub fn has_room_for_keys(&self) -> bool {
        let shared = self.shared();
        let sharing = shared.attached.keys.sharing.get();
        sharing.is_none_or(|sharing| sharing.keys.is_configured() || sharing.keys.can_rotate())
    }
}

fn unrotated(state: &State, new_key: &str) -> Vec<Holder> {
    let exposed = ExposedKeys::read(state.status(), "");
    exposed.map_or_else(Vec::new, |exposed| {
        still_sealed_with(state, &exposed.0, new_key)
    })
}

pub(super) fn progress(shared: &Shared) -> Option<RotationProgress> {
    let core = &shared.core;
    let state = core.state();
    // After `recover`, the CA's files may show a rotation whose document is lost.
    if Rotation::read(state.status(), "").is_none() && !shared.ca.signing_key()?.is_rotating() {
        return None;
    }
    let mut waiting = core.permanent_members();
    let Some(NewAuthority { id: new, .. }) = NewAuthority::read(state.status(), "") else {
        return Some(RotationProgress {
            step: RotationStep::Spreading,
            waiting,
        });
    };
    let is_finishing = SoleAuthority::read(state.status(), "") == Some(SoleAuthority(new));
    let is_done = |signing: pb::Signing| {
        signing.authority[..] == new.0
            && signing.replaces_key
            && !(is_finishing && signing.is_rotating)
    };
    waiting.retain(|&id| {
        !(authority::is_confirmed(core, id) && shared.ca.signing_of(core, id).is_some_and(is_done))
    });
    let step = match (is_finishing, waiting.is_empty()) {
        (false, false) => RotationStep::Spreading,
        (false, true) => RotationStep::Ready(new),
        (true, false) => RotationStep::Distrusting,
        (true, true) => {
            waiting = core.permanent_members();
            waiting.retain(|&id| id != core.node_id() && !core.is_reachable(id));
            let key = shared
                .attached
                .keys
                .sharing
                .get()
                .and_then(|sharing| sharing.keys.keyring().sealing_id());
            let behind = key
                .iter()
                .flat_map(|key| members_behind(core, &shared.attached.keys, key));
            waiting.extend(behind.filter(|&id| core.tiers.is_ephemeral(id)));
            let compacting = key.and_then(|key| members_to_compact(shared, &key));
            waiting.extend(compacting.into_iter().flatten());
            waiting.sort_unstable();
            waiting.dedup();
            RotationStep::Rekeying
        }
    };
    Some(RotationProgress { step, waiting })
}

fn rotated_key(core: &Core, keys: &Keys) -> Option<String> {
    let ExposedKeys(exposed) = ExposedKeys::read(core.state().status(), "")?;
    let key = keys.sharing.get()?.keys.keyring().sealing_id()?;
    (!exposed.contains(&key) && members_behind(core, keys, &key).is_empty()).then_some(key)
}

/// Returns the members that do not use the encryption key `key` yet.
fn members_behind(core: &Core, keys: &Keys, key: &str) -> Vec<NodeId> {
    let census = keys.key_census(core);
    let lacking = census.lacking(key);
    let mut behind = census.not_sealing_with(key);
    // Ephemeral nodes only decrypt, so they just need to have the key. A silent one is skipped, because the
    // rotation may have made its certificate invalid. It receives the key if it reconnects.
    behind
        .retain(|&id| !core.tiers.is_ephemeral(id) || lacking.contains(&id) && !core.is_silent(id));
    behind
}

pub(crate) fn rotation_trouble(shared: &Shared) -> Option<Trouble> {
    shared.ca.signer()?;
    let RotationProgress { step, waiting } = progress(shared)?;
    let detail = match step {
        RotationStep::Ready(_) => "The old CA is still trusted. Give clients and ephemeral nodes \
                                   the new one, and run `raftgate cluster rotate --finish`."
            .to_owned(),
        _ if waiting.is_empty() => "The cluster is replacing its keys, and encrypting all secrets \
                                    again. `raftgate cluster rotate --finish` names those that \
                                    remain."
            .to_owned(),
        _ => format!(
            "It waits for {}. If that lasts, start, upgrade or remove each, and run `raftgate \
             cluster rotate` again.",
            Vec::from_iter(waiting.iter().map(|id| format!("node {id}"))).join(" and ")
        ),
    };
    Some(Trouble::new(
        TroubleKind::RotationUnfinished,
        shared.core.node_id(),
        detail,
    ))
}

struct Rotator(Arc<Shared>);

impl Controller for Rotator {
    const NAME: &'static str = "rotation";

    async fn run(&self, leader: Leadership) {
        let mut candidate = None;
        loop {
            if let Err(error) = self.advance(&leader, &mut candidate).await {
                tracing::warn!(%error, "the rotation of the CA cannot continue yet");
                tokio::time::sleep(WRITE_TIMEOUT).await;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

impl Rotator {
    /// Takes one step. `candidate` keeps a new CA between attempts to store it on a majority.
    async fn advance(
        &self,
        leader: &Leadership,
        candidate: &mut Option<String>,
    ) -> Result<(), Failure> {
        let state = self.0.core.state();
        let Some(mut rotation) = Rotation::read(state.status(), "") else {
            return Ok(());
        };
        if state.status().term() != leader.term() {
            // An empty write commits the steps of earlier leaders, and makes their later writes fail.
            leader.write_status(Vec::new(), WRITE_TIMEOUT).await?;
        } else if NewAuthority::read(state.status(), "").is_none() {
            let new = self.stage(candidate).await?;
            leader
                .write_status(vec![new.put("")], WRITE_TIMEOUT)
                .await?;
            self.0.attached.audit("create a new CA", []);
        } else if let Some(spoiled) = self.spoiled(&state) {
            leader
                .write_status(vec![spoiled.put("")], WRITE_TIMEOUT)
                .await?;
            tracing::warn!(
                "a member has not replaced its private key, so another rotation will follow"
            );
        } else {
            *candidate = None;
            if progress(&self.0).is_some_and(|progress| progress.step == RotationStep::Rekeying)
                && self.replace_encryption_key(leader).await?
            {
                // If a former member may have the new CA's key, another rotation begins immediately.
                let confirmed_count = rotation.members.len();
                rotation
                    .members
                    .retain(|&id, _| authority::is_confirmed(&self.0.core, id));
                let is_exposed = rotation.members.len() < confirmed_count
                    || NewAuthority::read(state.status(), "")
                        .is_some_and(|new| new.is_inherited || !new.has_only_new_keys);
                let documents = vec![
                    // The controller of the login key creates a new one.
                    LoginKey::remove(KEY_ID),
                    (
                        SESSION_KEY.to_owned(),
                        Some(Bytes::copy_from_slice(&random_bytes::<16>()?)),
                    ),
                    if is_exposed {
                        rotation.put("")
                    } else {
                        Rotation::remove("")
                    },
                    NewAuthority::remove(""),
                    SoleAuthority::remove(""),
                    ExposedKeys::remove(""),
                ];
                leader.write_status(documents, WRITE_TIMEOUT).await?;
                self.0.attached.audit("finish the rotation", []);
            }
        }
        Ok(())
    }

    /// Returns the new CA's corrected document, if a member may have certified its old key with that CA.
    fn spoiled(&self, state: &State) -> Option<NewAuthority> {
        let new = NewAuthority::read(state.status(), "").filter(|new| new.has_only_new_keys)?;
        let members = self.0.core.permanent_members().into_iter();
        let mut signings = members.filter_map(|id| self.0.ca.signing_of(&self.0.core, id));
        signings
            .any(|signing| signing.authority[..] == new.id.0 && !signing.replaces_key)
            .then_some(NewAuthority {
                has_only_new_keys: false,
                ..new
            })
    }

    async fn stage(&self, candidate: &mut Option<String>) -> Result<NewAuthority, Failure> {
        let shared = &self.0;
        let own = shared
            .ca
            .signing_key()
            .ok_or("the leader lacks the CA's key")?;
        if own.is_rotating() {
            return Ok(NewAuthority {
                id: own.id,
                is_inherited: true,
                has_only_new_keys: false,
            });
        }
        let text = &*match candidate {
            Some(text) => text,
            None => {
                let new = Authority::create_lasting(Some(&own.authority))?;
                candidate.insert([new.key.as_str(), &new.certificate].concat())
            }
        };
        let copy = text.clone();
        let new = shared
            .ca
            .change_signer(&shared.core, move |signer| signer.stage(&copy))
            .await?;
        let others = shared
            .core
            .other_voters()
            .into_iter()
            .filter(|&id| authority::is_confirmed(&shared.core, id));
        let stored = join_all(others.map(|id| async move {
            authority::send_authority(&shared.core, id, text, true)
                .await
                .map(|()| id)
        }))
        .await;
        if shared
            .core
            .tiers
            .is_quorum(|id| id == shared.core.node_id() || stored.contains(&Ok(id)))
        {
            Ok(NewAuthority {
                id: new,
                is_inherited: false,
                has_only_new_keys: true,
            })
        } else {
            Err(format!("no majority has stored the new CA: {stored:?}").into())
        }
    }

    /// Returns true once no member, secret, log or snapshot uses a key that a holder of the old CA could have received.
    async fn replace_encryption_key(&self, leader: &Leadership) -> Result<bool, Failure> {
        let shared = &self.0;
        let core = &shared.core;
        // Only the operator can replace a `secrets.key_file`.
        let Some(keys) = shared
            .attached
            .keys
            .sharing
            .get()
            .map(|sharing| Arc::clone(&sharing.keys))
            .filter(|keys| !keys.is_configured())
        else {
            return Ok(true);
        };
        let state = core.state();
        let members = core.permanent_members();
        let own = BTreeSet::from_iter(keys.keys().into_iter().map(|key| key.id));
        let Some(ExposedKeys(exposed)) = ExposedKeys::read(state.status(), "") else {
            let mut reports = members
                .iter()
                .filter_map(|&id| core.member_reports.report(id));
            if reports.all(|report| report.keys.keys.iter().all(|key| own.contains(key))) {
                leader
                    .write_status(vec![ExposedKeys(own).put("")], WRITE_TIMEOUT)
                    .await?;
            }
            return Ok(false);
        };
        if own == exposed {
            core.blocking.run(move || keys.create()).await?;
            return Ok(false);
        }
        let Some(new) = rotated_key(core, &shared.attached.keys) else {
            return Ok(false);
        };
        if members_to_compact(shared, &new).is_none_or(|members| !members.is_empty()) {
            return Ok(false);
        }
        // The login key counts as a secret here. Otherwise, the controller that encrypts secrets again could
        // write that key back after the rotation has removed it.
        let remaining = core.blocking.run(move || Ok(unrotated(&state, &new)));
        Ok(remaining.await?.is_empty())
    }
}
