//! Checks every response in these tests against a strict copy of the OpenAPI document.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, LazyLock, Mutex};

use axum::body::Body;
use axum::extract::{MatchedPath, Request, State};
use axum::middleware::Next;
use axum::response::Response;
use boon::{Compiler, SchemaIndex, Schemas};
use http::{HeaderMap, Method, header};
use http_body_util::BodyExt as _;
use raftgate_api::openapi::{document, for_each_schema};
use serde_json::{Value, json};

use crate::calls::descriptions;

/// The operation ID and status of each response so far.
pub(super) type Seen = Arc<Mutex<BTreeSet<(String, u16)>>>;

/// The headers that belong to HTTP itself and need no description.
const PROTOCOL_HEADERS: [&str; 6] = [
    "allow",
    "cache-control",
    "content-length",
    "content-type",
    "vary",
    "x-content-type-options",
];

/// The document in which no object allows unknown fields.
pub(super) static STRICT: LazyLock<Checker> = LazyLock::new(|| {
    let mut document = document(&descriptions());
    for schema in document["components"]["schemas"]
        .as_object_mut()
        .unwrap()
        .values_mut()
    {
        for_each_schema(schema, &mut |schema| {
            if schema.contains_key("properties") {
                schema.entry("additionalProperties").or_insert(false.into());
            }
        });
    }
    Checker::new(document)
});

/// A middleware that panics if a response does not match the document.
pub(super) async fn check(State(seen): State<Seen>, request: Request, next: Next) -> Response {
    let method = request.method().clone();
    let path = request.extensions().get::<MatchedPath>();
    let path = path.map_or("", MatchedPath::as_str).to_owned();
    let (parts, body) = next.run(request).await.into_parts();
    // The response to a misdirected peer call belongs to the peer protocol, and files are no calls.
    if path == "/" || path.starts_with("/console/") || path.starts_with("/raftgate.peer.") {
        return Response::from_parts(parts, body);
    }
    let body = body.collect().await.expect("a body").to_bytes();
    let status = parts.status.as_u16();
    if let Err(error) = STRICT.check(&method, &path, status, &parts.headers, &body) {
        let body = String::from_utf8_lossy(&body);
        panic!("{method} {path} differs from the OpenAPI document: {error}\n{body:.2000}");
    }
    if let Some(id) = STRICT.operation(&method, &path)["operationId"].as_str() {
        seen.lock().unwrap().insert((id.to_owned(), status));
    }
    Response::from_parts(parts, Body::from(body))
}

/// An OpenAPI document with its schemas compiled.
pub(super) struct Checker {
    document: Value,
    schemas: Schemas,
    /// The compiled schema for each `$ref`.
    indexes: HashMap<String, SchemaIndex>,
}

impl Checker {
    pub(super) fn new(document: Value) -> Checker {
        let mut compiler = Compiler::new();
        compiler.enable_format_assertions();
        compiler
            .add_resource("file:///openapi.json", document.clone())
            .unwrap();
        let mut schemas = Schemas::new();
        let mut indexes = HashMap::new();
        for name in document["components"]["schemas"]
            .as_object()
            .unwrap()
            .keys()
        {
            let reference = format!("#/components/schemas/{name}");
            let index = compiler.compile(&format!("file:///openapi.json{reference}"), &mut schemas);
            indexes.insert(reference, index.unwrap_or_else(|error| panic!("{error:#}")));
        }
        Checker {
            document,
            schemas,
            indexes,
        }
    }

    /// Returns the description of a call, or null if there is none.
    fn operation(&self, method: &Method, path: &str) -> &Value {
        let method = if method == Method::HEAD {
            &Method::GET
        } else {
            method
        };
        &self.document["paths"][path][method.as_str().to_ascii_lowercase()]
    }

    /// Checks a response of the call whose path template is `path`.
    pub(super) fn check(
        &self,
        method: &Method,
        path: &str,
        status: u16,
        headers: &HeaderMap,
        body: &[u8],
    ) -> Result<(), String> {
        let operation = self.operation(method, path);
        if operation.is_null() {
            if ![401, 403, 404, 405, 503].contains(&status) {
                return Err(format!("an undescribed call returned {status}"));
            }
            return self.check_json(&json!({"$ref": "#/components/schemas/Problem"}), body);
        }
        let response = operation["responses"].get(status.to_string());
        let mut response = response.ok_or(format!("status {status} is not described"))?;
        if let Some(reference) = response["$ref"].as_str() {
            response = self.document.pointer(&reference[1..]).unwrap();
        }
        check_headers(response, headers)?;
        let Some(content) = response.get("content") else {
            return body
                .is_empty()
                .then_some(())
                .ok_or("the body is not described".to_owned());
        };
        let media_type = headers
            .get(header::CONTENT_TYPE)
            .ok_or("there is no content type")?;
        let media_type = media_type.to_str().unwrap().split(';').next().unwrap();
        let form = content
            .get(media_type)
            .ok_or(format!("{media_type} is not described"))?;
        let mut lines = body
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty());
        match media_type {
            _ if method == Method::HEAD => Ok(()),
            "application/json" | "application/problem+json" => {
                self.check_json(&form["schema"], body)
            }
            "application/x-ndjson" => {
                lines.try_for_each(|line| self.check_json(&form["schema"], line))
            }
            "text/event-stream" => {
                let event = &content["application/x-ndjson"]["schema"];
                let mut data = lines.filter_map(|line| line.strip_prefix(b"data: "));
                data.try_for_each(|data| self.check_json(event, data))
            }
            _ => Ok(()),
        }
    }

    fn check_json(&self, schema: &Value, text: &[u8]) -> Result<(), String> {
        let value: Value = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        let Some(reference) = schema["$ref"].as_str() else {
            assert_eq!(
                *schema,
                json!({"type": "object", "additionalProperties": true})
            );
            return value
                .is_object()
                .then_some(())
                .ok_or("the body is not an object".to_owned());
        };
        let result = self.schemas.validate(&value, self.indexes[reference]);
        result.map_err(|error| format!("{error:#}"))
    }
}

fn check_headers(response: &Value, headers: &HeaderMap) -> Result<(), String> {
    let described = response["headers"].as_object().unwrap().keys();
    let known: Vec<&str> = described
        .map(String::as_str)
        .chain(PROTOCOL_HEADERS)
        .collect();
    for name in headers.keys() {
        if !known.iter().any(|known| name == known) {
            return Err(format!("header {name} is not described"));
        }
    }
    Ok(())
}
