//! Reads the labels of a container. An invalid label makes the container unusable, because
//! ignoring the label could drop a guard.

use std::collections::BTreeMap;

use itertools::Itertools as _;
use raftgate_model::docker::Container;
use raftgate_model::path::{EscapedSlashes, normalize};
use raftgate_model::spec::{format_duration, hostname_or_wildcard, parse_route, parse_service};
use raftgate_model::spelling::suggestion;
use raftgate_model::{Name, hostname, units};
use serde_json::json;

use super::address::{Choice, Machine};
use super::listed::{Listed, SWARM_SERVICE};

const KEYS: [&str; 8] = [
    "raftgate.host",
    "raftgate.path",
    "raftgate.strip-prefix",
    "raftgate.port",
    "raftgate.network",
    "raftgate.policies",
    "raftgate.service",
    "raftgate.wait",
];
const VALUE_BYTES_MAX: usize = 2_048;
const SERVICE_CHARS_MAX: usize = 180;

/// Removes the quotes that Compose keeps in a list of labels.
fn unquoted(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || "\"'`".contains(c))
}

fn items(text: &str) -> impl Iterator<Item = String> {
    let parts = text
        .trim_matches(['[', ']'])
        .split(|c: char| c == ',' || c.is_whitespace());
    parts
        .map(|part| unquoted(part).to_lowercase())
        .filter(|item| !item.is_empty())
        .unique()
}

/// Returns true if a container has a label that starts with `product`.
pub(super) fn has_labels_of(listed: &Listed, product: &str) -> bool {
    listed
        .labels
        .keys()
        .any(|key| unquoted(key).to_lowercase().starts_with(product))
}

/// Returns a label of Compose. Labels that a container has only inherited from an image that Compose
/// has built are ignored.
pub(super) fn of_compose<'a>(listed: &'a Listed, name: &str) -> Option<&'a str> {
    let label = |name| listed.labels.get(&format!("com.docker.compose.{name}"));
    label("oneoff")
        .or(label("container-number"))
        .and(label(name))
        .map(String::as_str)
}

/// Returns true for the containers of `compose run` and of hooks. They have their service's labels, but run
/// another command.
pub(super) fn is_temporary(listed: &Listed) -> bool {
    of_compose(listed, "oneoff") == Some("True")
        || listed.labels.contains_key("com.docker.compose.hook")
}

/// Our labels of one container, and the first mistake in them.
#[derive(Default)]
struct Labels<'a> {
    values: BTreeMap<String, &'a str>,
    fault: Option<String>,
}

impl<'a> Labels<'a> {
    fn of(listed: &'a Listed) -> Labels<'a> {
        let mut labels = Labels::default();
        for (key, value) in &listed.labels {
            let key = format!("{:.64}", unquoted(key).to_lowercase());
            let value = unquoted(value);
            if !key.starts_with("raftgate") {
                continue;
            }
            if !KEYS.contains(&key.as_str()) {
                let hint = Some(suggestion(&key, KEYS.into_iter())).filter(|hint| !hint.is_empty());
                let hint =
                    hint.unwrap_or_else(|| format!("; valid labels are {}", KEYS.join(", ")));
                labels.fail(format!("the label {key:?} is unknown{hint}"));
            } else if items(value).next().is_none() {
                // An empty value usually comes from a variable that was not set.
                labels.fail(format!("{key} needs a value; set one, or remove the label"));
            } else if value.len() > VALUE_BYTES_MAX {
                labels.fail(format!(
                    "{key} has over {VALUE_BYTES_MAX} bytes; shorten it"
                ));
            } else if labels
                .values
                .insert(key.clone(), value)
                .is_some_and(|other| other != value)
            {
                labels.fail(format!(
                    "{key} has two spellings with different values; remove one"
                ));
            }
        }
        labels
    }

    fn fail(&mut self, fault: String) {
        self.fault.get_or_insert(fault);
    }

    fn get(&self, name: &str) -> Option<&'a str> {
        self.values.get(&format!("raftgate.{name}")).copied()
    }

    fn check<T>(&mut self, name: &str, text: &str, expected: &str, value: Option<T>) -> Option<T> {
        if value.is_none() {
            self.fail(format!("raftgate.{name} needs {expected}, not {text:?}"));
        }
        value
    }

    fn one<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        let text = self.get(name)?;
        self.check(name, text, expected, parse(text))
    }

    fn each<T>(&mut self, name: &str, expected: &str, parse: impl Fn(&str) -> Option<T>) -> Vec<T> {
        items(self.get(name).unwrap_or_default())
            .filter_map(|item| self.check(name, &item, expected, parse(&item)))
            .collect()
    }
}

fn host(text: &str) -> Option<String> {
    hostname_or_wildcard(&hostname::to_ascii(hostname::without_dot(text)))
        .ok()
        .filter(|host| !host.contains('*'))
}

/// Returns a prefix in its one normal spelling, so that another project cannot claim the same path
/// with a different spelling.
fn path(text: &str) -> Option<String> {
    let absolute = format!("/{}", text.trim_matches('/'));
    let normal = normalize(&absolute, EscapedSlashes::Refuse).ok()?;
    let path = format!("/{}", normal.trim_matches('/'));
    let route = json!({"rules": [{"matches": [{"path": {"value": path}}]}]});
    (parse_route(&route).is_ok() && !text.contains(['*', ','])).then_some(path)
}

/// Returns the valid start of a path such as `/admin/*`, whose requests must not go to another route.
fn intended_path(text: &str) -> Option<String> {
    path(
        text.split(|c: char| !c.is_ascii_alphanumeric() && !"/-_".contains(c))
            .next()?,
    )
}

fn boolean(text: &str) -> Option<bool> {
    match text.to_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Returns a valid `waitForEndpoint` in its stored form.
fn waiting_time(text: &str) -> Option<String> {
    let time = format_duration(units::duration(text)?);
    parse_service(&json!({"waitForEndpoint": time}))
        .is_ok()
        .then_some(time)
}

fn default_service(listed: &Listed) -> String {
    let name = match of_compose(listed, "project").zip(of_compose(listed, "service")) {
        Some((project, service)) => format!("{project}-{service}"),
        None => listed
            .labels
            .get(SWARM_SERVICE)
            .unwrap_or(&listed.name)
            .clone(),
    };
    let valid = name.to_lowercase().replace(
        |c: char| !c.is_ascii_alphanumeric() && !"._".contains(c),
        "-",
    );
    format!("{valid:.SERVICE_CHARS_MAX$}")
        .trim_matches(['-', '.', '_'])
        .to_owned()
}

/// Describes a container for the leader.
pub(super) fn describe(listed: &Listed, machine: &Machine<'_>) -> Container {
    let mut labels = Labels::of(listed);
    let hosts = labels.each("host", "names such as shop.example.com", host);
    let path = labels.one("path", "one prefix such as /api", path);
    let policies = labels.each("policies", "names of policies", |name| Name::new(name).ok());
    let strips_prefix = labels.one("strip-prefix", "true or false", boolean);
    let service = labels.one("service", "a name such as shop", |name| {
        Some(name.to_lowercase())
            .filter(|name| Name::new(name).is_ok() && name.len() <= SERVICE_CHARS_MAX)
    });
    let wait = labels.one(
        "wait",
        "a duration from 1s to 5m, such as 30s",
        waiting_time,
    );
    let choice = Choice {
        port: labels.one("port", "the number of the container's own port", |port| {
            port.trim_end_matches("/tcp")
                .parse()
                .ok()
                .filter(|port| *port > 0)
        }),
        network: labels.get("network"),
        needs_port: !hosts.is_empty(),
    };
    if hosts.is_empty()
        && let Some(name) = ["policies", "path", "strip-prefix"]
            .into_iter()
            .find(|name| labels.get(name).is_some())
    {
        labels.fail(format!(
            "raftgate.{name} applies only to the routes of raftgate.host; add that label"
        ));
    }
    let address = (listed.is_ready && !machine.is_detached(listed))
        .then(|| machine.address_of(listed, choice));
    let (address, obstacle) = match address.filter(|_| labels.fault.is_none()).transpose() {
        Ok(address) => (address, None),
        Err(obstacle) => (None, Some(obstacle.to_string())),
    };
    Container {
        node: machine.node,
        name: listed.name.clone(),
        created: listed.created,
        project: format!(
            "{:.SERVICE_CHARS_MAX$}",
            of_compose(listed, "project").unwrap_or("-")
        ),
        service: service.unwrap_or_else(|| default_service(listed)),
        hosts: hosts.into_iter().collect(),
        path: labels.get("path").map_or(Some("/".to_owned()), |text| {
            path.or_else(|| intended_path(text))
        }),
        strips_prefix: strips_prefix == Some(true),
        policies,
        wait,
        address,
        obstacle,
        is_exposed: machine.is_exposed(listed, choice),
        fault: labels.fault,
    }
}
