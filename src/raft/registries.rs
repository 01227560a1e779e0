//! What the leader says of the service registries that it follows.

use std::sync::{Mutex, PoisonError};

use super::shared::Shared;
use crate::model::NodeId;
use crate::pb::peer as pb;

/// Registries of one answer, and problems of one registry, that are looked at.
const REGISTRIES_MAX: usize = 64;
const PROBLEMS_MAX: usize = 8;
/// Characters of a problem.
const PROBLEM_CHARS_MAX: usize = 300;

/// How a service registry is doing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RegistryStatus {
    /// The `Discovery` resource.
    pub name: String,
    /// When it answered last, as Unix time.
    pub answered_at: Option<u64>,
    /// Services that are taken from it.
    pub services: usize,
    /// Those whose last query failed.
    pub failed_services: usize,
    /// Instances that it lists.
    pub instances: usize,
    /// Those that get requests.
    pub ready: usize,
    /// Those that it lists no more and that are still used.
    pub held: usize,
    /// What people should know.
    pub problems: Vec<String>,
}

/// What this node says of registries while it leads.
#[derive(Debug, Default)]
pub(super) struct RegistryReports(Mutex<Vec<RegistryStatus>>);

impl RegistryReports {
    pub(super) fn set(&self, reports: Vec<RegistryStatus>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = reports;
    }

    pub(super) fn get(&self) -> Vec<RegistryStatus> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

impl Shared {
    /// Who follows registries, and what it says of them; `None` if nobody does.
    pub(super) fn registries(&self) -> Option<(NodeId, Vec<RegistryStatus>)> {
        let own = self.registries.get();
        let Some(leader) = self.leader_with_quorum() else {
            return (!own.is_empty()).then(|| (self.node_id(), own));
        };
        let reports = if leader == self.node_id() {
            own
        } else {
            self.board.report(leader)?.registries
        };
        Some((leader, reports))
    }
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
