//! Decides which `Listener` resources this node opens. The file wins by name and by port, and among
//! resources the oldest wins. If a loser has guards or routes of its own, its host is closed, because
//! another listener on the port would serve that host without them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use raftgate_config::{ListenerConfig, ListenerResources as Section, TLS_OF_HTTP3, disagreement};
use raftgate_model::Name;
use raftgate_model::redirect::HttpsRedirect;
use raftgate_model::spec::ListenerSpec;
use raftgate_table::{ListenerFailure, OpenListener, Snapshot, closed_listener};

use super::addresses::{Group, Port};

/// The parts of a node that limit its resources.
pub(super) struct Limits<'a> {
    pub(super) section: &'a Section,
    /// The listeners of the file, each with its actual port.
    pub(super) own: Vec<(&'a OpenListener, u16)>,
    /// The admin port and the peer port.
    pub(super) reserved: [(&'static str, u16); 2],
}

/// The listeners to open by port, and the reasons for the others.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) groups: BTreeMap<Port, Group>,
    pub(super) failures: BTreeMap<Name, ListenerFailure>,
    /// The port that clients use for the oldest HTTPS listener.
    pub(super) https_port: Option<u16>,
    /// The losers that have a hostname, each with the result of [`Snapshot::has_own_rules`].
    pub(super) losers: Vec<(Name, bool)>,
}

pub(super) fn failure(state: &str, reason: String) -> ListenerFailure {
    ListenerFailure {
        state: state.to_owned(),
        reason,
    }
}

impl Plan {
    pub(super) fn of(table: &Snapshot, limits: &Limits<'_>) -> Plan {
        let resources = table.listener_resources();
        let mut all: Vec<_> = resources.iter().collect();
        all.sort_by_key(|(_, resource)| resource.created_revision);
        let mut plan = Plan::default();
        for (name, resource) in all.iter().copied() {
            let spec = &resource.spec;
            let added = limits
                .check(name, spec)
                .and_then(|()| plan.add(limits.section.listener(name.as_str(), spec)));
            match added {
                Ok(()) if spec.tls.is_some() && spec.role.stream.is_none() => {
                    plan.https_port = plan.https_port.or(spec.role.port)
                }
                Ok(()) => {}
                Err(failure) => drop(plan.failures.insert(name.clone(), failure)),
            }
        }
        for (name, resource) in all {
            let spec = &resource.spec;
            if spec.hostname.is_some() && plan.failures.contains_key(name) {
                let has_own_rules = table.has_own_rules(name.as_str());
                plan.losers.push((name.clone(), has_own_rules));
                if has_own_rules || spec.role.is_named || spec.role.client_ca.is_some() {
                    plan.close_host(name, spec);
                }
            }
        }
        plan
    }

    /// Adds a listener without routes for the host of `spec`, unless another listener has that host.
    fn close_host(&mut self, name: &Name, spec: &ListenerSpec) {
        let group = self.groups.get(&Port {
            number: spec.bind_port,
            is_udp: false,
        });
        let Some(mut closed) = group.and_then(|group| group.listeners.first().cloned()) else {
            return;
        };
        closed.name = closed_listener(name).to_string();
        closed.hostname.clone_from(&spec.hostname);
        closed.role.is_named = true;
        if self.add(closed).is_ok()
            && let Some(failure) = self.failures.get_mut(name)
        {
            failure.reason += "; no route serves its host on that port";
        }
    }

    fn add(&mut self, listener: ListenerConfig) -> Result<(), ListenerFailure> {
        let port = listener.address.port();
        let of_tcp = self
            .groups
            .get(&Port {
                number: port,
                is_udp: false,
            })
            .filter(|_| listener.role.is_udp());
        if let Some(other) =
            of_tcp.and_then(|group| group.listeners.iter().find(|other| other.role.http3))
        {
            return Err(failure(
                "Conflicted",
                format!("listener {} has UDP port {port} for `http3`", other.name),
            ));
        }
        let group = match self.groups.entry(Port::of(&listener)) {
            Entry::Vacant(entry) => {
                entry.insert(Group::of(0, listener));
                return Ok(());
            }
            Entry::Occupied(entry) => entry.into_mut(),
        };
        for other in &group.listeners {
            let cause = match disagreement(&listener, other) {
                None => continue,
                Some("hostname") => "the same `hostname`".to_owned(),
                Some("protocol" | "tls") => "a protocol that cannot share it".to_owned(),
                Some(TLS_OF_HTTP3) => {
                    "other `tls` settings, which must be the same with `http3`".to_owned()
                }
                Some(key) => format!("another `{}`", camel_case(key)),
            };
            let reason = format!(
                "the older listener {} has port {port}, with {cause}",
                other.name
            );
            return Err(failure("Conflicted", reason));
        }
        group.add(0, listener);
        Ok(())
    }
}

impl Limits<'_> {
    fn check(&self, name: &Name, spec: &ListenerSpec) -> Result<(), ListenerFailure> {
        let port = spec.bind_port;
        if let Some((key, _)) = self
            .reserved
            .iter()
            .find(|(_, own)| *own == port && !spec.role.is_udp())
        {
            return Err(failure(
                "NotAllowed",
                format!("port {port} is that of `{key}`"),
            ));
        }
        let is_udp = spec.role.is_udp();
        let has_port =
            |own: &OpenListener, at| at == port && (own.role.is_udp() == is_udp || own.role.http3);
        let reason = match self
            .own
            .iter()
            .find(|(own, at)| own.name() == name.as_str() || has_port(own, *at))
        {
            Some((own, _)) if own.name() == name.as_str() => {
                "the node's file has a listener with this name".to_owned()
            }
            Some((own, _)) => format!("listener {} of the node's file has port {port}", own.name()),
            None if self.section.allows(port) => return Ok(()),
            None => {
                return Err(failure(
                    "NotAllowed",
                    format!("port {port} is not in `listener_resources.allowed_ports`"),
                ));
            }
        };
        Err(failure("Conflicted", reason))
    }
}

fn camel_case(key: &str) -> String {
    let mut words = key.split('_');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |text, word| {
        text + &word[..1].to_uppercase() + &word[1..]
    })
}

/// Replaces the redirects that name no port.
pub(super) fn aim(listeners: &mut [ListenerConfig], target: HttpsRedirect) {
    for redirect in listeners
        .iter_mut()
        .flat_map(|it| &mut it.redirect_to_https)
    {
        if matches!(redirect, HttpsRedirect::Matching(_)) {
            *redirect = target;
        }
    }
}
