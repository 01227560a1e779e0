//! Reports the [troubles](crate::table::troubles) of this node.

use super::problems::Rule;
use crate::Shared;
use crate::api::Alert;
use crate::model::Kind;
use crate::table::Snapshot;
use crate::table::troubles::Trouble;

pub(super) fn problems(shared: &Shared, table: &Snapshot) -> Vec<Alert> {
    let troubles = shared.admin.live.troubles();
    let of_reload = troubles.get(Trouble::Reload).into_iter().map(|detail| {
        Rule::ReloadIncomplete.warning("The configuration file is not fully applied", detail)
    });
    let of_issuers = troubles.get(Trouble::Issuer).into_iter().map(|reason| {
        Rule::IssuerFailing.warning(
            "An issuer's keys cannot be fetched",
            format!("Its tokens get 503 once the stored keys are 24 hours old: {reason}"),
        )
    });
    let claims = troubles.claims();
    let state = shared.admin.cluster.state();
    let of_balancers = state.resources_after(Kind::Policy, None).filter_map(|policy| {
        let name = &policy.key.name;
        let spec = &table.policy(name).filter(|policy| policy.spec.enabled)?.spec;
        let allowed = spec.addresses.iter().flat_map(|rules| &rules.allow);
        let mut lists = allowed.chain(spec.authentication.iter().map(|methods| &methods.exempt_addresses));
        let [peer, _] = lists.find_map(|list| claims.iter().find(|[peer, client]| list.contains(*peer) && !list.contains(*client)))?;
        let detail = format!("{peer} is in its list, and forwards clients that are not. If it is a load balancer, add it to the listener's `trusted_proxies`.");
        Some(
            Rule::GuardSkipped
                .notice(format!("Policy {name} may admit every client"), detail)
                .about(Kind::Policy, name.as_str()),
        )
    });
    let of_quotas = crate::handlers::usage::full(table).map(|name| {
        let detail = "New callers are not counted, and get 503 if it has a limit. Remove old ones with `raftgate usage reset --history`.";
        Rule::QuotaFull
            .warning(format!("The quota of policy {name} has no room for further callers"), detail)
            .about(Kind::Policy, name.as_str())
    });
    let of_fallbacks = troubles.fallbacks().into_iter().map(|(name, cause)| {
        let detail = format!("Its own endpoints have failed in the last minute: {cause}.");
        Rule::FallbackInUse
            .warning(format!("Service {name} uses its fallback"), detail)
            .about(Kind::Service, name.as_str())
    });
    of_reload
        .chain(of_issuers)
        .chain(of_fallbacks)
        .chain(of_quotas)
        .chain(of_balancers)
        .collect()
}
