//! Reads the values at some JSON pointers in one pass, and skips everything else without storing it.

use std::cell::Cell;
use std::fmt;

use foldhash::{HashMap, HashSet};
use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::BodyRefusal;

/// The size of the longest string that a condition tests. Its copies are outside the budget for bodies.
const VALUE_BYTES_MAX: usize = 64 * 1024;

/// A place in the document that a pointer names or passes through.
#[derive(Default)]
struct Place {
    children: HashMap<String, Place>,
    /// The [`folded`] keys of the children.
    folded_keys: HashSet<String>,
    /// The size of the longest one.
    folded_bytes_max: usize,
    /// The text of the string, number or boolean at this place.
    value: Cell<Option<String>>,
    is_seen: Cell<bool>,
}

fn keys(pointer: &str) -> impl Iterator<Item = String> {
    pointer
        .split('/')
        .skip(1)
        .map(|key| key.replace("~1", "/").replace("~0", "~"))
}

impl Place {
    fn at(&mut self, pointer: &str) -> &mut Place {
        keys(pointer).fold(self, |place, key| {
            let folded_key = String::from_iter(folded(&key));
            place.folded_bytes_max = place.folded_bytes_max.max(folded_key.len());
            place.folded_keys.insert(folded_key);
            place.children.entry(key).or_default()
        })
    }
}

/// Returns a key as the most lenient parsers compare it. Go and .NET ignore the letter case, also of `ſ` and the
/// Kelvin sign, and parsers in C end a key at a zero byte. Protobuf accepts `tool_name` for `toolName`, and Go's
/// second JSON library ignores hyphens too.
fn folded(key: &str) -> impl Iterator<Item = char> {
    #[cfg(test)]
    super::tests::FOLDED_KEYS.set(super::tests::FOLDED_KEYS.get() + 1);
    let letters = key.chars().take_while(|letter| *letter != '\0');
    let letters = letters.filter(|letter| !matches!(letter, '_' | '-'));
    letters.filter_map(|letter| {
        if letter.is_ascii() {
            Some(letter.to_ascii_lowercase())
        } else {
            letter.to_uppercase().next()?.to_lowercase().next()
        }
    })
}

/// The reader of one key in an object. It finds the key's place, if there is one.
struct KeyReader<'a, 'b> {
    object: Reader<'a>,
    /// The buffer for the folded key.
    buffer: &'b mut String,
}

impl<'de, 'a> DeserializeSeed<'de> for KeyReader<'a, '_> {
    type Value = Option<&'a Place>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<'a> Visitor<'_> for KeyReader<'a, '_> {
    type Value = Option<&'a Place>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E: de::Error>(self, key: &str) -> Result<Self::Value, E> {
        let place = self.object.place;
        self.buffer.clear();
        self.buffer
            .extend(folded(key).take(place.folded_bytes_max + 1));
        if !place.folded_keys.contains(self.buffer) {
            return Ok(None);
        }
        match place.children.get(key) {
            None => self.object.refuse(BodyRefusal::Ambiguous),
            child => Ok(child),
        }
    }
}

/// The reader of the value at one place.
#[derive(Clone, Copy)]
struct Reader<'a> {
    place: &'a Place,
    is_root: bool,
    /// The reason for an error.
    refusal: &'a Cell<BodyRefusal>,
}

impl Reader<'_> {
    fn refuse<T, E: de::Error>(self, refusal: BodyRefusal) -> Result<T, E> {
        self.refusal.set(refusal);
        Err(E::custom(refusal.detail()))
    }

    fn keep<E>(self, value: impl ToString) -> Result<(), E> {
        self.place.value.set(Some(value.to_string()));
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Reader<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        if self.place.is_seen.replace(true) {
            return self.refuse(BodyRefusal::Ambiguous);
        }
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Reader<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.keep(value)
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.keep(value)
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.keep(value)
    }

    /// Keeps `1.0` and `1e0` as `1`, and `-0` as `0`, because a backend reads the same numbers.
    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        self.keep(value + 0.0)
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<(), E> {
        if value.len() > VALUE_BYTES_MAX {
            self.refuse(BodyRefusal::TooLarge)
        } else if value.contains('\0') {
            self.refuse(BodyRefusal::Ambiguous)
        } else {
            self.keep(value)
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        let index_of = |key: &str| {
            let index = key.parse().ok();
            index.filter(|index: &u64| index.to_string() == key)
        };
        let children = self.place.children.iter();
        let wanted: HashMap<u64, &Place> = children
            .filter_map(|(key, child)| Some((index_of(key)?, child)))
            .collect();
        // A backend may read each element as a request of its own, as in a batch of JSON-RPC.
        if wanted.is_empty() && self.is_root {
            return self.refuse(BodyRefusal::Ambiguous);
        }
        for index in 0.. {
            let element = match wanted.get(&index) {
                Some(place) => elements.next_element_seed(Reader {
                    place,
                    is_root: false,
                    ..self
                })?,
                None => elements.next_element::<IgnoredAny>()?.map(drop),
            };
            if element.is_none() {
                break;
            }
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let buffer = &mut String::new();
        let object = self;
        while let Some(child) = members.next_key_seed(KeyReader { object, buffer })? {
            match child {
                Some(place) => members.next_value_seed(Reader {
                    place,
                    is_root: false,
                    ..self
                })?,
                None => members.next_value::<IgnoredAny>().map(drop)?,
            }
        }
        Ok(())
    }
}

/// Returns the text of the string, number or boolean at each of the distinct `pointers`.
pub(super) fn values(body: &[u8], pointers: &[String]) -> Result<Vec<Option<String>>, BodyRefusal> {
    let mut root = Place::default();
    for pointer in pointers {
        root.at(pointer);
    }
    // serde_json does not check the encoding of the strings that it skips.
    let text = str::from_utf8(body).map_err(|_| BodyRefusal::Invalid)?;
    let mut deserializer = serde_json::Deserializer::from_str(text);
    let refusal = &Cell::new(BodyRefusal::Invalid);
    let read = Reader {
        place: &root,
        is_root: true,
        refusal,
    }
    .deserialize(&mut deserializer);
    read.and_then(|()| deserializer.end())
        .map_err(|_| refusal.get())?;
    Ok(pointers
        .iter()
        .map(|pointer| root.at(pointer).value.take())
        .collect())
}
