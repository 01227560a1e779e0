//! `get`: resources as tables, JSON or YAML.

use std::io;
use std::time::{Duration, UNIX_EPOCH};

use itertools::Itertools as _;
use serde_json::{Map, Value, json};

use super::arguments::{KINDS, Kind, Output};
use super::client::Client;
use super::pages::Pages;
use super::print::{BAD, STRONG, WARN, list, out, plain, raw, styled, table, text};
use super::stored::{find_at, segment};
use crate::table::Chain;

/// The end of the year 9999, in seconds of the Unix epoch: later times have no such form.
const LAST_SECOND: u64 = 253_402_300_799;

/// Hosts or endpoints that one row shows; `-o yaml` has them all.
const NAMES_MAX: usize = 5;

/// `get KIND [NAME]`
pub(super) async fn get(
    client: &Client,
    kind: Kind,
    name: Option<&str>,
    local: bool,
    output: Output,
) -> anyhow::Result<()> {
    if let Some(name) = name {
        if let ("services" | "routes", Some((discovery, _))) = (kind.plural, name.split_once(':')) {
            if kind.plural == "services"
                && output == Output::Table
                && print_endpoints(client, name).await?
            {
                return Ok(());
            }
            anyhow::bail!(
                "{name:?} is no resource: a registry's `routes` generate such names; see `raftgate get discovery {discovery}`"
            );
        }
        let consistency = if local { "?consistency=local" } else { "" };
        let resource = client
            .get(&format!(
                "/v1/{}/{}{consistency}",
                kind.plural,
                segment(name)
            ))
            .await?;
        if !raw(&resource, output)? {
            table(headings(kind), &[row(kind, &resource)]);
            match kind.plural {
                "services" => drop(print_endpoints(client, name).await?),
                "discoveries" => print_registries(client, Some(name)).await?,
                _ => {}
            }
        }
        return Ok(());
    }
    let mut pages = Pages::new(output, headings(kind));
    let printed = each_page(client, kind, local, |items| {
        pages.page(items, |item| row(kind, item))
    })
    .await;
    until_enough(printed.and_then(|()| pages.end()))?;
    if kind.plural == "discoveries" && output == Output::Table {
        print_registries(client, None).await
    } else {
        Ok(())
    }
}

/// `get all`: a table for each kind that has resources, or one list of all.
pub(super) async fn get_all(client: &Client, local: bool, output: Output) -> anyhow::Result<()> {
    let mut pages = Pages::new(output, &[]);
    let mut last = None;
    let printed = async {
        for kind in KINDS {
            let print = |items: &[Value]| {
                if output == Output::Table && !items.is_empty() && last != Some(kind) {
                    let gap = if last.replace(kind).is_some() {
                        "\n"
                    } else {
                        ""
                    };
                    out(format!("{gap}{}", styled(STRONG, kind.name)));
                    pages = Pages::new(output, headings(kind));
                }
                pages.page(items, |item| row(kind, item))
            };
            each_page(client, kind, local, print).await?;
        }
        if output == Output::Table && last.is_none() {
            out("no resources");
            return Ok(());
        }
        pages.end()
    };
    until_enough(printed.await)
}

/// A reader that has had enough, such as `head`, is no failure.
fn until_enough(printed: anyhow::Result<()>) -> anyhow::Result<()> {
    printed.or_else(
        |error| match error.downcast_ref::<io::Error>().map(io::Error::kind) {
            Some(io::ErrorKind::BrokenPipe) => Ok(()),
            _ => Err(error),
        },
    )
}

/// Prints how registries are doing, as the leader sees it; `wanted` alone, if it is named.
async fn print_registries(client: &Client, wanted: Option<&str>) -> anyhow::Result<()> {
    let Some(answer) = find_at(client, "/v1/registries").await? else {
        return Ok(());
    };
    if answer["nodeId"].is_null() {
        out(styled(
            WARN,
            "No leader: nobody follows the registries at present. After 30 s each node does so for itself",
        ));
        return Ok(());
    }
    let registries = answer["registries"]
        .as_array()
        .map_or(&[][..], Vec::as_slice);
    let registries: Vec<&Value> = registries
        .iter()
        .filter(|registry| wanted.is_none_or(|name| registry["name"] == name))
        .collect();
    if registries.is_empty() {
        return Ok(());
    }
    out(format!(
        "\nRegistries as node {} sees them:",
        plain(&answer, "nodeId")
    ));
    let row = |registry: &&Value| {
        let never = if registry["services"] == 0 {
            "- (no service uses it)"
        } else {
            "never"
        };
        let answered = registry["answeredAt"].as_str().unwrap_or(never).to_owned();
        let count = |field| plain(registry, field);
        vec![
            plain(registry, "name"),
            answered,
            count("services"),
            count("instances"),
            count("ready"),
            count("held"),
        ]
    };
    let rows: Vec<_> = registries.iter().map(row).collect();
    table(
        &[
            "NAME",
            "LAST RESPONSE",
            "SERVICES",
            "INSTANCES",
            "READY",
            "HELD",
        ],
        &rows,
    );
    for registry in registries {
        if registry["routeCount"]
            .as_u64()
            .is_some_and(|count| count > 0)
        {
            let routes: Vec<&str> = registry["routes"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str)
                .collect();
            out(format!(
                "{}: {} routes: {}",
                text(registry, "name"),
                registry["routeCount"],
                joined(&routes)
            ));
        }
        for problem in registry["problems"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
        {
            out(format!(
                "{} {problem}",
                styled(WARN, format!("{}:", text(registry, "name")))
            ));
        }
    }
    Ok(())
}

/// Prints the endpoints of a service as the node sees them. A node that does not serve the service yet, or is of an earlier version, has none.
pub(super) async fn print_endpoints(client: &Client, name: &str) -> anyhow::Result<bool> {
    let Some(answer) =
        find_at(client, &format!("/v1/services/{}/endpoints", segment(name))).await?
    else {
        return Ok(false);
    };
    let endpoints = answer["endpoints"]
        .as_array()
        .map_or(&[][..], Vec::as_slice);
    if endpoints.is_empty() {
        out("no endpoints");
    }
    if let Some(problem) = answer["discoveryProblem"].as_str() {
        out(format!(
            "{} {problem}",
            styled(WARN, "None from a registry:")
        ));
    }
    if endpoints.is_empty() {
        return Ok(true);
    }
    out(format!(
        "\nEndpoints as node {} sees them:",
        plain(&answer, "nodeId")
    ));
    let rows: Vec<_> = endpoints.iter().map(endpoint_row).collect();
    table(
        &["ENDPOINT", "SOURCE", "WEIGHT", "HEALTH", "SINCE", "REASON"],
        &rows,
    );
    if answer["panic"] == true {
        out(styled(
            WARN,
            "Too few endpoints are healthy (panicPercent): unhealthy ones get requests too",
        ));
    }
    if let Some(until) = answer["breakerOpenUntil"].as_str() {
        out(format!(
            "{} until {until}: too many requests failed",
            styled(BAD, "The breaker is open")
        ));
    }
    Ok(true)
}

fn endpoint_row(endpoint: &Value) -> Vec<String> {
    let without_requests = if endpoint["status"] == "Unready" {
        "not ready"
    } else {
        "draining"
    };
    let health = endpoint["exclusion"]
        .as_str()
        .unwrap_or(if endpoint["weight"] == 0 {
            without_requests
        } else {
            "ok"
        })
        .to_owned();
    let field = |name| endpoint[name].as_str().unwrap_or("-").to_owned();
    let until = endpoint["until"]
        .as_str()
        .map(|until| format!(" (until {until})"))
        .unwrap_or_default();
    let ids: Vec<&str> = endpoint["ids"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    let source = match endpoint["origin"].as_str() {
        Some("Registered") => format!("registered as {}", joined(&ids)),
        None | Some("Spec") => "spec".to_owned(),
        Some(registry) if endpoint["reserve"] == true => {
            format!("registry {registry} (held) as a reserve")
        }
        Some(registry) if endpoint["held"] == true => format!("registry {registry} (held)"),
        Some(registry) => format!("registry {registry}"),
    };
    vec![
        endpoint_name(endpoint),
        source,
        plain(endpoint, "weight"),
        health,
        field("since"),
        field("reason") + &until,
    ]
}

/// The address in the spec and, if that is a name, the address behind it.
pub(super) fn endpoint_name(endpoint: &Value) -> String {
    let address = text(endpoint, "address");
    endpoint["ip"]
        .as_str()
        .map_or_else(|| address.to_owned(), |ip| format!("{address} ({ip})"))
}

/// Passes every page of a kind on as it comes.
pub(super) async fn each_page(
    client: &Client,
    kind: Kind,
    local: bool,
    mut take: impl FnMut(&[Value]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let first = format!(
        "/v1/{}?limit=1000{}",
        kind.plural,
        if local { "&consistency=local" } else { "" }
    );
    let mut path = first.clone();
    loop {
        let page = client.get(&path).await?;
        take(list(&page, "items"))?;
        match text(&page, "continue") {
            "" => return Ok(()),
            next => path = format!("{first}&continue={}", segment(next)),
        }
    }
}

fn headings(kind: Kind) -> &'static [&'static str] {
    match kind.plural {
        "routes" | "grpcroutes" => &[
            "NAME",
            "REVISION",
            "UPDATED",
            "HOSTNAMES",
            "RULES",
            "PATHS",
            "TARGETS",
        ],
        "certificates" => &["NAME", "REVISION", "UPDATED", "HOSTNAMES", "EXPIRES"],
        "discoveries" => &["NAME", "REVISION", "UPDATED", "TYPE", "ADDRESSES"],
        "policies" => &["NAME", "REVISION", "UPDATED", "SECTIONS", "LISTENERS"],
        "consumers" => &["NAME", "REVISION", "UPDATED", "GROUPS", "CREDENTIALS"],
        _ => &["NAME", "REVISION", "UPDATED", "PROTOCOL", "ENDPOINTS"],
    }
}

/// The first of `names`, and how many more there are: one long list would make every row of the table as wide.
fn joined(names: &[impl AsRef<str>]) -> String {
    let mut shown: Vec<String> = names
        .iter()
        .take(NAMES_MAX)
        .map(|name| name.as_ref().to_owned())
        .collect();
    if let Some(more) = names.len().checked_sub(NAMES_MAX).filter(|&more| more > 0) {
        shown.push(format!("+{more}"));
    }
    shown.join(",")
}

fn row(kind: Kind, resource: &Value) -> Vec<String> {
    let spec = &resource["spec"];
    let strings = |list: &Value, pick: fn(&Value) -> &str| {
        list.as_array()
            .map(|list| joined(&list.iter().map(pick).collect::<Vec<_>>()))
            .filter(|joined| !joined.is_empty())
    };
    let (first, second) = match kind.plural {
        "routes" | "grpcroutes" => {
            let hosts = strings(&spec["hostnames"], |host| host.as_str().unwrap_or_default());
            let rules = spec["rules"].as_array().map_or(0, Vec::len);
            (hosts.unwrap_or_else(|| "*".to_owned()), rules.to_string())
        }
        "certificates" => certificate(spec),
        "policies" => {
            let is_section = |name: &&String| !matches!(name.as_str(), "enabled" | "listeners");
            let sections: Vec<&String> = spec
                .as_object()
                .into_iter()
                .flat_map(Map::keys)
                .filter(is_section)
                .collect();
            let off = if spec["enabled"] == false {
                " (off)"
            } else {
                ""
            };
            let listeners = strings(&spec["listeners"], |name| name.as_str().unwrap_or_default());
            (
                format!("{}{off}", joined(&sections)),
                listeners.unwrap_or_else(|| "-".to_owned()),
            )
        }
        "consumers" => {
            let groups = strings(&spec["groups"], |group| group.as_str().unwrap_or_default());
            let keys = strings(&spec["apiKeys"], |key| text(key, "name"))
                .map(|keys| format!("keys {keys}"));
            let users = strings(&spec["passwords"], |user| text(user, "username"))
                .map(|users| format!("users {users}"));
            let count = spec["certificates"].as_array().map_or(0, Vec::len);
            let certificates = (count > 0).then(|| format!("{count} certificates"));
            let shown: Vec<String> = keys.into_iter().chain(users).chain(certificates).collect();
            let off = if spec["enabled"] == false {
                " (off)"
            } else {
                ""
            };
            (
                groups.unwrap_or_else(|| "-".to_owned()),
                if shown.is_empty() {
                    "-".to_owned()
                } else {
                    shown.join("; ") + off
                },
            )
        }
        "discoveries" => {
            let addresses = strings(&spec["addresses"], |address| {
                address.as_str().unwrap_or_default()
            });
            let servers = strings(&spec["servers"], |server| {
                server.as_str().unwrap_or_default()
            });
            (
                plain(spec, "type"),
                addresses.or(servers).unwrap_or_else(|| "-".to_owned()),
            )
        }
        _ => {
            let endpoints = strings(&spec["endpoints"], |endpoint| text(endpoint, "address"));
            let registry = spec["discovery"]["source"]
                .as_str()
                .map(|source| format!("from {source}"));
            let endpoints = endpoints
                .into_iter()
                .chain(registry)
                .reduce(|listed, registry| format!("{listed} and {registry}"));
            let protocol = spec["protocol"].as_str().unwrap_or("http1");
            (
                protocol.to_owned(),
                endpoints.unwrap_or_else(|| "-".to_owned()),
            )
        }
    };
    let mut row = vec![
        plain(resource, "name"),
        plain(resource, "revision"),
        plain(resource, "updatedAt"),
        first,
        second,
    ];
    if matches!(kind.plural, "routes" | "grpcroutes") {
        row.extend([paths, targets].map(|of_rule| {
            let cells: Vec<String> = list(spec, "rules")
                .iter()
                .flat_map(of_rule)
                .unique()
                .collect();
            if cells.is_empty() {
                "-".to_owned()
            } else {
                joined(&cells)
            }
        }));
    }
    row
}

/// The paths that a rule matches, or its gRPC methods.
fn paths(rule: &Value) -> Vec<String> {
    let path = |found: &Value| match found["method"].is_object() {
        true => ["service", "method"]
            .map(|part| format!("/{}", found["method"][part].as_str().unwrap_or("*")))
            .concat(),
        false => found["path"]["value"].as_str().unwrap_or("/").to_owned(),
    };
    match list(rule, "matches") {
        [] => vec!["/".to_owned()],
        matches => matches.iter().map(path).collect(),
    }
}

fn targets(rule: &Value) -> Vec<String> {
    let redirects = list(rule, "filters")
        .iter()
        .any(|filter| filter["type"] == "RequestRedirect");
    let services = list(rule, "backendRefs")
        .iter()
        .map(|backend| plain(backend, "name"));
    services
        .chain(redirects.then(|| "(redirect)".to_owned()))
        .collect()
}

/// The hosts of a certificate, and when it expires.
fn certificate(spec: &Value) -> (String, String) {
    let Ok(chain) = Chain::read(text(spec, "certificate")) else {
        return ("?".to_owned(), "?".to_owned());
    };
    let hosts = if chain.hosts.is_empty() {
        "-".to_owned()
    } else {
        joined(&chain.hosts)
    };
    let default = if spec["default"] == json!(true) {
        ",*"
    } else {
        ""
    };
    let expires = UNIX_EPOCH
        + Duration::from_secs(u64::try_from(chain.not_after).unwrap_or(0).min(LAST_SECOND));
    (
        format!("{hosts}{default}"),
        humantime::format_rfc3339_seconds(expires).to_string(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_show_what_matters() {
        let kind = |name, plural| Kind { name, plural };
        let route = json!({"name": "a", "revision": 3, "updatedAt": "t", "spec": {"hostnames": ["x", "y"], "rules": [{}, {}]}});
        assert_eq!(
            row(kind("Route", "routes"), &route),
            ["a", "3", "t", "x,y", "2", "/", "-"]
        );
        assert_eq!(
            row(kind("GRPCRoute", "grpcroutes"), &route),
            row(kind("Route", "routes"), &route)
        );
        let wide = json!({"name": "a", "spec": {"hostnames": ["a", "b", "c", "d", "e", "f", "g"]}});
        assert_eq!(row(kind("Route", "routes"), &wide)[3], "a,b,c,d,e,+2");
        let service = json!({"name": "s", "revision": 4, "updatedAt": "t", "spec": {"endpoints": [{"address": "h:1"}]}});
        assert_eq!(
            row(kind("Service", "services"), &service),
            ["s", "4", "t", "http1", "h:1"]
        );
        let mut followed = json!({"spec": {"discovery": {"source": "consul"}}});
        assert_eq!(
            row(kind("Service", "services"), &followed)[4],
            "from consul"
        );
        followed["spec"]["endpoints"] = service["spec"]["endpoints"].clone();
        assert_eq!(
            row(kind("Service", "services"), &followed)[4],
            "h:1 and from consul"
        );
        let key = rcgen::KeyPair::generate().unwrap();
        let mut parameters =
            rcgen::CertificateParams::new(vec!["a.com".to_owned(), "*.a.com".to_owned()]).unwrap();
        parameters.not_after = rcgen::date_time_ymd(2031, 5, 6);
        let chain = parameters.self_signed(&key).unwrap().pem();
        let mut certificate = json!({"name": "c", "revision": 5, "updatedAt": "t", "spec": {"certificate": chain, "default": true}});
        let shown = row(kind("Certificate", "certificates"), &certificate);
        assert_eq!(
            shown,
            ["c", "5", "t", "*.a.com,a.com,*", "2031-05-06T00:00:00Z"]
        );
        certificate["spec"]["certificate"] = json!("later");
        assert_eq!(
            row(kind("Certificate", "certificates"), &certificate)[3..],
            ["?", "?"]
        );
    }
}
