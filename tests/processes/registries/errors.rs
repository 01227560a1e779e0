//! Counts the errors reported by registry clients.

use super::scenario::Scenario;

/// Returns the sum of the error counters of all nodes.
pub(super) async fn error_count(scenario: &Scenario) -> u64 {
    let mut count = 0;
    for node in &scenario.cluster.nodes {
        let metrics = scenario
            .cluster
            .client
            .get(node.admin("/metrics"))
            .send()
            .await
            .unwrap()
            .text()
            .await
            .unwrap();
        let series = metrics
            .lines()
            .filter(|line| line.starts_with("raftgate_discovery_errors"));
        count += series
            .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
            .sum::<u64>();
    }
    count
}
