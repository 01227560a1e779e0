//! Decides which `Listener` resources this node opens. The file wins by name and by port, and among
//! resources the oldest wins.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use raftgate_base::config::{ListenerConfig, ListenerResources as Section, disagreement};
use raftgate_model::Name;
use raftgate_model::redirect::HttpsRedirect;
use raftgate_model::spec::ListenerSpec;
use raftgate_table::table::{ListenerFailure, ListenerResources};

use super::addresses::Group;

/// The parts of a node that limit its resources.
pub(super) struct Limits<'a> {
    pub(super) section: &'a Section,
    /// The listeners of the file, each with its actual port.
    pub(super) own: Vec<(&'a str, u16)>,
    /// The admin port and the peer port.
    pub(super) reserved: [(&'static str, u16); 2],
}

/// The listeners to open by port, and the reasons for the others.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) groups: BTreeMap<u16, Group>,
    pub(super) failures: BTreeMap<Name, ListenerFailure>,
    /// The port that clients use for the oldest HTTPS listener.
    pub(super) https_port: Option<u16>,
}

pub(super) fn failure(state: &str, reason: String) -> ListenerFailure {
    ListenerFailure {
        state: state.to_owned(),
        reason,
    }
}

impl Plan {
    pub(super) fn of(resources: &ListenerResources, limits: &Limits<'_>) -> Plan {
        let mut all: Vec<_> = resources.iter().collect();
        all.sort_by_key(|(_, it)| it.created_revision);
        let mut plan = Plan::default();
        for (name, resource) in all {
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
        plan
    }

    fn add(&mut self, listener: ListenerConfig) -> Result<(), ListenerFailure> {
        let port = listener.address.port();
        let group = match self.groups.entry(port) {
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
        if let Some((key, _)) = self.reserved.iter().find(|(_, it)| *it == port) {
            return Err(failure(
                "NotAllowed",
                format!("port {port} is that of `{key}`"),
            ));
        }
        let reason = match self
            .own
            .iter()
            .find(|(own, at)| *own == name.as_str() || *at == port)
        {
            Some((own, _)) if *own == name.as_str() => {
                "the node's file has a listener with this name".to_owned()
            }
            Some((own, _)) => format!("listener {own} of the node's file has port {port}"),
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
