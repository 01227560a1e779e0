//! Divides a node's requests among zones, so that few leave their zone and no endpoint is overloaded.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Stored;

/// The status document with the number of serving nodes in each zone. Its ID is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServingNodes(pub BTreeMap<String, u32>);

impl Stored for ServingNodes {
    const PREFIX: &'static str = "transient/zones";
}

impl ServingNodes {
    /// Returns the share of each zone in the requests of a node in `own`, given the usable `weights`.
    pub fn shares(&self, own: &str, weights: &[(&str, f64)]) -> Option<Vec<f64>> {
        let total: f64 = weights.iter().map(|(_, weight)| weight).sum();
        self.0.get(own).filter(|_| total > 0.0)?;
        let nodes: f64 = self.0.values().copied().map(f64::from).sum();
        let demand = |zone: &str| {
            self.0
                .get(zone)
                .map_or(0.0, |count| f64::from(*count) / nodes)
        };
        let spare = |(zone, weight): &(&str, f64)| (weight / total - demand(zone)).max(0.0);
        let all_spare = weights.iter().map(spare).sum::<f64>().max(f64::EPSILON);
        let local = weights
            .iter()
            .find(|(zone, _)| *zone == own)
            .map_or(0.0, |(_, weight)| (weight / total / demand(own)).min(1.0));
        Some(
            weights
                .iter()
                .map(|zone| {
                    if zone.0 == own {
                        local
                    } else {
                        (1.0 - local) * spare(zone) / all_spare
                    }
                })
                .collect(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_zone_gets_its_share_and_keeps_all_that_it_can() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..1000 {
            let nodes = ServingNodes(
                ["a", "b", "c"]
                    .map(|zone| (zone.to_owned(), random.u32(1..5)))
                    .into(),
            );
            let weights = [("a", 0), ("b", 1), ("", 0)]
                .map(|(zone, least)| (zone, f64::from(random.u8(least..9))));
            let total: f64 = weights.iter().map(|zone| zone.1).sum();
            let count = f64::from(nodes.0.values().sum::<u32>());
            for (index, (zone, weight)) in weights.into_iter().enumerate() {
                let sent = |from: &str| {
                    nodes.shares(from, &weights).unwrap()[index] * f64::from(nodes.0[from]) / count
                };
                assert!((sent("a") + sent("b") + sent("c") - weight / total).abs() < 1e-9);
                assert!(
                    zone.is_empty()
                        || (sent(zone) - (weight / total).min(f64::from(nodes.0[zone]) / count))
                            .abs()
                            < 1e-9
                );
            }
        }
    }
}
