//! `parentRefs` of a route: the Gateways that it belongs to, and so the listeners that it serves on.

use serde_json::{Value, json};

use super::gateways::{Binding, Gateway};
use super::{Fields, GROUP, Reading, objects, text};
use crate::model::Name;

impl Reading<'_> {
    /// `parentRefs` becomes `listeners`: those of its Gateways, or all. False: its Gateways are others than those that are taken.
    pub(super) fn parents(&mut self, spec: &mut Fields) -> Result<bool, String> {
        if spec.contains_key("listeners") {
            return Err(
                "/spec/listeners: unknown field; listeners are named by parentRefs[].sectionName"
                    .to_owned(),
            );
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
        let (mut listeners, mut of_all): (Vec<String>, bool) = (Vec::new(), false);
        for (parent, path) in objects(parents.as_mut(), "/spec/parentRefs") {
            match self.binding(parent, &path)? {
                Binding::Listeners(names) => names.into_iter().for_each(|name| {
                    if !listeners.contains(&name) {
                        listeners.push(name);
                    }
                }),
                Binding::All => of_all = true,
                Binding::Nowhere => {}
            }
        }
        if of_all {
            return Ok(true);
        }
        if !listeners.is_empty() {
            spec.insert("listeners".to_owned(), json!(listeners));
        } else if self.met.gateways.are_named() {
            let text = format!(
                "/spec/parentRefs: none of [{names}] is a Gateway that --gateway names; the route is left out"
            );
            self.note("/spec/parentRefs", &text);
            return Ok(false);
        } else {
            self.note(
                "/spec/parentRefs",
                "/spec/parentRefs: there are none; the route serves on all listeners",
            );
        }
        Ok(true)
    }

    /// Where the route serves because of a parent.
    fn binding(&mut self, parent: &mut Fields, path: &str) -> Result<Binding, String> {
        let is_named = self.met.gateways.are_named();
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
                "{path}: a parent of kind {kind} in group {group:?}; only a Gateway of {GROUP} can be one"
            ));
        }
        let section = text(parent, path, "sectionName")?;
        if let Some(Err(fault)) = section.as_deref().map(Name::new) {
            return Err(format!("{path}/sectionName: {fault}"));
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
                self.met
                    .gateways
                    .bind(gateway, section.clone(), &place)
                    .map_err(|fault| format!("{path}: {fault}"))?
            }
            (None, _) if is_named => Binding::Nowhere,
            (None, Some(section)) => Binding::Listeners(vec![section.clone()]),
            (None, None) => Binding::All,
        };
        match (&binding, section) {
            (Binding::All, _) if has_port => {
                return Err(format!(
                    "{path}/port: listeners are not chosen by port; name one by sectionName"
                ));
            }
            (Binding::All, _) if self.met.gateways.are_several() => {
                let text = "there is no sectionName, and the route serves on all listeners, those of other Gateways too; --gateway \
                            NAME=LISTENER,... says on which";
                self.note(path, &format!("{path}: {text}"));
            }
            (Binding::Listeners(names), Some(section))
                if !names.contains(&section) && names.len() > 1 =>
            {
                let why = format!(
                    "the route serves on all listeners that --gateway names ({})",
                    names.join(", ")
                );
                self.ignore(&format!("{path}/sectionName"), &why);
            }
            _ => {}
        }
        if has_port && binding != Binding::Nowhere {
            self.ignore(
                &format!("{path}/port"),
                "the listener that is named has its own port",
            );
        }
        Ok(binding)
    }
}
