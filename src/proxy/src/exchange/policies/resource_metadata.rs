//! Tells OAuth clients where to get a token (RFC 9728), and which scope theirs lacks (RFC 6750 §3.1).

use std::sync::Arc;

use http::header::{ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_ORIGIN, CONTENT_TYPE, HOST};
use http::{HeaderValue, Method, StatusCode, request};
use itertools::Itertools as _;
use raftgate_model::client_info::X_FORWARDED_PROTO;
use raftgate_model::header_value;
use raftgate_model::spec::Subject;
use raftgate_model::spec::{AccessRule, Authentication, ClaimRule, is_below};
use raftgate_table::decision::Facts;
use raftgate_table::policy::client_address;
use raftgate_table::policy::{Claims, Reason, Refusal};
use raftgate_table::{AttachedPolicy, RequestView, Snapshot};
use serde_json::json;

use crate::exchange::Routed;
use crate::exchange::admit::Admitted;
use crate::exchange::respond::{Content, Reply};

const PREFIX: &str = "/.well-known/oauth-protected-resource";

/// Returns the methods and the scopes of the closest policy with `resourceMetadata`.
fn published(chain: &[AttachedPolicy]) -> Option<(&Authentication, &[String])> {
    chain.iter().find_map(|attached| {
        attached
            .spec()?
            .authentication
            .as_deref()
            .zip(attached.spec()?.published_scopes.as_deref())
    })
}

fn origin(head: &request::Parts) -> Option<String> {
    let [scheme, host] =
        [X_FORWARDED_PROTO, HOST].map(|name| head.headers.get(name)?.to_str().ok());
    Some(format!("{}://{}", scheme?, host?))
}

/// Returns the metadata of the path that follows the well-known prefix, if a policy publishes it.
pub(crate) fn respond(
    table: &Arc<Snapshot>,
    head: &request::Parts,
    admitted: &Admitted<'_>,
) -> Option<Reply> {
    let request = admitted.view(head);
    let rest = request
        .path
        .strip_prefix(PREFIX)
        .filter(|_| head.method.is_safe())?;
    let path = if rest.is_empty() {
        "/"
    } else {
        rest.starts_with('/').then_some(rest)?
    };
    let tried = [
        Method::POST,
        Method::GET,
        Method::PUT,
        Method::PATCH,
        Method::DELETE,
    ];
    let mut headers = head.headers.clone();
    Subject::describe(
        &mut headers,
        client_address(&head.headers, &admitted.options.trusted_proxies),
        true,
    );
    let document = tried.iter().find_map(|method| {
        let request = RequestView {
            path,
            method,
            headers: &headers,
            ..request
        };
        let matched = Arc::clone(table)
            .answer_among(admitted.routes(), &request)
            .ok()?;
        let choices = matched.resolve_all(&request, &Facts::default());
        let (methods, scopes) = choices
            .iter()
            .flat_map(|choice| &choice.decisions)
            .find_map(|decision| published(&decision.policies))?;
        let issuers = methods
            .jwt
            .iter()
            .map(|method| &*method.issuer)
            .filter(|issuer| !issuer.is_empty())
            .unique()
            .collect_vec();
        let mut document = json!({"bearer_methods_supported": ["header"]});
        // The client requests a token for this URL, so it must be an audience.
        let url = origin(head)? + rest;
        let audiences = methods.jwt.iter().flat_map(|method| &method.audiences);
        let closest = audiences
            .filter(|audience| {
                url.starts_with(&***audience) && is_below(&url, audience.trim_end_matches('/'))
            })
            .max_by_key(|audience| audience.len());
        document["resource"] = json!(closest.map_or(&*url, AsRef::as_ref));
        document["authorization_servers"] = json!(issuers);
        if !scopes.is_empty() {
            document["scopes_supported"] = json!(scopes);
        }
        Some(document)
    })?;
    let mut reply = Reply::without_body(StatusCode::OK);
    let headers = [
        (CONTENT_TYPE, "application/json"),
        (ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
        (ACCESS_CONTROL_ALLOW_HEADERS, "*"),
    ];
    reply
        .head
        .headers_mut()
        .extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    reply.content = Content::Whole(document.to_string().into());
    Some(reply)
}

/// Returns the scopes that a rule needs, if the token lacks one of them and no other claim.
fn needed_scopes(rule: &AccessRule, claims: &Claims) -> Option<String> {
    let held = |wanted: &ClaimRule| {
        wanted
            .values
            .iter()
            .position(|value| wanted.claim.has(&claims.0, value))
    };
    let missing = rule.claims.iter().filter(|wanted| held(wanted).is_none());
    let is_only_scope = missing
        .map(|wanted| wanted.claim.is_scope())
        .all_equal_value()
        .is_ok_and(|is_scope| is_scope);
    let scopes = rule.claims.iter().filter(|wanted| wanted.claim.is_scope());
    is_only_scope.then(|| {
        scopes
            .filter_map(|wanted| wanted.values.get(held(wanted).unwrap_or_default()))
            .join(" ")
    })
}

/// Completes the `Bearer` challenge of a 401, or returns one for a 403.
pub(super) fn challenge(
    routed: Routed<'_>,
    chain: &[AttachedPolicy],
    head: &request::Parts,
    refusal: &mut Refusal,
) -> Option<HeaderValue> {
    let published = published(chain);
    let location = published.and_then(|_| {
        let path = routed.admitted.path.of(&head.uri);
        Some(format!(
            "resource_metadata={:?}",
            [&*origin(head)?, PREFIX, if path == "/" { "" } else { path }].concat()
        ))
    });
    let written = |error: Option<&str>, scopes: String| {
        let scope = (!scopes.is_empty()).then(|| format!("scope={scopes:?}"));
        header_value(format!(
            "Bearer {}",
            [error, scope.as_deref(), location.as_deref()]
                .iter()
                .flatten()
                .join(", ")
        ))
        .ok()
    };
    match &mut refusal.reason {
        Reason::Unauthenticated { challenges, .. } => {
            let bearer = challenges
                .iter_mut()
                .find(|value| value.as_bytes().starts_with(b"Bearer"))?;
            *bearer = written(
                bearer.to_str().ok()?.strip_prefix("Bearer "),
                published?.1.join(" "),
            )?;
            None
        }
        Reason::Forbidden { .. } => {
            let claims = refusal.caller.as_ref()?.claims.as_ref()?;
            let rules = routed
                .matched
                .snapshot
                .policy(&refusal.policy)?
                .spec
                .access
                .iter()
                .flatten();
            let mut own =
                rules.filter(|rule| rule.methods.is_empty() || rule.methods.contains(&head.method));
            written(
                Some("error=\"insufficient_scope\""),
                own.find_map(|rule| needed_scopes(rule, claims))?,
            )
        }
        _ => None,
    }
}
