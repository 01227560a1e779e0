//! Parses the sections of a `Policy` that have their own modules, and its header modifiers and limits.

use std::sync::Arc;

use super::allowed_hosts;
use super::auth_options;
use super::bearer;
use super::cache;
use super::login;
use super::place;
use super::quota;
use super::script;
use super::telemetry;
use super::token_methods;
use crate::kinds::route::fields::modifier as modifier_fields;
use crate::kinds::route::parse::edits::{edit_fields, edits};
use crate::kinds::route::parse::filters::modifier;
use crate::managed::ManagedBy;
use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::schema::{Field, Reach, Type};
use crate::spec::{Filter, PolicySpec};

pub(super) fn limits_field() -> Field {
    let doc = "The maximum size of a request's body. It can only lower the limit of the rule or \
               the listener.";
    let size = Field::required("maxRequestBody", Type::Size, doc).harmless();
    Field::new("limits", Type::object([size]), "Limits for each request.").harmless()
}

fn body_limit(section: &Cursor<'_>, report: &mut Report) -> Option<u64> {
    let field = section.object(report)?.require("maxRequestBody", report)?;
    let bytes = field.size(report)?;
    if bytes == 0 {
        let message = "0 does not mean unlimited: every request with a body gets 413";
        report.warn(field.path(), message);
    }
    Some(bytes)
}

pub(super) fn request_field() -> Field {
    let doc = "Changes request headers, as the filter of this name does.";
    Field::new("requestHeaderModifier", modifier_fields([]), doc).reach(Reach::PastGuards)
}

pub(super) fn response_field() -> Field {
    let doc = "Changes response headers, as the filter of this name does.";
    Field::new(
        "responseHeaderModifier",
        modifier_fields(edit_fields()),
        doc,
    )
    .harmless()
}

/// Adds these sections to `spec`.
pub(super) fn parse(
    policy: &Cursor<'_>,
    mut spec: PolicySpec,
    report: &mut Report,
) -> Option<PolicySpec> {
    if let Some(field) = policy.peek("requestHeaderModifier") {
        let parsed = modifier(&field, true, None, report);
        spec.filters
            .extend(parsed.map(Filter::RequestHeaderModifier));
    }
    if let Some(field) = policy.peek("responseHeaderModifier") {
        let parsed = modifier(&field, false, None, report);
        spec.filters
            .extend(parsed.map(Filter::ResponseHeaderModifier));
        spec.edits = edits(&field, report);
    }
    if let Some(field) = policy.peek("externalAuth") {
        auth_options::parse(&field, spec.external_auth.as_deref_mut(), report);
    }
    spec.body_bytes_max = policy.peek("limits").and_then(|it| body_limit(&it, report));
    spec.hides_nothing = policy
        .peek("respond")
        .and_then(|section| section.peek("hidesNothing")?.boolean(report))
        == Some(true);
    if let Some(status) = policy
        .peek("respond")
        .and_then(|section| section.peek("statusCode"))
        && spec.hides_nothing
        && status.text().starts_with('4')
    {
        report.warn(
            status.path(),
            "refuses a path, but `hidesNothing` lets its other spellings pass",
        );
    }
    spec.place = policy
        .peek("appliesTo")
        .and_then(|field| place::parse(&field, report));
    if let Some(methods) = policy.peek("authentication") {
        // The parser of `authentication` has reported the errors of the headers and of the tokens.
        let headers = methods
            .peek("apiKey")
            .and_then(|method| bearer::key_headers(&method, &mut Report::default()));
        spec.key_headers = headers.unwrap_or_default();
        spec.tokens = token_methods::parse(&methods, &mut Report::default()).0;
        spec.published_scopes = bearer::published_scopes(&methods, report);
    }
    let hosts = policy
        .peek("authentication")
        .and_then(|it| it.peek("allowedHosts"));
    spec.allowed_hosts = hosts.and_then(|field| allowed_hosts::parse(&field, report));
    let owner = policy
        .peek("managedBy")
        .and_then(|it| serde_json::from_str(&it.text()).ok());
    spec.namespace = owner.and_then(|it: ManagedBy| it.confinement());
    let login = policy.peek("authentication").and_then(|it| it.peek("oidc"));
    let access = spec.access.as_deref().unwrap_or_default();
    let login = login.map(|field| login::parse(&field, access, report));
    spec.cache = policy
        .peek("cache")
        .and_then(|field| cache::parse(&field, report).map(Arc::new));
    spec.telemetry = policy
        .peek("telemetry")
        .and_then(|field| telemetry::parse(&field, report));
    if let Some(field) = policy.peek("quota") {
        spec.quota = Some(Arc::new(quota::parse(&field, report)?));
    }
    if let Some(field) = policy.peek("script") {
        spec.script = Some(Arc::new(script::parse(&field, report)?));
    }
    if let Some(login) = login {
        let login = spec.login.insert(Box::new(login?));
        // A session must keep the claim that names its caller.
        let claim = spec.quota.as_ref().and_then(|quota| quota.claim.as_ref());
        login
            .claims
            .extend(claim.map(|claim| login::top_level(&claim.0)));
    }
    if let Some(hosts) = spec.allowed_hosts.clone() {
        hosts.separate(&mut spec);
    }
    Some(spec)
}
