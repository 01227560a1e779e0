//! Parses policies and the references to them.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue, Method, StatusCode};

use super::cursor::{Cursor, Object};
use super::health_check::time;
use super::matches::{METHODS, header_name};
use super::report::Report;
use super::tls::optional;
use super::{cors, jwt, rate_limit};
use crate::model::Name;
use crate::model::spec::compression::{Compression, ContentCoding};
use crate::model::spec::consumer::is_group;
use crate::model::spec::jwt::ClaimPath;
use crate::model::spec::networks::{Networks, parse_network};
use crate::model::spec::policy::{
    ALL_LISTENERS, AccessRule, AddressRules, ApiKeyMethod, Authentication, BasicMethod, ClaimRule,
    ExternalAuth, FixedResponse, PolicyRef, PolicySpec, SecurityHeaders,
};

/// The maximum number of networks in one list.
const NETWORKS_MAX: usize = 10_000;
/// The maximum number of entries in any other list.
const ENTRIES_MAX: usize = 64;
/// The maximum number of policies that one rule, route or service may refer to.
const REFERENCES_MAX: usize = 16;
const TEXT_BYTES_MAX: usize = 256;
const BODY_BYTES_MAX: usize = 64 * 1024;

const AUTH_TIMEOUTS: RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_secs(60);
const DELAYS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(365 * 86_400);
const AGES: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_secs(10 * 365 * 86_400);
const AGE_DEFAULT: Duration = Duration::from_secs(365 * 86_400);

/// The top-level fields of a policy. All but the first two are sections.
const FIELDS: [&str; 11] = [
    "enabled",
    "listeners",
    "addresses",
    "respond",
    "rateLimit",
    "authentication",
    "externalAuth",
    "access",
    "cors",
    "securityHeaders",
    "compression",
];

/// Parses a `Policy` spec.
pub(super) fn policy(cursor: &Cursor<'_>, report: &mut Report) -> Option<PolicySpec> {
    let object = cursor.object(&FIELDS, &[], report)?;
    let enabled = boolean(&object, "enabled", true, report);
    let listeners = object.list("listeners", ENTRIES_MAX, report);
    let listeners = listeners
        .iter()
        .filter_map(|field| field.read(1..=TEXT_BYTES_MAX, listener, report))
        .collect();
    let addresses = optional(&object, "addresses", |field| {
        address_rules(field, report).map(Box::new)
    });
    let respond = optional(&object, "respond", |field| {
        fixed_response(field, report).map(Arc::new)
    });
    let rate_limit = optional(&object, "rateLimit", |field| {
        rate_limit::rate_limit(field, report).map(Box::new)
    });
    let authentication = optional(&object, "authentication", |field| {
        authentication(field, report).map(Box::new)
    });
    let external_auth = optional(&object, "externalAuth", |field| {
        external_auth(field, report).map(Box::new)
    });
    let access = optional(&object, "access", |field| access(field, report));
    let cors = optional(&object, "cors", |field| {
        cors::cors(field, report).map(Box::new)
    });
    let security_headers = optional(&object, "securityHeaders", |field| {
        security_headers(field, report)
    });
    let compression = optional(&object, "compression", |field| {
        compression(field, report).map(Arc::new)
    });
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
    if FIELDS[2..]
        .iter()
        .all(|section| object.get(section).is_none())
    {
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
        authentication: authentication?,
        external_auth: external_auth?,
        access: access?,
        cors: cors?,
        security_headers: security_headers?,
        compression: compression?,
    })
}

fn boolean(
    object: &Object<'_>,
    name: &'static str,
    default: bool,
    report: &mut Report,
) -> Option<bool> {
    object
        .get(name)
        .map_or(Some(default), |field| field.boolean(report))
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
    let object = cursor.object(&["allow", "deny"], &[], report)?;
    let allow = networks(&object, "allow", report);
    let deny = networks(&object, "deny", report);
    if let Some(field) = object.get("allow").filter(is_empty_list) {
        field.fail(report, "must not be empty: omit it to allow all clients");
    }
    if allow.is_empty() && deny.is_empty() {
        report.warn(
            cursor.path(),
            "neither `allow` nor `deny` lists a network, so all clients are allowed",
        );
    }
    Some(AddressRules {
        allow: Some(allow).filter(|allow| !allow.is_empty()),
        deny,
    })
}

pub(super) fn is_empty_list(field: &Cursor<'_>) -> bool {
    field
        .list(usize::MAX, &mut Report::default())
        .is_some_and(|list| list.is_empty())
}

fn networks(object: &Object<'_>, name: &'static str, report: &mut Report) -> Networks {
    let fields = object.list(name, NETWORKS_MAX, report);
    Networks::of(fields.iter().filter_map(|field| {
        field.read(
            1..=TEXT_BYTES_MAX,
            |text| parse_network(text.trim()),
            report,
        )
    }))
}

fn fixed_response(cursor: &Cursor<'_>, report: &mut Report) -> Option<FixedResponse> {
    let object = cursor.object(
        &[
            "statusCode",
            "contentType",
            "body",
            "retryAfter",
            "exemptAddresses",
        ],
        &[],
        report,
    )?;
    let status_code = object
        .get("statusCode")
        .map_or(Some(503), |field| field.integer(200..=599, report));
    let content_type = match object.get("contentType") {
        None => Some(HeaderValue::from_static("text/plain; charset=utf-8")),
        Some(field) => field.read(1..=TEXT_BYTES_MAX, content_type, report),
    };
    let body = object
        .get("body")
        .map_or(Some(""), |field| field.string(0..=BODY_BYTES_MAX, report));
    let retry_after = optional(&object, "retryAfter", |_| {
        time(&object, "retryAfter", Duration::ZERO, DELAYS, report)
    });
    let status_code =
        status_code.and_then(|status| StatusCode::from_u16(u16::try_from(status).ok()?).ok())?;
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

fn content_type(text: &str) -> Result<HeaderValue, &'static str> {
    let is_type = text.split(';').next().is_some_and(|kind| {
        kind.trim()
            .split('/')
            .filter(|part| !part.is_empty())
            .count()
            == 2
    });
    let value = HeaderValue::from_str(text).ok().filter(|_| is_type);
    value.ok_or("must be a media type such as \"text/html; charset=utf-8\"")
}

fn authentication(cursor: &Cursor<'_>, report: &mut Report) -> Option<Authentication> {
    let fields = [
        "apiKey",
        "basic",
        "jwt",
        "certificate",
        "anonymous",
        "exemptAddresses",
        "exemptPreflights",
    ];
    let object = cursor.object(&fields, &[], report)?;
    let api_key = optional(&object, "apiKey", |field| api_key(field, report));
    let basic = optional(&object, "basic", |field| basic(field, report));
    let certificate = optional(&object, "certificate", |field| {
        field.object(&[], &[], report).map(|_| ())
    });
    let anonymous = boolean(&object, "anonymous", false, report);
    let exempt_addresses = networks(&object, "exemptAddresses", report);
    let exempt_preflights = boolean(&object, "exemptPreflights", false, report);
    let jwt = jwt::methods(&object, report);
    let is_bearer = |header: &HeaderName| *header == AUTHORIZATION;
    if api_key.as_ref().is_some_and(|method| {
        method
            .as_ref()
            .is_some_and(|method| is_bearer(&method.header))
    }) && jwt.iter().any(|method| is_bearer(&method.header))
    {
        cursor.fail(
            report,
            "`apiKey` and `jwt` both look for a bearer token in `Authorization`: use a \
                 different header for one of them",
        );
    }
    if ["apiKey", "basic", "jwt", "certificate"]
        .iter()
        .all(|method| object.get(method).is_none())
    {
        cursor.fail(
            report,
            "has no method, so every request would be refused: add `apiKey`, `basic`, `jwt` or \
             `certificate`",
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
    let object = cursor.object(&["header", "queryParam", "forward"], &[], report)?;
    let header = match object.get("header") {
        None => Some(HeaderName::from_static("x-api-key")),
        Some(field) => field.read(1..=TEXT_BYTES_MAX, header_name, report),
    };
    let query_param = optional(&object, "queryParam", |field| {
        field.string(1..=TEXT_BYTES_MAX, report).map(Box::from)
    });
    let forward = boolean(&object, "forward", false, report);
    Some(ApiKeyMethod {
        header: header?,
        query_param: query_param?,
        forward: forward?,
    })
}

fn basic(cursor: &Cursor<'_>, report: &mut Report) -> Option<BasicMethod> {
    let object = cursor.object(&["realm", "forward"], &[], report)?;
    let realm = object
        .get("realm")
        .map_or(Some(Box::from("raftgate")), |field| {
            field.read(1..=TEXT_BYTES_MAX, realm, report)
        });
    let forward = boolean(&object, "forward", false, report);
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
    let object = cursor.object(
        &["protocol", "backendRef", "http", "timeout"],
        &["grpc", "forwardBody"],
        report,
    )?;
    if let Some(protocol) = object.get("protocol") {
        protocol.choice(&[("HTTP", ())], &["GRPC"], report)?;
    }
    let backend = object
        .require("backendRef", report)
        .and_then(|field| field.object(&["name"], &[], report));
    let service = backend.and_then(|backend| backend.require("name", report));
    let service = service.and_then(|field| field.read(0..=usize::MAX, Name::new, report));
    let timeout = time(
        &object,
        "timeout",
        Duration::from_secs(1),
        AUTH_TIMEOUTS,
        report,
    );
    let fields = [
        "path",
        "pathOverride",
        "allowedHeaders",
        "allowedResponseHeaders",
    ];
    let http = match object.get("http") {
        None => None,
        Some(field) => Some(field.object(&fields, &[], report)?),
    };
    let path = |name: &'static str, report: &mut Report| {
        http.as_ref().map_or(Some(None), |http| {
            optional(http, name, |field| {
                field.read(0..=TEXT_BYTES_MAX, auth_path, report)
            })
        })
    };
    let prefix = path("path", report);
    let path_override = path("pathOverride", report);
    let names = |name: &'static str, report: &mut Report| -> Option<Box<[HeaderName]>> {
        let http = http.as_ref().filter(|http| http.get(name).is_some())?;
        let fields = http.list(name, ENTRIES_MAX, report);
        Some(
            fields
                .iter()
                .filter_map(|field| field.read(1..=TEXT_BYTES_MAX, header_name, report))
                .collect(),
        )
    };
    let allowed_headers = names("allowedHeaders", report);
    let allowed_response_headers = names("allowedResponseHeaders", report).unwrap_or_default();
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
    let object = cursor.object(&["allow"], &[], report)?;
    let field = object.require("allow", report)?;
    let fields = field.list(ENTRIES_MAX, report)?;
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
    let object = cursor.object(&["groups", "consumers", "methods", "claims"], &[], report)?;
    let groups = object.list("groups", ENTRIES_MAX, report);
    let groups = groups
        .iter()
        .filter_map(|field| field.read(1..=TEXT_BYTES_MAX, group, report))
        .collect();
    let consumers = object.list("consumers", ENTRIES_MAX, report);
    let consumers = consumers
        .iter()
        .filter_map(|field| field.read(0..=usize::MAX, Name::new, report))
        .collect();
    let methods = object.list("methods", METHODS.len(), report);
    let methods = methods
        .iter()
        .filter_map(|field| field.choice(&METHODS, &[], report));
    let rule = AccessRule {
        groups,
        consumers,
        methods: methods.map(Method::clone).collect(),
        claims: claims(&object, report)?,
    };
    let lists = ["groups", "consumers", "methods", "claims"].map(|name| object.get(name));
    if lists.iter().all(Option::is_none) {
        cursor.fail(
            report,
            "must name `groups`, `consumers`, `methods` or `claims`",
        );
    }
    for list in lists.iter().flatten().filter(|list| is_empty_list(list)) {
        list.fail(report, "must not be empty: omit it to match any value");
    }
    Some(rule)
}

/// Parses `claims`, an object that maps each claim to a list of accepted values.
fn claims(object: &Object<'_>, report: &mut Report) -> Option<Box<[ClaimRule]>> {
    let Some(field) = object.get("claims") else {
        return Some(Box::default());
    };
    let fields = field.members(ENTRIES_MAX, report)?;
    let read = |(name, values): (&str, Cursor<'_>)| {
        let values = values.list(ENTRIES_MAX, report)?;
        let texts: Vec<Box<str>> = values
            .iter()
            .filter_map(|value| value.string(1..=TEXT_BYTES_MAX, report).map(Box::from))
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

pub(super) fn group(text: &str) -> Result<Box<str>, String> {
    match is_group(text) {
        true => Ok(text.into()),
        false => Err(
            "a group name must consist of visible ASCII characters, without spaces or commas"
                .to_owned(),
        ),
    }
}

fn security_headers(cursor: &Cursor<'_>, report: &mut Report) -> Option<SecurityHeaders> {
    let object = cursor.object(
        &["strictTransportSecurity", "includeSubDomains"],
        &[],
        report,
    )?;
    let strict_transport_security = time(
        &object,
        "strictTransportSecurity",
        AGE_DEFAULT,
        AGES,
        report,
    );
    let include_subdomains = boolean(&object, "includeSubDomains", false, report);
    Some(SecurityHeaders {
        strict_transport_security: strict_transport_security?,
        include_subdomains: include_subdomains?,
    })
}

fn compression(cursor: &Cursor<'_>, report: &mut Report) -> Option<Compression> {
    const CODINGS: [(&str, ContentCoding); 2] =
        [("zstd", ContentCoding::Zstd), ("gzip", ContentCoding::Gzip)];
    let object = cursor.object(&["encodings", "minSize", "contentTypes"], &[], report)?;
    let encodings = match object.get("encodings") {
        None => CODINGS.iter().map(|(_, coding)| *coding).collect(),
        Some(field) => {
            let fields = field.list(CODINGS.len(), report)?;
            if fields.is_empty() {
                field.fail(report, "must not be empty: omit it to use zstd and gzip");
            }
            fields
                .iter()
                .filter_map(|field| field.choice(&CODINGS, &["br"], report))
                .collect()
        }
    };
    let min_size = object
        .get("minSize")
        .map_or(Some(1024), |field| field.size(report));
    let content_types = object.get("contentTypes").map(|_| {
        let fields = object.list("contentTypes", ENTRIES_MAX, report);
        fields
            .iter()
            .filter_map(|field| field.read(1..=TEXT_BYTES_MAX, compressed_type, report))
            .collect()
    });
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
pub(super) fn reference(cursor: &Cursor<'_>, report: &mut Report) -> Option<PolicyRef> {
    let object = cursor.object(&["name", "enabled"], &[], report)?;
    let name = object
        .require("name", report)?
        .read(0..=usize::MAX, Name::new, report);
    let enabled = boolean(&object, "enabled", true, report);
    Some(PolicyRef {
        name: name?,
        enabled: enabled?,
        is_of_route: false,
    })
}

/// Parses the `policies` field of a route or a service, which is a list of names.
pub(super) fn references(owner: &Object<'_>, report: &mut Report) -> Box<[Name]> {
    let mut names: Vec<Name> = Vec::new();
    for field in owner.list("policies", REFERENCES_MAX, report) {
        match field.read(0..=usize::MAX, Name::new, report) {
            Some(name) if names.contains(&name) => {
                report.warn(field.path(), "the policy occurs twice in the list")
            }
            name => names.extend(name),
        }
    }
    names.into()
}
