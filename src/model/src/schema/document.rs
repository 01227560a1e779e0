//! A JSON document that is read once and then dropped.
//!
//! It is like `serde_json::Value`, but strings without escapes are borrowed from the input, and
//! objects are stored as vectors. Speed matters because a node must read one document per route at
//! startup before it can serve traffic.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Number, Value};

use super::report::FieldError;

/// A JSON value.
#[derive(Debug, Clone, PartialEq)]
pub enum Document<'j> {
    /// `null`
    Null,
    /// `true` or `false`
    Bool(bool),
    /// A number.
    Number(Number),
    /// A string, with its escapes decoded.
    String(Cow<'j, str>),
    /// An array.
    Array(Vec<Document<'j>>),
    /// An object.
    Object(Fields<'j>),
}

/// The fields of an object, sorted by name.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Fields<'j>(Vec<(Cow<'j, str>, Document<'j>)>);

impl<'j> Fields<'j> {
    /// Sorts the fields by name. If a name is repeated, the last value wins, as in a `Value`.
    fn of(mut fields: Vec<(Cow<'j, str>, Document<'j>)>) -> Fields<'j> {
        // Canonical documents (RFC 8785) are already sorted.
        if !fields.is_sorted_by(|(one, _), (next, _)| one < next) {
            fields.sort_by(|(one, _), (other, _)| other.cmp(one));
            fields.reverse();
            fields.dedup_by(|(later, _), (kept, _)| later == kept);
        }
        Fields(fields)
    }

    /// Returns the value of the field `name`.
    pub fn get(&self, name: &str) -> Option<&Document<'j>> {
        self.0
            .iter()
            .find(|(field, _)| field == name)
            .map(|(_, value)| value)
    }

    /// Returns all fields, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Document<'j>)> {
        self.0.iter().map(|(name, value)| (name.as_ref(), value))
    }

    /// Returns all field names, sorted.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_ref())
    }
}

impl<'j> From<&'j Value> for Document<'j> {
    fn from(value: &'j Value) -> Document<'j> {
        match value {
            Value::Null => Document::Null,
            Value::Bool(value) => Document::Bool(*value),
            Value::Number(number) => Document::Number(number.clone()),
            Value::String(text) => Document::String(Cow::Borrowed(text)),
            Value::Array(values) => Document::Array(values.iter().map(Document::from).collect()),
            Value::Object(map) => Document::Object(Fields::of(
                map.iter()
                    .map(|(name, value)| (Cow::Borrowed(name.as_str()), value.into()))
                    .collect(),
            )),
        }
    }
}

/// Returns the canonical form (RFC 8785) of a document.
pub fn canonical(document: &Value) -> Result<Bytes, FieldError> {
    // The general algorithm is several times slower, which matters for a million routes.
    let bytes = match is_canonical_as_is(document) {
        true => serde_json::to_vec(document),
        false => serde_json_canonicalizer::to_vec(document),
    };
    // The state keeps the bytes, so they must not have spare capacity.
    let exact = bytes.map(|bytes| Bytes::copy_from_slice(&bytes));
    exact.map_err(|error| FieldError {
        path: String::new(),
        message: format!("the document has no canonical form: {error}"),
    })
}

/// Returns true if the compact JSON of `value` is its canonical form. The two differ only in the
/// order of non-ASCII keys, and in the spelling of fractions and large numbers.
fn is_canonical_as_is(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(_) | Value::String(_) => true,
        Value::Number(number) => number.as_u64().is_some_and(|number| number < 1 << 53),
        Value::Array(values) => values.iter().all(is_canonical_as_is),
        Value::Object(fields) => {
            fields.keys().is_sorted()
                && fields.keys().all(|name| name.is_ascii())
                && fields.values().all(is_canonical_as_is)
        }
    }
}

impl Document<'_> {
    /// Returns the string, or `None` if the document is not a string.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Document::String(text) => Some(text),
            _ => None,
        }
    }

    /// Converts the document to a `Value`.
    pub fn to_json(&self) -> Value {
        match self {
            Document::Null => Value::Null,
            Document::Bool(value) => Value::Bool(*value),
            Document::Number(number) => Value::Number(number.clone()),
            Document::String(text) => Value::String(text.clone().into_owned()),
            Document::Array(values) => values.iter().map(Document::to_json).collect(),
            Document::Object(fields) => Value::Object(
                fields
                    .0
                    .iter()
                    .map(|(name, value)| (name.clone().into_owned(), value.to_json()))
                    .collect(),
            ),
        }
    }
}

/// Formats scalars as JSON. Arrays and objects are shown only by type, which is enough for a
/// message.
impl fmt::Display for Document<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Document::Null => f.write_str("null"),
            Document::Bool(value) => value.fmt(f),
            Document::Number(number) => number.fmt(f),
            Document::String(text) => Value::from(text.as_ref()).fmt(f),
            Document::Array(_) => f.write_str("an array"),
            Document::Object(_) => f.write_str("an object"),
        }
    }
}

impl<'de> Deserialize<'de> for Document<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Document<'de>, D::Error> {
        deserializer.deserialize_any(Reader)
    }
}

struct Reader;

impl<'de> Visitor<'de> for Reader {
    type Value = Document<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any valid JSON value")
    }

    fn visit_unit<E>(self) -> Result<Document<'de>, E> {
        Ok(Document::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Document<'de>, E> {
        Ok(Document::Bool(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Document<'de>, E> {
        Ok(Document::Number(value.into()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Document<'de>, E> {
        Ok(Document::Number(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Document<'de>, E> {
        Ok(Number::from_f64(value).map_or(Document::Null, Document::Number))
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Document<'de>, E> {
        Ok(Document::String(Cow::Borrowed(text)))
    }

    fn visit_str<E>(self, text: &str) -> Result<Document<'de>, E> {
        Ok(Document::String(Cow::Owned(text.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Document<'de>, A::Error> {
        let mut values = Vec::new();
        while let Some(value) = access.next_element()? {
            values.push(value);
        }
        Ok(Document::Array(values))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Document<'de>, A::Error> {
        let mut fields = Vec::new();
        while let Some((Text(name), value)) = access.next_entry()? {
            fields.push((name, value));
        }
        Ok(Document::Object(Fields::of(fields)))
    }
}

/// A field name, borrowed if possible.
struct Text<'j>(Cow<'j, str>);

impl<'de> Deserialize<'de> for Text<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Text<'de>, D::Error> {
        match deserializer.deserialize_str(Reader)? {
            Document::String(text) => Ok(Text(text)),
            _ => Err(D::Error::custom("a field name must be a string")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_is_the_same_as_the_value_of_its_bytes() {
        for text in [
            r#"{"a":[1,-2,3.5,null,true,"x\n\u00e9"],"b":{"c":"","d\"":{}}}"#,
            r#"{"b":1,"a":2,"b":{"x":3},"a":"last"}"#,
            "[]",
            r#""plain""#,
            "18446744073709551615",
        ] {
            let value: Value = serde_json::from_str(text).unwrap();
            let document: Document<'_> = serde_json::from_str(text).unwrap();
            assert_eq!(document, Document::from(&value), "{text}");
        }
        for text in ["", "{", r#"{"a":1}}"#, r#"{1:2}"#, "nul"] {
            assert!(
                serde_json::from_str::<Document<'_>>(text).is_err(),
                "{text}"
            );
        }
        assert!(
            serde_json::from_str::<Document<'_>>(&"[".repeat(100_000)).is_err(),
            "the depth is bounded"
        );
    }

    #[test]
    fn both_algorithms_give_the_same_canonical_form() {
        let characters = ('\0'..='\u{ff}').chain(['\u{2028}', '\u{ffff}', '\u{10000}']);
        let texts: Vec<String> = characters.map(String::from).collect();
        let object =
            |names: &[String]| Value::from_iter(names.iter().map(|name| (name, name.as_str())));
        let numbers =
            "[0, 10, 9007199254740991, 9007199254740993, 18446744073709551615, -1, 1.0, 1e21]";
        let mut values: Vec<Value> = serde_json::from_str(numbers).unwrap();
        values.extend([object(&texts[..128]), object(&texts), texts.concat().into()]);
        assert_eq!(
            values
                .iter()
                .filter(|value| is_canonical_as_is(value))
                .count(),
            5
        );
        for value in values {
            let general = serde_json_canonicalizer::to_vec(&value).unwrap();
            assert_eq!(canonical(&value).unwrap(), general, "{value}");
        }
    }

    #[test]
    fn strings_without_escapes_are_borrowed() {
        let document: Document<'_> =
            serde_json::from_str(r#"{"plain":"text","esc\t":"\t"}"#).unwrap();
        let Document::Object(Fields(fields)) = document else {
            panic!("no object")
        };
        let is_borrowed = |text: &Cow<'_, str>| matches!(text, Cow::Borrowed(_));
        let found: Vec<_> = fields
            .iter()
            .map(|(name, value)| match value {
                Document::String(text) => (is_borrowed(name), is_borrowed(text)),
                other => panic!("{other}"),
            })
            .collect();
        assert_eq!(found, [(false, false), (true, true)]);
    }
}
