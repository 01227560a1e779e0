//! The later sections of a `Policy`, such as those that change headers as the filters of the same names do.

use std::sync::Arc;

use http::HeaderName;

use super::allowed_hosts::{self, AllowedHosts};
use super::auth_options::{self, ExternalAuthOptions};
use super::bearer;
use super::cache::{self, CacheSettings};
use super::login::{self, Login};
use super::place::{self, Place};
use super::quota::{self, QuotaSettings};
use super::script::{self, Script};
use super::telemetry::{self, Telemetry};
use super::token_methods::{self, TokenMethods};
use crate::kinds::route::fields::modifier as modifier_fields;
use crate::kinds::route::parse::edits::{edit_fields, edits};
use crate::kinds::route::parse::filters::modifier;
use crate::managed::ManagedBy;
use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::schema::{Field, Reach, Type};
use crate::spec::{AccessRule, Filter, HeaderEdits};

/// The later settings of a policy, such as its header modifiers, script and cache.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PolicyOptions {
    /// The modifiers, as filters.
    pub filters: Vec<Filter>,
    /// The edits of the response modifier.
    pub edits: HeaderEdits,
    /// The later fields of `externalAuth`.
    pub auth: ExternalAuthOptions,
    /// The field `authentication.oidc`.
    pub login: Option<Login>,
    /// The fields `authentication.consumerJwt` and `authentication.introspection`.
    pub tokens: TokenMethods,
    /// The section `script`.
    pub script: Option<Arc<Script>>,
    /// The section `cache`.
    pub cache: Option<Arc<CacheSettings>>,
    /// The section `quota`.
    pub quota: Option<Arc<QuotaSettings>>,
    /// The section `telemetry`.
    pub telemetry: Option<Telemetry>,
    /// The field `appliesTo`.
    pub place: Option<Place>,
    /// The field `limits.maxRequestBody`.
    pub body_bytes_max: Option<u64>,
    /// The field `authentication.allowedHosts`.
    pub allowed_hosts: Option<AllowedHosts>,
    /// The [prefix](ManagedBy::confinement) of the namespace to which the policy's callers are confined.
    pub namespace: Option<Arc<str>>,
    /// The field `authentication.apiKey.headers`.
    pub key_headers: Vec<HeaderName>,
    /// The field `respond.hidesNothing`.
    pub hides_nothing: bool,
    /// The scopes of `authentication.resourceMetadata`, if the policy has that field.
    pub published_scopes: Option<Vec<String>>,
}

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

pub(super) fn parse(
    policy: &Cursor<'_>,
    access: &[AccessRule],
    report: &mut Report,
) -> Option<PolicyOptions> {
    let mut modifiers = PolicyOptions::default();
    if let Some(field) = policy.peek("requestHeaderModifier") {
        let parsed = modifier(&field, true, None, report);
        modifiers
            .filters
            .extend(parsed.map(Filter::RequestHeaderModifier));
    }
    if let Some(field) = policy.peek("responseHeaderModifier") {
        let parsed = modifier(&field, false, None, report);
        modifiers
            .filters
            .extend(parsed.map(Filter::ResponseHeaderModifier));
        modifiers.edits = edits(&field, report);
    }
    if let Some(field) = policy.peek("externalAuth") {
        modifiers.auth = auth_options::parse(&field, report);
    }
    modifiers.body_bytes_max = policy.peek("limits").and_then(|it| body_limit(&it, report));
    modifiers.hides_nothing = policy
        .peek("respond")
        .and_then(|section| section.peek("hidesNothing")?.boolean(report))
        == Some(true);
    if let Some(status) = policy
        .peek("respond")
        .and_then(|section| section.peek("statusCode"))
        && modifiers.hides_nothing
        && status.text().starts_with('4')
    {
        report.warn(
            status.path(),
            "refuses a path, but `hidesNothing` lets its other spellings pass",
        );
    }
    modifiers.place = policy
        .peek("appliesTo")
        .and_then(|field| place::parse(&field, report));
    if let Some(methods) = policy.peek("authentication") {
        // The parser of the older fields reports the errors of the headers and of the tokens.
        let headers = methods
            .peek("apiKey")
            .and_then(|method| bearer::key_headers(&method, &mut Report::default()));
        modifiers.key_headers = headers.unwrap_or_default();
        modifiers.tokens = token_methods::parse(&methods, &mut Report::default()).0;
        modifiers.published_scopes = bearer::published_scopes(&methods, report);
    }
    let hosts = policy
        .peek("authentication")
        .and_then(|it| it.peek("allowedHosts"));
    modifiers.allowed_hosts = hosts.and_then(|field| allowed_hosts::parse(&field, report));
    let owner = policy
        .peek("managedBy")
        .and_then(|it| serde_json::from_str(&it.text()).ok());
    modifiers.namespace = owner.and_then(|it: ManagedBy| it.confinement());
    let login = policy.peek("authentication").and_then(|it| it.peek("oidc"));
    let login = login.map(|field| login::parse(&field, access, report));
    modifiers.cache = policy
        .peek("cache")
        .and_then(|field| cache::parse(&field, report).map(Arc::new));
    modifiers.telemetry = policy
        .peek("telemetry")
        .and_then(|field| telemetry::parse(&field, report));
    if let Some(field) = policy.peek("quota") {
        modifiers.quota = Some(Arc::new(quota::parse(&field, report)?));
    }
    if let Some(field) = policy.peek("script") {
        modifiers.script = Some(Arc::new(script::parse(&field, report)?));
    }
    if let Some(login) = login {
        let login = modifiers.login.insert(login?);
        // A session must keep the claim that names its caller.
        let claim = modifiers
            .quota
            .as_ref()
            .and_then(|quota| quota.claim.as_ref());
        login
            .claims
            .extend(claim.map(|claim| login::top_level(&claim.0)));
    }
    Some(modifiers)
}
