//! Reads a container from an engine's JSON. A missing or unknown value affects only that container.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use itertools::Itertools as _;
use serde_json::Value;

/// The label with the name of a task's service in Swarm.
pub(super) const SWARM_SERVICE: &str = "com.docker.swarm.service.name";

/// A TCP port that a container exposes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Port {
    pub(super) private: u16,
    /// The machine's address and port, if it is published.
    pub(super) public: Option<(String, u16)>,
}

/// A container's place in one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Attachment {
    /// The container's address, with the length of the network's prefix.
    pub(super) address: IpNet,
    /// The address of the engine's machine, if the network is a bridge.
    pub(super) gateway: Option<IpAddr>,
}

impl Attachment {
    fn read(network: &Value) -> Option<Attachment> {
        let families = [
            ["IPAddress", "IPPrefixLen", "Gateway"],
            ["GlobalIPv6Address", "GlobalIPv6PrefixLen", "IPv6Gateway"],
        ];
        families.into_iter().find_map(|[address, prefix, gateway]| {
            let prefix = u8::try_from(network[prefix].as_u64().unwrap_or_default()).ok()?;
            Some(Attachment {
                address: IpNet::new(text(&network[address]).parse().ok()?, prefix).ok()?,
                gateway: text(&network[gateway]).parse().ok(),
            })
        })
    }
}

/// A container as its engine lists it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Listed {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) created: i64,
    pub(super) labels: BTreeMap<String, String>,
    /// Whether the container runs, and passes its health check if it has one.
    pub(super) is_ready: bool,
    pub(super) ports: Vec<Port>,
    pub(super) networks: BTreeMap<String, Attachment>,
    /// The value of `--network`, such as `host` or `container:ID`.
    pub(super) network_mode: String,
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl Listed {
    pub(super) fn read(entry: &Value) -> Listed {
        let members = |pointer| {
            entry
                .pointer(pointer)
                .and_then(Value::as_object)
                .into_iter()
                .flatten()
        };
        let items = |name: &str| entry[name].as_array().into_iter().flatten();
        let number = |value: &Value| u16::try_from(value.as_u64()?).ok().filter(|port| *port > 0);
        let ports = items("Ports")
            .filter(|port| port["Type"] == "tcp")
            .filter_map(|port| {
                Some(Port {
                    private: number(&port["PrivatePort"])?,
                    public: number(&port["PublicPort"])
                        .map(|public| (text(&port["IP"]).to_owned(), public)),
                })
            });
        // Swarm's network `ingress` carries only the traffic of its own published ports.
        let is_task = entry["Labels"][SWARM_SERVICE].is_string();
        let networks = members("/NetworkSettings/Networks")
            .filter(|(name, _)| !(is_task && *name == "ingress"))
            .filter_map(|(name, network)| Some((name.clone(), Attachment::read(network)?)));
        // Before API 1.52, only `Status` has the health, as in "Up 3 seconds (health: starting)".
        let in_status = text(&entry["Status"]).split(['(', ')']).nth(1);
        let health = entry["Health"]["Status"].as_str().or(in_status);
        // A linked container also has names such as `/other/alias`.
        let names = items("Names").map(|name| text(name).trim_start_matches('/'));
        Listed {
            id: text(&entry["Id"]).to_owned(),
            name: names
                .min_by_key(|name| name.contains('/'))
                .unwrap_or(text(&entry["Id"]))
                .to_owned(),
            created: entry["Created"].as_i64().unwrap_or_default(),
            labels: members("/Labels")
                .map(|(key, value)| (key.clone(), text(value).to_owned()))
                .collect(),
            is_ready: entry["State"] == "running"
                && matches!(health, None | Some("healthy" | "none" | "")),
            // The engine returns a different order in each call.
            ports: ports.sorted().collect(),
            networks: networks.collect(),
            network_mode: text(&entry["HostConfig"]["NetworkMode"]).to_owned(),
        }
    }
}

impl Listed {
    /// Adds the facts that Podman shows only for a single container. Its list has no health, no mode of the
    /// network, no unpublished ports, and only the first port of a range.
    pub(super) fn complete(&mut self, details: &Value) {
        let health = text(&details["State"]["Health"]["Status"]);
        self.is_ready &= matches!(health, "healthy" | "none" | "");
        self.network_mode = text(&details["HostConfig"]["NetworkMode"]).to_owned();
        let bindings = &details["NetworkSettings"]["Ports"];
        let names = [bindings, &details["Config"]["ExposedPorts"]]
            .into_iter()
            .filter_map(Value::as_object)
            .flat_map(|ports| ports.keys());
        self.ports.clear();
        for name in names.unique() {
            let Some(Ok(private)) = name.strip_suffix("/tcp").map(str::parse) else {
                continue;
            };
            let public = bindings[name]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|binding| {
                    Some((
                        text(&binding["HostIp"]).to_owned(),
                        text(&binding["HostPort"]).parse().ok()?,
                    ))
                });
            self.ports.extend(
                public
                    .map(Some)
                    .pad_using(1, |_| None)
                    .map(|public| Port { private, public }),
            );
        }
        self.ports.sort();
    }
}
