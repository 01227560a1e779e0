//! Maps the Kubernetes Gateways that routes belong to onto this gateway's listeners.
//!
//! In Kubernetes, a route is served by the Gateways in its `parentRefs`. If routes from multiple
//! Gateways were imported onto the same listeners, internal pages could become public. Routes from
//! more than one Gateway are therefore accepted only if `--gateway` selects each Gateway and
//! `=LISTENER,...` assigns its listeners. Routes from unselected Gateways are skipped.

use std::collections::BTreeMap;
use std::fmt;

use crate::arguments::GatewayArgument;

/// The identity of a Kubernetes Gateway.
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

/// The listeners that one parent reference attaches a route to.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Binding {
    /// The named listeners.
    Listeners(Vec<String>),
    /// All listeners.
    All,
    /// No listeners, because the parent is not a selected Gateway.
    Nowhere,
}

/// The Gateways referenced by the documents that a command reads.
#[derive(Debug, Default)]
pub(super) struct Gateways {
    /// The Gateways selected with `--gateway`. If empty, routes are accepted as long as they all
    /// belong to the same Gateway.
    selected: Vec<Selection>,
    /// The single Gateway used without `--gateway`, and the location of its first reference.
    only: Option<(Gateway, String)>,
    /// The Gateway whose routes use all listeners, because neither the routes nor `--gateway`
    /// specify a listener.
    everywhere: Option<Gateway>,
    /// Maps each section name that is used as a listener name to the Gateway that owns it.
    sections: BTreeMap<String, Gateway>,
}

#[derive(Debug)]
struct Selection {
    argument: GatewayArgument,
    /// The Gateway that the option matched, if any.
    matched: Option<Gateway>,
}

impl Gateways {
    /// Selects the Gateways in `arguments`, or any single Gateway if `arguments` is empty.
    pub(super) fn of(arguments: Vec<GatewayArgument>) -> Gateways {
        let mut selected: Vec<Selection> = Vec::new();
        for argument in arguments {
            let is_same =
                |selected: &&mut Selection| selected.argument.to_string() == argument.to_string();
            match selected.iter_mut().find(is_same) {
                Some(selected) => selected.argument.listeners.extend(argument.listeners),
                None => selected.push(Selection {
                    argument,
                    matched: None,
                }),
            }
        }
        Gateways {
            selected,
            ..Gateways::default()
        }
    }

    /// Returns true if any `--gateway` option was given.
    pub(super) fn are_named(&self) -> bool {
        !self.selected.is_empty()
    }

    /// Returns true if more than one Gateway is selected.
    pub(super) fn are_several(&self) -> bool {
        self.selected.len() > 1
    }

    /// Formats the `--gateway` options, each preceded by a space.
    pub(super) fn options(&self) -> String {
        self.selected
            .iter()
            .map(|selected| format!(" {}", selected.argument.option()))
            .collect()
    }

    /// Returns the Gateway whose routes are served on all listeners by default, if any.
    pub(super) fn everywhere(&self) -> Option<&Gateway> {
        self.everywhere.as_ref()
    }

    /// Returns the `--gateway` options that no route referred to.
    pub(super) fn unreferenced(&self) -> impl Iterator<Item = &GatewayArgument> {
        self.selected
            .iter()
            .filter(|selected| selected.matched.is_none())
            .map(|selected| &selected.argument)
    }

    /// Returns the listeners for a route attached to `section` of `gateway`. `place` is the
    /// location of the parent reference.
    ///
    /// Fails if the Gateway or the listener is ambiguous.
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
                    "Gateway {gateway} conflicts with Gateway {only} at {first}: the routes of \
                     both would be served on the same listeners. Assign listeners with `--gateway \
                     {only}=LISTENER,... --gateway {gateway}=LISTENER,...`; routes of other \
                     Gateways are then skipped"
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
            // A section that names one of the assigned listeners selects only that listener.
            Some(section) if argument.listeners.contains(&section) => {
                Ok(Binding::Listeners(vec![section]))
            }
            _ if !argument.listeners.is_empty() => Ok(Binding::Listeners(argument.listeners)),
            None => Ok(Binding::All),
            Some(section) => self.own_section(gateway, section),
        }
    }

    /// Returns the `--gateway` option that matches `gateway`, preferring an option with a
    /// namespace.
    fn find(&mut self, gateway: &Gateway) -> Result<Option<GatewayArgument>, String> {
        let is_match = |selected: &Selection, namespace: Option<&str>| {
            selected.argument.name == gateway.name
                && selected.argument.namespace.as_deref() == namespace
        };
        let position = [Some(gateway.namespace.as_str()), None]
            .into_iter()
            .find_map(|namespace| {
                self.selected
                    .iter()
                    .position(|selected| is_match(selected, namespace))
            });
        let Some(selected) = position.and_then(|position| self.selected.get_mut(position)) else {
            return Ok(None);
        };
        let matched = selected.matched.get_or_insert_with(|| gateway.clone());
        if matched != gateway {
            return Err(format!(
                "`--gateway {}` matches both Gateway {matched} and Gateway {gateway}; qualify \
                 each Gateway with its namespace",
                gateway.name
            ));
        }
        Ok(Some(selected.argument.clone()))
    }

    /// Binds a section to the listener with the same name. Fails if another Gateway uses that
    /// listener, because sections of different Gateways are distinct even if they share a name.
    fn own_section(&mut self, gateway: Gateway, section: String) -> Result<Binding, String> {
        let is_of_other = |selected: &&Selection| {
            selected.matched.as_ref() != Some(&gateway)
                && selected.argument.listeners.contains(&section)
        };
        let other = self
            .selected
            .iter()
            .find(is_of_other)
            .map(|selected| selected.argument.to_string());
        let owner = self
            .sections
            .entry(section.clone())
            .or_insert_with(|| gateway.clone());
        match other.or_else(|| (*owner != gateway).then(|| owner.to_string())) {
            Some(other) => Err(format!(
                "listener {section:?} of Gateway {gateway} is ambiguous, because Gateway {other} \
                 also has a listener with that name; choose listeners with `--gateway \
                 {gateway}=LISTENER,...`"
            )),
            None => Ok(Binding::Listeners(vec![section])),
        }
    }
}
