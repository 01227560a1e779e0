//! Follows the [openings](raftgate_checks::openings) of the live table.

use std::sync::Arc;

use raftgate_checks::openings::{Monitor, OwnPorts};
use raftgate_checks::{Finding, Site};
use raftgate_controllers::discovery::Options;
use raftgate_model::{Published, ResourceKey, Revision, State};
use raftgate_table::Snapshot;
use tokio::task::{JoinError, JoinSet};

use super::served::checked;

/// The openings of one table, except for its holes.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Openings {
    /// The revision that was examined.
    pub(super) until: Revision,
    pub(super) all: Arc<[(ResourceKey, Finding)]>,
}

impl Openings {
    /// Examines the changes since the monitor's last table. Returns `None` if the history of `state` lacks the
    /// table's revision. This may block.
    pub(super) fn find(
        monitor: &mut Monitor,
        table: &Arc<Snapshot>,
        state: &State,
        ports: &OwnPorts,
    ) -> Option<Openings> {
        let state = state.at(table.revision)?;
        // Generated routes name their listeners, so those of the node's file do not matter.
        let all = monitor.follow(&Site::new(&state, table, &[]), ports);
        Some(Openings {
            until: table.revision,
            all: all.into(),
        })
    }
}

/// The search for openings, which runs on another thread so that no route waits for it.
#[derive(Default)]
pub(super) struct Search {
    /// The running search, which has the monitor meanwhile.
    running: JoinSet<(Monitor, Option<Openings>)>,
    monitor: Monitor,
    /// The table and the ports of the last search.
    input: Option<(Published, OwnPorts)>,
    result: Openings,
}

impl Search {
    /// Starts a search if the input has changed and none is running. Returns the last result.
    pub(super) fn advance(
        &mut self,
        table: &Arc<Snapshot>,
        state: &State,
        ports: OwnPorts,
    ) -> Openings {
        if let Some(result) = self.running.try_join_next() {
            self.store(result);
        }
        let input = Some((table.identity(), ports.clone()));
        if self.running.is_empty() && self.input != input {
            self.input = input;
            let table = Arc::clone(table);
            let state = state.clone();
            let mut monitor = std::mem::take(&mut self.monitor);
            self.running.spawn_blocking(move || {
                let found = Openings::find(&mut monitor, &table, &state, &ports);
                (monitor, found)
            });
        }
        self.result.clone()
    }

    /// Waits for the running search. Returns `None` if there is none.
    pub(super) async fn finished(&mut self) -> Option<()> {
        let result = self.running.join_next().await?;
        self.store(result);
        Some(())
    }

    fn store(&mut self, result: Result<(Monitor, Option<Openings>), JoinError>) {
        if let Some((monitor, found)) = checked(result) {
            self.monitor = monitor;
            if let Some(found) = found {
                self.result = found;
            }
        }
    }
}

/// Returns the admin and peer ports of all members.
pub(super) fn own_ports(options: &Options) -> OwnPorts {
    let config = options.settings.get();
    let members = options.node.status().members.into_iter();
    OwnPorts::of(
        members.map(|member| (member.id, [member.admin_address, member.peer_address])),
        [config.admin.address, config.cluster.peer_address],
    )
}
