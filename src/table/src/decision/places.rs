//! Finds the policies of one request, with regard to their `appliesTo`.
//!
//! A place covers a request by the client's host and path, or by those that a backend gets. A policy
//! that does not cover it stays in the list, switched off, so that its identity headers are removed.

use std::borrow::Cow;

use http::header::HOST;
use raftgate_model::hostname::{host_of, without_dot};
use raftgate_model::path::{EscapedSlashes, normalize};
use raftgate_model::spec::{Filter, Place};

use super::{Facts, Target};
use crate::attachments::OUTSIDE_PLACE;
use crate::{AttachedPolicy, Matched, RequestView, Service, aliases};

/// Returns true if `place` covers a path that may not be normalised.
fn has_raw_path(place: &Place, path: &str) -> bool {
    normalize(path, EscapedSlashes::Keep).map_or(true, |normal| place.has_path(&normal))
}

fn has_authority(place: &Place, authority: &str) -> bool {
    host_of(authority).is_none_or(|host| place.has_host(&without_dot(host).to_ascii_lowercase()))
}

impl Matched {
    /// Returns the policies of a request. Without a `target`, those of the service are missing.
    pub fn policies_for(
        &self,
        request: &RequestView<'_>,
        facts: &Facts<'_>,
        target: Option<&Target<'_>>,
    ) -> Vec<AttachedPolicy> {
        let table = &*self.snapshot;
        let only = target.map(|target| &**target.service);
        let services = match target {
            Some(target) if target.passed > 0 => Cow::Owned(self.services_to(target)),
            _ => Cow::Borrowed(only.as_slice()),
        };
        let mut of_listener = table.listener_policies(request.listener);
        if !table.has_places() {
            return table.attach(&self.rule, &services, &mut of_listener);
        }
        let new_host = self.host_for(target);
        let has_host = |place: &Place| {
            place.has_host(request.host) || new_host.is_some_and(|new| has_authority(place, new))
        };
        // The places of other hosts would slow every request down.
        let mut relevant = of_listener.filter(|policy| {
            table.place_of(&policy.name).is_none_or(has_host)
                || policy.identity_headers().next().is_some()
        });
        let mut policies = table.attach(&self.rule, &services, &mut relevant);
        // The requests inside a connection may have any path.
        let covers = |place: &Place| {
            has_host(place)
                && (facts.is_connection || self.has_path_in(place, request.path, target))
        };
        for attached in &mut policies {
            if attached.spec().is_some() && !table.place_of(&attached.name).is_none_or(covers) {
                attached.switched_off_by = OUTSIDE_PLACE;
            }
        }
        policies
    }

    /// Returns the policies of a connection to a TCP or TLS listener. `host` is its server name.
    pub fn connection_policies(
        &self,
        listener: &str,
        host: &str,
        service: Option<&Service>,
    ) -> Vec<AttachedPolicy> {
        let mut policies = self.policies(listener, service);
        policies.retain(|attached| {
            self.snapshot
                .place_of(&attached.name)
                .is_none_or(|place| place.has_host(host))
        });
        policies
    }

    /// Returns the host that a filter gives the request for `target`.
    pub fn host_for<'a>(&'a self, target: Option<&Target<'a>>) -> Option<&'a str> {
        let mut last_first = self
            .filter_lists(target)
            .flat_map(|filters| filters.iter().rev());
        last_first.find_map(|filter| match filter {
            Filter::UrlRewrite(rewrite) => rewrite.hostname.as_deref(),
            Filter::RequestHeaderModifier(modifier) => modifier
                .set
                .iter()
                .find(|header| header.name == HOST)?
                .value
                .to_str()
                .ok(),
            _ => None,
        })
    }

    fn has_path_in(&self, place: &Place, path: &str, target: Option<&Target<'_>>) -> bool {
        let files = target.and_then(|target| target.service.spec.files.as_deref());
        let has_file = |path: &str| {
            let aliases = files
                .filter(|_| !place.excepts(path))
                .map(|files| aliases::of(path, files));
            aliases.iter().flatten().any(|alias| place.has_path(alias))
        };
        let mut rewritten = self
            .filter_lists(target)
            .filter_map(|filters| self.rewritten_path(filters, path))
            .chain(
                target
                    .filter(|target| target.passed > 0)
                    .map(|target| self.path_for(target, path)),
            );
        place.has_path(path)
            || has_file(path)
            || rewritten.any(|path| has_raw_path(place, &path) || has_file(&path))
    }

    /// Returns true if a request that has passed `policies` is now in the place of another guard,
    /// because a script or a template has changed it. `host` is the client's.
    pub fn enters_place(
        &self,
        policies: &[AttachedPolicy],
        listener: &str,
        host: &str,
        authority: &str,
        path: &str,
    ) -> bool {
        let table = &*self.snapshot;
        let outside = policies
            .iter()
            .filter(|attached| attached.is_outside())
            .flat_map(|attached| &attached.policy);
        let omitted = table.listener_policies(listener).filter(|policy| {
            let mut names = policies.iter().map(|attached| &attached.name);
            policy.spec.enabled
                && !names.any(|name| *name == policy.name)
                && !self.is_exempt_from(&policy.name)
        });
        let covers = |place: &Place| {
            (place.has_host(host) || has_authority(place, authority))
                && path != "*"
                && has_raw_path(place, path)
        };
        outside.chain(omitted).any(|policy| {
            table.place_of(&policy.name).is_some_and(covers) && policy.spec.has_guard()
        })
    }
}
