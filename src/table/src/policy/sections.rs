//! The sections of a policy that can reject a request, and their order.

use raftgate_model::spec::PolicySpec;

use crate::AttachedPolicy;

/// A policy section that can reject a request. The variants are in evaluation order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Section {
    /// Allow and deny lists for the client's address.
    Addresses,
    /// A fixed response from the gateway.
    Respond,
    /// Limits on open requests that apply before authentication. A request that they refuse uses up no rate limit.
    Concurrency,
    /// Rate limits that apply before authentication.
    RateLimit,
    /// Authentication of the caller.
    Authentication,
    /// Authorization by an external service.
    ExternalAuth,
    /// Access rules for callers and methods.
    Access,
    /// Limits on open requests that depend on the authenticated caller.
    CallerConcurrency,
    /// Rate limits that depend on the authenticated caller.
    CallerRateLimit,
}

impl Section {
    const ALL: [Section; 9] = [
        Section::Addresses,
        Section::Respond,
        Section::Concurrency,
        Section::RateLimit,
        Section::Authentication,
        Section::ExternalAuth,
        Section::Access,
        Section::CallerConcurrency,
        Section::CallerRateLimit,
    ];

    /// Returns the section's field name in a policy document.
    pub fn as_str(self) -> &'static str {
        match self {
            Section::Addresses => "addresses",
            Section::Respond => "respond",
            Section::RateLimit | Section::CallerRateLimit => "rateLimit",
            Section::Concurrency | Section::CallerConcurrency => "concurrency",
            Section::Authentication => "authentication",
            Section::ExternalAuth => "externalAuth",
            Section::Access => "access",
        }
    }

    pub(super) fn is_in(self, spec: &PolicySpec) -> bool {
        match self {
            Section::Addresses => spec.addresses.is_some(),
            Section::Respond => spec.respond.is_some(),
            Section::RateLimit => spec
                .rate_limit
                .as_ref()
                .is_some_and(|limit| !limit.needs_caller()),
            Section::CallerRateLimit => spec
                .rate_limit
                .as_ref()
                .is_some_and(|limit| limit.needs_caller()),
            Section::Concurrency => spec
                .concurrency
                .as_ref()
                .is_some_and(|limit| !limit.needs_caller()),
            Section::CallerConcurrency => spec
                .concurrency
                .as_ref()
                .is_some_and(|limit| limit.needs_caller()),
            Section::Authentication => spec.authentication.is_some(),
            Section::ExternalAuth => spec.external_auth.is_some(),
            Section::Access => spec.access.is_some(),
        }
    }
}

/// Returns the sections that can reject a request, in evaluation order, each with its policy and
/// that policy's index in the chain.
pub fn steps(chain: &[AttachedPolicy]) -> impl Iterator<Item = (usize, &AttachedPolicy, Section)> {
    let mut sections = Section::ALL.into_iter();
    let mut current = sections.next();
    let mut policies = chain.iter().enumerate();
    // `flat_map` needs more instructions.
    std::iter::from_fn(move || {
        loop {
            let section = current?;
            for (index, attached) in &mut policies {
                if attached
                    .policy
                    .as_ref()
                    .is_some_and(|policy| section.is_in(&policy.spec))
                {
                    return Some((index, attached, section));
                }
            }
            current = sections.next();
            policies = chain.iter().enumerate();
        }
    })
}
