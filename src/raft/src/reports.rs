//! Shares controller reports between nodes.
//!
//! Every controller's report is stored under its name on the node that runs it
//! ([`crate::controller::Reports`]). The peer protocol has a field for only one of them, the status
//! of the service registries, so followers cannot read the others.

use raftgate_base::pb::peer as pb;
use raftgate_model::NodeId;

use crate::attached::Attached;
use crate::node_core::Core;

/// The name of the controller whose report is a `Vec<RegistryStatus>`.
pub const DISCOVERY_CONTROLLER: &str = "discovery";

/// The maximum number of registries read from one response.
const REGISTRIES_MAX: usize = 64;
const PROBLEMS_MAX: usize = 8;
/// The maximum length of a problem description, in characters.
const PROBLEM_CHARS_MAX: usize = 300;

/// The status of a service registry.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RegistryStatus {
    /// The name of the `Discovery` resource.
    pub name: String,
    /// The Unix time of the registry's last response.
    pub answered_at: Option<u64>,
    /// The number of services that are read from the registry.
    pub services: usize,
    /// The number of services whose last query failed.
    pub failed_services: usize,
    /// The number of instances that the registry lists.
    pub instances: usize,
    /// The number of instances that receive requests.
    pub ready: usize,
    /// The number of instances that are no longer listed but are still in use.
    pub held: usize,
    /// Human-readable descriptions of current problems.
    pub problems: Vec<String>,
}

/// Returns the status of the registries that this node watches.
pub(super) fn own_registries(attached: &Attached) -> Vec<RegistryStatus> {
    attached
        .reports
        .get(DISCOVERY_CONTROLLER)
        .unwrap_or_default()
}

/// Returns the node that watches the registries and its reports, or `None` if no node does.
pub(super) fn registries(
    core: &Core,
    attached: &Attached,
) -> Option<(NodeId, Vec<RegistryStatus>)> {
    let own = own_registries(attached);
    let Some(leader) = core.leader_with_quorum() else {
        return (!own.is_empty()).then(|| (core.node_id(), own));
    };
    let reports = if leader == core.node_id() {
        own
    } else {
        core.member_reports.report(leader)?.registries.clone()
    };
    Some((leader, reports))
}

pub(super) fn message(status: RegistryStatus) -> pb::RegistryStatus {
    let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let shortened = |text: String| text.chars().take(PROBLEM_CHARS_MAX).collect();
    pb::RegistryStatus {
        name: status.name,
        answered_at: status.answered_at.unwrap_or(0),
        services: number(status.services),
        failed_services: number(status.failed_services),
        instances: number(status.instances),
        ready: number(status.ready),
        held: number(status.held),
        problems: status
            .problems
            .into_iter()
            .take(PROBLEMS_MAX)
            .map(shortened)
            .collect(),
    }
}

pub(super) fn read(messages: Vec<pb::RegistryStatus>) -> Vec<RegistryStatus> {
    let read = |message: pb::RegistryStatus| RegistryStatus {
        name: message.name,
        answered_at: Some(message.answered_at).filter(|at| *at > 0),
        services: message.services as usize,
        failed_services: message.failed_services as usize,
        instances: message.instances as usize,
        ready: message.ready as usize,
        held: message.held as usize,
        problems: message.problems.into_iter().take(PROBLEMS_MAX).collect(),
    };
    messages
        .into_iter()
        .take(REGISTRIES_MAX)
        .map(read)
        .collect()
}
