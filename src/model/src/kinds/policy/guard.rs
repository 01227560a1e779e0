//! Declares which sections of a policy are guards, and how each refuses a request.

use http::StatusCode;

use crate::spec::{Concurrency, PolicySpec, QuotaSettings, RateLimit};

/// A section that can refuse a request. The variants are in the order of evaluation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guard {
    /// The section `addresses`.
    Addresses,
    /// The section `respond`.
    Respond,
    /// The sections `rateLimit`, `concurrency` and `quota`.
    RateLimit,
    /// The section `authentication`.
    Authentication,
    /// The section `externalAuth`.
    ExternalAuth,
    /// The section `access`.
    Access,
    /// The section `script`.
    Script,
}

impl Guard {
    /// All guards, in the order of evaluation.
    pub const ALL: [Guard; 7] = [
        Guard::Addresses,
        Guard::Respond,
        Guard::RateLimit,
        Guard::Authentication,
        Guard::ExternalAuth,
        Guard::Access,
        Guard::Script,
    ];
}

impl PolicySpec {
    /// Returns the status with which a section refuses, or `None` if the policy lacks it. A service or
    /// a script can choose another status.
    pub fn status(&self, guard: Guard) -> Option<StatusCode> {
        let forbidden = Some(StatusCode::FORBIDDEN);
        match guard {
            Guard::Addresses => self.addresses.as_ref().and(forbidden),
            Guard::Respond => Some(self.respond.as_ref()?.status_code),
            Guard::RateLimit => (self.enforced_rate_limit().is_some()
                || self.enforced_concurrency().is_some()
                || self.enforced_quota().is_some())
            .then_some(StatusCode::TOO_MANY_REQUESTS),
            Guard::Authentication => {
                let methods = self.authentication.as_ref()?;
                let has_challenge = methods.api_key.is_some()
                    || methods.basic.is_some()
                    || !methods.jwt.is_empty()
                    || self.login.is_some();
                has_challenge
                    .then_some(StatusCode::UNAUTHORIZED)
                    .or(forbidden)
            }
            Guard::ExternalAuth => self.external_auth.as_ref().and(forbidden),
            Guard::Access => self.access.as_ref().and(forbidden),
            Guard::Script => self.script.as_ref().and(forbidden),
        }
    }

    /// Returns true if any section can end a request.
    pub fn has_guard(&self) -> bool {
        Guard::ALL
            .into_iter()
            .any(|guard| self.status(guard).is_some())
    }

    /// Returns true if other spellings of a path may get around the policy, because it only has a harmless response.
    pub fn hides_nothing(&self) -> bool {
        self.hides_nothing
            && Guard::ALL
                .into_iter()
                .all(|guard| guard == Guard::Respond || self.status(guard).is_none())
    }

    /// Returns true if the policy has this section, and its settings keep some clients out.
    pub fn protects(&self, guard: Guard) -> bool {
        match guard {
            Guard::Addresses => self
                .addresses
                .as_ref()
                .is_some_and(|rules| rules.allow.is_some() || !rules.deny.is_empty()),
            Guard::Authentication => self
                .authentication
                .as_ref()
                .is_some_and(|methods| !methods.anonymous),
            _ => self.status(guard) >= Some(StatusCode::BAD_REQUEST),
        }
    }

    /// Returns true if all guards of both policies have the same settings.
    pub fn guards_like(&self, other: &PolicySpec) -> bool {
        Guard::ALL
            .into_iter()
            .all(|guard| self.has_same(other, guard))
    }

    /// Returns true if one guard has the same settings in both policies.
    pub fn has_same(&self, other: &PolicySpec, guard: Guard) -> bool {
        match guard {
            Guard::Addresses => self.addresses == other.addresses,
            Guard::Respond => self.respond == other.respond,
            Guard::RateLimit => {
                self.enforced_rate_limit() == other.enforced_rate_limit()
                    && self.enforced_concurrency() == other.enforced_concurrency()
                    && self.enforced_quota() == other.enforced_quota()
            }
            Guard::Authentication => {
                self.authentication == other.authentication
                    && self.login == other.login
                    && self.tokens == other.tokens
            }
            Guard::ExternalAuth => self.external_auth == other.external_auth,
            Guard::Access => self.access == other.access,
            Guard::Script => self.script == other.script,
        }
    }

    /// Returns the section `rateLimit`, if it can refuse requests.
    pub fn enforced_rate_limit(&self) -> Option<&RateLimit> {
        self.rate_limit
            .as_deref()
            .filter(|limit| !limit.is_report_only)
    }

    /// Returns the section `concurrency`, if it can refuse requests.
    pub fn enforced_concurrency(&self) -> Option<&Concurrency> {
        self.concurrency
            .as_deref()
            .filter(|limit| !limit.is_report_only)
    }

    /// Returns the names of the sections that have `reportOnly`.
    pub fn report_only_sections(&self) -> impl Iterator<Item = &'static str> + use<> {
        let sections = [
            (
                "concurrency",
                self.concurrency.as_ref().map(|limit| limit.is_report_only),
            ),
            (
                "rateLimit",
                self.rate_limit.as_ref().map(|limit| limit.is_report_only),
            ),
            (
                "quota",
                self.quota.as_ref().map(|quota| quota.is_report_only),
            ),
        ];
        sections
            .into_iter()
            .filter_map(|(name, is_set)| is_set?.then_some(name))
    }

    /// Returns the section `quota`, if it can refuse requests.
    pub fn enforced_quota(&self) -> Option<&QuotaSettings> {
        self.quota.as_deref().filter(|quota| quota.can_refuse())
    }
}

/// Returns false if the top-level field with this name is known to keep nothing from a backend.
pub fn may_be_guard(name: &str) -> bool {
    let harmless = [
        "cors",
        "securityHeaders",
        "compression",
        "errorPages",
        "cache",
        "telemetry",
        "priority",
    ];
    super::is_section(name) && !harmless.contains(&name)
}
