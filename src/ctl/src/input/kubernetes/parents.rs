//! Converts a route's `parentRefs` to the listeners that serve it.

use raftgate_model::Name;
use serde_json::{Value, json};

use super::gateways::{Binding, Gateway};
use super::{Fields, GROUP, Reading, objects, text};

impl Reading<'_> {
    /// Replaces `parentRefs` with `listeners`, which is omitted if all listeners serve the route.
    /// Returns false if the route belongs only to Gateways that were not selected.
    pub(super) fn parents(&mut self, spec: &mut Fields) -> Result<bool, String> {
        if spec.contains_key("listeners") {
            return Err("/spec/listeners: unknown field; listeners are named by \
                        parentRefs[].sectionName"
                .to_owned());
        }
        let mut parents = spec.remove("parentRefs");
        let is_list = parents.as_ref().is_none_or(|parents| {
            parents
                .as_array()
                .is_some_and(|list| list.iter().all(Value::is_object))
        });
        if !is_list {
            return Err("/spec/parentRefs: expected an array of objects".to_owned());
        }
        let listed = parents.iter().filter_map(Value::as_array).flatten();
        let names = listed
            .filter_map(|parent| parent["name"].as_str())
            .map(|name| format!("{name:?}"))
            .collect::<Vec<_>>()
            .join(", ");
        let mut listeners: Vec<String> = Vec::new();
        let mut uses_all_listeners = false;
        for (parent, path) in objects(parents.as_mut(), "/spec/parentRefs") {
            match self.binding(parent, &path)? {
                Binding::Listeners(names) => names.into_iter().for_each(|name| {
                    if !listeners.contains(&name) {
                        listeners.push(name);
                    }
                }),
                Binding::All => uses_all_listeners = true,
                Binding::Nowhere => {}
            }
        }
        if uses_all_listeners {
            return Ok(true);
        }
        if !listeners.is_empty() {
            spec.insert("listeners".to_owned(), json!(listeners));
        } else if self.state.gateways.are_named() {
            let text = format!(
                "/spec/parentRefs: --gateway selects none of [{names}], so the route was skipped"
            );
            self.note("/spec/parentRefs", &text);
            return Ok(false);
        } else {
            self.note(
                "/spec/parentRefs",
                "/spec/parentRefs: no parents are listed, so the route is served on all listeners",
            );
        }
        Ok(true)
    }

    /// Returns the listeners that one parent reference attaches the route to.
    fn binding(&mut self, parent: &mut Fields, path: &str) -> Result<Binding, String> {
        let is_named = self.state.gateways.are_named();
        let group = text(parent, path, "group")?;
        let kind = text(parent, path, "kind")?;
        if group.as_deref().is_some_and(|group| group != GROUP)
            || kind.as_deref().is_some_and(|kind| kind != "Gateway")
        {
            let group = group.as_deref().unwrap_or(GROUP);
            let kind = kind.as_deref().unwrap_or("Gateway");
            if is_named {
                self.ignore(
                    &format!("{path}/kind"),
                    &format!("--gateway names no {kind}"),
                );
                return Ok(Binding::Nowhere);
            }
            return Err(format!(
                "{path}: a parent of kind {kind} in group {group:?} is not supported; a parent \
                 must be a Gateway of {GROUP}"
            ));
        }
        let section = text(parent, path, "sectionName")?;
        if let Some(Err(error)) = section.as_deref().map(Name::new) {
            return Err(format!("{path}/sectionName: {error}"));
        }
        let mut gateway = None;
        if let Some(name) = text(parent, path, "name")? {
            let namespace =
                text(parent, path, "namespace")?.unwrap_or_else(|| self.namespace.clone());
            gateway = Some(Gateway { namespace, name });
        }
        let has_port = parent.remove("port").is_some();
        if let Some(unknown) = parent.keys().find(|field| *field != "namespace") {
            return Err(format!("{path}/{unknown}: unknown field"));
        }
        let binding = match (gateway, &section) {
            (Some(gateway), _) => {
                let place = format!("{}: {path}", self.place);
                self.state
                    .gateways
                    .bind(gateway, section.clone(), &place)
                    .map_err(|error| format!("{path}: {error}"))?
            }
            (None, _) if is_named => Binding::Nowhere,
            (None, Some(section)) => Binding::Listeners(vec![section.clone()]),
            (None, None) => Binding::All,
        };
        match (&binding, section) {
            (Binding::All, _) if has_port => {
                return Err(format!(
                    "{path}/port: listeners cannot be selected by port; use sectionName instead"
                ));
            }
            (Binding::All, _) if self.state.gateways.are_several() => {
                let text = "there is no sectionName, so the route is served on all listeners, \
                            including those of other Gateways; restrict it with --gateway \
                            NAME=LISTENER,...";
                self.note(path, &format!("{path}: {text}"));
            }
            (Binding::Listeners(names), Some(section))
                if !names.contains(&section) && names.len() > 1 =>
            {
                let reason = format!(
                    "the route is served on all listeners given with --gateway ({})",
                    names.join(", ")
                );
                self.ignore(&format!("{path}/sectionName"), &reason);
            }
            _ => {}
        }
        if has_port && binding != Binding::Nowhere {
            self.ignore(
                &format!("{path}/port"),
                "the named listener has its own port",
            );
        }
        Ok(binding)
    }
}
