//! The description of one call.

use http::Method;
use raftgate_model::Kind;
use raftgate_model::access::Role;
use schemars::{JsonSchema, Schema, SchemaGenerator};

/// Everything that a client needs to know about a call.
#[derive(Debug, Clone)]
pub struct Description {
    /// The HTTP method.
    pub method: Method,
    /// The path, with its parameters in braces.
    pub path: String,
    /// The `operationId`, after which generated clients name their methods.
    pub id: String,
    /// The group in which the call is listed.
    pub tag: &'static str,
    /// One sentence that says what the call does.
    pub summary: String,
    /// The right that a client needs.
    pub right: Right,
    /// The values in the path, the query and the headers.
    pub parameters: Vec<Parameter>,
    /// The accepted forms of the request body. Empty if the call has no body.
    pub request: Vec<Content>,
    /// The responses that are not problems.
    pub replies: Vec<Reply>,
    /// The statuses of the problems that the call can return.
    pub problems: Vec<u16>,
}

/// The right that a call requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Right {
    /// No authentication is required.
    Public,
    /// Any credential is enough.
    Identity,
    /// The right to read metrics.
    Metrics,
    /// The right to read a service's endpoints.
    ListEndpoints,
    /// The right to register endpoints.
    Register,
    /// The right to read resources.
    Read,
    /// The right to change resources.
    Write,
    /// The right to administer the cluster.
    Administer,
}

impl Right {
    /// Returns the roles that have the right.
    pub fn roles(self) -> &'static [Role] {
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
pub struct Parameter {
    /// The part of the message that contains it.
    pub location: Location,
    /// The name in that part.
    pub name: &'static str,
    /// The valid values.
    pub values: Values,
    /// The text in the OpenAPI document.
    pub description: &'static str,
}

/// The part of a message that contains a parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Location {
    /// A segment of the path.
    Path,
    /// The query string.
    Query,
    /// A header.
    Header,
}

/// The valid values of a parameter.
#[derive(Debug, Clone, Copy)]
pub enum Values {
    /// Any text.
    Text,
    /// Text that matches a regular expression.
    Pattern(&'static str),
    /// One of these words.
    Choice(&'static [&'static str]),
    /// The name of a resource.
    Name,
    /// The name of a kind.
    Kind,
    /// `true` or `false`.
    Flag,
    /// An integer with a minimum.
    AtLeast(u64),
    /// An integer from 1 to a maximum.
    UpTo(usize),
}

/// A response that is not a problem.
#[derive(Debug, Clone)]
pub struct Reply {
    /// The HTTP status.
    pub status: u16,
    /// The text in the OpenAPI document.
    pub description: &'static str,
    /// The forms of the body. Empty if the response has no body.
    pub content: Vec<Content>,
    /// The headers in addition to those of every response.
    pub headers: Vec<Parameter>,
}

/// A media type, and the structure of a body of that type.
pub type Content = (&'static str, Body);

/// The structure of a body.
#[derive(Debug, Clone, Copy)]
pub enum Body {
    /// A type of this crate.
    Typed(fn(&mut SchemaGenerator) -> Schema),
    /// The spec of a kind.
    Spec(Kind),
    /// A stored resource of a kind.
    Resource(Kind),
    /// A page of resources of a kind.
    List(Kind),
    /// Plain text.
    Text,
    /// Bytes in a format of their own.
    Binary,
}

impl Body {
    /// Returns the structure of a serialized `T`.
    pub fn of<T: JsonSchema>() -> Body {
        Body::Typed(SchemaGenerator::subschema_for::<T>)
    }
}
