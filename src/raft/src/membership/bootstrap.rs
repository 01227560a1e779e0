//! Forms a new cluster.
//!
//! Each node repeatedly asks every configured member for its identity. A crash may interrupt any of
//! these steps, and the node then resumes from the data on disk:
//!
//! 1. All members respond, are empty, and report the same hash of (name, members).
//! 2. The member with the lowest ID creates the cluster ID and syncs its identity (the cluster ID
//!    and its own incarnation).
//! 3. The other members adopt that cluster ID and sync their identities, which fixes their
//!    incarnations.
//! 4. Once all have done so, the member with the lowest ID writes the first membership with the
//!    reported incarnations, and the election begins.
//!
//! No node votes before its identity is on disk, because the Raft core starts only then. The
//! attempt fails if any member already belongs to a formed cluster, because a node with a wiped
//! directory must not return under its old ID.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use raftgate_base::pb::peer as pb;
use raftgate_base::pb::peer::peer_client::PeerClient;
use raftgate_model::NodeId;
use raftgate_observe::KnownBug;
use sha2::{Digest as _, Sha256};
use tonic::transport::Channel;

use crate::membership::formation::Formation;
use crate::membership::levels;
use crate::node_core::{Core, Raft};
use crate::peers::identity::PROTOCOL;
use crate::peers::transport::{FIRST_CALL_TIMEOUT, RESOLVE_TIMEOUT};
use crate::peers::versions;
use crate::peers::{CallError, Peer, call, wire};
use crate::server::VERSION;
use crate::shared::Shared;
use crate::store::delay::ROUND_TRIP_MAX;
use crate::store::{ClusterId, Incarnation, Member};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for a hello request.
pub(crate) const HELLO_TIMEOUT: Duration = ROUND_TRIP_MAX;
/// The number of polls between log lines that explain the wait.
const POLLS_PER_LOG_LINE: u32 = 50;

/// Hashes the cluster name and initial members, to detect nodes with a different configuration.
pub(crate) fn members_hash(name: &str, members: &BTreeMap<NodeId, String>) -> Bytes {
    let mut hasher = Sha256::new();
    let mut add = |part: &[u8]| {
        hasher.update((part.len() as u64).to_le_bytes());
        hasher.update(part);
    };
    add(name.as_bytes());
    for (id, address) in members {
        add(&id.to_le_bytes());
        add(address.as_bytes());
    }
    Bytes::copy_from_slice(&hasher.finalize())
}

/// A member's response to a hello request.
#[derive(Debug, Clone)]
struct Hello {
    /// The ID of the responding node. It may differ from the expected ID only if the node belongs
    /// to a cluster that has already formed.
    node_id: NodeId,
    cluster_id: Option<ClusterId>,
    incarnation: Incarnation,
    members_hash: Bytes,
    formed: bool,
    admin_address: String,
}

/// The next bootstrap step, as decided from all members' responses.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    /// Wait and poll again, for the given reason.
    Wait(String),
    /// Give up permanently, for the given reason.
    Stop(String),
    /// Create the cluster ID.
    Found,
    /// Adopt the cluster ID of the member with the lowest ID.
    Adopt(ClusterId),
}

impl Formation {
    pub(crate) fn hello(&self, core: &Core) -> pb::HelloResponse {
        pb::HelloResponse {
            node_id: core.node_id(),
            cluster_id: core
                .identity
                .cluster_id()
                .map(|id| Bytes::copy_from_slice(&id.0))
                .unwrap_or_default(),
            incarnation: Bytes::copy_from_slice(&core.identity.incarnation().0),
            members_hash: self.members_hash.clone(),
            formed: core.is_formed(),
            version: VERSION.to_owned(),
            admin_address: core.identity.admin_address.clone(),
            protocol: PROTOCOL,
            process: core.identity.process,
        }
    }

    /// Sends a hello request to every other initial member and returns each response or error.
    async fn hellos(&self, core: &Core) -> BTreeMap<NodeId, Result<Hello, String>> {
        let others = self
            .initial_members
            .iter()
            .filter(|&(&id, _)| id != core.node_id());
        let requests =
            others.map(|(&id, address)| async move { (id, core.request_hello(id, address).await) });
        join_all(requests).await.into_iter().collect()
    }

    fn lowest(&self) -> Option<NodeId> {
        self.initial_members.keys().next().copied()
    }
}

impl Core {
    /// Asks a node for its identity. A `receiver` of 0 means any node.
    pub(crate) async fn say_hello(
        &self,
        mut client: PeerClient<Channel>,
        receiver: NodeId,
        limit: Duration,
    ) -> Result<pb::HelloResponse, CallError> {
        let request = pb::HelloRequest {
            sender: self.node_id(),
            receiver,
            protocol: PROTOCOL,
            ..pb::HelloRequest::default()
        };
        call(
            self.timing.for_call_to(receiver, limit),
            client.hello(request),
        )
        .await
    }

    /// Opens new connections to `address`, and returns them with the identity of the node there. If
    /// `node` is `None`, any node may respond.
    pub(crate) async fn greet(
        &self,
        address: &str,
        node: Option<NodeId>,
    ) -> Result<(Peer, pb::HelloResponse), CallError> {
        let peer = self.peers.at(address, node)?;
        // A connection with TLS needs about four round trips, and an election needs one.
        let mut limit = FIRST_CALL_TIMEOUT.max(self.settings.election_timeout_min * 2);
        if address.parse::<SocketAddr>().is_err() {
            limit += RESOLVE_TIMEOUT;
        }
        let hello = self.say_hello(peer.bulk(), 0, limit).await?;
        Ok((peer, hello))
    }

    async fn request_hello(&self, id: NodeId, address: &str) -> Result<Hello, String> {
        let peer = self
            .peers
            .get(id, address, false)
            .map_err(|error| error.to_string())?;
        let response = self
            .say_hello(peer.control(), id, HELLO_TIMEOUT)
            .await
            .map_err(|error| error.to_string())?;
        // If members have been replaced, an outdated list may name addresses that other members now
        // use.
        let is_member = response.formed && !response.cluster_id.is_empty();
        if response.node_id != id && !is_member {
            return Err(format!("the node at {address} has ID {}", response.node_id));
        }
        if response.protocol != PROTOCOL {
            return Err(format!(
                "the node uses protocol {}, but this node uses {PROTOCOL}",
                response.protocol
            ));
        }
        versions::check_supported(response.node_id, &response.version)
            .map_err(|error| error.to_string())?;
        Ok(Hello {
            node_id: response.node_id,
            cluster_id: wire::read_cluster_id(&response.cluster_id)
                .map_err(|error| error.to_string())?,
            incarnation: wire::read_incarnation(&response.incarnation)
                .map_err(|error| error.to_string())?,
            members_hash: response.members_hash,
            formed: response.formed,
            admin_address: response.admin_address,
        })
    }
}

/// Polls the members until the cluster ID is known, or returns the reason why the bootstrap cannot
/// succeed. The caller must sync the identity and then start Raft.
pub(crate) async fn find_cluster(shared: &Shared) -> Result<ClusterId, String> {
    let mut polls = 0;
    let cluster = loop {
        let hellos = shared.formation.hellos(&shared.core).await;
        let lowest = shared
            .formation
            .lowest()
            .ok_or("cluster.initial_members is empty")?;
        match next_step(
            shared.core.node_id(),
            lowest,
            &shared.formation.members_hash,
            &hellos,
        ) {
            Step::Stop(reason) => return Err(reason),
            Step::Found => break ClusterId::after(&raftgate_model::State::default()),
            Step::Adopt(id) => break id,
            Step::Wait(reason) => log_waiting(&mut polls, &reason),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    shared.formation.first_level.expect();
    Ok(cluster)
}

fn log_waiting(polls: &mut u32, reason: &str) {
    if polls.is_multiple_of(POLLS_PER_LOG_LINE) {
        tracing::info!(reason, "the cluster is not formed yet");
    }
    *polls += 1;
}

fn next_step(
    own: NodeId,
    lowest: NodeId,
    hash: &Bytes,
    hellos: &BTreeMap<NodeId, Result<Hello, String>>,
) -> Step {
    for (id, hello) in hellos {
        let Ok(hello) = hello else { continue };
        if let Some(cluster) = hello.cluster_id.filter(|_| hello.formed) {
            if KnownBug::IdReuse.is_on() {
                return Step::Adopt(cluster);
            }
            let member = match hello.node_id {
                other if other != *id => format!("node {other}, at the address of member {id},"),
                _ => format!("member {id}"),
            };
            return Step::Stop(format!(
                "{member} already belongs to cluster {cluster}: start this node with an empty \
                 data directory and a new ID, and join the cluster (serve --join ADDRESS, with \
                 cluster.initial_members removed from this node's configuration); if node {own} \
                 was a member, remove it first (raftgate cluster remove {own})"
            ));
        }
        if let Some(cluster) = hello.cluster_id.filter(|_| own == lowest) {
            return Step::Stop(format!(
                "member {id} has adopted cluster {cluster}, which this node does not recognise \
                 because this node's data directory was lost while the cluster was being formed; \
                 empty the data directories of all members and start again"
            ));
        }
    }
    for (id, hello) in hellos {
        match hello {
            Err(reason) if own == lowest || *id == lowest => {
                return Step::Wait(format!("member {id}: {reason}"));
            }
            Ok(hello) if hello.members_hash != hash => {
                return Step::Wait(format!(
                    "member {id} has a different cluster.name or cluster.initial_members"
                ));
            }
            _ => {}
        }
    }
    if own == lowest {
        return Step::Found;
    }
    match hellos.get(&lowest) {
        Some(Ok(Hello {
            cluster_id: Some(id),
            ..
        })) => Step::Adopt(*id),
        _ => Step::Wait(format!("member {lowest} is waiting for the other members")),
    }
}

/// Writes the first membership once every member has adopted `cluster`, unless a member already has
/// a membership.
pub(crate) async fn form(shared: &Arc<Shared>, raft: &Raft, cluster: ClusterId) {
    let mut polls = 0;
    while !shared.core.is_formed() {
        let hellos = shared.formation.hellos(&shared.core).await;
        match first_membership(shared, cluster, &hellos) {
            Ok(members) => match raft.initialize(members).await {
                Ok(()) => {
                    tracing::info!(%cluster, "cluster formed");
                    return levels::raise_first(shared).await;
                }
                Err(error) => log_waiting(&mut polls, &error.to_string()),
            },
            Err(reason) => log_waiting(&mut polls, &reason),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn first_membership(
    shared: &Shared,
    cluster: ClusterId,
    hellos: &BTreeMap<NodeId, Result<Hello, String>>,
) -> Result<BTreeMap<NodeId, Member>, String> {
    let core = &shared.core;
    let mut members = BTreeMap::new();
    for (&id, address) in &shared.formation.initial_members {
        let (incarnation, admin_address) = if id == core.node_id() {
            (
                core.identity.incarnation(),
                core.identity.admin_address.clone(),
            )
        } else {
            match hellos.get(&id) {
                None => return Err(format!("member {id} was not contacted")),
                Some(Err(reason)) => return Err(format!("member {id}: {reason}")),
                Some(Ok(hello)) if hello.formed => {
                    return Err(format!("member {id} already has a membership"));
                }
                Some(Ok(hello)) if hello.cluster_id != Some(cluster) => {
                    return Err(format!("member {id} has not adopted cluster {cluster}"));
                }
                Some(Ok(hello)) => (hello.incarnation, hello.admin_address.clone()),
            }
        };
        members.insert(
            id,
            Member {
                peer_address: address.clone(),
                admin_address,
                incarnation,
            },
        );
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(cluster: Option<u8>, formed: bool, hash: &'static [u8]) -> Result<Hello, String> {
        Ok(Hello {
            node_id: 0,
            cluster_id: cluster.map(|byte| ClusterId([byte; 16])),
            incarnation: Incarnation([9; 16]),
            members_hash: Bytes::from_static(hash),
            formed,
            admin_address: String::new(),
        })
    }

    #[test]
    fn the_next_step_follows_from_the_responses() {
        let unreachable = || Err("refused".to_owned());
        let empty = || hello(None, false, b"h");
        // Each case: this node's ID, the responses of the other two nodes, and the expected step.
        let cases = [
            (1, (2, empty()), (3, empty()), "found"),
            (1, (2, empty()), (3, unreachable()), "wait"),
            (1, (2, empty()), (3, hello(None, false, b"other")), "wait"),
            (1, (2, hello(Some(7), false, b"h")), (3, empty()), "stop"),
            (
                1,
                (2, hello(Some(7), true, b"h")),
                (3, unreachable()),
                "stop",
            ),
            (2, (1, empty()), (3, empty()), "wait"),
            (
                2,
                (1, hello(Some(7), false, b"h")),
                (3, unreachable()),
                "adopt",
            ),
            (
                2,
                (1, hello(Some(7), false, b"other")),
                (3, empty()),
                "wait",
            ),
            (2, (1, hello(Some(7), true, b"h")), (3, empty()), "stop"),
            (
                2,
                (1, unreachable()),
                (3, hello(Some(7), false, b"h")),
                "wait",
            ),
            (
                2,
                (1, unreachable()),
                (3, hello(Some(7), true, b"h")),
                "stop",
            ),
        ];
        for (own, (first, one), (second, two), expected) in cases {
            let hellos = BTreeMap::from([(first, one), (second, two)]);
            let step = next_step(own, 1, &Bytes::from_static(b"h"), &hellos);
            let found = match &step {
                Step::Wait(_) => "wait",
                Step::Stop(_) => "stop",
                Step::Found => "found",
                Step::Adopt(id) => {
                    assert_eq!(*id, ClusterId([7; 16]));
                    "adopt"
                }
            };
            assert_eq!(found, expected, "node {own}: {hellos:?} gave {step:?}");
        }
        assert_eq!(
            next_step(4, 4, &Bytes::new(), &BTreeMap::new()),
            Step::Found,
            "a cluster of one"
        );
    }

    #[test]
    fn the_hash_depends_on_the_name_and_the_members() {
        let members = |address: &str| BTreeMap::from([(1, address.to_owned())]);
        let hash = members_hash("a", &members("h:1"));
        assert_ne!(hash, members_hash("b", &members("h:1")));
        assert_ne!(hash, members_hash("a", &members("h:2")));
        assert_eq!(hash, members_hash("a", &members("h:1")));
    }
}
