//! Generates the OpenAPI 3.1 document from the descriptions of the calls.
//!
//! Response schemas allow unknown fields, so that a client generated from this document keeps
//! working with later versions. The admin API's tests use a stricter copy.

mod call;
mod schemas;

use std::collections::BTreeMap;

use itertools::Itertools as _;
use raftgate_model::Name;
use serde_json::{Map, Value, json};

pub use self::call::{Body, Content, Description, Location, Parameter, Reply, Right, Values};
use self::schemas::Schemas;
pub use self::schemas::for_each_schema;

use super::{Problem, kind_schema};

const OVERVIEW: &str = "Any node accepts any call, and forwards writes to the leader. Unknown \
                        query parameters and unknown fields in requests are rejected. Later \
                        versions may add fields to responses, and values to their strings. A node \
                        without tokens and client certificates requires no authentication until \
                        the cluster has accounts.";

/// The status, component name and description of each problem response.
const PROBLEMS: [(u16, &str, &str); 14] = [
    (400, "Malformed", "The request cannot be parsed."),
    (
        401,
        "Unauthorized",
        "The credentials are missing or unknown.",
    ),
    (
        403,
        "Forbidden",
        "The role or scope does not allow the call, or the request is cross-origin.",
    ),
    (
        404,
        "NotFound",
        "The resource, revision or member does not exist.",
    ),
    (
        408,
        "RequestTimeout",
        "The body did not arrive within `Raftgate-Timeout`.",
    ),
    (
        409,
        "Conflict",
        "The request conflicts with the cluster's state, or is for another cluster.",
    ),
    (410, "Gone", "The revision is no longer in the history."),
    (
        412,
        "PreconditionFailed",
        "A precondition failed. See `presentRevision`.",
    ),
    (413, "TooLarge", "The request exceeds a size limit."),
    (
        415,
        "UnsupportedMediaType",
        "The content type is not supported.",
    ),
    (
        422,
        "Invalid",
        "The content is invalid, or the idempotency key was used for another request.",
    ),
    (500, "InternalError", "The request triggered a bug."),
    (
        503,
        "Unavailable",
        "The node cannot handle the call now. Nothing was changed.",
    ),
    (504, "UnknownOutcome", "The write may have been applied."),
];

/// Builds the document.
pub fn document(calls: &[Description]) -> Value {
    let mut schemas = Schemas::new();
    let mut paths: BTreeMap<&str, Map<String, Value>> = BTreeMap::new();
    for call in calls {
        let method = call.method.as_str().to_ascii_lowercase();
        let methods = paths.entry(&call.path).or_default();
        methods.insert(method, operation(call, &mut schemas));
    }
    let problems: Map<String, Value> = PROBLEMS
        .iter()
        .map(|&(status, name, description)| {
            (name.to_owned(), problem(status, description, &mut schemas))
        })
        .collect();
    let tags = calls.iter().map(|call| call.tag).unique();
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "raftgate admin API",
            "version": env!("CARGO_PKG_VERSION"),
            "description": OVERVIEW,
            "license": {"name": env!("CARGO_PKG_LICENSE"), "identifier": env!("CARGO_PKG_LICENSE")},
        },
        // The URL is relative to the document, so it is also correct under a proxy's path prefix.
        "servers": [{"url": ".", "description": "The node that served this document."}],
        "tags": tags.map(|name| json!({"name": name})).collect::<Value>(),
        "paths": paths,
        "components": {
            "schemas": schemas.into_components(),
            "responses": problems,
            "headers": {
                "Raftgate-Revision": {
                    "description": "The revision on which the response is based.",
                    "required": true,
                    "schema": {"type": "integer", "format": "int64", "minimum": 0},
                },
            },
            "securitySchemes": {
                "token": {
                    "type": "http",
                    "scheme": "bearer",
                    "description": "A token of an account, from `admin.tokens`, or of the provider in `admin.oidc`.",
                },
                "clientCertificate": {
                    "type": "mutualTLS",
                    "description": "A client certificate, which acts as the account that lists it. \
                        Otherwise it has the role `admin`, unless `admin.tls.clients` is `accounts`.",
                },
            },
        },
    })
}

fn operation(call: &Description, schemas: &mut Schemas) -> Value {
    let mut responses = Map::new();
    for (status, name, _) in PROBLEMS {
        if call.problems.contains(&status) {
            let reference = json!({"$ref": format!("#/components/responses/{name}")});
            responses.insert(status.to_string(), reference);
        }
    }
    for reply in &call.replies {
        responses.insert(reply.status.to_string(), response(reply, schemas));
    }
    let roles = call.right.roles().iter();
    let by_token = roles.map(|role| json!({"token": [role]}));
    let security = match call.right {
        Right::Public => json!([]),
        _ => by_token.chain([json!({"clientCertificate": []})]).collect(),
    };
    let parameters = call.parameters.iter().map(|one| parameter(one, schemas));
    let mut operation = json!({
        "operationId": call.id,
        "tags": [call.tag],
        "summary": call.summary,
        "security": security,
        "parameters": parameters.collect::<Value>(),
        "responses": responses,
    });
    if !call.request.is_empty() {
        operation["requestBody"] =
            json!({"required": true, "content": content(&call.request, schemas)});
    }
    operation
}

fn parameter(parameter: &Parameter, schemas: &mut Schemas) -> Value {
    let location = match parameter.location {
        Location::Path => "path",
        Location::Query => "query",
        Location::Header => "header",
    };
    json!({
        "name": parameter.name,
        "in": location,
        "required": parameter.location == Location::Path,
        "description": parameter.description,
        "schema": values(parameter.values, schemas),
    })
}

fn values(values: Values, schemas: &mut Schemas) -> Value {
    match values {
        Values::Text => json!({"type": "string"}),
        Values::Pattern(pattern) => json!({"type": "string", "pattern": pattern}),
        Values::Choice(choices) => json!({"type": "string", "enum": choices}),
        Values::Name => schemas.of(Body::of::<Name>()),
        Values::Kind => schemas.of(Body::Typed(kind_schema)),
        Values::Flag => json!({"type": "boolean"}),
        Values::AtLeast(min) => json!({"type": "integer", "format": "int64", "minimum": min}),
        Values::UpTo(max) => json!({"type": "integer", "minimum": 1, "maximum": max}),
    }
}

fn problem(status: u16, description: &'static str, schemas: &mut Schemas) -> Value {
    let header = |name, values, description| Parameter {
        location: Location::Header,
        name,
        values,
        description,
    };
    let headers = match status {
        401 => vec![header(
            "WWW-Authenticate",
            Values::Text,
            "The `Bearer` challenge.",
        )],
        503 => vec![header(
            "Retry-After",
            Values::AtLeast(0),
            "The seconds to wait.",
        )],
        _ => Vec::new(),
    };
    let reply = Reply {
        status,
        description,
        content: vec![("application/problem+json", Body::of::<Problem>())],
        headers,
    };
    response(&reply, schemas)
}

fn response(reply: &Reply, schemas: &mut Schemas) -> Value {
    let mut response = json!({"description": reply.description});
    response["headers"] = json!({
        "Raftgate-Revision": {"$ref": "#/components/headers/Raftgate-Revision"},
        // This header is not a reference, because openapi-typescript treats those as required.
        "Raftgate-Cluster": {
            "description": "The cluster's ID, if the node has one.",
            "schema": {"type": "string"},
        },
    });
    for header in &reply.headers {
        let schema = values(header.values, schemas);
        response["headers"][header.name] =
            json!({"description": header.description, "schema": schema});
    }
    if !reply.content.is_empty() {
        response["content"] = content(&reply.content, schemas);
    }
    response
}

fn content(forms: &[Content], schemas: &mut Schemas) -> Value {
    let form = |&(media_type, body): &Content| (media_type, json!({"schema": schemas.of(body)}));
    forms.iter().map(form).collect()
}
