//! Describes the sections of a policy in a few words.

use itertools::Itertools as _;

use raftgate_model::spec::Verifier;
use raftgate_model::spec::{Authentication, LimitKey, PolicySpec, RateLimit, format_duration};

/// Returns the name and the main setting of each section.
pub(super) fn sections(spec: &PolicySpec) -> Vec<(&'static str, String)> {
    let PolicySpec {
        addresses,
        respond,
        rate_limit,
        authentication,
        external_auth,
        access,
        cors,
        security_headers,
        compression,
        error_pages,
        ..
    } = spec;
    let words = |is_set: bool, text: &str| is_set.then(|| text.to_owned());
    let sections = [
        ("addresses", words(addresses.is_some(), "address rules")),
        (
            "respond",
            respond
                .as_ref()
                .map(|it| format!("responds with {}", it.status_code.as_str())),
        ),
        (
            "concurrency",
            spec.concurrency
                .as_ref()
                .map(|limit| counted_by(format!("{} at a time", limit.requests), &limit.by)),
        ),
        (
            "priority",
            spec.priority
                .as_ref()
                .map(|section| format!("priority {}", section.level.as_str())),
        ),
        ("rateLimit", rate_limit.as_ref().map(|it| limit(it))),
        (
            "authentication",
            authentication.as_ref().map(|it| methods(it, spec)),
        ),
        (
            "externalAuth",
            external_auth
                .as_ref()
                .map(|it| format!("authorization by {}", it.service)),
        ),
        ("access", words(access.is_some(), "access rules")),
        (
            "quota",
            spec.quota.as_ref().map(|quota| match quota.limit {
                Some(limit) => format!("quota of {limit} per {}", quota.calendar.unit_name()),
                None => "quota".to_owned(),
            }),
        ),
        ("script", words(spec.script.is_some(), "script")),
        ("cache", words(spec.cache.is_some(), "cache")),
        ("telemetry", words(spec.telemetry.is_some(), "telemetry")),
        ("cors", words(cors.is_some(), "CORS")),
        (
            "securityHeaders",
            words(security_headers.is_some(), "security headers"),
        ),
        ("compression", words(compression.is_some(), "compression")),
        ("errorPages", words(!error_pages.is_empty(), "error pages")),
    ];
    let suffix = |name| {
        if spec.report_only_sections().contains(&name) {
            " (report only)"
        } else {
            ""
        }
    };
    sections
        .into_iter()
        .filter_map(|(name, text)| Some((name, text? + suffix(name))))
        .collect()
}

fn limit(limit: &RateLimit) -> String {
    counted_by(
        format!(
            "{} per {}",
            limit.quota.requests,
            format_duration(limit.per)
        ),
        &limit.by,
    )
}

fn counted_by(amount: String, by: &[LimitKey]) -> String {
    let keys = by.iter().map(|key| match key {
        LimitKey::Address => "address",
        LimitKey::Consumer => "consumer",
        LimitKey::Host => "host",
        LimitKey::Route => "route",
        LimitKey::Header(name) => name.as_str(),
        LimitKey::Capture(name) => name,
        LimitKey::Claim(_) => "claim",
    });
    if by.is_empty() {
        amount
    } else {
        format!("{amount} by {}", keys.format(", "))
    }
}

fn methods(authentication: &Authentication, spec: &PolicySpec) -> String {
    let tokens = &spec.tokens;
    let mut verifiers = tokens.verifiers(&authentication.jwt);
    let methods = [
        (spec.login.is_some(), "login"),
        (authentication.api_key.is_some(), "API key"),
        (authentication.basic.is_some(), "password"),
        (
            verifiers.any(|(_, verifier)| matches!(verifier, Verifier::Issuer)),
            "JWT",
        ),
        (tokens.consumers.is_some(), "consumer's JWT"),
        (tokens.introspection.is_some(), "opaque token"),
        (authentication.certificate, "client certificate"),
        (authentication.anonymous, "anonymous"),
    ];
    methods
        .iter()
        .filter(|(is_set, _)| *is_set)
        .map(|(_, name)| name)
        .join(" or ")
}
