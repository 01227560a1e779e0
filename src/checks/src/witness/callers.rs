//! Decides whether one list of policies admits a caller that another has refused.
//!
//! Callers are made up from the policies: one for each edge of an address list, and for each entry of
//! `access`. Each has all credentials with which the former guard still refuses it. An `externalAuth` or
//! a script is opaque, and equals only itself.

use std::net::{IpAddr, Ipv6Addr};

use http::{Method, StatusCode};
use itertools::iproduct;
use raftgate_model::Name;
use raftgate_model::spec::{AccessRule, ClaimRule, Guard, JwtMethod, Login, Networks, PolicySpec};

use raftgate_table::policy::STRANGER;
use raftgate_table::{AttachedPolicy, Snapshot};

const STRANGERS: [IpAddr; 2] = [
    STRANGER,
    IpAddr::V6(Ipv6Addr::new(0x3ffe, 0, 0, 0, 0, 0, 0, 1)),
];

/// The policies that a request meets in one table.
#[derive(Clone, Copy)]
pub(crate) struct Gate<'a> {
    pub(crate) table: &'a Snapshot,
    pub(crate) policies: &'a [AttachedPolicy],
}

/// A caller that `guard` of the `former` policy refuses.
struct Caller<'a> {
    former: &'a PolicySpec,
    guard: Guard,
    address: IpAddr,
    method: &'a Method,
    table: &'a Snapshot,
    /// Whether no former policy accepted the caller's credential, so that it met no entry of `access`.
    is_new: bool,
}

impl<'a> Gate<'a> {
    fn applying(self) -> impl Iterator<Item = (&'a Name, &'a PolicySpec)> {
        self.policies
            .iter()
            .filter_map(|attached| Some((&attached.name, attached.spec()?)))
    }

    /// Returns the policies that `after` has lost, either as a guard or as a limit.
    pub(crate) fn lost(
        self,
        after: Gate<'_>,
        method: &Method,
        spend: &dyn Fn() -> bool,
    ) -> Vec<&'a Name> {
        // A policy that is new for the request replaces a limit, as after a renaming.
        let heirs = |name: &'a Name| {
            after.applying().filter(move |(heir, _)| {
                *heir == name || self.applying().all(|(own, _)| own != *heir)
            })
        };
        let limits = self.applying().filter(|(name, spec)| {
            spec.protects(Guard::RateLimit)
                && !heirs(name).any(|(_, heir)| heir.protects(Guard::RateLimit))
        });
        // A missing policy may have been any guard.
        let missing = self
            .policies
            .iter()
            .filter(|attached| attached.is_missing())
            .map(|attached| &attached.name);
        let missing = missing.filter(|name| {
            heirs(name).next().is_none() && after.policies.iter().all(|heir| heir.name != **name)
        });
        let mut lost = self.opened(after, method, spend);
        lost.extend(limits.map(|(name, _)| name).chain(missing));
        lost
    }

    /// Returns true if an added policy identifies callers who were only anonymous, and not refused as such.
    fn gains_callers(self, after: Gate<'_>, method: &Method) -> bool {
        let identifies = |(_, spec): &(&Name, &PolicySpec)| spec.authentication.is_some();
        let is_new = |(_, added): (&Name, &PolicySpec)| {
            self.applying().filter(identifies).all(|(_, former)| {
                !stops(former, Guard::Authentication, STRANGER, method)
                    && has_other_credential(added, former)
            })
        };
        let is_added =
            |(name, _): &(&Name, &PolicySpec)| self.applying().all(|(own, _)| own != *name);
        after
            .applying()
            .filter(identifies)
            .filter(is_added)
            .any(is_new)
    }

    /// Returns the policies that refuse a caller whom `after` admits. It calls `spend` for each caller, and
    /// stops if that returns false.
    pub(crate) fn opened(
        self,
        after: Gate<'_>,
        method: &Method,
        spend: &dyn Fn() -> bool,
    ) -> Vec<&'a Name> {
        let has_new_callers = self.gains_callers(after, method);
        let is_opened = |name: &Name, former: &PolicySpec, guard| {
            let is_maintenance = former.status(guard) == Some(StatusCode::SERVICE_UNAVAILABLE);
            // A further entry is the purpose of a policy's edit, unless it admits strangers.
            let is_kept = |(heir_name, heir): (&Name, &PolicySpec)| {
                if heir_name != name {
                    return heir.has_same(former, guard) && namespace(heir) == namespace(former);
                }
                heir.protects(guard)
                    && STRANGERS.iter().all(|address| {
                        stops(heir, guard, *address, method)
                            || !stops(former, guard, *address, method)
                    })
            };
            if guard == Guard::RateLimit
                || !former.protects(guard)
                || is_maintenance
                || (after.applying().any(is_kept) && !(guard == Guard::Access && has_new_callers))
            {
                return false;
            }
            let lists = after
                .applying()
                .flat_map(|(_, spec)| address_lists(spec))
                .chain(address_lists(former));
            let addresses = STRANGERS
                .into_iter()
                .chain(lists.flat_map(Networks::edges))
                .take_while(|_| spend());
            addresses
                .filter(|address| stops(former, guard, *address, method))
                .any(|address| {
                    let caller = Caller {
                        former,
                        guard,
                        address,
                        method,
                        table: self.table,
                        is_new: has_new_callers,
                    };
                    after.applying().all(|(_, spec)| caller.passes(spec))
                })
        };
        let opened = self.applying().filter(|(name, former)| {
            Guard::ALL
                .into_iter()
                .any(|guard| is_opened(name, former, guard))
        });
        opened.map(|(name, _)| name).collect()
    }
}

fn namespace(spec: &PolicySpec) -> Option<&str> {
    spec.namespace.as_deref()
}

fn provider(spec: &PolicySpec) -> Option<String> {
    spec.tokens.introspection.as_ref()?.endpoint.url()
}

fn address_lists(spec: &PolicySpec) -> impl Iterator<Item = &Networks> {
    let own = spec
        .addresses
        .iter()
        .flat_map(|rules| rules.allow.iter().chain([&rules.deny]));
    own.chain(
        spec.respond
            .iter()
            .map(|response| &response.exempt_addresses),
    )
    .chain(
        spec.authentication
            .iter()
            .map(|methods| &methods.exempt_addresses),
    )
}

fn access_rules<'p>(spec: &'p PolicySpec, method: &Method) -> impl Iterator<Item = &'p AccessRule> {
    spec.access
        .iter()
        .flatten()
        .filter(move |rule| rule.methods.is_empty() || rule.methods.contains(method))
}

/// Returns true if a guard stops a request without a credential.
fn stops(spec: &PolicySpec, guard: Guard, address: IpAddr, method: &Method) -> bool {
    match guard {
        Guard::Addresses => spec
            .addresses
            .as_ref()
            .is_some_and(|rules| !rules.allows(address)),
        Guard::Respond => spec.respond.as_ref().is_some_and(|response| {
            response.status_code != StatusCode::SERVICE_UNAVAILABLE
                && !response.exempt_addresses.contains(address)
        }),
        Guard::RateLimit => false,
        Guard::Authentication => spec.authentication.as_ref().is_some_and(|methods| {
            !methods.anonymous && !methods.exempt_addresses.contains(address)
        }),
        Guard::Access => {
            spec.access.is_some() && access_rules(spec, method).all(AccessRule::needs_caller)
        }
        Guard::ExternalAuth | Guard::Script => spec.protects(guard),
    }
}

/// Returns true if `outer` allows all that `inner` does. An empty list allows everything.
fn includes<T: PartialEq>(outer: &[T], inner: &[T]) -> bool {
    outer.is_empty() || (!inner.is_empty() && inner.iter().all(|entry| outer.contains(entry)))
}

/// Returns each entry, or `None` for an empty list.
fn entries<T>(list: &[T]) -> impl Iterator<Item = Option<&T>> + Clone {
    list.iter().map(Some).chain(list.is_empty().then_some(None))
}

/// Returns true if a policy accepts a credential that the `former` one does not.
fn has_other_credential(spec: &PolicySpec, former: &PolicySpec) -> bool {
    let (Some(new), Some(old)) = (&spec.authentication, &former.authentication) else {
        return true;
    };
    let accepts = |old: &JwtMethod, new: &JwtMethod| {
        old.issuer == new.issuer
            && old.keys == new.keys
            && old.secret == new.secret
            && includes(&old.audiences, &new.audiences)
    };
    let admits = |old: &Login, new: &Login| {
        accepts(&old.tokens, &new.tokens)
            && includes(&old.email_domains, &new.email_domains)
            && new
                .tenants
                .keys()
                .all(|tenant| old.tenants.contains_key(tenant))
    };
    let has_other_consumers = namespace(spec) != namespace(former);
    (new.api_key.is_some() && (old.api_key.is_none() || has_other_consumers))
        || (new.basic.is_some() && (old.basic.is_none() || has_other_consumers))
        || (spec.tokens.consumers.is_some()
            && (former.tokens.consumers.is_none() || has_other_consumers))
        || provider(spec).is_some_and(|own| Some(own) != provider(former))
        || (new.certificate && !old.certificate)
        || new
            .jwt
            .iter()
            .any(|new| !old.jwt.iter().any(|old| accepts(old, new)))
        || spec
            .login
            .as_deref()
            .is_some_and(|new| !former.login.as_deref().is_some_and(|old| admits(old, new)))
}

impl Caller<'_> {
    fn passes(&self, spec: &PolicySpec) -> bool {
        let mut stopping = Guard::ALL
            .into_iter()
            .filter(|guard| stops(spec, *guard, self.address, self.method));
        stopping.all(|guard| match guard {
            Guard::Addresses | Guard::Respond => false,
            Guard::Authentication if guard == self.guard => has_other_credential(spec, self.former),
            Guard::Access => access_rules(spec, self.method)
                .any(|rule| guard != self.guard || self.is_new || self.has_other_identity(rule)),
            _ => true,
        })
    }

    /// Returns true if the rule has an entry that the former policy refuses.
    fn has_other_identity(&self, rule: &AccessRule) -> bool {
        let has_claim = |wanted: &ClaimRule| {
            rule.claims
                .iter()
                .any(|own| own.claim == wanted.claim && includes(&wanted.values, &own.values))
        };
        iproduct!(entries(&rule.consumers), entries(&rule.groups)).any(|(consumer, group)| {
            let stored = consumer.and_then(|name| self.table.consumers().get(name));
            let groups = stored
                .iter()
                .flat_map(|stored| &stored.spec.groups)
                .chain(group);
            !access_rules(self.former, self.method).any(|old| {
                (old.consumers.is_empty()
                    || consumer.is_some_and(|name| old.consumers.contains(name)))
                    && (old.groups.is_empty()
                        || groups.clone().any(|group| old.groups.contains(group)))
                    && old.claims.iter().all(has_claim)
            })
        })
    }
}
