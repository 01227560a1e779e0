//! Resolves YAML merge keys (`<<: *defaults`).

use serde_json::{Map, Value};

use super::{Form, ResourceLocation, Sink};

const MERGE_KEY: &str = "<<";

/// A sink that resolves merge keys before passing each resource on.
pub(super) struct Merging<'a, S>(pub(super) &'a mut S);

impl<S: Sink> Sink for Merging<'_, S> {
    type Error = S::Error;

    fn resource(&mut self, location: ResourceLocation, mut value: Value) -> Result<(), S::Error> {
        merge(&mut value);
        self.0.resource(location, value)
    }

    fn envelope(
        &mut self,
        document: usize,
        form: Form,
        fields: Map<String, Value>,
    ) -> Result<(), S::Error> {
        self.0.envelope(document, form, fields)
    }
}

/// Resolves merge keys recursively. A mapping's own keys take precedence over merged keys, and
/// earlier merged mappings take precedence over later ones.
///
/// A merge key whose value is not a mapping is kept, and is later rejected as an unknown field.
fn merge(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(merge),
        Value::Object(fields) => {
            fields.values_mut().for_each(merge);
            let sources = match fields.remove(MERGE_KEY) {
                Some(Value::Array(sources)) => sources,
                source => source.into_iter().collect(),
            };
            for source in sources {
                match source {
                    Value::Object(merged) => merged
                        .into_iter()
                        .for_each(|(key, value)| _ = fields.entry(key).or_insert(value)),
                    other => _ = fields.insert(MERGE_KEY.to_owned(), other),
                }
            }
        }
        _ => {}
    }
}
