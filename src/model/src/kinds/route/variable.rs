//! The facts about a request that header templates and consistent hashing can use.

use std::str::FromStr;

use http::HeaderName;

use super::parse::matches::header_name;
use crate::spec::ClaimPath;

/// A fact about a request. The request may lack it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Variable {
    /// The client's IP address, as reported by a trusted proxy if there is one.
    Address,
    /// The requested host, without its port.
    Host,
    /// The normalised path, before any rewrite.
    Path,
    /// The request's ID.
    RequestId,
    /// The name of the authenticated consumer.
    Consumer,
    /// The current Unix time in milliseconds.
    UnixMillis,
    /// A request header.
    Header(HeaderName),
    /// A cookie.
    Cookie(Box<str>),
    /// A query parameter, percent-decoded.
    Query(Box<str>),
    /// A parameter of the path template or a group of the path's expression, percent-decoded.
    Capture(Box<str>),
    /// A claim of the caller's token.
    Claim(ClaimPath),
}

/// The variables without an argument.
const SIMPLE: [(&str, Variable); 6] = [
    ("address", Variable::Address),
    ("host", Variable::Host),
    ("path", Variable::Path),
    ("requestId", Variable::RequestId),
    ("consumer", Variable::Consumer),
    ("time.unixMillis", Variable::UnixMillis),
];

impl FromStr for Variable {
    /// A message for the user.
    type Err = String;

    fn from_str(text: &str) -> Result<Variable, String> {
        if let Some((_, simple)) = SIMPLE.into_iter().find(|(name, _)| *name == text) {
            return Ok(simple);
        }
        let parts = text.split_once(':').map(|(kind, name)| (kind, name.trim()));
        match parts.filter(|(_, name)| !name.is_empty()) {
            Some(("header", name)) => header_name(name)
                .map(Variable::Header)
                .map_err(|error| error.to_string()),
            Some(("cookie", name)) => Ok(Variable::Cookie(name.into())),
            Some(("query", name)) => Ok(Variable::Query(name.into())),
            Some(("capture", name)) => Ok(Variable::Capture(name.into())),
            Some(("claim", name)) => Ok(Variable::Claim(ClaimPath(name.into()))),
            _ => Err(format!(
                "unknown variable {text:?}; valid values are {}, header:NAME, cookie:NAME, \
                 query:NAME, capture:NAME and claim:NAME",
                SIMPLE.map(|(name, _)| name).join(", ")
            )),
        }
    }
}

/// A header whose value is computed for each request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeaderTemplate {
    /// The header's name.
    pub name: HeaderName,
    /// Whether the value is added to existing values instead of replacing them.
    pub is_added: bool,
    /// The parts of the value.
    pub parts: Vec<TemplatePart>,
}

impl HeaderTemplate {
    /// Represents an entry of `setIfAbsent`. No other template lacks a variable.
    pub(super) fn of_default(header: crate::spec::HeaderValue) -> HeaderTemplate {
        let text = String::from_utf8_lossy(header.value.as_bytes()).into_owned();
        HeaderTemplate {
            name: header.name,
            is_added: true,
            parts: vec![TemplatePart::Text(text)],
        }
    }

    /// Returns the value of an entry of `setIfAbsent`, or `None` for a real template.
    pub fn default_value(&self) -> Option<&str> {
        match &self.parts[..] {
            [TemplatePart::Text(text)] => Some(text),
            _ => None,
        }
    }
}

/// A part of a [`HeaderTemplate`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TemplatePart {
    /// A literal text.
    Text(String),
    /// The value of a variable.
    Variable(Variable),
}

/// Splits a text such as `t={time.unixMillis}`. `{{` and `}}` are literal braces.
pub(super) fn template_parts(template: &str) -> Result<Vec<TemplatePart>, String> {
    const UNPAIRED: &str = "`{` and `}` must enclose a variable; write `{{` or `}}` for a brace";
    let mut parts = Vec::new();
    let mut rest = template;
    while let Some(start) = rest.find(['{', '}']) {
        if rest[start..].starts_with("{{") || rest[start..].starts_with("}}") {
            parts.push(TemplatePart::Text(rest[..=start].to_owned()));
            rest = &rest[start + 2..];
            continue;
        }
        let inner = rest[start..].strip_prefix('{');
        let (name, after) = inner.and_then(|it| it.split_once('}')).ok_or(UNPAIRED)?;
        parts.push(TemplatePart::Text(rest[..start].to_owned()));
        parts.push(TemplatePart::Variable(name.trim().parse()?));
        rest = after;
    }
    parts.push(TemplatePart::Text(rest.to_owned()));
    match parts
        .iter()
        .any(|part| matches!(part, TemplatePart::Variable(_)))
    {
        true => Ok(parts),
        false => Err(
            "has no variable: write one in braces, such as `{address}`, or use `value`".to_owned(),
        ),
    }
}
