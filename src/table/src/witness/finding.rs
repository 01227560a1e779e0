//! The results of an examination, and their descriptions.

use serde::{Deserialize, Serialize};

use super::Witness;
use crate::impact::RouteId;
use crate::model::{Kind, Name, ResourceKey, Revision, State};

/// The kind of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Class {
    /// A request that a guarded rule matches reaches that rule's backend without the guard.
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

    /// Describes the finding and its fix. `name_of` returns `None` for a resource that the reader may
    /// not see. The request is then hidden too, because it shows that route's conditions.
    pub fn describe(&self, name_of: &dyn Fn(Kind, &str) -> Option<String>) -> String {
        let routes = [&self.open, &self.guarded].map(|route| name_of(route.kind, &route.name));
        let request = if routes.iter().all(Option::is_some) {
            &self.command
        } else {
            "a request"
        };
        let [open, guarded] = routes;
        let open = open.map_or("another team's route".to_owned(), |route| {
            format!("rule {} of {route}", self.rule)
        });
        let guarded = guarded.unwrap_or("another team's route".to_owned());
        let policy = name_of(Kind::Policy, self.policy.as_str()).unwrap_or("a policy".to_owned());
        let service = name_of(Kind::Service, &self.service).unwrap_or("a service".to_owned());
        let reaches = format!("{request} reaches {service} without {policy}");
        match self.class {
            Class::Hole => format!(
                "{reaches}, because {open} precedes the guarded rule of {guarded}; attach the policy to the service or the listener with `appliesTo`, or to that rule too"
            ),
            Class::OtherHost => format!(
                "{reaches}, because {open} takes another host to a covered path; limit that route's hosts, add them to `appliesTo`, or attach the policy to the service without `hostnames`"
            ),
            Class::Loss => format!(
                "{request} loses a guard of {policy}: {open} takes it to {service} without that guard"
            ),
            Class::Detached => format!(
                "{request} loses a guard of {policy}, and gets 500, because {guarded} has lost its listener"
            ),
            Class::NearMiss => format!(
                "{reaches}, because it just misses the guarded rule of {guarded}; to guard the whole path, attach the policy to the service or the listener with `appliesTo`"
            ),
            Class::Shadow => format!(
                "{reaches}, because {open} takes all requests from the guarded rule of {guarded}"
            ),
        }
    }
}
