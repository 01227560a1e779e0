//! Reports the [holes and losses](crate::witness) that a write causes.

use std::collections::BTreeSet;

use crate::witness::{self, Class};
use raftgate_model::{Kind, State};

use crate::change::{Change, Check};
use crate::findings::Findings;
use crate::openings::generated;
use crate::{Cause, Fact, Finding, codes};

pub(crate) const CHECKS: &[Check] = &[holes_and_losses];

fn holes_and_losses(change: &Change, found: &mut Findings) -> Option<()> {
    let is_partial = change.effect.is_partial;
    let routes = |kind| !matches!(kind, Kind::Consumer | Kind::Certificate | Kind::AcmeIssuer);
    (change.may_have_guards() && (is_partial || change.keys().any(|key| routes(key.kind))))
        .then_some(())?;
    let Some(Some([before, after])) =
        (!is_partial && !change.place.is_frozen).then(|| change.versions())
    else {
        found.push(codes::guards_unchecked(if change.place.is_frozen {
            "this node does not compile the latest revision"
        } else {
            "the write is too large"
        }));
        return None;
    };
    let of_file = change
        .place
        .listeners
        .iter()
        .filter(|listener| listener.open.role.port.is_none());
    let mut result = change.place.guards.examine(
        &before.table,
        &after.table,
        &Vec::from_iter(of_file.cloned()),
    );
    if change.place.node.is_none() {
        // The other routes and policies may be in the cluster.
        let written = BTreeSet::from_iter(change.keys());
        result.unserved.clear();
        result
            .all
            .retain(|finding| finding.resources().all(|key| written.contains(&key)));
    }
    let new = result
        .all
        .iter()
        .filter(|finding| finding.is_new && finding.class != Class::Shadow);
    found.add(new.map(|finding| {
        // Files with a RequestPolicy are for Kubernetes, so their routes cannot state an intent either.
        let source = generated::source(&after.state, Kind::Policy, finding.policy.as_str());
        let source = source.filter(|_| change.place.node.is_none());
        generated::for_source(describe(finding, &after.state), source.as_ref())
    }));
    if result.is_incomplete {
        found.push(codes::guards_unchecked(
            "the write or its overlaps with other rules are too large",
        ));
    }
    found.add(
        result
            .unattached
            .iter()
            .map(|policy| codes::place_unattached((Kind::Policy, policy))),
    );
    found.add(
        result
            .unserved
            .iter()
            .map(|(policy, entry)| codes::place_unserved((Kind::Policy, policy), entry)),
    );
    Some(())
}

/// Returns the finding about a request that does not pass a guard.
pub fn describe(finding: &witness::Finding, state: &State) -> Finding {
    let [open, guarded] = [&finding.open, &finding.guarded].map(|route| (route.kind, &route.name));
    // The request shows the conditions of both routes.
    let request = Fact::from(&finding.command)
        .revealing(open.0, open.1)
        .revealing(guarded.0, guarded.1);
    let rule = Fact::from(format!("rule {} of ", finding.rule)).then(open);
    let policy = (Kind::Policy, &finding.policy);
    let service = (Kind::Service, &finding.service);
    let described = match finding.class {
        Class::Hole => codes::guard_hole(policy, request, service, rule, guarded),
        Class::OtherHost => codes::guard_other_host(policy, request, service, rule),
        Class::Loss => codes::guard_lost(policy, request, service, rule)
            .caused_by(Cause::Unguarded(finding.policy.clone())),
        Class::Detached => codes::guard_detached(policy, request, guarded),
        Class::NearMiss => codes::guard_near_miss(policy, request, service, guarded),
        Class::Shadow => codes::guard_shadowed(policy, request, service, rule, guarded),
    };
    generated::for_source(described, generated::source(state, open.0, open.1).as_ref())
}
