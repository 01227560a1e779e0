//! An Ingress, as a flat list of paths.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;

use crate::Finding;
use crate::annotations::{self, Options, Refusal};
use crate::model::hostname::wildcard_of;
use crate::model::managed::ManagedBy;
use crate::model::spec::IngressSettings;

/// An Ingress whose annotations have been read.
pub struct Ingress {
    /// The object's identity.
    pub owner: ManagedBy,
    /// The differences that do not depend on other objects.
    pub findings: Vec<Finding>,
    pub(crate) options: Options,
    /// The paths of each host. The empty host matches all.
    pub(crate) paths: BTreeMap<String, Vec<Path>>,
    tls: Vec<Tls>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) enum PathType {
    Exact,
    Prefix,
    /// A prefix that can end within an element, as nginx's locations do.
    #[default]
    ImplementationSpecific,
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Path {
    pub(crate) path: String,
    pub(crate) path_type: PathType,
    pub(crate) backend: Backend,
    /// Whether this is the `defaultBackend`.
    #[serde(skip)]
    pub(crate) is_default: bool,
}

#[derive(Clone, Default, Deserialize)]
pub(crate) struct Backend {
    pub(crate) service: Option<ServiceBackend>,
}

#[derive(Clone, Deserialize)]
pub(crate) struct ServiceBackend {
    pub(crate) name: String,
    port: Port,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct Port {
    name: String,
    number: u16,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Spec {
    default_backend: Option<Backend>,
    rules: Option<Vec<Rule>>,
    tls: Option<Vec<Tls>>,
}

#[derive(Deserialize)]
struct Rule {
    host: Option<String>,
    http: Option<Http>,
}

#[derive(Deserialize)]
struct Http {
    paths: Vec<Path>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Tls {
    hosts: Option<Vec<String>>,
    secret_name: Option<String>,
}

impl ServiceBackend {
    /// Returns the port's name or number.
    pub(crate) fn port(&self) -> String {
        match self.port.number {
            0 => self.port.name.clone(),
            number => number.to_string(),
        }
    }
}

impl Ingress {
    /// Returns the class that an Ingress names, if it names one.
    pub fn class<'a>(
        annotations: &'a BTreeMap<String, String>,
        spec: &'a Value,
    ) -> Option<&'a str> {
        let annotated = annotations
            .get("kubernetes.io/ingress.class")
            .map(String::as_str);
        spec["ingressClassName"]
            .as_str()
            .or(annotated)
            .filter(|it| !it.is_empty())
    }

    /// Reads an Ingress of `networking.k8s.io/v1`.
    pub fn read(
        owner: ManagedBy,
        annotations: &BTreeMap<String, String>,
        spec: &Value,
        settings: &IngressSettings,
    ) -> Ingress {
        let (mut options, mut findings) =
            annotations::read(annotations, &owner.namespace, settings);
        let spec = Spec::deserialize(spec).unwrap_or_else(|error| {
            findings.push(Finding::refused(format!(
                "all paths of its hosts respond with 500, because `spec` is not valid: {error}"
            )));
            options.refusal = Refusal::Hosts;
            let hosts = spec["rules"]
                .as_array()
                .into_iter()
                .flatten()
                .map(|it| it["host"].as_str());
            let rules = hosts.map(|host| Rule {
                host: host.map(str::to_owned),
                http: None,
            });
            Spec {
                rules: Some(rules.collect()),
                ..Spec::default()
            }
        });
        let mut paths: BTreeMap<String, Vec<Path>> = BTreeMap::new();
        for rule in spec.rules.into_iter().flatten() {
            let of_host = paths
                .entry(rule.host.unwrap_or_default().to_ascii_lowercase())
                .or_default();
            of_host.extend(rule.http.into_iter().flat_map(|it| it.paths));
        }
        if let Some(backend) = spec.default_backend {
            if paths.is_empty() {
                paths.insert(String::new(), Vec::new());
            }
            let default = Path {
                backend,
                is_default: true,
                ..Path::default()
            };
            paths.values_mut().for_each(|it| it.push(default.clone()));
        }
        for path in paths.values_mut().flatten().filter(|it| it.path.is_empty()) {
            path.path.push('/');
        }
        if paths.is_empty() && findings.is_empty() {
            findings.push(Finding::refused(
                "`spec` has neither `rules` nor a `defaultBackend`",
            ));
        }
        let foreign = paths.extract_if(.., |host, _| !settings.allows(host));
        let aliases = options.aliases.extract_if(.., |it| !settings.allows(it));
        for host in foreign.map(|(host, _)| host).chain(aliases) {
            let subject = if host.is_empty() {
                "a rule without a host"
            } else {
                &host
            };
            findings.push(Finding::refused(format!(
                "{subject} is not served, because it is not in `ingress.hostnames`"
            )));
        }
        options
            .aliases
            .retain(|it| !paths.is_empty() && !paths.contains_key(it));
        Ingress {
            owner,
            findings,
            options,
            paths,
            tls: spec.tls.unwrap_or_default(),
        }
    }

    /// Refuses the paths because of `problem`, or all paths of the hosts if they may be misread.
    pub fn refuse(&mut self, problem: &str, has_readable_paths: bool) {
        let (refusal, subject) = match has_readable_paths {
            true => (Refusal::Paths, "the paths"),
            false => (Refusal::Hosts, "all paths of its hosts"),
        };
        self.options.refusal = self.options.refusal.max(refusal);
        self.findings.push(Finding::refused(format!(
            "{subject} respond with 500, because {problem}"
        )));
    }

    /// Returns the hosts, followed by the aliases. The empty host matches all.
    pub fn hosts(&self) -> impl Iterator<Item = &str> {
        self.paths.keys().map(String::as_str).chain(self.aliases())
    }

    /// Returns the other names of the first host, which depend on all its Ingresses.
    pub fn aliases(&self) -> impl Iterator<Item = &str> {
        self.options.aliases.iter().map(String::as_str)
    }

    /// Returns the order in which conflicts are resolved.
    pub fn age(&self) -> (Option<&str>, &str, &str) {
        let owner = &self.owner;
        (owner.created_at.as_deref(), &owner.namespace, &owner.name)
    }

    pub(crate) fn label(&self) -> String {
        format!("{}/{}", self.owner.namespace, self.owner.name)
    }

    pub(crate) fn has_tls(&self) -> bool {
        !self.tls.is_empty()
    }

    /// Returns the Secrets whose entries list `host`, or those whose entries do not.
    pub(crate) fn secrets(&self, host: &str, is_listed: bool) -> BTreeSet<&str> {
        let wildcard = wildcard_of(host);
        let lists = |tls: &Tls| {
            tls.hosts
                .iter()
                .flatten()
                .any(|it| it == host || Some(it) == wildcard.as_ref())
        };
        let entries = self.tls.iter().filter(|it| lists(it) == is_listed);
        entries
            .filter_map(|it| it.secret_name.as_deref())
            .filter(|it| !it.is_empty())
            .collect()
    }
}
