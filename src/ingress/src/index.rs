//! All Ingresses of one class, and the hosts that a change of one affects.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use itertools::Itertools as _;

use crate::Ingress;
use crate::locations::{canary_paths, written_paths};
use crate::object::{Path, ServiceBackend};

/// The namespace and name of an Ingress.
type Key = (String, String);

/// The Ingresses of one class.
#[derive(Default)]
pub struct Ingresses {
    objects: BTreeMap<Key, Rc<Ingress>>,
    /// The Ingresses of each host and alias.
    members: BTreeMap<String, BTreeMap<Key, Rc<Ingress>>>,
    /// The canaries of each main backend, by its namespace.
    canaries: BTreeMap<(String, ServiceBackend), Vec<Link>>,
}

/// A path of a canary that matches a path of a main Ingress.
struct Link {
    host: String,
    canary: Rc<Ingress>,
    path: Path,
}

impl Ingresses {
    /// Returns an Ingress.
    pub fn get(&self, namespace: &str, name: &str) -> Option<&Ingress> {
        self.objects
            .get(&(namespace.to_owned(), name.to_owned()))
            .map(AsRef::as_ref)
    }

    /// Returns all Ingresses.
    pub fn iter(&self) -> impl Iterator<Item = &Ingress> {
        self.objects.values().map(AsRef::as_ref)
    }

    /// Returns the Ingresses whose [`Ingress::hosts`] contain `host`.
    pub fn of_host(&self, host: &str) -> impl Iterator<Item = &Ingress> + use<'_> {
        self.members
            .get(host)
            .into_iter()
            .flat_map(BTreeMap::values)
            .map(AsRef::as_ref)
    }

    pub(crate) fn hosts(&self) -> impl Iterator<Item = &str> {
        self.members.keys().map(String::as_str)
    }

    /// Returns the Ingresses that have a rule for `host`, oldest first.
    pub(crate) fn with_rules_for(&self, host: &str) -> Vec<&Ingress> {
        let all = self.of_host(host).filter(|it| it.paths.contains_key(host));
        all.sorted_by_cached_key(|it| it.age()).collect()
    }

    /// Returns the oldest canary of a backend. It covers all paths that have this backend, on all hosts.
    pub(crate) fn canary(
        &self,
        namespace: &str,
        main: &ServiceBackend,
    ) -> Option<(&Ingress, &Path)> {
        let links = self.canaries.get(&(namespace.to_owned(), main.clone()))?;
        let oldest = links.iter().min_by_key(|it| (it.canary.age(), &it.host))?;
        Some((&oldest.canary, &oldest.path))
    }

    /// Adds, replaces or removes an Ingress. Returns the hosts that must be planned again.
    pub fn set(
        &mut self,
        namespace: &str,
        name: &str,
        ingress: Option<Ingress>,
    ) -> BTreeSet<String> {
        let key = (namespace.to_owned(), name.to_owned());
        let (old, new) = (self.objects.remove(&key), ingress.map(Rc::new));
        for host in old.iter().flat_map(|it| it.hosts()) {
            if self
                .members
                .get_mut(host)
                .is_some_and(|it| it.remove(&key).is_some() && it.is_empty())
            {
                self.members.remove(host);
            }
        }
        if let Some(new) = &new {
            for host in new.hosts() {
                self.members
                    .entry(host.to_owned())
                    .or_default()
                    .insert(key.clone(), Rc::clone(new));
            }
            self.objects.insert(key, Rc::clone(new));
        }
        let is_canary = |it: &Ingress| it.options.canary.is_some();
        let mut hosts: BTreeSet<String> = old
            .iter()
            .chain(&new)
            .flat_map(|it| it.hosts())
            .map(str::to_owned)
            .collect();
        let mut backends = BTreeSet::new();
        for host in &hosts {
            if old.as_deref().is_some_and(is_canary) || self.of_host(host).any(is_canary) {
                self.link_canaries(host, &mut backends);
            }
        }
        if !backends.is_empty() {
            let users = self.iter().filter(|it| it.uses_any(&backends));
            hosts.extend(users.flat_map(Ingress::hosts).map(str::to_owned));
        }
        let siblings = hosts.iter().flat_map(|host| self.of_host(host));
        let aliases = Vec::from_iter(siblings.flat_map(Ingress::aliases).map(str::to_owned));
        hosts.extend(aliases);
        hosts
    }

    /// Replaces the links of a host, and adds their main backends to `backends`.
    fn link_canaries(&mut self, host: &str, backends: &mut BTreeSet<(String, ServiceBackend)>) {
        self.canaries.retain(|main, links| {
            if links.extract_if(.., |it| it.host == host).count() > 0 {
                backends.insert(main.clone());
            }
            !links.is_empty()
        });
        let ingresses = self.with_rules_for(host);
        let written = written_paths(host, &ingresses);
        let mut links = Vec::new();
        for (canary, path, main) in canary_paths(host, &ingresses, &written) {
            let owner = &canary.owner;
            let canary = self
                .objects
                .get(&(owner.namespace.clone(), owner.name.clone()));
            if let Some((canary, main)) = canary.zip(main) {
                let link = Link {
                    host: host.to_owned(),
                    canary: Rc::clone(canary),
                    path: path.clone(),
                };
                links.push(((owner.namespace.clone(), main.clone()), link));
            }
        }
        for (main, link) in links {
            backends.insert(main.clone());
            self.canaries.entry(main).or_default().push(link);
        }
    }
}

impl Ingress {
    /// Returns true if a path has one of `backends`.
    fn uses_any(&self, backends: &BTreeSet<(String, ServiceBackend)>) -> bool {
        let of_namespace = backends
            .iter()
            .filter(|(namespace, _)| *namespace == self.owner.namespace);
        let mut backends = of_namespace.map(|(_, it)| it);
        let paths = self.paths.values().flatten().chain([&self.root]);
        backends.any(|backend| paths.clone().any(|it| it.service() == Some(backend)))
    }
}
