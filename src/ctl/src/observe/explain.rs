//! The `explain` command, which shows how a node would handle a request.

use std::collections::BTreeMap;

use itertools::Itertools as _;
use raftgate_api::{
    Backend, Candidate, EndpointHealth, ExplainRequest, Explanation, Fraction, Handshake,
    HeaderValues, Mirror, PolicyStep, ReferencedService, Refusal,
};
use raftgate_model::hostname::to_ascii;

use crate::arguments::Output;
use crate::client::Client;
use crate::configure::endpoint::endpoint_name;
use crate::output::print::{BAD, DIM, GOOD, STRONG, WARN, out, print_or_parse, styled};

/// Adds a scheme to a URL if it has none, and converts the host to ASCII. The path is left
/// unchanged, because the node's explanation also covers path handling.
pub(crate) fn whole_url(url: &str) -> String {
    if url.starts_with('/') || url == "*" {
        return url.to_owned();
    }
    let (scheme, rest) = url
        .split_once("://")
        .filter(|(scheme, _)| !scheme.contains(['/', '?']))
        .unwrap_or(("http", url));
    let (host, rest) = rest.split_at(rest.find([':', '/', '?', '#']).unwrap_or(rest.len()));
    format!("{scheme}://{}{rest}", to_ascii(host))
}

/// Groups the values of `headers` by lowercase name.
pub(crate) fn grouped(headers: Vec<(String, String)>) -> BTreeMap<String, HeaderValues> {
    headers
        .into_iter()
        .map(|(name, value)| (name.to_ascii_lowercase(), value))
        .into_group_map()
        .into_iter()
        .map(|(name, values)| (name, HeaderValues::Many(values)))
        .collect()
}

/// Returns an error message if the request has no host, because the proxy responds to such a
/// request with 400 regardless of the routes.
pub(crate) fn without_host(url: &str, headers: &[(String, String)]) -> Option<String> {
    // Leave malformed URLs for the node to reject.
    let has_host = url
        .parse::<http::Uri>()
        .map_or(true, |uri| uri.host().is_some_and(|host| !host.is_empty()))
        || headers
            .iter()
            .any(|(name, _)| name.eq_ignore_ascii_case("host"));
    let help =
        format!("specify the full URL (http://HOST{url}), or set the host with -H 'Host: HOST'");
    (!has_host).then(|| format!("{url} has no host, so the proxy would respond with 400; {help}"))
}

/// Returns `url` with the host of the header `Host`, as curl would send it. The port still selects the listener.
pub(crate) fn with_host(url: String, headers: &[(String, String)]) -> String {
    let replaced = || {
        let (_, value) = headers
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case("host"))?;
        let host = raftgate_model::hostname::host_of(value).unwrap_or(value);
        Some(url.replacen(
            &format!("//{}", url.parse::<http::Uri>().ok()?.host()?),
            &format!("//{host}"),
            1,
        ))
    };
    replaced().unwrap_or(url)
}

/// Runs `explain URL`.
pub(crate) async fn explain(
    client: &Client,
    request: &ExplainRequest,
    output: Output,
) -> anyhow::Result<()> {
    let response = client.ask("/v1/explain", request).await?;
    let Some(explanation) = print_or_parse::<Explanation>(response, output)? else {
        return Ok(());
    };
    let method = explanation.stream.as_deref().or(request.method.as_deref());
    out(format!(
        "{} {} at listener {}, at revision {}",
        method.unwrap_or("GET"),
        request.url,
        explanation.request.listener,
        explanation.revision
    ));
    if let Some(handshake) = &explanation.tls {
        out(handshake_line(handshake, &explanation.request.host));
    } else if request.url.starts_with("https://") && explanation.refused.is_none() {
        out(styled(
            WARN,
            "this node reports no HTTPS listener for the URL",
        ));
    }
    out(verdict(&explanation));
    if let Some(owner) = explanation
        .outcome
        .as_ref()
        .and_then(|it| it.managed_by.as_ref())
    {
        out(format!("  from {owner}"));
    }
    if let Some(redirect) = &explanation.redirect {
        out(format!(
            "  responds with {}, Location: {}",
            redirect.status, redirect.location
        ));
    }
    for step in &explanation.policies {
        out(format!("  policy {}", policy_line(step)));
    }
    for backend in &explanation.backends {
        out(format!("  to {}", backend_line(backend)));
        if let Some(path) = &backend.path {
            let host = backend.host.as_deref().unwrap_or("of the endpoint");
            out(format!("    gets the host {host} and the path {path}"));
        }
        for (text, names) in [
            ("gets credentials in", &backend.credentials),
            ("falls back to", &backend.fallbacks),
        ] {
            if !names.is_empty() {
                out(format!("    {text} {}", names.join(", ")));
            }
        }
    }
    for mirror in &explanation.mirrors {
        out(format!("  copies {}", mirror_line(mirror)));
    }
    for candidate in &explanation.candidates {
        if let Some(reason) = &candidate.passed_over {
            out(format!(
                "{} {}\n  {}: {}",
                styled(DIM, "skipped"),
                candidate_line(candidate),
                styled(WARN, &reason.condition),
                reason.detail
            ));
        }
    }
    if explanation.truncated {
        out("and more");
    }
    Ok(())
}

fn handshake_line(handshake: &Handshake, host: &str) -> String {
    let Some(name) = &handshake.certificate else {
        let problem = styled(BAD, format!("no certificate covers {host}"));
        return format!("{problem}: the handshake fails; see `raftgate get certificates`");
    };
    let name = styled(STRONG, name);
    let expiry = handshake.expires_at.as_deref().unwrap_or_default();
    let validity = match handshake.state.as_deref() {
        Some("Expired") => styled(BAD, format!("expired at {expiry}")),
        Some("NotYetValid") => styled(BAD, "not valid yet"),
        _ => format!("valid until {expiry}"),
    };
    match handshake.covers_host {
        true => format!("certificate {name}, {validity}"),
        false => {
            let problem = styled(WARN, format!("no certificate covers {host}"));
            format!("{problem}: clients get the default certificate {name}, {validity}")
        }
    }
}

/// Describes how the proxy handles the request.
fn verdict(explanation: &Explanation) -> String {
    if explanation.stream.is_some() {
        return match &explanation.outcome {
            Some(it) => format!(
                "{} {} {}",
                styled(GOOD, "handled by"),
                it.kind,
                styled(STRONG, &it.route)
            ),
            None => {
                let refusal = explanation.refused.as_ref();
                let reason = refusal.map_or("no route matches", |refusal| &refusal.detail);
                format!("{}: the proxy closes the connection", styled(BAD, reason))
            }
        };
    }
    if let Some(Refusal { status, detail }) = &explanation.refused {
        let summary = match explanation.outcome {
            None => "no rule is tried",
            Some(_) => "refused",
        };
        // An ambiguous request has more than one rule.
        let rule = explanation.outcome.as_ref().filter(|_| *status != 400);
        let handled = rule
            .map(|rule| format!("handled by {}\n  ", candidate_line(rule)))
            .unwrap_or_default();
        return format!(
            "{handled}{}: the proxy responds with {status}: {detail}",
            styled(BAD, summary)
        );
    }
    let (unmatched, failed) = if explanation.grpc {
        ("UNIMPLEMENTED", "UNAVAILABLE")
    } else {
        ("404", "500")
    };
    let Some(outcome) = &explanation.outcome else {
        if explanation.redirect.is_some() {
            return format!(
                "{} the listener's redirect_to_https",
                styled(GOOD, "handled by")
            );
        }
        let reason = explanation
            .unmatched
            .as_ref()
            .map(|reason| format!("\n  {reason}"));
        return format!(
            "{}: the proxy responds with {unmatched}{}",
            styled(BAD, "no rule matches"),
            reason.unwrap_or_default()
        );
    };
    let handled = format!("{} {}", styled(GOOD, "handled by"), candidate_line(outcome));
    match &outcome.unservable {
        Some(reason) => format!(
            "{handled}\n  {}: the proxy responds with {failed}: {reason}",
            styled(BAD, "unservable")
        ),
        None if explanation.preflight => {
            format!("{handled}\n  a CORS preflight: the proxy responds with 204")
        }
        None => handled,
    }
}

fn candidate_line(candidate: &Candidate) -> String {
    let rule = match &candidate.rule_name {
        Some(name) => format!("rule {} ({name})", candidate.rule),
        None => format!("rule {}", candidate.rule),
    };
    let kind = if candidate.kind == "GRPCRoute" {
        "GRPCRoute"
    } else {
        "route"
    };
    format!(
        "{kind} {} {rule}, match {}: host {}, {}",
        styled(STRONG, &candidate.route),
        candidate.match_index,
        candidate.host,
        candidate.path
    )
}

fn policy_line(step: &PolicyStep) -> String {
    let colour = if step.refuses() { BAD } else { DIM };
    let section = step.section.as_ref().map(|section| format!(", {section}"));
    format!(
        "{}{} ({}): {}",
        step.managed_by.as_ref().unwrap_or(&step.policy),
        section.unwrap_or_default(),
        step.from,
        styled(colour, String::from(step.verdict.clone()))
    )
}

fn backend_line(backend: &Backend) -> String {
    service_line(&backend.target, &format!("weight {}", backend.weight))
}

fn mirror_line(mirror: &Mirror) -> String {
    let Fraction {
        numerator,
        denominator,
    } = mirror.fraction;
    let share = if numerator == denominator {
        "all".to_owned()
    } else {
        format!("{numerator} of {denominator}")
    };
    format!("to {}", service_line(&mirror.target, &share))
}

/// Formats a service that the rule refers to, with its share of the traffic and its endpoints.
fn service_line(service: &ReferencedService, share: &str) -> String {
    let name = styled(STRONG, &service.service);
    if !service.exists {
        return format!(
            "service {name} ({share}): {}",
            styled(BAD, "does not exist")
        );
    }
    let endpoints = match service.endpoints.as_deref() {
        None | Some([]) => service
            .files
            .as_deref()
            .unwrap_or("no endpoints")
            .to_owned(),
        Some(endpoints) => endpoints.iter().map(endpoint_summary).join(", "),
    };
    let protocol = match service.protocol.as_deref() {
        None | Some("http1") => String::new(),
        Some(protocol) => format!(", {protocol}"),
    };
    let mut parts = vec![format!("service {name} ({share}{protocol}): {endpoints}")];
    parts.extend(
        service
            .backend_policy
            .iter()
            .map(|it| format!("with the settings of {it}")),
    );
    if let Some(certificate) = &service.client_certificate
        && !certificate.served
    {
        let name = &certificate.name;
        let problem = format!("its client certificate {name} does not exist or cannot be used");
        parts.push(styled(BAD, problem));
    }
    if let Some(until) = &service.breaker_open_until {
        parts.push(styled(BAD, format!("its breaker is open until {until}")));
    }
    parts.join("; ")
}

/// Formats an endpoint, with the reason if it receives no requests.
fn endpoint_summary(endpoint: &EndpointHealth) -> String {
    let name = endpoint_name(endpoint);
    match &endpoint.exclusion {
        _ if endpoint.weight == 0 => format!("{name} {}", styled(DIM, "(weight 0)")),
        None => name,
        Some(exclusion) => {
            let reason = endpoint.reason.as_deref().unwrap_or_default();
            format!(
                "{name} {}",
                styled(WARN, format!("({exclusion}: {reason})"))
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn an_explanation_shows_the_proxys_response() {
        let verdict = |response: &Value| verdict(&from_value(response.clone()).unwrap());
        let plain = |response: &Value| anstream::adapter::strip_str(&verdict(response)).to_string();
        let outcome = json!({"route": "a", "rule": 0, "matchIndex": 0, "host": "*", "path":
            "PathPrefix /", "unservable": "x"});
        assert_eq!(
            plain(&json!({"outcome": null, "refused": null})),
            "no rule matches: the proxy responds with 404"
        );
        let unmatched = json!({"outcome": null, "refused": null, "unmatched": "host matched, no path matched \"/x\""});
        assert_eq!(
            plain(&unmatched),
            "no rule matches: the proxy responds with 404\n  host matched, no path matched \"/x\""
        );
        assert!(
            plain(&json!({"outcome": outcome}))
                .ends_with("unservable: the proxy responds with 500: x")
        );
        let grpc = json!({"outcome": null, "refused": null, "grpc": true});
        assert_eq!(
            plain(&grpc),
            "no rule matches: the proxy responds with UNIMPLEMENTED"
        );
        assert!(
            plain(&json!({"outcome": outcome, "grpc": true}))
                .ends_with("the proxy responds with UNAVAILABLE: x")
        );
        let refused = json!({"outcome": null, "refused": {"status": 501, "detail": "the method is not known"}});
        assert_eq!(
            plain(&refused),
            "no rule is tried: the proxy responds with 501: the method is not known"
        );
    }

    #[test]
    fn an_explanation_shows_backends_and_mirrors() {
        let plain = |line: String| anstream::adapter::strip_str(&line).to_string();
        let backend_line = |backend: &Value| backend_line(&from_value(backend.clone()).unwrap());
        let mirror_line = |mirror: &Value| mirror_line(&from_value(mirror.clone()).unwrap());
        let service = json!({"service": "s", "exists": true,
            "endpoints": [{"address": "h:1", "weight": 1}, {"address": "h:2", "weight": 1}], "weight": 3});
        assert_eq!(
            plain(backend_line(&service)),
            "service s (weight 3): h:1, h:2"
        );
        let mut over_tls = service;
        over_tls["protocol"] = json!("https");
        over_tls["clientCertificate"] = json!({"name": "c", "served": true});
        assert_eq!(
            plain(backend_line(&over_tls)),
            "service s (weight 3, https): h:1, h:2"
        );
        over_tls["clientCertificate"]["served"] = json!(false);
        assert!(
            plain(backend_line(&over_tls))
                .ends_with("h:1, h:2; its client certificate c does not exist or cannot be used")
        );
        let part = |numerator: u32| json!({"numerator": numerator, "denominator": 100});
        let shadow =
            json!({"service": "shadow", "exists": false, "endpoints": null, "fraction": part(5)});
        assert_eq!(
            plain(mirror_line(&shadow)),
            "to service shadow (5 of 100): does not exist"
        );
        let all =
            json!({"service": "idle", "exists": true, "endpoints": [], "fraction": part(100)});
        assert_eq!(
            plain(mirror_line(&all)),
            "to service idle (all): no endpoints"
        );
    }

    #[test]
    fn a_query_keeps_repeated_headers() {
        let headers = [
            ("X-A".to_owned(), "1".to_owned()),
            ("x-a".to_owned(), "2".to_owned()),
        ];
        assert_eq!(json!(grouped(headers.into())), json!({"x-a": ["1", "2"]}));
    }

    #[test]
    fn a_query_without_a_host_is_rejected() {
        let host = [("Host".to_owned(), "a.com".to_owned())];
        let expected = "/x has no host, so the proxy would respond with 400; specify the full URL \
            (http://HOST/x), or set the host with -H 'Host: HOST'";
        assert_eq!(without_host("/x", &[]).as_deref(), Some(expected));
        assert!(without_host("*", &[]).is_some());
        for (url, headers) in [
            ("/x", &host[..]),
            ("http://a.com/x", &[]),
            ("a.com", &[]),
            ("no url", &[]),
        ] {
            assert_eq!(without_host(url, headers), None, "{url}");
        }
    }
}
