//! Parses policies and the references to them.

pub(crate) mod jwt;
pub(super) mod rate_limit;

use std::sync::Arc;

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue, StatusCode};

use super::networks::{Networks, parse_network};
use super::{KIND, error_pages, fairness, is_section};
use crate::Name;
use crate::header_value;
use crate::intent::{self, Intent};
use crate::kinds::route::parse::cors::method;
use crate::kinds::route::parse::matches::header_name;
use crate::kinds::route::parse::{backend, cors};
use crate::schema::cursor::{Cursor, Object};
use crate::schema::report::Report;
use crate::spec::ClaimPath;
use crate::spec::{
    ALL_LISTENERS, AccessRule, AddressRules, ApiKeyMethod, AuthStyle, Authentication, BasicMethod,
    ClaimRule, ExternalAuth, FixedResponse, PolicyRef, PolicySpec, SecurityHeaders,
};
use crate::spec::{Compression, ContentCoding};
use crate::spec::{is_claimed_group, is_group};

pub(super) const CODINGS: [(&str, ContentCoding); 2] =
    [("zstd", ContentCoding::Zstd), ("gzip", ContentCoding::Gzip)];

/// Parses a `Policy` spec.
pub(crate) fn policy(cursor: &Cursor<'_>, report: &mut Report) -> Option<PolicySpec> {
    let object = cursor.object(report)?;
    let enabled = object.boolean("enabled", report);
    let listeners = object.each(
        "listeners",
        |field, report| field.read(listener, report),
        report,
    );
    let addresses = object.optional("addresses", |field| {
        address_rules(field, report).map(Box::new)
    });
    let respond = object.optional("respond", |field| {
        fixed_response(field, report).map(Arc::new)
    });
    let rate_limit = object.optional("rateLimit", |field| {
        rate_limit::rate_limit(field, report).map(Box::new)
    });
    let concurrency = object.optional("concurrency", |field| {
        fairness::concurrency(field, report).map(Box::new)
    });
    let priority = object.optional("priority", |field| {
        fairness::priorities(field, report).map(Box::new)
    });
    let authentication = object.optional("authentication", |field| {
        authentication(field, report).map(Box::new)
    });
    let external_auth = object.optional("externalAuth", |field| {
        external_auth(field, report).map(Box::new)
    });
    let access = object.optional("access", |field| access(field, report));
    let cors = object.optional("cors", |field| cors::cors(field, report).map(Box::new));
    let security_headers =
        object.optional("securityHeaders", |field| security_headers(field, report));
    let compression = object.optional("compression", |field| {
        compression(field, report).map(Arc::new)
    });
    let page =
        |field: &Cursor<'_>, report: &mut Report| error_pages::page(field, report).map(Arc::new);
    let error_pages = object.each("errorPages", page, report);
    if object.get("authentication").is_none()
        && access
            .iter()
            .flatten()
            .any(|rules| rules.iter().all(AccessRule::needs_caller))
    {
        report.warn(
            "/access",
            "refuses every request unless another policy with `authentication` applies to the \
             same requests",
        );
    }
    super::offers::check(&object, report);
    intent::check(&object, Intent::OF_POLICIES, report);
    let mut sections = KIND.spec().fields().filter(|field| is_section(field.name));
    if sections.all(|section| object.get(section.name).is_none()) {
        report.warn(
            cursor.path(),
            "the policy has no sections, so it does nothing",
        );
    }
    Some(PolicySpec {
        enabled: enabled?,
        listeners,
        addresses: addresses?,
        respond: respond?,
        rate_limit: rate_limit?,
        concurrency: concurrency?,
        priority: priority?,
        authentication: authentication?,
        external_auth: external_auth?,
        access: access?,
        cors: cors?,
        security_headers: security_headers?,
        compression: compression?,
        error_pages,
        ..PolicySpec::default()
    })
}

fn listener(text: &str) -> Result<String, String> {
    if text == ALL_LISTENERS {
        return Ok(text.to_owned());
    }
    Name::new(text)
        .map(|name| name.as_str().to_owned())
        .map_err(|error| error.to_string())
}

fn address_rules(cursor: &Cursor<'_>, report: &mut Report) -> Option<AddressRules> {
    let object = cursor.object(report)?;
    let allow = networks(&object, "allow", report);
    let deny = networks(&object, "deny", report);
    if let Some(field) = object.get("allow").filter(Cursor::is_empty_list) {
        field.fail(report, "must not be empty: omit it to allow all clients");
    }
    Some(AddressRules {
        allow: Some(allow).filter(|allow| !allow.is_empty()),
        deny,
    })
}

fn networks(object: &Object<'_>, name: &'static str, report: &mut Report) -> Networks {
    let fields = object.list(name, report);
    Networks::of(
        fields
            .iter()
            .filter_map(|field| field.read(|text| parse_network(text.trim()), report)),
    )
}

fn fixed_response(cursor: &Cursor<'_>, report: &mut Report) -> Option<FixedResponse> {
    let object = cursor.object(report)?;
    let status_code = object.require("statusCode", report)?.short(report);
    let content_type = object.read("contentType", content_type, report);
    let body = object.string("body", report);
    let retry_after = object.optional("retryAfter", |field| field.duration(report));
    let status_code = StatusCode::from_u16(status_code?).ok()?;
    if matches!(status_code.as_u16(), 204 | 205 | 304) && body.is_some_and(|body| !body.is_empty())
    {
        object.get("body")?.fail(
            report,
            format!(
                "a response with status {} must not have a body (RFC 9110 15)",
                status_code.as_u16()
            ),
        );
    }
    let body = Bytes::copy_from_slice(body?.as_bytes());
    let exempt_addresses = networks(&object, "exemptAddresses", report);
    Some(FixedResponse {
        status_code,
        content_type: content_type?,
        body,
        retry_after: retry_after?,
        exempt_addresses,
    })
}

pub(super) fn content_type(text: &str) -> Result<HeaderValue, &'static str> {
    let is_type = text.split(';').next().is_some_and(|kind| {
        kind.trim()
            .split('/')
            .filter(|part| !part.is_empty())
            .count()
            == 2
    });
    let value = header_value(text).ok().filter(|_| is_type);
    value.ok_or("must be a media type such as \"text/html; charset=utf-8\"")
}

fn authentication(cursor: &Cursor<'_>, report: &mut Report) -> Option<Authentication> {
    let object = cursor.object(report)?;
    let api_key = object.optional("apiKey", |field| api_key(field, report));
    let basic = object.optional("basic", |field| basic(field, report));
    let certificate = object.optional("certificate", |field| field.object(report).map(|_| ()));
    let anonymous = object.boolean("anonymous", report);
    let exempt_addresses = networks(&object, "exemptAddresses", report);
    let exempt_preflights = object.boolean("exemptPreflights", report);
    let (_, later) = super::token_methods::parse(cursor, report);
    let jwt: Box<[_]> = jwt::methods(&object, report)
        .into_iter()
        .chain(later)
        .collect();
    let is_bearer = |header: &HeaderName| *header == AUTHORIZATION;
    if api_key.as_ref().is_some_and(|method| {
        method
            .as_ref()
            .is_some_and(|method| is_bearer(&method.header))
    }) && jwt.iter().any(|method| is_bearer(&method.header))
        && object
            .get("apiKey")
            .is_some_and(|method| method.peek("headers").is_none())
    {
        cursor.fail(
            report,
            "`apiKey` and `jwt` both look for a bearer token in `Authorization`: use a different \
             header for one of them, or write `headers: [Authorization]` in `apiKey`",
        );
    }
    if [
        "apiKey",
        "basic",
        "jwt",
        "consumerJwt",
        "introspection",
        "oidc",
        "certificate",
    ]
    .iter()
    .all(|method| object.get(method).is_none())
    {
        cursor.fail(
            report,
            "has no method, so every request would be refused: add `apiKey`, `basic`, `jwt`, \
             `consumerJwt`, `introspection`, `oidc` or `certificate`",
        );
    }
    Some(Authentication {
        api_key: api_key?,
        basic: basic?,
        jwt,
        certificate: certificate?.is_some(),
        anonymous: anonymous?,
        exempt_addresses,
        exempt_preflights: exempt_preflights?,
    })
}

fn api_key(cursor: &Cursor<'_>, report: &mut Report) -> Option<ApiKeyMethod> {
    let object = cursor.object(report)?;
    let listed =
        super::bearer::key_headers(cursor, report).and_then(|names| names.into_iter().next());
    let header = listed.or_else(|| object.read("header", header_name, report));
    let query_param = object.optional("queryParam", |field| field.string(report).map(Box::from));
    let forward = object.boolean("forward", report);
    Some(ApiKeyMethod {
        header: header?,
        query_param: query_param?,
        forward: forward?,
    })
}

fn basic(cursor: &Cursor<'_>, report: &mut Report) -> Option<BasicMethod> {
    let object = cursor.object(report)?;
    let realm = object.read("realm", realm, report);
    let forward = object.boolean("forward", report);
    Some(BasicMethod {
        realm: realm?,
        forward: forward?,
    })
}

/// Validates a realm, which is sent as a quoted string in `WWW-Authenticate`.
fn realm(text: &str) -> Result<Box<str>, &'static str> {
    match text
        .bytes()
        .all(|byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\'))
    {
        true => Ok(text.into()),
        false => Err("must be printable ASCII, without quotes or backslashes"),
    }
}

fn external_auth(cursor: &Cursor<'_>, report: &mut Report) -> Option<ExternalAuth> {
    let object = cursor.object(report)?;
    object.choice("protocol", &[("HTTP", ())], report)?;
    let service = backend(&object, report);
    let timeout = object.duration("timeout", report);
    let http = object.require("http", report)?.object(report)?;
    let [prefix, path_override] = ["path", "pathOverride"]
        .map(|name| http.optional(name, |field| field.read(auth_path, report)));
    let mut names = |name| {
        http.each(
            name,
            |field, report| field.read(header_name, report),
            report,
        )
    };
    let allowed_headers = http.get("allowedHeaders").map(|_| names("allowedHeaders"));
    let allowed_response_headers = names("allowedResponseHeaders");
    Some(ExternalAuth {
        service: service?,
        // The request's path is appended to the prefix and already starts with a slash.
        path: prefix?
            .map(|prefix| prefix.strip_suffix('/').unwrap_or(&prefix).into())
            .unwrap_or_default(),
        path_override: path_override?,
        allowed_headers,
        allowed_response_headers,
        timeout: timeout?,
        style: AuthStyle::default(),
        sign_in_url: None,
        headers: Vec::new(),
    })
}

/// Validates a path without normalising it. An empty path means `/`.
fn auth_path(text: &str) -> Result<Box<str>, &'static str> {
    let path = if text.is_empty() { "/" } else { text };
    let is_path = path.starts_with('/') && path.parse::<PathAndQuery>().is_ok();
    if is_path {
        Ok(path.into())
    } else {
        Err("must be a path such as \"/verify\"")
    }
}

fn access(cursor: &Cursor<'_>, report: &mut Report) -> Option<Box<[AccessRule]>> {
    let object = cursor.object(report)?;
    let field = object.require("allow", report)?;
    let fields = field.list(report)?;
    if fields.is_empty() {
        field.fail(
            report,
            "must not be empty, because every request would be refused",
        );
    }
    fields
        .iter()
        .map(|field| access_rule(field, report))
        .collect::<Vec<_>>()
        .into_iter()
        .collect()
}

fn access_rule(cursor: &Cursor<'_>, report: &mut Report) -> Option<AccessRule> {
    let object = cursor.object(report)?;
    let groups = object.each(
        "groups",
        |field, report| field.read(claimed_group, report),
        report,
    );
    let consumers = object.each("consumers", Cursor::name, report);
    let methods = object.list("methods", report);
    let methods = methods
        .iter()
        .filter_map(|field| field.read(method, report));
    let rule = AccessRule {
        groups,
        consumers,
        methods: methods.collect(),
        claims: claims(&object, report)?,
    };
    let lists = ["groups", "consumers", "methods", "claims"].map(|name| object.get(name));
    if lists.iter().all(Option::is_none) {
        cursor.fail(
            report,
            "must name `groups`, `consumers`, `methods` or `claims`",
        );
    }
    for list in lists.iter().flatten().filter(|list| list.is_empty_list()) {
        list.fail(report, "must not be empty: omit it to match any value");
    }
    Some(rule)
}

/// Parses `claims`, an object that maps each claim to a list of accepted values.
fn claims(object: &Object<'_>, report: &mut Report) -> Option<Box<[ClaimRule]>> {
    let Some(field) = object.get("claims") else {
        return Some(Box::default());
    };
    let fields = field.members(report)?;
    let read = |(name, values): (&str, Cursor<'_>)| {
        let values = values.list(report)?;
        let texts: Vec<Box<str>> = values
            .iter()
            .filter_map(|value| value.string(report).map(Box::from))
            .collect();
        Some(ClaimRule {
            claim: ClaimPath(name.into()),
            values: texts.into(),
        })
    };
    fields
        .into_iter()
        .map(read)
        .collect::<Vec<_>>()
        .into_iter()
        .collect()
}

pub(crate) fn group(text: &str) -> Result<Box<str>, String> {
    match is_group(text) {
        true => Ok(text.into()),
        false => Err(
            "a group name must consist of visible ASCII characters, without spaces or commas; \
             `access` can match other names through `claims`"
                .to_owned(),
        ),
    }
}

/// Parses the name of a group that only tokens can have if it contains a space.
pub(super) fn claimed_group(text: &str) -> Result<Box<str>, &'static str> {
    is_claimed_group(text).then(|| text.into()).ok_or(
        "a group name must consist of visible ASCII characters and inner spaces, without commas; \
         `access` can match other names through `claims`",
    )
}

fn security_headers(cursor: &Cursor<'_>, report: &mut Report) -> Option<SecurityHeaders> {
    let object = cursor.object(report)?;
    let strict_transport_security = object.duration("strictTransportSecurity", report);
    let include_subdomains = object.boolean("includeSubDomains", report);
    Some(SecurityHeaders {
        strict_transport_security: strict_transport_security?,
        include_subdomains: include_subdomains?,
    })
}

fn compression(cursor: &Cursor<'_>, report: &mut Report) -> Option<Compression> {
    let object = cursor.object(report)?;
    let field = object.require("encodings", report)?;
    let fields = field.list(report)?;
    if fields.is_empty() {
        field.fail(report, "must not be empty: omit it to use zstd and gzip");
    }
    let encodings = fields
        .iter()
        .filter_map(|field| field.choice(&CODINGS, report))
        .collect();
    let min_size = object.require("minSize", report)?.size(report);
    let read_type = |field: &Cursor<'_>, report: &mut Report| field.read(compressed_type, report);
    let content_types = object
        .get("contentTypes")
        .map(|_| object.each("contentTypes", read_type, report));
    Some(Compression {
        encodings,
        min_size: min_size?,
        content_types,
    })
}

fn compressed_type(text: &str) -> Result<Box<str>, &'static str> {
    let is_type =
        text.split('/').filter(|part| !part.is_empty()).count() == 2 && !text.contains([';', ' ']);
    if is_type {
        Ok(text.to_ascii_lowercase().into())
    } else {
        Err("must be a media type such as \"application/json\" or \"text/*\"")
    }
}

/// Parses the settings of a `Policy` filter.
pub(crate) fn reference(cursor: &Cursor<'_>, report: &mut Report) -> Option<PolicyRef> {
    let object = cursor.object(report)?;
    let name = object.require("name", report)?.name(report);
    let enabled = object.boolean("enabled", report);
    Some(PolicyRef {
        name: name?,
        enabled: enabled?,
        is_of_route: false,
    })
}

/// Parses the `policies` field of a route or a service, which is a list of names.
pub(crate) fn references(owner: &Object<'_>, report: &mut Report) -> Box<[Name]> {
    let mut names: Vec<Name> = Vec::new();
    for field in owner.list("policies", report) {
        match field.name(report) {
            Some(name) if names.contains(&name) => {
                report.warn(field.path(), "the policy occurs twice in the list")
            }
            name => names.extend(name),
        }
    }
    names.into()
}
