//! The values in a message. A resource stays apart from the text, so that it can be hidden.

use raftgate_model::secret_text::HIDDEN;
use raftgate_model::{Kind, ResourceKey, Revision};
use serde::{Deserialize, Serialize};

/// A test of whether a reader may learn that a resource exists.
pub type Knows<'a> = &'a dyn Fn(Kind, &str) -> bool;

/// A phrase. A resource is passed as a key or as `(kind, name)`, and never as a part of a text.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Fact(Vec<Piece>);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Piece {
    Text(String),
    Resource(Kind, String),
    /// A resource whose name or settings the texts show.
    Revealed(Kind, String),
}

impl Fact {
    /// Appends a phrase.
    pub fn then(mut self, next: impl Into<Fact>) -> Fact {
        self.0.extend(next.into().0);
        self
    }

    /// Joins phrases.
    pub fn list(items: impl IntoIterator<Item: Into<Fact>>, separator: &str) -> Fact {
        let items = items.into_iter().map(Into::into);
        items
            .reduce(|all: Fact, next| all.then(separator).then(next))
            .unwrap_or_default()
    }

    /// Joins the first five phrases, and counts the others.
    pub fn some_of(items: impl IntoIterator<Item: Into<Fact>>) -> Fact {
        let mut items = items.into_iter();
        let first = Fact::list(items.by_ref().take(5), ", ");
        match items.count() {
            0 => first,
            more => first.then(format!(" and {more} more")),
        }
    }

    /// Hides the whole phrase from a reader who does not know this resource.
    pub fn revealing(mut self, kind: Kind, name: impl ToString) -> Fact {
        self.0.push(Piece::Revealed(kind, name.to_string()));
        self
    }

    /// Returns a text that may name any resource, so that only a reader without a scope sees it.
    pub fn unscoped(text: impl Into<Fact>) -> Fact {
        // No scope covers the empty name.
        text.into().revealing(Kind::Route, "")
    }

    /// Replaces the resources that a reader knows by another name, such as that of a Kubernetes object.
    pub fn rename(&mut self, name_of: impl Fn(Kind, &str) -> Option<String>) {
        for piece in &mut self.0 {
            let text = match piece {
                Piece::Text(_) => None,
                Piece::Resource(kind, name) => name_of(*kind, name),
                Piece::Revealed(kind, name) => name_of(*kind, name).map(|_| String::new()),
            };
            if let Some(text) = text {
                *piece = Piece::Text(text);
            }
        }
    }

    pub(super) fn as_resource(&self) -> Option<String> {
        self.subjects(&|_, _| true)
            .next()
            .filter(|_| self.0.len() == 1)
    }

    pub(super) fn subjects(&self, knows: Knows<'_>) -> impl Iterator<Item = String> {
        self.0.iter().filter_map(move |piece| match piece {
            Piece::Resource(kind, name) if knows(*kind, name) => Some(format!("{kind}/{name}")),
            _ => None,
        })
    }

    /// Returns the text in one of the forms that [`super::codes`] lists.
    pub fn render(&self, form: &str, knows: Knows<'_>) -> String {
        let (style, substitute) = form
            .split_once('|')
            .map_or((form, None), |(style, text)| (style, Some(text)));
        let pieces = self.0.iter().map(|piece| match piece {
            Piece::Text(text) => Some(text.clone()),
            Piece::Revealed(kind, name) => knows(*kind, name).then(String::new),
            Piece::Resource(kind, name) => {
                let name = match (knows(*kind, name), style) {
                    (false, _) => substitute.is_none().then_some(HIDDEN)?.to_owned(),
                    (true, ":name" | ":plain") => name.clone(),
                    (true, _) => format!("{name:?}"),
                };
                Some(match style {
                    ":name" => name,
                    ":lower" => format!("{} {name}", kind.as_str().to_lowercase()),
                    _ => format!("{kind} {name}"),
                })
            }
        });
        pieces
            .collect::<Option<String>>()
            .unwrap_or_else(|| substitute.unwrap_or(HIDDEN).to_owned())
    }
}

impl<T: ToString> From<(Kind, T)> for Fact {
    fn from((kind, name): (Kind, T)) -> Fact {
        Fact(vec![Piece::Resource(kind, name.to_string())])
    }
}

impl From<&ResourceKey> for Fact {
    fn from(key: &ResourceKey) -> Fact {
        (key.kind, &key.name).into()
    }
}

macro_rules! texts {
    ($($type:ty),*) => {$(
        impl From<$type> for Fact {
            fn from(text: $type) -> Fact {
                Fact(vec![Piece::Text(text.to_string())])
            }
        }
    )*};
}

// `Name` is missing on purpose.
texts!(&str, String, &String, usize, u16, u32, u64, Revision);
