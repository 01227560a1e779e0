//! Conflicts between HTTP routes and gRPC routes.
//!
//! If the hostnames of a `Route` and a `GRPCRoute` overlap on a listener, only one of the two is
//! active there (Gateway API, `GRPCRoute.spec.hostnames`). The older route wins, and ties are
//! broken by name. The losing route is inactive on that listener for all its hostnames until
//! nothing blocks it any more, but it stays active on its other listeners. Routes of the same kind
//! never conflict, and neither do two routes from Kubernetes, which Gateway API 1.7 allows.
//!
//! An inactive route stays in the index. Lookups skip its open rules, and its guarded rules refuse
//! their requests, which a broader open rule would otherwise take.
//!
//! A route without `listeners` is attached to all listeners as a unit, because only the individual
//! nodes know which listeners exist.
//!
//! # Algorithm
//!
//! Conflicts are resolved per [`Attachment`], which is a route on a listener. An attachment is
//! active unless an active attachment of the other kind blocks it. Attachments are evaluated from
//! oldest to newest, so a change can affect only newer attachments, and the result does not depend
//! on the order of changes.
//!
//! # Cost
//!
//! The hostnames of active routes ([`claims`]) are stored in one ordered set per kind and listener.
//! Each set is sorted by reversed hostname, so that all hosts below `*.example.com` are adjacent. A
//! change costs a few lookups per hostname and listener, plus the work for each route that it
//! affects. Nothing is tracked until the first `GRPCRoute` is added, which requires one pass over
//! all routes.

mod claims;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use itertools::Itertools as _;
use raftgate_model::ResourceKey;
use smol_str::SmolStr;

use self::claims::{Age, Ages, Attachment, Claim, EVERY_LISTENER, overlapping};
use super::index::key::HostPattern;
use super::index::rule::{CompiledRoute, CompiledRule};

/// The reason why a route is inactive.
#[derive(Debug, Default)]
pub struct Conflict {
    /// The routes that win, each with the words that follow its name.
    pub blockers: Vec<(ResourceKey, String)>,
    /// Whether one of them has no `hostnames`.
    pub has_catch_all: bool,
    /// The words that follow the last of them.
    pub effect: String,
}

impl Conflict {
    pub(crate) fn text(self) -> String {
        let parts = self
            .blockers
            .iter()
            .map(|(route, claim)| format!("{route}{claim}"));
        Vec::from_iter(parts).join(", and ") + &self.effect
    }
}

/// An attachment that is inactive because of a conflict.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Waiting {
    route: Arc<CompiledRoute>,
    /// An active attachment that blocks this one. There may be others.
    blocker: Attachment,
}

/// The claims of one route kind, by listener. Routes that name no listener are under
/// [`EVERY_LISTENER`].
type Claims = OrdMap<SmolStr, OrdSet<Claim>>;

/// Whether a route is active on all, some or none of its listeners.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Extent {
    /// The route is not in the table.
    Absent,
    Nowhere,
    Partly,
    Everywhere,
}

/// The routes that a change affects, each with its extent before the change.
type Touched = BTreeMap<Age, (Arc<CompiledRoute>, Extent)>;

/// The conflict state of all routes that have rules. Cloning takes O(1) time.
///
/// Invariants:
///
/// - An attachment is active unless it shares a hostname and a listener with an active attachment
///   of the other kind that takes precedence.
/// - Once a gRPC route has been added, `claims` contains exactly the claims of active attachments.
/// - `blocked` is `waiting` indexed by blocker.
/// - The counts agree with the routes in `waiting`.
#[derive(Debug, Clone, Default)]
pub(super) struct RouteConflicts {
    /// The claims of each [`Group`].
    claims: [Claims; 4],
    /// Whether a gRPC route has ever been added.
    is_open: bool,
    waiting: OrdMap<Attachment, Waiting>,
    blocked: OrdMap<Attachment, OrdSet<Attachment>>,
    /// The number of routes that are inactive on all their listeners.
    idle_count: usize,
    /// The number of routes that are active on only some of their listeners.
    partial_count: usize,
}

impl RouteConflicts {
    /// Adds a route. `others` are the routes that were added before.
    pub(super) fn enter<'a>(
        &mut self,
        route: &Arc<CompiledRoute>,
        others: impl Iterator<Item = &'a Arc<CompiledRoute>>,
    ) {
        let rule = route
            .rules
            .first()
            .filter(|rule| self.is_open || rule.is_grpc());
        let Some(rule) = rule else {
            return;
        };
        if !self.is_open {
            self.is_open = true;
            for other in others {
                Attachment::all_of(other)
                    .for_each(|attachment| self.claim(other, &attachment.listener));
            }
        }
        let touched = Touched::from([(Age::of(rule), (Arc::clone(route), Extent::Absent))]);
        let undecided = Attachment::all_of(route).map(|attachment| (attachment, Arc::clone(route)));
        self.settle(undecided.collect(), touched);
    }

    /// Removes a route.
    pub(super) fn leave(&mut self, route: &Arc<CompiledRoute>) {
        if !self.is_open {
            return;
        }
        let extent = self.extent(route);
        self.count(extent, Extent::Absent);
        let mut undecided = BTreeMap::new();
        let mut touched = Touched::new();
        for attachment in Attachment::all_of(route) {
            if let Some(waiting) = self.waiting.remove(&attachment) {
                self.unblock(&waiting.blocker, &attachment);
                continue;
            }
            self.withdraw(route, &attachment.listener);
            undecided.extend(self.release(&attachment, &mut touched));
        }
        self.settle(undecided, touched);
    }

    /// Replaces `old` with `new`, which must have the same claims.
    pub(super) fn swap(&mut self, old: &Arc<CompiledRoute>, new: &Arc<CompiledRoute>) {
        if !self.is_open {
            return;
        }
        for attachment in Attachment::all_of(new) {
            if let Some(waiting) = self.waiting.get_mut(&attachment) {
                waiting.route = Arc::clone(new);
                continue;
            }
            self.withdraw(old, &attachment.listener);
            self.claim(new, &attachment.listener);
        }
    }

    /// Returns the number of routes that are inactive on all their listeners.
    pub(super) fn idle_count(&self) -> usize {
        self.idle_count
    }

    /// Returns the number of routes that are inactive on at least one listener.
    pub(super) fn waiting_count(&self) -> usize {
        self.idle_count + self.partial_count
    }

    /// Returns true if an added route is inactive on at least one listener.
    pub(super) fn waits(&self, route: &CompiledRoute) -> bool {
        self.extent(route) != Extent::Everywhere
    }

    /// Returns true if the rule's route is inactive on `listener`.
    #[inline]
    pub(super) fn waits_on(&self, rule: &CompiledRule, listener: &str) -> bool {
        let attachment = || match rule.scope.listeners.is_empty() {
            true => Attachment::of(rule, EVERY_LISTENER),
            false => Attachment::of(rule, listener),
        };
        !self.waiting.is_empty() && self.waiting.contains_key(&attachment())
    }

    /// Returns true if the recorded state of an added route agrees with the current claims.
    pub(super) fn is_settled(&self, route: &CompiledRoute) -> bool {
        Attachment::all_of(route).all(|attachment| {
            let is_blocked = self.blocker(route, &attachment).is_some();
            is_blocked == self.waiting.contains_key(&attachment)
        })
    }

    /// Returns true if a gRPC route has ever been added.
    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Returns the routes that are inactive on at least one listener, oldest first.
    pub(super) fn waiting(&self) -> impl Iterator<Item = &Arc<CompiledRoute>> {
        self.waiting
            .values()
            .map(|waiting| &waiting.route)
            .dedup_by(|one, other| one.key == other.key)
    }

    /// Returns the routes that have become inactive on a listener since `before`, oldest first.
    /// Takes O(changes) time if one value was derived from the other.
    pub(super) fn waiting_unlike<'t>(
        &'t self,
        before: &'t RouteConflicts,
    ) -> impl Iterator<Item = &'t Arc<CompiledRoute>> {
        let routes = before
            .waiting
            .diff(&self.waiting)
            .filter_map(|difference| match difference {
                DiffItem::Add(_, waiting) => Some(&waiting.route),
                DiffItem::Update { .. } | DiffItem::Remove(..) => None,
            });
        routes.dedup_by(|one, other| one.key == other.key)
    }

    /// Describes the conflicts that block a route, or returns `None` if there are none.
    pub(super) fn reason(&self, route: &CompiledRoute) -> Option<Conflict> {
        let mut conflict = Conflict::default();
        let mut is_partial = false;
        for attachment in Attachment::all_of(route) {
            let Some((_, claim)) = self.blocker(route, &attachment) else {
                is_partial = true;
                continue;
            };
            let blocker = ResourceKey::new(claim.rule().kind(), claim.rule().route.clone());
            let place = match attachment.listener.as_str() {
                EVERY_LISTENER => "on a listener that both share".to_owned(),
                listener => format!("on listener {listener:?}"),
            };
            let text = format!(
                " is older, or first by name, and has hostname {:?} {place}",
                claim.host()
            );
            conflict.blockers.push((blocker, text));
            conflict.has_catch_all |= claim.host() == crate::index::key::ANY_HOST;
        }
        let suffix = if is_partial {
            "; the route remains active on its other listeners"
        } else {
            ""
        };
        let reason = "a Route and a GRPCRoute cannot share a hostname on one listener";
        conflict.effect = format!(": {reason}{suffix}");
        (!conflict.blockers.is_empty()).then_some(conflict)
    }

    /// Re-evaluates the `undecided` attachments, and all attachments that they affect, from oldest
    /// to newest.
    fn settle(
        &mut self,
        mut undecided: BTreeMap<Attachment, Arc<CompiledRoute>>,
        mut touched: Touched,
    ) {
        while let Some((attachment, route)) = undecided.pop_first() {
            if let Some(blocker) = self
                .blocker(&route, &attachment)
                .map(|(listener, claim)| Attachment::of(claim.rule(), listener))
            {
                self.wait(attachment, route, blocker);
                continue;
            }
            for (lost, loser) in self.losers(&route, &attachment) {
                self.touch(&lost.age, &loser, &mut touched);
                self.withdraw(&loser, &lost.listener);
                undecided.extend(self.release(&lost, &mut touched));
                self.wait(lost, loser, attachment.clone());
            }
            self.claim(&route, &attachment.listener);
        }
        for (route, before) in touched.into_values() {
            self.count(before, self.extent(&route));
        }
    }

    /// Records a route's extent before the first change to it.
    fn touch(&self, age: &Age, route: &Arc<CompiledRoute>, touched: &mut Touched) {
        if !touched.contains_key(age) {
            touched.insert(age.clone(), (Arc::clone(route), self.extent(route)));
        }
    }

    fn extent(&self, route: &CompiledRoute) -> Extent {
        if self.waiting.is_empty() {
            return Extent::Everywhere;
        }
        let mut waits = false;
        let mut serves = false;
        for attachment in Attachment::all_of(route) {
            let is_waiting = self.waiting.contains_key(&attachment);
            waits = waits || is_waiting;
            serves = serves || !is_waiting;
        }
        match (waits, serves) {
            (false, _) => Extent::Everywhere,
            (true, true) => Extent::Partly,
            (true, false) => Extent::Nowhere,
        }
    }

    fn count(&mut self, before: Extent, after: Extent) {
        let is = |extent| (usize::from(before == extent), usize::from(after == extent));
        for (count, (less, more)) in [
            (&mut self.idle_count, is(Extent::Nowhere)),
            (&mut self.partial_count, is(Extent::Partly)),
        ] {
            *count = *count + more - less;
        }
    }

    /// Returns the first claim that blocks `attachment`, with that claim's listener.
    fn blocker<'t>(
        &'t self,
        route: &CompiledRoute,
        attachment: &Attachment,
    ) -> Option<(&'t SmolStr, &'t Claim)> {
        let rule = route.rules.first()?;
        let sets: Vec<_> = self.rivals(rule, &attachment.listener).collect();
        rule.scope.hostnames.iter().find_map(|host| {
            let pattern = HostPattern::parse(host);
            let ages = Ages::Before(&attachment.age);
            sets.iter().find_map(|(listener, claims)| {
                let claim =
                    overlapping(claims, pattern, ages, &mut ControlFlow::Break).break_value()?;
                Some((*listener, claim))
            })
        })
    }

    /// Returns the active attachments that `attachment` would block.
    fn losers(
        &self,
        route: &CompiledRoute,
        attachment: &Attachment,
    ) -> BTreeMap<Attachment, Arc<CompiledRoute>> {
        let mut losers = BTreeMap::new();
        let Some(rule) = route.rules.first() else {
            return losers;
        };
        for (listener, claims) in self.rivals(rule, &attachment.listener) {
            for host in &rule.scope.hostnames {
                let ages = Ages::After(&attachment.age);
                let _: ControlFlow<()> =
                    overlapping(claims, HostPattern::parse(host), ages, &mut |claim| {
                        losers.insert(
                            Attachment::of(claim.rule(), listener),
                            Arc::clone(&claim.route),
                        );
                        ControlFlow::Continue(())
                    });
            }
        }
        losers
    }

    /// Returns the claims that compete with the route of `rule` on `listener`.
    fn rivals(
        &self,
        rule: &CompiledRule,
        listener: &str,
    ) -> impl Iterator<Item = (&SmolStr, &OrdSet<Claim>)> {
        Group::of(rule).rivals().flat_map(move |group| {
            let claims = &self.claims[group.index()];
            let every = (listener == EVERY_LISTENER).then(|| claims.iter());
            let some = [EVERY_LISTENER, listener]
                .into_iter()
                .filter(move |_| listener != EVERY_LISTENER)
                .filter_map(|listener| claims.get_key_value(listener));
            every.into_iter().flatten().chain(some)
        })
    }

    fn claim(&mut self, route: &Arc<CompiledRoute>, listener: &str) {
        let Some(rule) = route.rules.first() else {
            return;
        };
        let claims = self.claims[Group::of(rule).index()]
            .entry(SmolStr::new(listener))
            .or_default();
        claims.extend(Claim::all_of(route));
    }

    fn withdraw(&mut self, route: &Arc<CompiledRoute>, listener: &str) {
        let Some(rule) = route.rules.first() else {
            return;
        };
        let sets = &mut self.claims[Group::of(rule).index()];
        let Some(claims) = sets.get_mut(listener) else {
            return;
        };
        for claim in Claim::all_of(route) {
            claims.remove(&claim);
        }
        if claims.is_empty() {
            sets.remove(listener);
        }
    }

    fn wait(&mut self, attachment: Attachment, route: Arc<CompiledRoute>, blocker: Attachment) {
        self.blocked
            .entry(blocker.clone())
            .or_default()
            .insert(attachment.clone());
        self.waiting.insert(attachment, Waiting { route, blocker });
    }

    fn unblock(&mut self, blocker: &Attachment, attachment: &Attachment) {
        let Some(blocked) = self.blocked.get_mut(blocker) else {
            return;
        };
        blocked.remove(attachment);
        if blocked.is_empty() {
            self.blocked.remove(blocker);
        }
    }

    /// Removes and returns the attachments that `blocker` blocked. The caller must re-evaluate
    /// them.
    fn release(
        &mut self,
        blocker: &Attachment,
        touched: &mut Touched,
    ) -> Vec<(Attachment, Arc<CompiledRoute>)> {
        let blocked = self.blocked.remove(blocker).unwrap_or_default();
        let mut released = Vec::with_capacity(blocked.len());
        for attachment in blocked {
            let Some(waiting) = self.waiting.get(&attachment) else {
                continue;
            };
            let route = Arc::clone(&waiting.route);
            self.touch(&attachment.age, &route, touched);
            self.waiting.remove(&attachment);
            released.push((attachment, route));
        }
        released
    }

    /// Returns each (route, listener) pair for which the route is inactive.
    #[cfg(test)]
    pub(super) fn waiting_attachments(&self) -> impl Iterator<Item = (ResourceKey, String)> {
        self.waiting.iter().map(|(attachment, waiting)| {
            (waiting.route.key.clone(), attachment.listener.to_string())
        })
    }

    /// Returns true if no claims, attachments or counts remain.
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.claims.iter().all(OrdMap::is_empty)
            && self.waiting.is_empty()
            && self.blocked.is_empty()
            && self.waiting_count() == 0
    }
}

/// The properties that decide which routes compete for hostnames.
#[derive(Debug, Clone, Copy)]
struct Group {
    is_grpc: bool,
    is_managed: bool,
}

impl Group {
    fn of(rule: &CompiledRule) -> Group {
        Group {
            is_grpc: rule.is_grpc,
            is_managed: rule.scope.is_managed,
        }
    }

    fn index(self) -> usize {
        2 * usize::from(self.is_grpc) + usize::from(self.is_managed)
    }

    fn rivals(self) -> impl Iterator<Item = Group> {
        let is_grpc = !self.is_grpc;
        let all = [false, true].map(|is_managed| Group {
            is_grpc,
            is_managed,
        });
        all.into_iter()
            .filter(move |other| !(self.is_managed && other.is_managed))
    }
}
