//! The subset of EDN (github.com/edn-format/edn) that a history needs. EDN is the data format used
//! by Jepsen's tools.
//!
//! Characters, ratios, exponents in symbols, tagged values, inline comments and the discard form
//! are deliberately unsupported. The reader rejects unknown syntax and reports its position,
//! because a partially understood history could lead to a wrong verdict.
//!
//! No suitable crate exists: `edn-rs` is deprecated, and `edn-format` adds 50 dependencies for
//! dates, UUIDs and big decimals.

mod read;
mod write;

pub(crate) use read::parse;

/// An EDN value.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Edn {
    Nil,
    Bool(bool),
    /// An integer wide enough for any `u64`. It is written with the suffix `N` if it does not fit
    /// in a Clojure `long`.
    Int(i128),
    Float(f64),
    Text(String),
    /// A keyword, without its leading colon.
    Keyword(String),
    Vector(Vec<Edn>),
    /// A map that preserves insertion order to keep files readable.
    Map(Vec<(Edn, Edn)>),
}

impl Edn {
    /// Builds a map with keywords as keys.
    pub(crate) fn map<const N: usize>(entries: [(&str, Edn); N]) -> Edn {
        Edn::Map(
            entries
                .into_iter()
                .map(|(name, value)| (Edn::keyword(name), value))
                .collect(),
        )
    }

    /// Builds a keyword.
    pub(crate) fn keyword(name: &str) -> Edn {
        Edn::Keyword(name.to_owned())
    }

    /// Builds a vector.
    pub(crate) fn vector(items: impl IntoIterator<Item = impl Into<Edn>>) -> Edn {
        Edn::Vector(items.into_iter().map(Into::into).collect())
    }

    /// Looks up a keyword in a map. Returns `None` if the value is missing or `nil`, or if `self`
    /// is not a map.
    pub(crate) fn get(&self, name: &str) -> Option<&Edn> {
        let Edn::Map(entries) = self else { return None };
        entries
            .iter()
            .find(|(key, _)| matches!(key, Edn::Keyword(keyword) if keyword == name))
            .map(|(_, value)| value)
            .filter(|value| **value != Edn::Nil)
    }
}

impl From<u64> for Edn {
    fn from(number: u64) -> Edn {
        Edn::Int(number.into())
    }
}

impl From<u32> for Edn {
    fn from(number: u32) -> Edn {
        Edn::Int(number.into())
    }
}

impl From<u16> for Edn {
    fn from(number: u16) -> Edn {
        Edn::Int(number.into())
    }
}

impl From<bool> for Edn {
    fn from(truth: bool) -> Edn {
        Edn::Bool(truth)
    }
}

impl From<f64> for Edn {
    fn from(number: f64) -> Edn {
        Edn::Float(number)
    }
}

impl From<&str> for Edn {
    fn from(text: &str) -> Edn {
        Edn::Text(text.to_owned())
    }
}

impl<T: Into<Edn>> From<Option<T>> for Edn {
    fn from(value: Option<T>) -> Edn {
        value.map_or(Edn::Nil, Into::into)
    }
}
