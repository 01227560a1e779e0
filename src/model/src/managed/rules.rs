//! Converts a rule of Gateway API to one of ours, for the controller and for `raftgate apply`.
//!
//! The two differ in how they resolve references, which a [`RuleConverter`] supplies.

use serde_json::{Value, json};

use crate::kinds::route::parse::filters::{FilterType, TYPES};

/// The conversion of a rule's parts. Each `path` is the part's JSON pointer.
pub trait RuleConverter {
    /// The reason why a rule cannot be converted.
    type Error;

    /// Converts an entry of `backendRefs`, except for its filters.
    fn backend(&mut self, backend: &mut Value, path: &str) -> Result<(), Self::Error>;

    /// Converts a filter. Returns false to remove it.
    fn filter(&mut self, filter: &mut Value, path: &str) -> Result<bool, Self::Error>;

    /// Receives a header that was removed from the `list` of a header modifier.
    fn note_header(&mut self, _name: &str, _path: &str, _list: &str) {}

    /// Converts a rule in place.
    fn convert(&mut self, rule: &mut Value, path: &str) -> Result<(), Self::Error> {
        convert_filters(self, rule, path)?;
        let backends = rule.get_mut("backendRefs").and_then(Value::as_array_mut);
        for (index, backend) in backends.into_iter().flatten().enumerate() {
            let path = format!("{path}/backendRefs/{index}");
            convert_filters(self, backend, &path)?;
            self.backend(backend, &path)?;
        }
        Ok(())
    }
}

fn convert_filters<C: RuleConverter + ?Sized>(
    converter: &mut C,
    owner: &mut Value,
    path: &str,
) -> Result<(), C::Error> {
    let Some(Value::Array(filters)) = owner.get_mut("filters") else {
        return Ok(());
    };
    for (index, mut filter) in std::mem::take(filters).into_iter().enumerate() {
        let path = format!("{path}/filters/{index}");
        for field in ["requestHeaderModifier", "responseHeaderModifier"] {
            let modifier = filter.get_mut(field).and_then(Value::as_object_mut);
            for (list, headers) in modifier.into_iter().flatten() {
                drop_connection_headers(headers, |name| {
                    converter.note_header(name, &format!("{path}/{field}"), list)
                });
            }
        }
        if converter.filter(&mut filter, &path)? {
            filters.push(filter);
        }
    }
    Ok(())
}

/// Removes `Connection` and `Upgrade`, which the gateway sets itself. Manifests often have them
/// because nginx needs them for WebSockets.
fn drop_connection_headers(headers: &mut Value, mut note: impl FnMut(&str)) {
    let is_own = |name: &&str| matches!(&*name.to_ascii_lowercase(), "connection" | "upgrade");
    if let Value::Array(headers) = headers {
        headers.retain(|header| {
            let name = header.get("name").unwrap_or(header).as_str();
            name.filter(is_own).map(&mut note).is_none()
        });
    }
}

impl FilterType {
    /// Returns the document of a filter of this type.
    pub fn with(self, settings: impl Into<Value>) -> Value {
        let (name, _, field) = TYPES[self as usize];
        json!({"type": name, field: settings.into()})
    }
}
