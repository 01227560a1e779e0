//! Chooses a zone for a service with `preferZone`, and then an endpoint in it.
//!
//! Only first attempts and the best priority have zones. If no choice results, the usual one applies.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use itertools::Itertools as _;
use raftgate_base::time;
use raftgate_model::Stored as _;
use raftgate_model::spec::{BalancingPolicy, LoadBalancing};
use raftgate_model::zones::ServingNodes;
use raftgate_table::{Service, Snapshot};

use super::Upstreams;
use super::policy::{TURNS_MAX, Tier};
use super::runtime::Runtime;
use crate::balance::{RoundRobin, choose};
use crate::endpoint::Endpoint;

/// The time after which the shares follow the health of the endpoints.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// The zones of one service, as one node sees them.
#[derive(Debug)]
pub(super) struct Zones {
    by_address: Arc<BTreeMap<String, String>>,
    groups: Vec<(String, Tier, RoundRobin)>,
    /// The share of each group in millionths, or nothing if the zones are not used.
    shares: Vec<u32>,
    refresh_at: Instant,
}

impl Upstreams {
    /// Updates the shares of a service's zones. `own` returns the zone of this node.
    pub fn follow_zones(
        &self,
        service: &Arc<Service>,
        table: &Snapshot,
        own: impl FnOnce() -> Option<String>,
    ) {
        let Some(by_address) = table.zones().get(&service.id.name) else {
            return;
        };
        let (Ok(certificate), Some(settings)) = (
            table.client_certificate(service),
            &service.spec.load_balancing,
        ) else {
            return;
        };
        self.with_runtime(service, certificate, |runtime| {
            let now = time::now();
            let known = runtime
                .zones
                .take()
                .filter(|zones| Arc::ptr_eq(&zones.by_address, by_address));
            let mut zones =
                known.unwrap_or_else(|| Box::new(runtime.group_by_zone(by_address, now)));
            if zones.refresh_at <= now {
                let is_usable = runtime.candidates(&[]);
                let weight = |&index: &usize| {
                    is_usable(index).then(|| {
                        f64::from(runtime.weights[index]) * runtime.share(index, settings, now)
                    })
                };
                let weights = zones
                    .groups
                    .iter()
                    .map(|(zone, tier, _)| {
                        (zone.as_str(), tier.indexes.iter().filter_map(weight).sum())
                    })
                    .collect_vec();
                let shares = own()
                    .and_then(|own| ServingNodes::read(table.status(), "")?.shares(&own, &weights));
                zones.shares = shares
                    .into_iter()
                    .flatten()
                    .map(|share| (share * 1e6) as u32)
                    .collect();
                zones.refresh_at = now + REFRESH_INTERVAL;
            }
            runtime.zones = Some(zones);
        });
    }
}

impl Runtime {
    fn group_by_zone(&self, by_address: &Arc<BTreeMap<String, String>>, now: Instant) -> Zones {
        let indexes = self
            .tiers
            .iter()
            .take(1)
            .flat_map(|tier| tier.indexes.iter().copied());
        let groups = indexes
            .into_group_map_by(|&index| by_address.get(&*self.endpoints[index].id().address));
        let groups = groups.into_iter().map(|(zone, indexes)| {
            let robin = RoundRobin::new(
                indexes.iter().map(|&index| self.weights[index]).collect(),
                fastrand::u64(..),
            );
            (
                zone.cloned().unwrap_or_default(),
                self.tier_of(indexes),
                robin,
            )
        });
        Zones {
            by_address: Arc::clone(by_address),
            groups: groups.collect(),
            shares: Vec::new(),
            refresh_at: now,
        }
    }

    pub(super) fn choose_by_zone(
        &mut self,
        settings: &LoadBalancing,
        tried: &[Rc<Endpoint>],
        now: Instant,
    ) -> Option<Rc<Endpoint>> {
        let mut zones = self.zones.take_if(|_| tried.is_empty())?;
        let index =
            choose(zones.shares.iter().copied(), self.points.next_point()).and_then(|group| {
                let (_, tier, robin) = &mut zones.groups[group];
                let is_usable = self.candidates(tried);
                let turns = if matches!(
                    settings.policy,
                    BalancingPolicy::LeastOpen | BalancingPolicy::RoundRobin
                ) {
                    TURNS_MAX
                } else {
                    0
                };
                let mut picks = (0..turns)
                    .map_while(|_| robin.pick())
                    .map(|place| tier.indexes[place]);
                let next =
                    picks.find(|&index| is_usable(index) && self.is_admitted(index, settings, now));
                next.map(|turn| self.least_open(turn, Some(tier)))
                    .or_else(|| self.better_of_two(tier, settings, is_usable, now))
            });
        self.zones = Some(zones);
        Some(Rc::clone(&self.endpoints[index?]))
    }
}
