//! The changes that filters make to a query, and within the values of response headers.

use crate::spec::TemplatePart;

/// Changes of the query. Each name occurs once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueryModifier {
    /// The parameters whose values are replaced.
    pub set: Vec<Parameter>,
    /// The parameters that are appended.
    pub add: Vec<Parameter>,
    /// The names of the parameters that are removed.
    pub remove: Vec<String>,
}

/// A query parameter, without percent-encoding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parameter {
    /// The name.
    pub name: String,
    /// The parts of the value.
    pub parts: Vec<TemplatePart>,
}

/// Changes within the values of response headers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HeaderEdits {
    /// The changes of `Set-Cookie`.
    pub cookies: Option<CookieEdit>,
    /// The starts of `Location`, each with its replacement. The first that matches applies.
    pub location: Vec<(String, String)>,
}

/// Changes of cookies' attributes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CookieEdit {
    /// The names of the cookies. If empty, all cookies change.
    pub names: Vec<String>,
    /// The attributes to remove, each with its new text if it has one.
    pub attributes: Vec<(&'static str, Option<String>)>,
}
