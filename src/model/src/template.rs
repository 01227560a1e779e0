//! Path templates: `/users/{id}/orders/{*rest}`.
//!
//! A template is compared with a path element by element. A parameter matches one non-empty
//! element. A rest parameter comes last and matches the non-empty remainder of the path. Rewrites
//! refer to the captured values by name.

use std::fmt;

use super::path::{self, EscapedSlashes};

/// The maximum number of elements in a template.
pub(crate) const TEMPLATE_ELEMENTS_MAX: usize = 64;

/// A parsed template.
///
/// Invariants: there is at least one segment, parameter names are distinct, and a rest parameter
/// comes last.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Template {
    segments: Vec<Segment>,
}

/// The pattern for one element of a path. The variants are in order of precedence: literal,
/// parameter, rest.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Segment {
    /// Exactly this normalised element. It is empty if the template ends in `/`.
    Literal(String),
    /// Any non-empty element, captured under this name.
    Parameter(String),
    /// The non-empty remainder of the path, captured under this name.
    Rest(String),
}

impl Template {
    /// Parses a template. The error is a message for the user.
    pub fn parse(text: &str) -> Result<Template, String> {
        let Some(rest) = text.strip_prefix('/') else {
            return Err("a path template must start with `/`".to_owned());
        };
        let count = rest.split('/').count();
        if count > TEMPLATE_ELEMENTS_MAX {
            return Err(format!(
                "a path template must have at most {TEMPLATE_ELEMENTS_MAX} elements (got {count})"
            ));
        }
        let mut template = Template {
            segments: Vec::with_capacity(count),
        };
        for (index, element) in rest.split('/').enumerate() {
            let is_last = index + 1 == count;
            let segment = Segment::parse(element)?;
            match &segment {
                Segment::Rest(name) if !is_last => {
                    return Err(format!("`{{*{name}}}` must be the last element"));
                }
                Segment::Literal(literal) if literal.is_empty() && !is_last => {
                    return Err("a path template must not contain `//`".to_owned());
                }
                Segment::Parameter(name) | Segment::Rest(name)
                    if template.parameters().any(|known| known == name) =>
                {
                    return Err(format!("parameter `{name}` occurs twice"));
                }
                Segment::Literal(_) | Segment::Parameter(_) | Segment::Rest(_) => {
                    template.segments.push(segment)
                }
            }
        }
        Ok(template)
    }

    /// Returns the segments, from left to right.
    pub fn segments(&self) -> &[Segment] {
        &self.segments
    }

    /// Returns the parameter names from left to right, including the rest parameter.
    pub fn parameters(&self) -> impl Iterator<Item = &str> {
        self.segments.iter().filter_map(|segment| match segment {
            Segment::Literal(_) => None,
            Segment::Parameter(name) | Segment::Rest(name) => Some(name.as_str()),
        })
    }
}

/// Formats the template in its normal form, which [`Template::parse`] accepts.
impl fmt::Display for Template {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.segments.iter().try_for_each(|segment| match segment {
            Segment::Literal(literal) => write!(f, "/{literal}"),
            Segment::Parameter(name) => write!(f, "/{{{name}}}"),
            Segment::Rest(name) => write!(f, "/{{*{name}}}"),
        })
    }
}

impl Segment {
    fn parse(element: &str) -> Result<Segment, String> {
        if let Some(inner) = element
            .strip_prefix('{')
            .and_then(|inner| inner.strip_suffix('}'))
        {
            return match inner.strip_prefix('*') {
                Some(name) => parameter_name(name).map(Segment::Rest),
                None => parameter_name(inner).map(Segment::Parameter),
            };
        }
        if element.contains(['{', '}']) {
            return Err(format!(
                "a parameter must be one whole element, as in `/{{id}}/`, but {element:?} mixes \
                 it with text"
            ));
        }
        let alone = format!("/{element}");
        let normal =
            path::normalize(&alone, EscapedSlashes::Keep).map_err(|error| error.to_string())?;
        match normal.strip_prefix('/') {
            Some(literal) if literal.is_empty() == element.is_empty() => {
                Ok(Segment::Literal(literal.to_owned()))
            }
            _ => Err("a path template must not contain `.` or `..` as an element".to_owned()),
        }
    }
}

/// Checks the name of a parameter: `[a-zA-Z_][a-zA-Z0-9_]*`.
pub(super) fn parameter_name(name: &str) -> Result<String, String> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    if name.is_empty()
        || name.starts_with(|c: char| c.is_ascii_digit())
        || !name.chars().all(is_word)
    {
        return Err(format!(
            "a parameter name must consist of letters, digits and `_`, and not start with a \
             digit; found {name:?}"
        ));
    }
    Ok(name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_are_read_and_written() {
        let table = [
            ("/", "/"),
            ("/users/{id}", "/users/{id}"),
            ("/users/{id}/", "/users/{id}/"),
            ("/{a}/{b_2}/{*_rest}", "/{a}/{b_2}/{*_rest}"),
            ("/%61%c3/{x}", "/a%C3/{x}"),
        ];
        for (text, normal) in table {
            let template = Template::parse(text).expect("a good template");
            assert_eq!(template.to_string(), normal, "{text}");
            assert_eq!(Template::parse(normal), Ok(template), "{text}");
        }
        let template = Template::parse("/users/{id}/{*rest}").expect("a good template");
        assert_eq!(template.parameters().collect::<Vec<_>>(), ["id", "rest"]);
        assert!(Segment::Literal("z".into()) < Segment::Parameter("a".into()));
        assert!(Segment::Parameter("z".into()) < Segment::Rest("a".into()));
    }

    #[test]
    fn invalid_templates_are_reported() {
        let table = [
            ("", "must start with `/`"),
            ("users/{id}", "must start with `/`"),
            ("/a{id}", "whole element"),
            ("/{id}.json", "whole element"),
            ("/{id", "whole element"),
            ("/{}", "name"),
            ("/{*}", "name"),
            ("/{1a}", "name"),
            ("/{a-b}", "name"),
            ("/{a}/{a}", "twice"),
            ("/{a}/{*a}", "twice"),
            ("/{*rest}/x", "last element"),
            ("/{*rest}/", "last element"),
            ("/a//b", "`//`"),
            ("/a/../b", "`..`"),
            ("/%2e/b", "`..`"),
            ("/a b", "percent-encoded"),
            ("/%zz", "hexadecimal"),
            ("/%00", "%00"),
        ];
        for (text, part) in table {
            let error = Template::parse(text).expect_err("an error");
            assert!(error.contains(part), "{text}: {error}");
        }
        let longest = "/a".repeat(TEMPLATE_ELEMENTS_MAX);
        assert!(Template::parse(&longest).is_ok());
        assert!(
            Template::parse(&(longest + "/a"))
                .expect_err("an error")
                .contains("at most 64")
        );
    }
}
