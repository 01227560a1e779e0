//! Waits until the members agree on a leader and a table.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use raftgate_testing::wait::Deadline;

use super::Cluster;

/// The revision and digest of a served table.
type Table = (u64, String);
/// The table of each member.
type Tables = BTreeMap<u32, Table>;

impl Cluster {
    /// Waits until the members agree on a leader, are ready, and serve the same table. The error
    /// describes the unmet condition.
    pub(crate) async fn wait_recovered(&self, time_limit: Duration) -> Result<(), String> {
        self.wait_agreed(time_limit, |tables| all_equal(tables.values()))
            .await
    }

    /// Works like [`Cluster::wait_recovered`] while writes continue. The members may then never
    /// serve one revision at the same moment, so each may serve it at a different poll.
    pub(crate) async fn wait_following(&self, time_limit: Duration) -> Result<(), String> {
        let mut served: BTreeMap<u32, BTreeSet<Table>> = BTreeMap::new();
        let agree = move |tables: &Tables| {
            for (id, table) in tables {
                served.entry(*id).or_default().insert(table.clone());
            }
            have_common_table(&served)
        };
        self.wait_agreed(time_limit, agree).await
    }

    async fn wait_agreed(
        &self,
        time_limit: Duration,
        mut agree: impl FnMut(&Tables) -> bool,
    ) -> Result<(), String> {
        let deadline = Deadline::after(time_limit);
        loop {
            let result = match self.tables().await {
                Ok(tables) if agree(&tables) => self.check_ready().await,
                Ok(tables) => Err(format!("nodes serve different tables: {tables:?}")),
                Err(missing) => Err(missing),
            };
            if result.is_ok() || !deadline.wait().await {
                return result;
            }
        }
    }

    /// Queries all members at the same time.
    async fn tables(&self) -> Result<Tables, String> {
        let queries = self.members().into_iter().map(|id| async move {
            let table = self.get(id, "/v1/table").await.unwrap_or_default();
            match (table["revision"].as_u64(), table["digest"].as_str()) {
                (Some(revision), Some(digest)) => Ok((id, (revision, digest.to_owned()))),
                _ => Err(format!("node {id} is not responding")),
            }
        });
        join_all(queries).await.into_iter().collect()
    }

    /// Checks that all members are ready and know the same leader.
    async fn check_ready(&self) -> Result<(), String> {
        let mut leaders = BTreeMap::new();
        for id in self.members() {
            let (status, ready) =
                tokio::join!(self.get(id, "/v1/cluster"), self.get(id, "/readyz/control"));
            let status = status.ok_or_else(|| format!("node {id} is not responding"))?;
            ready.ok_or_else(|| format!("the control plane of node {id} is not ready"))?;
            leaders.insert(id, status["leader"].as_u64());
        }
        if !all_equal(leaders.values()) || leaders.values().any(Option::is_none) {
            return Err(format!("nodes disagree about the leader: {leaders:?}"));
        }
        Ok(())
    }
}

fn have_common_table(served: &BTreeMap<u32, BTreeSet<Table>>) -> bool {
    let mut candidates = served.values().take(1).flatten();
    candidates.any(|table| served.values().all(|tables| tables.contains(table)))
}

fn all_equal<T: PartialEq>(mut values: impl Iterator<Item = T>) -> bool {
    let Some(first) = values.next() else {
        return true;
    };
    values.all(|value| value == first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_common_table_has_the_same_revision_and_digest_on_every_node() {
        let with_third = |revision, digest: &str| {
            let table = |revision| (revision, "a".to_owned());
            have_common_table(&BTreeMap::from([
                (1, [table(4), table(5)].into()),
                (2, [table(5), table(6)].into()),
                (3, [(revision, digest.to_owned())].into()),
            ]))
        };
        assert!(with_third(5, "a"));
        assert!(!with_third(5, "b"));
        assert!(!with_third(4, "a"));
    }
}
