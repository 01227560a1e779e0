//! The counts about a revision. Members of different versions exchange them as JSON.

use std::collections::{BTreeMap, BTreeSet};

use raftgate_model::trial::{Outcomes, Response};
use raftgate_model::{NodeId, Revision};
use raftgate_table::samples::{Cohort, Way};
use serde::{Deserialize, Serialize};

use super::handling::Difference;

/// The ends of the periods after a revision in which harm may begin, in seconds.
pub(super) const PERIOD_ENDS: [f64; 9] = [0.5, 1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 300.0];

/// The outcomes of one cohort around a revision.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    /// The IDs of the changed resources that the cohort depends on.
    pub(super) causes: BTreeSet<u64>,
    pub(super) before: Outcomes,
    /// The last part of `before`.
    pub(super) just_before: Outcomes,
    /// The outcomes in each of the [`PERIOD_ENDS`], and all later ones.
    pub(super) after: Vec<Outcomes>,
    /// The outcomes of the last minutes, weighted like [`Evidence::audiences`].
    pub(super) recent: Outcomes,
    /// The outcomes of the last seconds, since the cohort's last change.
    pub(super) latest: Outcomes,
    /// Whether a later revision has changed a resource of the cohort.
    pub(super) is_superseded: bool,
    /// The number of nodes on which such a revision has ended the harm.
    pub(super) repairs: usize,
    /// The route, service and policy before the revision.
    pub former_way: Way,
    /// Whether any cohort still has the former route.
    pub(super) is_former_route_used: bool,
    /// The way of the last request with each result.
    pub ways: BTreeMap<Response, Way>,
    /// The difference between the rules before and after the revision.
    pub(super) difference: Difference,
    /// The first service whose endpoints have changed without a revision, with a description.
    pub(super) endpoints: Option<(String, String)>,
    /// The outcomes since that change, without the responses of the former endpoints.
    pub(super) since_endpoints: Outcomes,
    /// Whether these are the counts of an earlier revision, with which this one is judged.
    pub is_shared: bool,
    /// The outcomes after the revision on each node.
    #[serde(skip)]
    pub(super) nodes: Vec<(NodeId, Outcomes)>,
}

impl Counts {
    /// Returns the sum of all periods.
    pub fn all_after(&self) -> Outcomes {
        let mut sum = Outcomes::default();
        self.after.iter().for_each(|period| sum += period);
        sum
    }

    fn add(&mut self, node: NodeId, other: Counts) {
        self.difference = if self.nodes.is_empty() {
            other.difference
        } else {
            self.difference.max(other.difference)
        };
        let after = other.all_after();
        // A node without earlier requests cannot tell which endpoints are new.
        if other.endpoints.is_none() && other.before.requests() == 0.0 {
            self.since_endpoints += &after;
        }
        self.nodes.push((node, after));
        self.endpoints = self.endpoints.take().or(other.endpoints);
        self.since_endpoints += &other.since_endpoints;
        self.is_shared |= other.is_shared;
        self.causes.extend(other.causes);
        self.before += &other.before;
        self.just_before += &other.just_before;
        self.after
            .resize(self.after.len().max(other.after.len()), Outcomes::default());
        self.after
            .iter_mut()
            .zip(&other.after)
            .for_each(|(own, other)| *own += other);
        self.recent += &other.recent;
        self.latest += &other.latest;
        self.repairs += other.repairs;
        self.is_superseded |= other.is_superseded;
        self.is_former_route_used |= other.is_former_route_used;
        if other.former_way.route.is_some() {
            self.former_way = other.former_way;
        }
        self.ways.extend(other.ways);
    }
}

/// How far a node has followed a revision. The greatest value of all nodes is that of the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Coverage {
    /// The revision is too old, or not live yet.
    #[default]
    Unknown,
    /// All sampled requests were counted.
    Complete,
    /// The node has lacked the room for some of the revision's requests.
    Partial,
}

/// The counts about one revision, of one node or of all.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Evidence {
    /// The extent to which the revision was followed.
    pub coverage: Coverage,
    /// The affected cohorts, in order.
    pub cohorts: Vec<(Cohort, Counts)>,
    /// The recent requests of each [`Cohort::audience`], including those that the revision has not affected.
    pub(super) audiences: BTreeMap<String, f64>,
    /// Whether an affected cohort has had a request in the last seconds.
    pub has_traffic: bool,
}

/// The evidence about each revision.
pub type Cases = BTreeMap<Revision, Evidence>;

/// Sums the counts of the nodes, so that many nodes notice harm as quickly as one.
pub fn sum(reports: Vec<(NodeId, Cases)>) -> Cases {
    let mut sums = Cases::new();
    for (node, cases) in reports {
        for (revision, evidence) in cases {
            let sum = sums.entry(revision).or_default();
            sum.coverage = sum.coverage.max(evidence.coverage);
            sum.has_traffic |= evidence.has_traffic;
            for (audience, requests) in evidence.audiences {
                *sum.audiences.entry(audience).or_default() += requests;
            }
            for (cohort, counts) in evidence.cohorts {
                let index = sum
                    .cohorts
                    .binary_search_by_key(&&cohort, |(known, _)| known)
                    .unwrap_or_else(|index| {
                        sum.cohorts.insert(index, (cohort, Counts::default()));
                        index
                    });
                sum.cohorts[index].1.add(node, counts);
            }
        }
    }
    sums
}
