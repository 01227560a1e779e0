//! Edits a spec for `route set`, changing only the parts named by flags.

use anyhow::bail;
use raftgate_model::spec::split_url;
use serde_json::{Map, Value, json};

use super::shares;
use crate::arguments::RouteArguments;

type Fields = Map<String, Value>;

/// The default path of a new route.
const PATH_DEFAULT: &str = "/";

/// Returns the new spec of a route. `stored` is the current spec, and `service` is the new backend
/// unless `arguments` has weights.
/// For an existing route, appends three lines to `parts`, describing its hosts, path and service.
///
/// # Errors
///
/// Returns an error if the route has more than one rule or match. Also returns an error if
/// `service` is missing and the route is new or has no rule.
pub(super) fn change_route(
    stored: Option<&Value>,
    arguments: &RouteArguments,
    service: Option<&str>,
    parts: &mut Vec<String>,
) -> anyhow::Result<Value> {
    let name = &arguments.name;
    let shares = shares::parse(&arguments.to)?;
    let has_backend = service.is_some() || !shares.is_empty();
    let set_backends = |rule: &mut Fields| match service {
        Some(service) => change_backends(rule, service),
        None if has_backend => shares::apply(&shares, rule),
        None => {}
    };
    let Some(stored) = stored else {
        if !has_backend {
            bail!("route {name} does not exist; to create it, pass --to SERVICE or --to HOST:PORT")
        }
        let path = arguments.path.as_deref().unwrap_or(PATH_DEFAULT);
        let mut rule =
            Fields::from_iter([("matches".to_owned(), json!([{"path": path_match(path)}]))]);
        set_backends(&mut rule);
        change_rewrite(&mut rule, arguments)?;
        let mut spec = json!({"rules": [rule]});
        if !arguments.hosts.is_empty() {
            spec["hostnames"] = json!(arguments.hosts);
        }
        return Ok(spec);
    };
    let mut spec = stored.as_object().cloned().unwrap_or_default();
    let hosts_before = hosts(&spec);
    if arguments.any_host {
        spec.remove("hostnames");
    } else if !arguments.hosts.is_empty() {
        spec.insert("hostnames".to_owned(), json!(arguments.hosts));
    }
    parts.push(part("hosts", &hosts_before, &hosts(&spec)));

    if spec
        .get("rules")
        .and_then(Value::as_array)
        .is_none_or(Vec::is_empty)
        && !has_backend
    {
        bail!("route {name} has no rule yet: set its service with --to");
    }
    let rule = only(&mut spec, "rules", name)?;
    let path_before = path(rule);
    let backends_before = backends(rule);
    let route_match = only(rule, "matches", name)?;
    if let Some(value) = &arguments.path {
        change_path(route_match, value, name)?;
    }
    if route_match.is_empty() {
        // The rule had no matches, so remove the empty match that was just added.
        rule.remove("matches");
    }
    set_backends(rule);
    parts.push(part("path", &path_before, &path(rule)));
    parts.push(part("service", &backends_before, &backends(rule)));
    parts.extend(change_rewrite(rule, arguments)?);
    Ok(Value::Object(spec))
}

/// Returns the spec of service `name` with `address` as its only endpoint. Other fields are
/// preserved.
pub(super) fn change_service(
    stored: Option<&Value>,
    name: &str,
    address: &str,
    parts: &mut Vec<String>,
) -> Value {
    let Some(stored) = stored else {
        return json!({"endpoints": [{"address": address}]});
    };
    let mut spec = stored.clone();
    let before = addresses(&spec);
    change_protocol(&mut spec, name, address, parts);
    // A node stores a URL without its scheme, after checking the scheme against the protocol.
    let without_scheme = split_url(address).map(|(_, address)| address);
    let after = without_scheme.as_deref().unwrap_or(address);
    let is_unused = spec["endpoints"][0]["weight"] == 0;
    if before == after
        && !is_unused
        && let Some(only) = spec.pointer_mut("/endpoints/0/address")
    {
        *only = json!(address);
    } else {
        spec["endpoints"] = json!([{"address": address}]);
    }
    let before = if is_unused && before == after {
        format!("{before} with weight 0")
    } else {
        before
    };
    parts.push(part(
        &format!("endpoints of service {name}"),
        &before,
        after,
    ));
    spec
}

/// Switches TLS on or off if `address` is a URL whose scheme differs from the service's protocol.
fn change_protocol(spec: &mut Value, name: &str, address: &str, parts: &mut Vec<String>) {
    let scheme = address
        .split_once("://")
        .map(|(scheme, _)| scheme.to_ascii_lowercase());
    let before = spec["protocol"].as_str().unwrap_or("http1").to_owned();
    let after = match (scheme.as_deref(), before.as_str()) {
        (Some("http"), "https") => "http1",
        (Some("http"), "h2") => "h2c",
        (Some("https"), "http1") => "https",
        (Some("https"), "h2c") => "h2",
        _ => return,
    };
    spec["protocol"] = json!(after);
    parts.push(part(&format!("protocol of service {name}"), &before, after));
}

/// Adds or removes the filter of `--strip-prefix`, and describes the change.
fn change_rewrite(rule: &mut Fields, arguments: &RouteArguments) -> anyhow::Result<Option<String>> {
    let Some(strips) = arguments.strip_prefix else {
        return Ok(None);
    };
    let path = json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": "/"});
    let own = json!({"type": "URLRewrite", "urlRewrite": {"path": path}});
    let mut filters: Vec<Value> =
        serde_json::from_value(rule.remove("filters").unwrap_or(json!([])))?;
    let index = filters
        .iter()
        .position(|filter| filter["type"] == "URLRewrite");
    match index {
        None => filters.extend(strips.then_some(own)),
        Some(index) if strips && filters[index]["urlRewrite"]["path"] == path => {}
        Some(index) if filters[index] == own => drop(filters.remove(index)),
        Some(_) => bail!(
            "route {} has another URLRewrite; edit it in a file and use `raftgate apply`",
            arguments.name
        ),
    }
    if !filters.is_empty() {
        rule.insert("filters".to_owned(), filters.into());
    }
    let [before, after] =
        [index.is_some(), strips].map(|strips| if strips { "stripped" } else { "kept" });
    Ok(Some(part("prefix", before, after)))
}

/// Returns the only object in `list`, inserting one if the list is empty.
fn only<'a>(owner: &'a mut Fields, list: &str, name: &str) -> anyhow::Result<&'a mut Fields> {
    let values = owner.entry(list).or_insert_with(|| json!([]));
    let values = values.as_array_mut().filter(|values| values.len() <= 1);
    let fields = values.and_then(|values| {
        if values.is_empty() {
            values.push(json!({}));
        }
        values.first_mut()?.as_object_mut()
    });
    fields.ok_or_else(|| {
        anyhow::anyhow!(
            "route {name} has several {list}, but `route set` supports only one: edit it in a \
             file with `raftgate get route {name} -o yaml > FILE` and `raftgate apply -f FILE`"
        )
    })
}

fn path_match(value: &str) -> Value {
    let path_type = if value.contains('{') {
        "PathTemplate"
    } else {
        "PathPrefix"
    };
    json!({"type": path_type, "value": value})
}

/// Sets the path of a match. An exact match remains exact.
fn change_path(route_match: &mut Fields, value: &str, name: &str) -> anyhow::Result<()> {
    let mut path = path_match(value);
    match route_match
        .get("path")
        .and_then(|path| path["type"].as_str())
    {
        Some("Exact") if path["type"] == "PathPrefix" => path["type"] = json!("Exact"),
        Some("RegularExpression") => {
            bail!(
                "route {name} has a regular expression as its path; edit the route in a file and \
                 use `raftgate apply`"
            )
        }
        _ => {}
    }
    route_match.insert("path".to_owned(), path);
    Ok(())
}

/// Replaces all backends with `service`. Keeps the other fields of an existing backend if it is the
/// only backend or is already named `service`.
fn change_backends(rule: &mut Fields, service: &str) {
    let stored = rule
        .get("backendRefs")
        .and_then(Value::as_array)
        .map_or(&[][..], Vec::as_slice);
    let kept = match stored {
        [only] => Some(only),
        several => several.iter().find(|backend| backend["name"] == service),
    };
    let mut backend = kept.and_then(Value::as_object).cloned().unwrap_or_default();
    // Weights only matter if there are multiple backends, and a weight of 0 would block all
    // requests.
    if stored.len() > 1 || backend.get("weight").is_some_and(|weight| weight == 0) {
        backend.remove("weight");
    }
    backend.insert("name".to_owned(), json!(service));
    rule.insert("backendRefs".to_owned(), json!([backend]));
}

/// Formats a change as `path: /a -> /b` or `path: /a (unchanged)`.
fn part(label: &str, before: &str, after: &str) -> String {
    if before == after {
        format!("{label}: {after} (unchanged)")
    } else {
        format!("{label}: {before} -> {after}")
    }
}

fn hosts(spec: &Fields) -> String {
    joined(spec.get("hostnames"), |host| {
        host.as_str().map(str::to_owned)
    })
    .unwrap_or_else(|| "all".to_owned())
}

fn path(rule: &Fields) -> String {
    let path = rule
        .get("matches")
        .and_then(|matches| matches.get(0))
        .and_then(|first| first.get("path"));
    let text = |key: &str| path.and_then(|path| path.get(key)).and_then(Value::as_str);
    let value = text("value").unwrap_or(PATH_DEFAULT);
    match text("type") {
        None | Some("PathPrefix" | "PathTemplate") => value.to_owned(),
        Some(other) => format!("{value} ({other})"),
    }
}

fn backends(rule: &Fields) -> String {
    let backend = |backend: &Value| {
        let name = backend["name"].as_str()?;
        Some(match &backend["weight"] {
            Value::Null => name.to_owned(),
            weight => format!("{name} (weight {weight})"),
        })
    };
    joined(rule.get("backendRefs"), backend).unwrap_or_else(|| "none".to_owned())
}

fn addresses(service: &Value) -> String {
    joined(service.get("endpoints"), |endpoint| {
        endpoint["address"].as_str().map(str::to_owned)
    })
    .unwrap_or_else(|| "none".to_owned())
}

/// Joins the formatted elements of a list with commas. Returns `None` if there are none.
fn joined(list: Option<&Value>, word: impl Fn(&Value) -> Option<String>) -> Option<String> {
    let words: Vec<String> = list?.as_array()?.iter().filter_map(word).collect();
    (!words.is_empty()).then(|| words.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(path: Option<&str>, hosts: &[&str]) -> RouteArguments {
        let hosts = hosts.iter().map(|host| (*host).to_owned()).collect();
        RouteArguments {
            name: "shop".to_owned(),
            hosts,
            strip_prefix: None,
            any_host: false,
            path: path.map(str::to_owned),
            to: Vec::new(),
            wait: false,
            yes: true,
            dry_run: false,
            impact: Default::default(),
            trial: Default::default(),
        }
    }

    fn changed(
        stored: &Value,
        arguments: &RouteArguments,
        service: Option<&str>,
    ) -> (Value, Vec<String>) {
        let mut parts = Vec::new();
        (
            change_route(Some(stored), arguments, service, &mut parts).unwrap(),
            parts,
        )
    }

    /// Returns a route that uses fields for which `route set` has no flags.
    fn stored() -> Value {
        json!({
            "hostnames": ["shop.example.com"],
            "listeners": ["public"],
            "rules": [{
                "name": "orders",
                "matches": [{"path": {"type": "PathPrefix", "value": "/orders"}, "method": "GET",
                    "headers": [{"name": "x", "value": "y"}]}],
                "filters": [{"type": "URLRewrite", "urlRewrite": {"hostname": "a.internal"}}],
                "backendRefs": [{"name": "orders", "weight": 1, "filters": []}],
                "timeouts": {"request": "10s"},
                "retry": {"attempts": 2},
            }],
        })
    }

    #[test]
    fn only_the_named_parts_change() {
        let (spec, parts) = changed(&stored(), &arguments(None, &[]), Some("py"));
        let mut expected = stored();
        expected["rules"][0]["backendRefs"][0]["name"] = json!("py");
        assert_eq!(spec, expected);
        let expected_parts = [
            "hosts: shop.example.com (unchanged)",
            "path: /orders (unchanged)",
            "service: orders (weight 1) -> py (weight 1)",
        ];
        assert_eq!(parts, expected_parts);

        let (spec, parts) = changed(
            &stored(),
            &arguments(Some("/v2/{id}"), &["b.com", "c.com"]),
            None,
        );
        let mut expected = stored();
        expected["hostnames"] = json!(["b.com", "c.com"]);
        expected["rules"][0]["matches"][0]["path"] =
            json!({"type": "PathTemplate", "value": "/v2/{id}"});
        assert_eq!(spec, expected);
        assert_eq!(
            parts[..2],
            [
                "hosts: shop.example.com -> b.com, c.com",
                "path: /orders -> /v2/{id}"
            ]
        );

        let (spec, parts) = changed(
            &stored(),
            &RouteArguments {
                any_host: true,
                ..arguments(None, &[])
            },
            None,
        );
        let mut expected = stored();
        expected.as_object_mut().unwrap().remove("hostnames");
        assert_eq!(
            (spec, parts[0].as_str()),
            (expected, "hosts: shop.example.com -> all")
        );
    }

    #[test]
    fn a_rule_without_matches_and_an_exact_path_are_preserved() {
        for rule in [
            json!({"backendRefs": [{"name": "a"}]}),
            json!({"matches": [{"method": "GET"}], "backendRefs": [{"name": "a"}]}),
        ] {
            let (spec, parts) =
                changed(&json!({"rules": [rule]}), &arguments(None, &[]), Some("b"));
            let mut expected = rule;
            expected["backendRefs"][0]["name"] = json!("b");
            assert_eq!(spec, json!({"rules": [expected]}));
            assert_eq!(
                parts,
                [
                    "hosts: all (unchanged)",
                    "path: / (unchanged)",
                    "service: a -> b"
                ]
            );
        }
        let exact = json!({"rules": [{"matches": [{"path": {"type": "Exact", "value": "/a"}}]}]});
        let (spec, parts) = changed(&exact, &arguments(Some("/b"), &[]), None);
        assert_eq!(
            spec["rules"][0]["matches"][0]["path"],
            json!({"type": "Exact", "value": "/b"})
        );
        assert_eq!(
            parts[1..],
            [
                "path: /a (Exact) -> /b (Exact)",
                "service: none (unchanged)"
            ]
        );
    }

    #[test]
    fn one_service_replaces_several() {
        let mut route = stored();
        route["rules"][0]["backendRefs"] = json!([{"name": "a", "weight": 9},
            {"name": "b", "weight": 0, "filters": [{"type": "x"}]}]);
        let (spec, parts) = changed(&route, &arguments(None, &[]), Some("b"));
        assert_eq!(
            spec["rules"][0]["backendRefs"],
            json!([{"name": "b", "filters": [{"type": "x"}]}])
        );
        assert_eq!(parts[2], "service: a (weight 9), b (weight 0) -> b");
        let (spec, _) = changed(&route, &arguments(None, &[]), Some("c"));
        assert_eq!(spec["rules"][0]["backendRefs"], json!([{"name": "c"}]));
    }

    #[test]
    fn changes_that_flags_cannot_express_are_rejected() {
        let rule = json!({"backendRefs": [{"name": "a"}]});
        let regular =
            json!({"matches": [{"path": {"type": "RegularExpression", "value": "/a.*"}}]});
        for (route, expected) in [
            (
                json!({"rules": [rule, rule]}),
                "route shop has several rules",
            ),
            (
                json!({"rules": [{"matches": [{"method": "GET"}, {"method": "PUT"}]}]}),
                "route shop has several matches",
            ),
            (json!({"rules": [regular]}), "a regular expression"),
        ] {
            let error = change_route(
                Some(&route),
                &arguments(Some("/b"), &[]),
                Some("b"),
                &mut Vec::new(),
            )
            .unwrap_err()
            .to_string();
            assert!(
                error.contains(expected) && error.contains("raftgate apply"),
                "{error}"
            );
        }
        let error = change_route(None, &arguments(Some("/b"), &[]), None, &mut Vec::new())
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("route shop does not exist; to create it, pass --to"),
            "{error}"
        );
    }

    #[test]
    fn a_new_route_matches_every_host_and_path() {
        let new = |arguments: &RouteArguments| {
            change_route(None, arguments, Some("s"), &mut Vec::new()).unwrap()
        };
        let rule =
            |path: Value| json!([{"matches": [{"path": path}], "backendRefs": [{"name": "s"}]}]);
        assert_eq!(
            new(&arguments(None, &[])),
            json!({"rules": rule(json!({"type": "PathPrefix", "value": "/"}))})
        );
        let template = rule(json!({"type": "PathTemplate", "value": "/v1/{id}"}));
        assert_eq!(
            new(&arguments(Some("/v1/{id}"), &["a.com"])),
            json!({"hostnames": ["a.com"], "rules": template})
        );
    }

    #[test]
    fn the_scheme_of_a_url_changes_the_protocol() {
        let stored = json!({"endpoints": [{"address": "h:443"}], "protocol": "https"});
        for (address, protocol) in [
            ("http://h:1", "http1"),
            ("https://h", "https"),
            ("h:1", "https"),
        ] {
            let changed = change_service(Some(&stored), "shop", address, &mut Vec::new());
            assert_eq!(changed["protocol"], protocol, "{address}");
        }
    }

    #[test]
    fn an_address_changes_the_endpoints_of_a_service_and_nothing_else() {
        let stored = json!({"endpoints": [{"address": "h:1", "weight": 3}], "protocol": "h2",
            "tls": {"hostname": "a"}});
        let mut parts = Vec::new();
        assert_eq!(
            change_service(Some(&stored), "shop", "h:1", &mut parts),
            stored
        );
        let mut expected = stored.clone();
        expected["endpoints"] = json!([{"address": "h:2"}]);
        assert_eq!(
            change_service(Some(&stored), "shop", "h:2", &mut parts),
            expected
        );
        assert_eq!(
            parts,
            [
                "endpoints of service shop: h:1 (unchanged)",
                "endpoints of service shop: h:1 -> h:2"
            ]
        );
        assert_eq!(
            change_service(None, "shop", "h:2", &mut parts),
            json!({"endpoints": [{"address": "h:2"}]})
        );
    }
}
