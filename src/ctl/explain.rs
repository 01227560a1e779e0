//! The `explain` command, which shows how a node would handle a request.

use serde_json::{Map, Value, json};

use super::arguments::Output;
use super::client::Client;
use super::print::{BAD, DIM, GOOD, STRONG, WARN, out, plain, raw, styled, text};
use super::show::endpoint_name;
use crate::model::hostname::to_ascii;

/// Adds a scheme to a URL if it has none, and converts the host to ASCII. The path is left
/// unchanged, because the node's explanation also covers path handling.
pub(super) fn whole_url(url: &str) -> String {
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

/// Builds the body of `POST /v1/explain`. Repeated headers become a list of values.
pub(super) fn question(
    url: &str,
    method: &str,
    headers: &[(String, String)],
    listener: Option<&str>,
) -> Value {
    let mut fields = Map::new();
    for (name, value) in headers {
        let values = fields
            .entry(name.to_ascii_lowercase())
            .or_insert_with(|| json!([]));
        if let Value::Array(values) = values {
            values.push(json!(value));
        }
    }
    let mut question = json!({"url": url, "method": method, "headers": fields});
    if let Some(listener) = listener {
        question["listener"] = json!(listener);
    }
    question
}

/// Returns an error message if the request has no host, because the proxy responds to such a
/// request with 400 regardless of the routes.
pub(super) fn without_host(url: &str, headers: &[(String, String)]) -> Option<String> {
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

/// Runs `explain URL`.
pub(super) async fn explain(
    client: &Client,
    question: &Value,
    output: Output,
) -> anyhow::Result<()> {
    let response = client.ask("/v1/explain", question).await?;
    if raw(&response, output)? {
        return Ok(());
    }
    let listener = response
        .get("request")
        .map_or("?", |request| text(request, "listener"));
    let method = text(question, "method");
    let url = text(question, "url");
    let revision = plain(&response, "revision");
    out(format!(
        "{method} {url} at listener {listener}, at revision {revision}"
    ));
    out(verdict(&response));
    for step in response
        .get("policies")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
    {
        let verdict = text(step, "verdict");
        let colour = if verdict.starts_with("refuses") {
            BAD
        } else {
            DIM
        };
        let section = step["section"]
            .as_str()
            .map(|section| format!(", {section}"))
            .unwrap_or_default();
        out(format!(
            "  policy {}{section} ({}): {}",
            text(step, "policy"),
            text(step, "from"),
            styled(colour, verdict)
        ));
    }
    for backend in response
        .get("backends")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
    {
        out(format!("  to {}", backend_line(backend)));
    }
    for mirror in response
        .get("mirrors")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
    {
        out(format!("  copies {}", mirror_line(mirror)));
    }
    for passed in response
        .get("candidates")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
    {
        if let Some(reason) = passed.get("passedOver").filter(|reason| !reason.is_null()) {
            let condition = styled(WARN, text(reason, "condition"));
            out(format!(
                "{} {}\n  {condition}: {}",
                styled(DIM, "passed over"),
                candidate(passed),
                text(reason, "detail")
            ));
        }
    }
    if response.get("truncated").and_then(Value::as_bool) == Some(true) {
        out("and more");
    }
    Ok(())
}

/// Describes how the proxy handles the request.
fn verdict(response: &Value) -> String {
    if let Some(refused) = response.get("refused").filter(|refused| !refused.is_null()) {
        let status = plain(refused, "status");
        let detail = text(refused, "detail");
        let summary = if response["outcome"].is_null() {
            "no rule is tried"
        } else {
            "refused"
        };
        return format!(
            "{}: the proxy responds with {status}: {detail}",
            styled(BAD, summary)
        );
    }
    let is_grpc = response
        .get("grpc")
        .and_then(Value::as_bool)
        .unwrap_or(false);
    let (unmatched, failed) = if is_grpc {
        ("UNIMPLEMENTED", "UNAVAILABLE")
    } else {
        ("404", "500")
    };
    let Some(outcome) = response.get("outcome").filter(|outcome| !outcome.is_null()) else {
        let why = response
            .get("unmatched")
            .and_then(Value::as_str)
            .map(|why| format!("\n  {why}"));
        return format!(
            "{}: the proxy responds with {unmatched}{}",
            styled(BAD, "no rule matches"),
            why.unwrap_or_default()
        );
    };
    let handled = format!("{} {}", styled(GOOD, "handled by"), candidate(outcome));
    match outcome.get("unservable").and_then(Value::as_str) {
        Some(reason) => format!(
            "{handled}\n  {}: the proxy responds with {failed}: {reason}",
            styled(BAD, "unservable")
        ),
        None if response["preflight"] == true => {
            format!("{handled}\n  a CORS preflight: the proxy responds with 204")
        }
        None => handled,
    }
}

fn candidate(report: &Value) -> String {
    let rule = match report.get("ruleName").and_then(Value::as_str) {
        Some(name) => format!("rule {} ({name})", plain(report, "rule")),
        None => format!("rule {}", plain(report, "rule")),
    };
    let place = format!("host {}, {}", plain(report, "host"), plain(report, "path"));
    let kind = if text(report, "kind") == "GRPCRoute" {
        "GRPCRoute"
    } else {
        "route"
    };
    format!(
        "{kind} {} {rule}, match {}: {place}",
        styled(STRONG, text(report, "route")),
        plain(report, "matchIndex")
    )
}

fn backend_line(backend: &Value) -> String {
    service_line(backend, &format!("weight {}", plain(backend, "weight")))
}

fn mirror_line(mirror: &Value) -> String {
    let fraction = mirror.get("fraction").unwrap_or(&Value::Null);
    let numerator = plain(fraction, "numerator");
    let denominator = plain(fraction, "denominator");
    let share = if numerator == denominator {
        "all".to_owned()
    } else {
        format!("{numerator} of {denominator}")
    };
    format!("to {}", service_line(mirror, &share))
}

/// Formats a service that the rule refers to, with its share of the traffic and its endpoints.
fn service_line(reference: &Value, share: &str) -> String {
    let name = styled(STRONG, text(reference, "service"));
    if reference.get("exists").and_then(Value::as_bool) == Some(false) {
        return format!(
            "service {name} ({share}): {}",
            styled(BAD, "does not exist")
        );
    }
    let endpoints = reference
        .get("endpoints")
        .and_then(Value::as_array)
        .into_iter()
        .flatten();
    let endpoints: Vec<String> = endpoints
        .map(|endpoint| match endpoint["exclusion"].as_str() {
            _ if endpoint["weight"] == 0 => {
                format!("{} {}", endpoint_name(endpoint), styled(DIM, "(weight 0)"))
            }
            None => endpoint_name(endpoint),
            Some(exclusion) => {
                let reason = styled(WARN, format!("({exclusion}: {})", text(endpoint, "reason")));
                format!("{} {reason}", endpoint_name(endpoint))
            }
        })
        .collect();
    let endpoints = if endpoints.is_empty() {
        "no endpoints".to_owned()
    } else {
        endpoints.join(", ")
    };
    let protocol = reference
        .get("protocol")
        .and_then(Value::as_str)
        .filter(|protocol| *protocol != "http1");
    let protocol = protocol
        .map(|protocol| format!(", {protocol}"))
        .unwrap_or_default();
    let certificate = reference
        .get("clientCertificate")
        .filter(|certificate| certificate["served"] == false);
    let certificate = certificate.map(|certificate| {
        format!(
            "; {}",
            styled(
                BAD,
                format!(
                    "its client certificate {} does not exist or cannot be used",
                    text(certificate, "name")
                )
            )
        )
    });
    let breaker = reference.get("breakerOpenUntil").and_then(Value::as_str);
    let breaker = breaker
        .map(|until| {
            format!(
                "; {}",
                styled(BAD, format!("its breaker is open until {until}"))
            )
        })
        .unwrap_or_default();
    format!(
        "service {name} ({share}{protocol}): {endpoints}{}{breaker}",
        certificate.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_explanation_shows_the_proxys_response() {
        let plain = |response: &Value| anstream::adapter::strip_str(&verdict(response)).to_string();
        let outcome = json!({"route": "a", "rule": 0, "matchIndex": 0, "host": "*", "path": "PathPrefix /", "unservable": "x"});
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
        let service = json!({"service": "s", "exists": true, "endpoints": [{"address": "h:1"}, {"address": "h:2"}], "weight": 3});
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
        let question = question("http://h/p", "GET", &headers, Some("public"));
        assert_eq!(question["headers"], json!({"x-a": ["1", "2"]}));
        assert_eq!(question["listener"], "public");
    }

    #[test]
    fn a_query_without_a_host_is_rejected() {
        let host = [("Host".to_owned(), "a.com".to_owned())];
        let expected = "/x has no host, so the proxy would respond with 400; specify the full URL (http://HOST/x), or set \
                        the host with -H 'Host: HOST'";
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
