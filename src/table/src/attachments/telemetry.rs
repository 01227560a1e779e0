//! Combines the `telemetry` sections of a request's policies.

use http::HeaderName;
use raftgate_model::Name;
use raftgate_model::spec::{PolicySpec, Telemetry};

use super::{AttachedPolicy, Attachment};
use crate::Snapshot;

/// Returns the headers from which a policy reads credentials, if their names do not show that.
pub(super) fn unusual_credentials(spec: &PolicySpec) -> Vec<HeaderName> {
    let of_methods = spec.authentication.iter().flat_map(|methods| {
        let of_tokens = methods.jwt.iter().map(|method| &method.header);
        of_tokens.chain(methods.api_key.iter().map(|method| &method.header))
    });

    let names = of_methods.chain(&spec.key_headers);
    names
        .filter(|name| !Telemetry::suggests_credential(name))
        .cloned()
        .collect()
}

/// Combines sections, of which the closest comes first and decides. Each comes with the fact whether it
/// belongs to the listener, because no other policy can log less than a listener's.
fn combined<'t>(sections: impl Iterator<Item = (&'t Telemetry, bool)>) -> Telemetry {
    let mut all = Telemetry::default();
    for (section, is_of_listener) in sections {
        all.traced = all.traced.or(section.traced);
        all.logged = match (all.logged, section.logged) {
            (Some(closer), Some(required)) if is_of_listener => Some(closer.or(required)),
            (closer, own) => closer.or(own),
        };
        all.request_headers
            .extend_from_slice(&section.request_headers);
        all.response_headers
            .extend_from_slice(&section.response_headers);
    }
    all
}

impl Snapshot {
    /// Returns the telemetry of a request that has these policies on this listener.
    pub fn telemetry(&self, chain: &[AttachedPolicy], listener: &str) -> Telemetry {
        combined(chain.iter().filter_map(|attached| {
            let section = attached.spec()?.telemetry.as_ref()?;
            // A team may also attach the listener's policy to its own rule, behind a quieter one.
            let is_of_listener = attached.from == Attachment::Listener
                || attached.spec()?.holds_for_listener(listener);
            Some((section, is_of_listener))
        }))
    }

    /// Returns the telemetry of a request that has only its listener's policies.
    pub fn listener_telemetry(&self, listener: &str, host: &str, path: &str) -> Telemetry {
        let policies = self.listener_policies(listener);
        combined(
            policies
                .filter(|policy| policy.spec.enabled)
                .filter_map(|policy| {
                    let section = policy.spec.telemetry.as_ref()?;
                    let mut places = policy.spec.place.iter();
                    places
                        .all(|place| place.has_host(host) && place.has_path(path))
                        .then_some((section, true))
                }),
        )
    }

    /// Returns each policy's name with its `telemetry` section.
    pub fn telemetry_sections(&self) -> impl Iterator<Item = (&Name, &Telemetry)> {
        let all = self.policies.listed.iter();
        all.filter_map(|(name, policy)| Some((name, policy.spec.telemetry.as_ref()?)))
    }

    /// Returns true if a policy reads a credential from this header, whose name does not show that. A team's
    /// policy counts only in the request's `chain`, because the team could otherwise hide any header for all.
    pub fn is_unusual_credential(&self, header: &HeaderName, chain: &[AttachedPolicy]) -> bool {
        let counts = |policy: &Name| {
            self.team_of(policy).is_none() || chain.iter().any(|attached| attached.name == *policy)
        };
        let mut lists = self.policies.unusual_credentials.iter();
        lists.any(|(policy, headers)| headers.contains(header) && counts(policy))
    }
}
