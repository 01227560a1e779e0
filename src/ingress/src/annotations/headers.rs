//! Converts nginx's changes of headers into filters.

use std::collections::BTreeMap;

use raftgate_model::managed::FilterType;
use raftgate_model::managed::ManagedBy;
use serde_json::{Value, json};

use super::urls::expand;
use crate::object::Path;

/// The message whose header changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Request,
    Response,
}

/// The change of one header.
pub(crate) struct HeaderEdit {
    pub(crate) side: Side,
    pub(crate) name: String,
    /// The value, with nginx's variables. An empty one removes the header, unless it is added.
    pub(crate) value: String,
    /// Whether the header's other values stay.
    pub(crate) is_added: bool,
}

/// The source of the variables that are the same for all requests of a path.
#[derive(Clone, Copy)]
pub(crate) struct Statics<'a> {
    pub(crate) owner: &'a ManagedBy,
    pub(crate) path: &'a Path,
}

impl Statics<'_> {
    pub(super) fn get(self, variable: &str) -> Option<String> {
        let service = self.path.service();
        Some(match variable {
            "namespace" => self.owner.namespace.clone(),
            "ingress_name" => self.owner.name.clone(),
            "service_name" => service.map(|it| it.name.clone()).unwrap_or_default(),
            "service_port" => service.map(|it| it.port()).unwrap_or_default(),
            "location_path" => self.path.path.clone(),
            _ => return None,
        })
    }
}

/// Returns the variable of a header template for one of nginx.
fn template_variable(variable: &str) -> Option<String> {
    let name = match variable {
        "remote_addr" => "address".to_owned(),
        "host" | "server_name" => "host".to_owned(),
        "best_http_host" => "header:host".to_owned(),
        "uri" => "path".to_owned(),
        "req_id" | "request_id" => "requestId".to_owned(),
        "scheme" | "pass_access_scheme" => "header:x-forwarded-proto".to_owned(),
        _ => match variable.split_once('_')? {
            ("http", name) => format!("header:{}", name.replace('_', "-")),
            ("cookie", name) => format!("cookie:{name}"),
            ("arg", name) => format!("query:{name}"),
            _ => return None,
        },
    };
    Some(format!("{{{name}}}"))
}

impl HeaderEdit {
    pub(crate) fn set(side: Side, name: &str, value: &str) -> HeaderEdit {
        HeaderEdit {
            side,
            name: name.to_owned(),
            value: value.to_owned(),
            is_added: false,
        }
    }

    /// Returns true if the edit describes what the gateway does anyway, such as passing on `Upgrade`.
    pub(super) fn is_implied(&self) -> bool {
        let name = self.name.to_ascii_lowercase();
        let is_same = self.value == format!("$http_{}", name.replace('-', "_"))
            || (name == "host" && matches!(self.value.as_str(), "$host" | "$best_http_host"));
        let appends_address =
            name == "x-forwarded-for" && self.value == "$proxy_add_x_forwarded_for";
        self.side == Side::Request
            && (is_same || appends_address || name == "connection" || name == "upgrade")
    }

    fn entry(&self, statics: Statics<'_>) -> Result<Value, String> {
        if let Ok(value) = expand(&self.value, str::to_owned, |it| statics.get(it)) {
            return Ok(json!({"name": self.name, "value": value}));
        }
        let literal = |text: &str| text.replace('{', "{{").replace('}', "}}");
        let variable = |name: &str| {
            statics
                .get(name)
                .map(|it| literal(&it))
                .or_else(|| template_variable(name))
        };
        Ok(json!({"name": self.name, "template": expand(&self.value, literal, variable)?}))
    }
}

/// Returns the filter for those `edits` that concern `side`. A later value replaces an earlier one.
pub(crate) fn modifier<'e>(
    side: Side,
    edits: impl Iterator<Item = &'e HeaderEdit>,
    statics: Statics<'_>,
) -> Result<Option<Value>, String> {
    let (added, set): (Vec<_>, Vec<_>) = edits
        .filter(|it| it.side == side)
        .partition(|it| it.is_added);
    let set = BTreeMap::from_iter(set.into_iter().map(|it| (it.name.to_ascii_lowercase(), it)));
    let mut lists: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
    for edit in set.into_values().chain(added) {
        let entry = edit.entry(statics)?;
        match (edit.is_added, entry["value"] == "") {
            (true, true) => {}
            (true, false) => lists.entry("add").or_default().push(entry),
            (false, true) => lists.entry("remove").or_default().push(json!(edit.name)),
            (false, false) => lists.entry("set").or_default().push(entry),
        }
    }
    Ok((!lists.is_empty()).then(|| match side {
        Side::Request => FilterType::RequestHeaderModifier.with(json!(lists)),
        Side::Response => FilterType::ResponseHeaderModifier.with(json!(lists)),
    }))
}
