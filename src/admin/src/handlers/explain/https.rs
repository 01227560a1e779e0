//! Explains the handshake and the redirects of a request.

use itertools::Itertools as _;
use raftgate_api as api;
use raftgate_model::hostname::wildcard_of;
use raftgate_model::redirect::{ClientOrigin, HttpsRedirect};
use raftgate_model::secret_text::HIDDEN;
use raftgate_table::decision::Ending;
use raftgate_table::policy::parameter_value;
use raftgate_table::{Matched, OpenListener, Snapshot};

use super::Question;
use crate::handlers::certificates::{expiry, validity};

/// Describes the certificate that an HTTPS listener presents.
pub(super) fn handshake(
    snapshot: &Snapshot,
    listener: &OpenListener,
    host: &str,
) -> api::Handshake {
    let certificate = snapshot.certificate_among(&listener.role.certificates, Some(host));
    let wildcard = wildcard_of(host);
    let mut hosts = certificate.iter().flat_map(|it| &it.hosts);
    api::Handshake {
        certificate: certificate.map(|it| snapshot.name_of(it, host).to_string()),
        covers_host: hosts.any(|it| it == host || Some(it) == wildcard.as_ref()),
        state: certificate.map(|it| validity(it).to_owned()),
        expires_at: certificate.map(|it| expiry(it)),
    }
}

/// Returns the listener's redirect to HTTPS, if it applies to the request.
pub(super) fn listener_redirect(snapshot: &Snapshot, question: &Question) -> Option<api::Redirect> {
    let redirect = question.redirect_to_https?;
    Some(api::Redirect {
        status: HttpsRedirect::STATUS.as_u16(),
        location: redirect.location(
            &question.headers,
            &question.path,
            shown_query(snapshot, question).as_deref(),
        )?,
    })
}

/// Returns the redirect with which a request ends.
pub(super) fn rule_redirect(
    matched: &Matched,
    ending: &Ending<'_>,
    question: &Question,
) -> Option<api::Redirect> {
    let client = ClientOrigin::of(&question.headers, question.is_secured);
    let query = shown_query(&matched.snapshot, question);
    let (path, query) = (&question.path, query.as_deref());
    let Ending::Redirect(redirect) = ending else {
        let location = query.map_or(format!("{path}/"), |query| format!("{path}/?{query}"));
        return matches!(ending, Ending::AddsSlash).then_some(api::Redirect {
            status: 302,
            location,
        });
    };
    let url = matched.redirect_url(&client, &question.method, path, query);
    Some(api::Redirect {
        status: redirect.status_code.as_u16(),
        location: url.unwrap_or_else(|| Some(matched.location(redirect, &client, path, query)))?,
    })
}

/// Returns the query without the values that any policy reads as credentials.
fn shown_query(snapshot: &Snapshot, question: &Question) -> Option<String> {
    let query = question.query.as_ref()?;
    let methods = snapshot
        .all_policies()
        .flat_map(|it| &it.spec.authentication);
    let names = methods.flat_map(|methods| {
        let of_keys = methods.api_key.iter().flat_map(|it| &it.query_param);
        of_keys.chain(methods.jwt.iter().flat_map(|it| &it.query_param))
    });
    let names: Vec<_> = names.collect();
    let shown = |parameter: &str| match names
        .iter()
        .find(|name| parameter_value(parameter, name).is_some())
    {
        Some(name) => format!("{name}={HIDDEN}"),
        None => parameter.to_owned(),
    };
    Some(
        raftgate_model::query::parameters(query)
            .map(shown)
            .join("&"),
    )
}
