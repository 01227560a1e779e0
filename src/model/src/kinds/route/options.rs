//! The further settings of a rule. [`Rule`](crate::spec::Rule) and
//! [`Filter`](crate::spec::Filter) are released types, so these settings are next to them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::Name;
use crate::request_text::UrlTemplate;
use crate::spec::{RouteSpec, TemplatePart};

/// A parsed route, with all fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteSettings {
    /// The older fields.
    pub spec: RouteSpec,
    /// The options of the rules that have any, by the rule's index.
    pub options: BTreeMap<u32, RuleOptions>,
}

impl From<RouteSpec> for RouteSettings {
    fn from(spec: RouteSpec) -> RouteSettings {
        let options = BTreeMap::new();
        RouteSettings { spec, options }
    }
}

/// The later settings of one rule.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RuleOptions {
    /// The time without a byte after which an exchange ends, in place of the listener's.
    pub idle_timeout: Option<Duration>,
    /// Whether the backend receives the path as the client sent it.
    pub preserves_path: bool,
    /// Whether that path may have dot segments and backslashes.
    pub has_literal_path: bool,
    /// The filter `QueryModifier`. An empty header modifier has its place among the rule's filters.
    pub query: Option<QueryModifier>,
    /// The edits of the filter `ResponseHeaderModifier`.
    pub edits: HeaderEdits,
    /// The whole target of the filter `RequestRedirect`.
    pub redirect_url: Option<UrlTemplate>,
    /// Whether requests that pass the policies get 404.
    pub is_not_found: bool,
    /// The index in the document of each match. It is empty unless one has several `methods`.
    pub written_indexes: Vec<u16>,
    /// The number of responses to each datagram, after which a UDP flow ends.
    pub responses: Option<u32>,
    /// The policies whose holes and losses through this rule are intended.
    pub bypasses: Vec<Name>,
}

/// Changes of the query. Each name occurs once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueryModifier {
    /// The parameters whose values are replaced.
    pub set: Vec<Parameter>,
    /// The parameters that are appended.
    pub add: Vec<Parameter>,
    /// The names of the parameters that are removed.
    pub remove: Vec<String>,
    /// The number of the rule's mirrors that come first, and so get the client's query.
    pub mirrors_before: usize,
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
