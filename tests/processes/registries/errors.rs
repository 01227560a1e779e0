//! Counts the errors reported by registry clients.

use super::scenario::Scenario;

/// Returns the sum of the error counters of all nodes.
pub(super) async fn error_count(scenario: &Scenario) -> u64 {
    error_counts(scenario).await.iter().sum()
}

/// Returns the count of each node. A node forgets its count when it stops leading.
pub(super) async fn error_counts(scenario: &Scenario) -> Vec<u64> {
    let mut counts = Vec::new();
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
        let values = series.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap());
        counts.push(values.sum());
    }
    counts
}
