//! Checks that the nodes in `--join` and `initial_members` belong to this node's cluster.
//!
//! These settings matter only while the data directory is empty. After `restore` on every node, each
//! would otherwise be a healthy cluster of its own. Unreachable addresses are no problem, because the
//! settings may be outdated.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use raftgate_base::pb::peer as pb;

use crate::health::troubles::{Trouble, TroubleKind};
use crate::node_core::Core;
use crate::peers::wire;
use crate::shared::Shared;
use crate::store::ClusterId;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Queries each configured address until a member responds there, or until the node stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    let core = &shared.core;
    let invitation = shared.formation.join_target.borrow().clone();
    let joined = invitation.iter().flat_map(|it| it.address.split(','));
    let initial = shared
        .formation
        .initial_members
        .values()
        .map(String::as_str);
    let mut pending: BTreeSet<_> = (joined.map(|address| (address.trim(), "--join")))
        .chain(initial.map(|address| (address, "cluster.initial_members")))
        .collect();
    let checks = async {
        while !pending.is_empty() {
            let mut found = None;
            for entry @ (address, setting) in pending.clone() {
                let membership = core.tiers.membership();
                if membership
                    .nodes()
                    .any(|(_, member)| member.peer_address == address)
                {
                    pending.remove(&entry);
                } else if let Ok((_, hello)) = core.greet(address, None).await {
                    if !is_of_own_cluster(core, &hello) {
                        found = found.or_else(|| describe_other(core, &hello, address, setting));
                    } else if hello.node_id != core.node_id() {
                        pending.remove(&entry);
                    }
                }
            }
            shared.formation.other_cluster.send_replace(found);
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    core.stopping.run_until_cancelled(checks).await;
}

pub(crate) fn is_of_own_cluster(core: &Core, hello: &pb::HelloResponse) -> bool {
    core.identity
        .cluster_id()
        .is_some_and(|own| hello.cluster_id[..] == own.0)
}

fn describe_other(
    core: &Core,
    hello: &pb::HelloResponse,
    address: &str,
    setting: &str,
) -> Option<Trouble> {
    let other: ClusterId = wire::read_cluster_id(&hello.cluster_id).ok()??;
    let own = core.identity.cluster_id()?;
    let detail = format!(
        "Its data directory belongs to cluster {own}, but {address} in {setting} belongs to \
         cluster {other}. Each `restore` or `recover` creates a cluster, so run it on only one \
         node. To join the other cluster, move that directory away, and start this node with an \
         empty data directory and --join. To stay, remove the setting."
    );
    Some(Trouble::new(
        TroubleKind::OtherCluster,
        core.node_id(),
        detail,
    ))
}
