//! The hostnames that routes claim on each listener, and the precedence among those claims.

use std::cmp::Ordering;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use equivalent::{Comparable, Equivalent};
use imbl::OrdSet;
use raftgate_model::{Kind, Name, Revision};
use smol_str::SmolStr;

use crate::index::key::{ANY_HOST, HostPattern, suffixes};
use crate::index::rule::{CompiledRoute, CompiledRule};

/// A placeholder that means all listeners. No real listener has an empty name.
pub(super) const EVERY_LISTENER: &str = "";

/// The precedence of routes in a conflict: oldest first, then by name. If both are equal, a `Route`
/// precedes a `GRPCRoute`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Age {
    created: Revision,
    name: Name,
    kind: Kind,
}

impl Age {
    pub(super) fn of(rule: &CompiledRule) -> Age {
        Age {
            created: rule.created_revision,
            name: rule.route.clone(),
            kind: rule.kind(),
        }
    }
}

/// A route on one of its listeners, or on [`EVERY_LISTENER`] if it names none.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Attachment {
    pub(super) age: Age,
    pub(super) listener: SmolStr,
}

impl Attachment {
    pub(super) fn of(rule: &CompiledRule, listener: &str) -> Attachment {
        Attachment {
            age: Age::of(rule),
            listener: SmolStr::new(listener),
        }
    }

    /// Returns all attachments of a route. A route without rules has none.
    pub(super) fn all_of(route: &CompiledRoute) -> impl Iterator<Item = Attachment> {
        let rule = route.rules.first();
        rule.into_iter()
            .flat_map(|rule| listeners_of(rule).map(|listener| Attachment::of(rule, listener)))
    }
}

/// One hostname claimed by an active route. The route always has at least one rule.
#[derive(Debug, Clone)]
pub(super) struct Claim {
    pub(super) route: Arc<CompiledRoute>,
    host_index: u16,
}

impl Claim {
    pub(super) fn all_of(route: &Arc<CompiledRoute>) -> impl Iterator<Item = Claim> {
        let count = route
            .rules
            .first()
            .map_or(0, |rule| rule.scope.hostnames.len());
        (0..count).map(|index| Claim {
            route: Arc::clone(route),
            host_index: index as u16,
        })
    }

    pub(super) fn rule(&self) -> &CompiledRule {
        &self.route.rules[0]
    }

    pub(super) fn host(&self) -> &str {
        &self.rule().scope.hostnames[usize::from(self.host_index)]
    }

    fn rank(&self) -> (Revision, &Name, Kind) {
        let rule = self.rule();
        (rule.created_revision, &rule.route, rule.kind())
    }
}

impl Ord for Claim {
    fn cmp(&self, other: &Claim) -> Ordering {
        compare_reversed(self.host(), other.host()).then_with(|| self.rank().cmp(&other.rank()))
    }
}

impl PartialOrd for Claim {
    fn partial_cmp(&self, other: &Claim) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Claim {
    fn eq(&self, other: &Claim) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Claim {}

fn compare_reversed(one: &str, other: &str) -> Ordering {
    one.bytes().rev().cmp(other.bytes().rev())
}

/// A range bound in a set of claims.
enum ClaimBound<'a> {
    /// Before every claim of this hostname.
    Before(&'a str),
    /// At the claim with this hostname and age.
    At(&'a str, &'a Age),
    /// After every claim of this hostname.
    After(&'a str),
    /// After every claim of a hostname that ends in this text.
    AfterEnding(&'a str),
}

impl Equivalent<Claim> for ClaimBound<'_> {
    fn equivalent(&self, claim: &Claim) -> bool {
        self.compare(claim) == Ordering::Equal
    }
}

impl Comparable<Claim> for ClaimBound<'_> {
    fn compare(&self, claim: &Claim) -> Ordering {
        match *self {
            ClaimBound::Before(host) => compare_reversed(host, claim.host()).then(Ordering::Less),
            ClaimBound::At(host, age) => compare_reversed(host, claim.host())
                .then_with(|| (age.created, &age.name, age.kind).cmp(&claim.rank())),
            ClaimBound::After(host) => compare_reversed(host, claim.host()).then(Ordering::Greater),
            ClaimBound::AfterEnding(ending) if claim.host().ends_with(ending) => Ordering::Greater,
            ClaimBound::AfterEnding(ending) => compare_reversed(ending, claim.host()),
        }
    }
}

/// A filter that selects the claims older or newer than a given age.
#[derive(Clone, Copy)]
pub(super) enum Ages<'a> {
    Before(&'a Age),
    After(&'a Age),
}

impl Ages<'_> {
    fn includes(self, claim: &Claim) -> bool {
        match self {
            Ages::Before(age) => claim.rank() < (age.created, &age.name, age.kind),
            Ages::After(age) => claim.rank() > (age.created, &age.name, age.kind),
        }
    }
}

/// Returns the listeners that the rule's route is attached to.
fn listeners_of(rule: &CompiledRule) -> impl Iterator<Item = &str> {
    let listeners = &rule.scope.listeners;
    let every = listeners.is_empty().then_some(EVERY_LISTENER);
    every.into_iter().chain(listeners.iter().map(AsRef::as_ref))
}

/// Visits the claims within `ages` whose hostnames overlap with `pattern`.
pub(super) fn overlapping<'t, B>(
    claims: &'t OrdSet<Claim>,
    pattern: HostPattern<'_>,
    ages: Ages<'_>,
    visit: &mut impl FnMut(&'t Claim) -> ControlFlow<B>,
) -> ControlFlow<B> {
    if pattern == HostPattern::Any {
        return claims
            .iter()
            .filter(|claim| ages.includes(claim))
            .try_for_each(visit);
    }
    of_host(claims, ANY_HOST, ages).try_for_each(&mut *visit)?;
    for (_, suffix) in suffixes(pattern.text()) {
        of_host(claims, &format!("*.{suffix}"), ages).try_for_each(&mut *visit)?;
    }
    if let HostPattern::Exact(host) = pattern {
        return of_host(claims, host, ages).try_for_each(visit);
    }
    let ending = format!(".{}", pattern.text());
    let under = (
        Bound::Included(ClaimBound::Before(&ending)),
        Bound::Excluded(ClaimBound::AfterEnding(&ending)),
    );
    claims
        .range(under)
        .filter(|claim| ages.includes(claim))
        .try_for_each(visit)
}

/// Returns the claims for `host` within `ages`.
fn of_host<'t>(
    claims: &'t OrdSet<Claim>,
    host: &str,
    ages: Ages<'_>,
) -> impl Iterator<Item = &'t Claim> {
    let range = match ages {
        Ages::Before(age) => (
            Bound::Included(ClaimBound::Before(host)),
            Bound::Excluded(ClaimBound::At(host, age)),
        ),
        Ages::After(age) => (
            Bound::Excluded(ClaimBound::At(host, age)),
            Bound::Excluded(ClaimBound::After(host)),
        ),
    };
    claims.range(range)
}
