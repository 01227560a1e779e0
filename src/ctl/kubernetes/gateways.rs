//! Which Gateways of Kubernetes routes belong to, and which listeners of this gateway those are.
//!
//! In Kubernetes a route serves at the Gateways that its `parentRefs` name. This gateway is one, so routes of several would all be served on the
//! same listeners, and internal pages become public. Therefore routes of more than one Gateway are taken only if `--gateway` names each of
//! them; `=LISTENER,...` says where its routes serve. Routes of other Gateways are left out then.

use std::collections::BTreeMap;
use std::fmt;

use crate::ctl::arguments::GatewayArgument;

/// Which Gateway, as Kubernetes tells them apart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Gateway {
    pub(super) namespace: String,
    pub(super) name: String,
}

impl fmt::Display for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// Where a route serves because of one of its parents.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Binding {
    /// On these listeners.
    Listeners(Vec<String>),
    /// On all listeners.
    All,
    /// Nowhere: the parent is none of the Gateways that are taken.
    Nowhere,
}

/// The Gateways of all documents of a call.
#[derive(Debug, Default)]
pub(super) struct Gateways {
    /// Those that `--gateway` names. Without any the routes of one Gateway are taken, whichever it is.
    taken: Vec<Taken>,
    /// That one, and where it was named first.
    only: Option<(Gateway, String)>,
    /// Whose routes serve on all listeners because neither they nor `--gateway` name any.
    everywhere: Option<Gateway>,
    /// Which Gateway has a section that is taken for the listener of the same name.
    sections: BTreeMap<String, Gateway>,
}

#[derive(Debug)]
struct Taken {
    argument: GatewayArgument,
    /// The Gateway that it turned out to mean.
    met: Option<Gateway>,
}

impl Gateways {
    /// Takes the routes of these alone; of one Gateway, if there are none.
    pub(super) fn of(arguments: Vec<GatewayArgument>) -> Gateways {
        let mut taken: Vec<Taken> = Vec::new();
        for argument in arguments {
            let is_same = |taken: &&mut Taken| taken.argument.to_string() == argument.to_string();
            match taken.iter_mut().find(is_same) {
                Some(taken) => taken.argument.listeners.extend(argument.listeners),
                None => taken.push(Taken {
                    argument,
                    met: None,
                }),
            }
        }
        Gateways {
            taken,
            ..Gateways::default()
        }
    }

    /// Whether `--gateway` says which routes are taken.
    pub(super) fn are_named(&self) -> bool {
        !self.taken.is_empty()
    }

    /// Whether routes of several may serve here.
    pub(super) fn are_several(&self) -> bool {
        self.taken.len() > 1
    }

    /// The options that say which routes are taken, each behind a space.
    pub(super) fn options(&self) -> String {
        self.taken
            .iter()
            .map(|taken| format!(" {}", taken.argument.option()))
            .collect()
    }

    /// The Gateway whose routes serve on all listeners without anybody having said so.
    pub(super) fn everywhere(&self) -> Option<&Gateway> {
        self.everywhere.as_ref()
    }

    /// Those of `--gateway` that no route named.
    pub(super) fn not_met(&self) -> impl Iterator<Item = &GatewayArgument> {
        self.taken
            .iter()
            .filter(|taken| taken.met.is_none())
            .map(|taken| &taken.argument)
    }

    /// Where a route serves that `gateway` is a parent of, by its listener `section`. `place` is the place of the parent.
    /// Errors: the Gateway, or the listener, may be another one of the same name.
    pub(super) fn bind(
        &mut self,
        gateway: Gateway,
        section: Option<String>,
        place: &str,
    ) -> Result<Binding, String> {
        if !self.are_named() {
            let (only, first) = self
                .only
                .get_or_insert_with(|| (gateway.clone(), place.to_owned()));
            if *only != gateway {
                return Err(format!(
                    "Gateway {gateway}, and Gateway {only} at {first}: here the routes of both would serve on the same listeners. Say which \
                     listeners are whose: `--gateway {only}=LISTENER,... --gateway {gateway}=LISTENER,...`; one that is not named is left out"
                ));
            }
            return Ok(match section {
                Some(section) => Binding::Listeners(vec![section]),
                None => {
                    self.everywhere = Some(gateway);
                    Binding::All
                }
            });
        }
        let Some(argument) = self.find(&gateway)? else {
            return Ok(Binding::Nowhere);
        };
        match section {
            // A section that is one of the listeners means that one.
            Some(section) if argument.listeners.contains(&section) => {
                Ok(Binding::Listeners(vec![section]))
            }
            _ if !argument.listeners.is_empty() => Ok(Binding::Listeners(argument.listeners)),
            None => Ok(Binding::All),
            Some(section) => self.own_section(gateway, section),
        }
    }

    /// The option that `gateway` is meant by: one with its namespace before one without.
    fn find(&mut self, gateway: &Gateway) -> Result<Option<GatewayArgument>, String> {
        let is_meant = |taken: &Taken, namespace: Option<&str>| {
            taken.argument.name == gateway.name && taken.argument.namespace.as_deref() == namespace
        };
        let position = [Some(gateway.namespace.as_str()), None]
            .into_iter()
            .find_map(|namespace| {
                self.taken
                    .iter()
                    .position(|taken| is_meant(taken, namespace))
            });
        let Some(taken) = position.and_then(|position| self.taken.get_mut(position)) else {
            return Ok(None);
        };
        let met = taken.met.get_or_insert_with(|| gateway.clone());
        if met != gateway {
            return Err(format!(
                "`--gateway {}` means Gateway {met} and Gateway {gateway}: name each with its namespace",
                gateway.name
            ));
        }
        Ok(Some(taken.argument.clone()))
    }

    /// The listener that has the name of a Gateway's section. Sections of one name in two Gateways are two.
    fn own_section(&mut self, gateway: Gateway, section: String) -> Result<Binding, String> {
        let is_of_other = |taken: &&Taken| {
            taken.met.as_ref() != Some(&gateway) && taken.argument.listeners.contains(&section)
        };
        let other = self
            .taken
            .iter()
            .find(is_of_other)
            .map(|taken| taken.argument.to_string());
        let owner = self
            .sections
            .entry(section.clone())
            .or_insert_with(|| gateway.clone());
        match other.or_else(|| (*owner != gateway).then(|| owner.to_string())) {
            Some(other) => Err(format!(
                "listener {section:?} of Gateway {gateway}, and Gateway {other} has one of that name too: `--gateway {gateway}=LISTENER,...` \
                 says which listener is meant"
            )),
            None => Ok(Binding::Listeners(vec![section])),
        }
    }
}
