//! The results of an examination, and their descriptions.

use raftgate_model::{Kind, Name, ResourceKey, Revision, State};
use serde::{Deserialize, Serialize};

use super::Witness;
use raftgate_table::samples::RouteId;

/// The kind of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Class {
    /// A request that a guarded rule matches, or that a rewrite gives its path, reaches its backend without the guard.
    Hole,
    /// Another host leads to a covered path of the same backend, which is a hole too.
    OtherHost,
    /// A request passed a guard, and now reaches a backend without it.
    Loss,
    /// A request passed a guard, and is now refused because its route has lost its listener.
    Detached,
    /// A request that just misses a guarded rule reaches that rule's backend without the guard.
    NearMiss,
    /// An open rule takes all requests of a guarded match to another backend.
    Shadow,
}

/// A request that does not pass a guard. Members exchange it as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The kind.
    pub class: Class,
    /// The policy with the guard.
    pub policy: Name,
    /// The route that takes the request.
    pub open: RouteId,
    /// The index of the rule in that route.
    pub rule: u32,
    /// The route that has or had the guard.
    pub guarded: RouteId,
    /// The service that the request reaches.
    pub service: String,
    /// The command that sends the request.
    pub command: String,
    /// The revision of the table in which it was found.
    pub revision: Revision,
    /// Whether the former table lacked it.
    pub is_new: bool,
    /// The request, unless another member has reported the finding.
    #[serde(skip)]
    pub witness: Option<Witness>,
    /// The guarded request for the same page, if a rewrite causes the hole.
    #[serde(skip)]
    pub twin: Option<Witness>,
    /// The identities of the backend and the path, if the request is a new URL for that page.
    #[serde(skip)]
    pub page: Option<(Vec<String>, String)>,
}

/// All results of an examination.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// One finding for each class, policy, open rule and guarded route.
    pub all: Vec<Finding>,
    /// The entries of `appliesTo` that no rule serves, each with its policy.
    pub unserved: Vec<(Name, String)>,
    /// The policies with `appliesTo` that no listener, rule or service has.
    pub unattached: Vec<Name>,
    /// Whether the budget has run out, so that there may be more.
    pub is_incomplete: bool,
    /// The revision after which losses are known.
    pub since: Revision,
    /// The revision that was examined last.
    pub until: Revision,
}

impl Class {
    /// Returns true for the classes that are a way around a guard.
    pub fn is_hole(self) -> bool {
        matches!(self, Class::Hole | Class::OtherHost)
    }

    /// Returns true for the classes that compare a table with its predecessor.
    pub fn is_loss(self) -> bool {
        matches!(self, Class::Loss | Class::Detached)
    }
}

impl Finding {
    /// Returns the facts in which two findings must differ to be reported separately.
    pub fn identity(&self) -> (Class, Name, RouteId, u32, RouteId) {
        (
            self.class,
            self.policy.clone(),
            self.open.clone(),
            self.rule,
            self.guarded.clone(),
        )
    }

    /// Returns the two routes and the policy.
    pub fn resources(&self) -> impl Iterator<Item = ResourceKey> {
        let routes = [&self.open, &self.guarded].into_iter();
        let routes = routes.filter_map(|route| {
            Some(ResourceKey::new(
                route.kind,
                Name::in_effect(&route.name).ok()?,
            ))
        });
        routes.chain([ResourceKey::new(Kind::Policy, self.policy.clone())])
    }

    /// Returns the revision by which the finding is dismissed. That of a hole is the same on all nodes.
    pub fn dismissal(&self, state: &State) -> Revision {
        let revisions = self
            .resources()
            .filter_map(|key| Some(state.get(&key)?.revision));
        revisions
            .max()
            .filter(|_| !self.class.is_loss())
            .unwrap_or(self.revision)
    }
}
