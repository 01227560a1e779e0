//! An Ingress, as a flat list of paths.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use raftgate_model::Name;
use raftgate_model::acme::CHALLENGE_PATH;
use raftgate_model::hostname::wildcard_of;
use raftgate_model::managed::ManagedBy;
use raftgate_model::spec::IngressSettings;
use serde::Deserialize;
use serde_json::Value;

use crate::Finding;
use crate::annotations::{self, Options, Refusal};

/// An Ingress whose annotations have been read.
pub struct Ingress {
    /// The object's identity.
    pub owner: ManagedBy,
    /// The differences that do not depend on other objects.
    pub findings: Vec<Finding>,
    pub(crate) options: Options,
    /// The paths of each host. The empty host matches all.
    pub(crate) paths: BTreeMap<String, Vec<Path>>,
    /// The root of each host on which this Ingress is the oldest, unless a rule has that path.
    pub(crate) root: Path,
    /// The hosts that redirect to another, each with its target.
    pub(crate) redirected: BTreeMap<String, String>,
    pub(crate) has_rules: bool,
    tls: Vec<Tls>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) enum PathType {
    Exact,
    Prefix,
    /// The same as `Prefix`, but a guard may also cover the rest of the last element.
    #[default]
    ImplementationSpecific,
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Path {
    pub(crate) path: String,
    pub(crate) path_type: PathType,
    pub(crate) backend: Option<Backend>,
    /// Whether this is the root that no rule lists. Its backend is the `defaultBackend`.
    #[serde(skip)]
    pub(crate) is_default: bool,
}

#[derive(Clone, Default, Deserialize)]
pub(crate) struct Backend {
    pub(crate) service: Option<ServiceBackend>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) struct ServiceBackend {
    pub(crate) name: String,
    port: Port,
}

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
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

impl Path {
    /// Returns true if the path is that of one HTTP-01 challenge, which the CA requests without a login.
    pub(crate) fn is_challenge(&self) -> bool {
        let is_token = |it: &str| {
            !it.is_empty()
                && it
                    .bytes()
                    .all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
        };
        self.path.strip_prefix(CHALLENGE_PATH).is_some_and(is_token)
    }

    pub(crate) fn is_exact(&self) -> bool {
        self.path_type == PathType::Exact
    }

    /// Returns the parts by which two paths are the same for ingress-nginx.
    pub(crate) fn key(&self) -> (&str, bool) {
        (&self.path, self.is_exact())
    }

    pub(crate) fn service(&self) -> Option<&ServiceBackend> {
        self.backend.as_ref()?.service.as_ref()
    }

    /// Returns the target of the rewrite, unless it changes nothing.
    pub(crate) fn rewrite<'a>(&self, ingress: &'a Ingress) -> Option<&'a str> {
        let target = ingress.options.rewrite_target.as_deref();
        target.filter(|it| *it != self.path && !self.is_challenge())
    }

    /// Returns true if the path makes all paths of its host expressions.
    pub(crate) fn is_expression(&self, ingress: &Ingress) -> bool {
        ingress.options.uses_regex || self.rewrite(ingress).is_some()
    }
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
        let (mut options, mut findings) = annotations::read(annotations, &owner, settings);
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
        let has_rules = !paths.is_empty();
        if !has_rules && spec.default_backend.is_some() {
            paths.insert(String::new(), Vec::new());
        }
        let root = Path {
            path: "/".to_owned(),
            path_type: PathType::Prefix,
            backend: spec.default_backend,
            is_default: true,
        };
        for path in paths.values_mut().flatten().filter(|it| it.path.is_empty()) {
            path.path.push('/');
        }
        if paths.is_empty() && findings.is_empty() {
            findings.push(Finding::refused(
                "`spec` has neither `rules` nor a `defaultBackend`",
            ));
        }
        let mut foreign = Vec::from_iter(
            paths
                .extract_if(.., |host, _| !settings.allows(host))
                .map(|(host, _)| host),
        );
        let hosts = paths
            .keys()
            .filter(|it| options.redirects_www && !it.is_empty() && !it.starts_with('*'));
        let other_spelling = |host: &str| {
            host.strip_prefix("www.")
                .map_or_else(|| format!("www.{host}"), str::to_owned)
        };
        let mut redirected = BTreeMap::from_iter(hosts.map(|it| (other_spelling(it), it.clone())));
        redirected.retain(|host, _| !paths.contains_key(host) && !options.aliases.contains(host));
        foreign.extend(
            redirected
                .extract_if(.., |host, _| !settings.allows(host))
                .map(|(host, _)| host),
        );
        foreign.extend(options.aliases.extract_if(.., |it| !settings.allows(it)));
        for host in foreign {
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
            root,
            redirected,
            has_rules,
            tls: spec.tls.unwrap_or_default(),
        }
    }

    /// Adds policies to all paths.
    ///
    /// # Errors
    ///
    /// Returns the reason why requests could avoid them. The Ingress then gets no requests.
    pub fn attach(
        &mut self,
        policies: Vec<Name>,
        settings: &IngressSettings,
    ) -> Result<(), &'static str> {
        if policies.is_empty() {
            return Ok(());
        }
        self.options.guards.attached = policies;
        if self.options.canary.is_some() {
            let problem = "a canary with a RequestPolicy gets no requests, because only the \
                           policies of its main Ingress apply";
            self.paths.clear();
            self.findings.push(Finding::refused(problem));
            return Err(problem);
        }
        if self.options.asks_for_passthrough && settings.allows_passthrough {
            let problem = "`ssl-passthrough` would bypass a RequestPolicy";
            self.refuse(problem, true);
            return Err(problem);
        }
        Ok(())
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

    /// Returns the other names of its hosts, which depend on all Ingresses of those hosts.
    pub(crate) fn aliases(&self) -> impl Iterator<Item = &str> {
        self.options
            .aliases
            .iter()
            .chain(self.redirected.keys())
            .map(String::as_str)
    }

    /// Returns the order in which ingress-nginx resolves conflicts. Within one second, the greater name
    /// counts as older. An object without a time has not been created yet.
    pub(crate) fn age(&self) -> (bool, Option<&str>, Reverse<String>) {
        let created = self.owner.created_at.as_deref();
        (created.is_none(), created, Reverse(self.label()))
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
