//! The description of one call.

use http::Method;
use schemars::{JsonSchema, Schema, SchemaGenerator};

use crate::model::Kind;
use crate::model::access::Role;

/// Everything that a client needs to know about a call.
#[derive(Debug, Clone)]
pub(crate) struct Description {
    pub(crate) method: Method,
    /// The path, with its parameters in braces.
    pub(crate) path: String,
    /// The `operationId`, after which generated clients name their methods.
    pub(crate) id: String,
    /// The group in which the call is listed.
    pub(crate) tag: &'static str,
    pub(crate) summary: String,
    pub(crate) right: Right,
    pub(crate) parameters: Vec<Parameter>,
    /// The accepted forms of the request body. Empty if the call has no body.
    pub(crate) request: Vec<Content>,
    /// The responses that are not problems.
    pub(crate) replies: Vec<Reply>,
    /// The statuses of the problems that the call can return.
    pub(crate) problems: Vec<u16>,
}

/// The right that a call requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Right {
    /// No authentication is required.
    Public,
    /// Any credential is enough.
    Identity,
    Metrics,
    ListEndpoints,
    Register,
    Read,
    Write,
    Administer,
}

impl Right {
    /// Returns the roles that have the right.
    pub(crate) fn roles(self) -> &'static [Role] {
        use Role::{Admin, Editor, Endpoints, Metrics, Viewer};
        match self {
            Right::Public | Right::Identity => &Role::ALL,
            Right::Metrics => &[Metrics, Viewer, Editor, Admin],
            Right::ListEndpoints => &[Endpoints, Viewer, Editor, Admin],
            Right::Register => &[Endpoints, Editor, Admin],
            Right::Read => &[Viewer, Editor, Admin],
            Right::Write => &[Editor, Admin],
            Right::Administer => &[Admin],
        }
    }
}

/// A value in the path, the query or a header.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Parameter {
    pub(crate) location: Location,
    pub(crate) name: &'static str,
    pub(crate) values: Values,
    pub(crate) description: &'static str,
}

/// The part of a message that contains a parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Location {
    Path,
    Query,
    Header,
}

/// The valid values of a parameter.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Values {
    Text,
    /// Text that matches a regular expression.
    Pattern(&'static str),
    Choice(&'static [&'static str]),
    /// The name of a resource.
    Name,
    /// The name of a kind.
    Kind,
    Flag,
    /// An integer with a minimum.
    AtLeast(u64),
    /// An integer from 1 to a maximum.
    UpTo(usize),
}

/// A response that is not a problem.
#[derive(Debug, Clone)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) description: &'static str,
    /// The forms of the body. Empty if the response has no body.
    pub(crate) content: Vec<Content>,
    /// The headers in addition to those of every response.
    pub(crate) headers: Vec<Parameter>,
}

/// A media type, and the structure of a body of that type.
pub(crate) type Content = (&'static str, Body);

/// The structure of a body.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Body {
    /// A type from [`crate::api`].
    Typed(fn(&mut SchemaGenerator) -> Schema),
    /// The spec of a kind.
    Spec(Kind),
    /// A stored resource of a kind.
    Resource(Kind),
    /// A page of resources of a kind.
    List(Kind),
    Text,
    Binary,
}

impl Body {
    /// Returns the structure of a serialized `T`.
    pub(crate) fn of<T: JsonSchema>() -> Body {
        Body::Typed(SchemaGenerator::subschema_for::<T>)
    }
}
