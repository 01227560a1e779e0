//! The section `script`: a user's own logic, and the examples that check it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use serde_json::{Value, json};

use crate::kinds::route::parse::matches::header_name;
use crate::schema::cursor::{Cursor, Object};
use crate::schema::report::Report;
use crate::schema::secret::secret;
use crate::schema::{Field, Protection, Reach, Type};
use crate::spec::Secret;
use crate::{Kind, Name};

/// The maximum size of a body that a script reads or creates.
pub const SCRIPT_BODY_BYTES_MAX: usize = 8 * 1024 * 1024;

const TEXT_BYTES_MAX: usize = 64 * 1024;

/// The settings of a script.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Script {
    /// The program in Luau.
    pub source: String,
    /// The maximum size of a body that the script can read, or 0 if it cannot read any.
    pub body_bytes_max: usize,
    /// The CPU time for one exchange, unless it is the default.
    pub cpu_limit: Option<Duration>,
    /// The values of the global `config`.
    pub config: BTreeMap<String, Value>,
    /// The values of the global `secrets`.
    pub secrets: BTreeMap<String, Secret>,
    /// The services that the script may call.
    pub services: Vec<Name>,
    /// Further services, by the names under which the script calls them.
    pub service_names: BTreeMap<String, Name>,
    /// The exchanges that are checked before a write.
    pub examples: Vec<Example>,
}

/// An exchange, and its expected result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Example {
    /// The name in messages.
    pub name: Option<String>,
    /// The client's request.
    pub request: ExampleMessage,
    /// The result of `caller()`.
    pub caller: Option<Value>,
    /// The client's certificate.
    pub certificate: Option<PeerCertificate>,
    /// The values that replace the script's secrets.
    pub secrets: BTreeMap<String, String>,
    /// The responses to the script's calls, in order.
    pub calls: Vec<ExampleMessage>,
    /// The backend's response.
    pub response: ExampleMessage,
    /// The expected status.
    pub status: StatusCode,
    /// The expected parts of the backend's request.
    pub sent: Option<ExampleMessage>,
    /// The expected parts of the client's response.
    pub received: Option<ExampleMessage>,
}

/// The parts of a client's verified certificate that a script can read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerCertificate {
    /// The SHA-256 of the whole certificate in hexadecimal.
    pub sha256: String,
    /// The subject, in RFC 4514 format.
    pub subject: String,
    /// The URIs in `subjectAltName`.
    pub uris: Vec<String>,
    /// The DNS names in `subjectAltName`.
    pub hosts: Vec<String>,
}

/// The parts of a request or a response that an example states.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExampleMessage {
    /// The method of a request.
    pub method: Option<Method>,
    /// The path and query of a request.
    pub path: Option<PathAndQuery>,
    /// The status of a response.
    pub status: Option<StatusCode>,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Option<Bytes>,
}

fn harmless(name: &'static str, ty: Type, doc: &'static str) -> Field {
    Field::new(name, ty, doc).harmless()
}

fn message_type(own: impl IntoIterator<Item = Field>) -> Type {
    let common = [
        harmless("headers", Type::Text(0..=8192).map(64), "The headers."),
        harmless("body", Type::Text(0..=TEXT_BYTES_MAX), "The body."),
    ];
    Type::object(own.into_iter().chain(common))
}

fn certificate_type() -> Type {
    Type::object([
        harmless(
            "subject",
            Type::text(1024),
            "The subject, such as `CN=shop`.",
        ),
        harmless(
            "uris",
            Type::text(1024).list(16),
            "The URIs in `subjectAltName`.",
        ),
        harmless(
            "dnsNames",
            Type::text(253).list(16),
            "The DNS names in `subjectAltName`.",
        ),
        harmless("sha256", Type::text(64), "The hash of the certificate."),
    ])
}

fn example_type() -> Type {
    let request = || {
        message_type([
            harmless("method", Type::text(32), "The method."),
            harmless("path", Type::text(8192), "The path and query."),
        ])
    };
    let status = |doc| harmless("status", Type::Integer(200..=599), doc);
    let response = || message_type([status("The status.")]);
    Type::object([
        harmless("name", Type::text(256), "A name for messages."),
        harmless(
            "request",
            request(),
            "The client's request. Defaults to `GET /` for `example.com`.",
        )
        .or(json!({})),
        harmless("caller", Type::Json, "The result of `caller()`."),
        harmless(
            "certificate",
            certificate_type(),
            "The client's certificate. Defaults to none.",
        ),
        harmless(
            "secrets",
            Type::text(16 * 1024).map(64),
            "Values in place of the script's secrets. They are not encrypted.",
        ),
        harmless(
            "calls",
            response().list(8),
            "The responses to the script's calls, in order.",
        ),
        harmless(
            "response",
            response(),
            "The backend's response. Defaults to an empty 200.",
        )
        .or(json!({})),
        status("The status that the client must get. 500 includes a failure of the script.")
            .or(200),
        harmless(
            "sent",
            request(),
            "The parts that the backend's request must have. An empty header must be absent.",
        ),
        harmless(
            "received",
            message_type([]),
            "The parts that the client's response must have. An empty header must be absent.",
        ),
    ])
}

pub(super) fn field() -> Field {
    let service = Type::reference(
        Kind::Service,
        "calls to it get a 503 response until it does",
    );
    let fields = [
        Field::required(
            "source",
            Type::text(TEXT_BYTES_MAX),
            "The program, up to 64 KiB. In a file for `raftgate apply`, `{fromFile: PATH}` \
             inserts it.",
        )
        .or_file()
        .reach(Reach::PastGuards),
        harmless(
            "maxBody",
            Type::Size,
            "The size of the largest body that the script can read, up to 8 MiB. With 0, it \
             cannot read any.",
        )
        .or(0),
        Field::new(
            "cpuLimit",
            Type::duration("1ms", "1s"),
            "The CPU time for one request and its response. Defaults to 10 ms. Only an account \
             without a scope can set it.",
        )
        .reach(Reach::Cluster(
            "the script would take CPU time from all teams; ask an admin for a shared policy",
        )),
        harmless(
            "config",
            Type::Json.map(64),
            "The values of the global `config`.",
        ),
        harmless(
            "secrets",
            Type::Secret(Protection::Sealed).map(64),
            "The values of the global `secrets`.",
        ),
        Field::new(
            "services",
            service.clone().list(16),
            "The services that `httpCall` may name.",
        ),
        Field::new(
            "serviceNames",
            service.map(32),
            "Further services, each under the name that `httpCall` uses for it.",
        ),
        harmless(
            "examples",
            example_type().list(32),
            "Exchanges that must have the stated result, or the write is refused.",
        ),
    ];
    Field::new(
        "script",
        Type::object(fields),
        "A program in Luau that checks and changes requests and responses.",
    )
    .reach(Reach::PastGuards)
}

pub(super) fn parse(cursor: &Cursor<'_>, report: &mut Report) -> Option<Script> {
    let object = cursor.object(report)?;
    let source = object.require("source", report).and_then(|field| {
        field.refuse_indirection(report)?;
        field.string(report)
    });
    let body_bytes_max = object.require("maxBody", report).and_then(|field| {
        let size = usize::try_from(field.size(report)?).ok();
        field.check(
            report,
            size.filter(|it| *it <= SCRIPT_BODY_BYTES_MAX)
                .ok_or("must be at most 8MiB"),
        )
    });
    let cpu_limit = object.optional("cpuLimit", |field| field.duration(report));
    let config = members(&object, "config", |field, _| json_of(field), report);
    let secrets = members(&object, "secrets", secret, report);
    let services = object.each("services", Cursor::name, report);
    let examples: Vec<Example> = object.each("examples", example, report);
    let mut replaced = examples.iter().flat_map(|it| it.secrets.keys());
    if let Some(name) = replaced.find(|name| !secrets.contains_key(*name)) {
        let unknown = format!("an example has the secret {name:?}, which is not in `secrets`");
        object.get("examples")?.check::<()>(report, Err(unknown))?;
    }
    Some(Script {
        source: source?.to_owned(),
        body_bytes_max: body_bytes_max?,
        cpu_limit: cpu_limit?,
        config,
        secrets,
        services,
        service_names: members(
            &object,
            "serviceNames",
            |field, report| field.name(report),
            report,
        ),
        examples,
    })
}

fn json_of(cursor: &Cursor<'_>) -> Option<Value> {
    serde_json::from_str(&cursor.text()).ok()
}

fn members<T>(
    object: &Object<'_>,
    name: &'static str,
    read: impl Fn(&Cursor<'_>, &mut Report) -> Option<T>,
    report: &mut Report,
) -> BTreeMap<String, T> {
    let members = object.get(name).and_then(|field| field.members(report));
    let members = members.into_iter().flatten();
    members
        .filter_map(|(name, field)| Some((name.to_owned(), read(&field, report)?)))
        .collect()
}

fn example(cursor: &Cursor<'_>, report: &mut Report) -> Option<Example> {
    let object = cursor.object(report)?;
    let text = |field: &Cursor<'_>, report: &mut Report| field.string(report).map(str::to_owned);
    let [request, response, sent, received] = ["request", "response", "sent", "received"]
        .map(|name| object.get(name).and_then(|field| message(&field, report)));
    Some(Example {
        name: object.get("name").and_then(|field| text(&field, report)),
        request: request.unwrap_or_default(),
        caller: object.get("caller").as_ref().and_then(json_of),
        certificate: object.optional("certificate", |field| certificate(field, report))?,
        secrets: members(&object, "secrets", text, report),
        calls: object.each("calls", message, report),
        response: response.unwrap_or_default(),
        status: status(&object.require("status", report)?, report)?,
        sent,
        received,
    })
}

fn certificate(cursor: &Cursor<'_>, report: &mut Report) -> Option<PeerCertificate> {
    let object = cursor.object(report)?;
    let text = |field: &Cursor<'_>, report: &mut Report| field.string(report).map(str::to_owned);
    let [sha256, subject] = ["sha256", "subject"].map(|name| text(&object.get(name)?, report));
    Some(PeerCertificate {
        sha256: sha256.unwrap_or_default(),
        subject: subject.unwrap_or_default(),
        uris: object.each("uris", text, report),
        hosts: object.each("dnsNames", text, report),
    })
}

fn status(cursor: &Cursor<'_>, report: &mut Report) -> Option<StatusCode> {
    StatusCode::from_u16(cursor.short(report)?).ok()
}

fn message(cursor: &Cursor<'_>, report: &mut Report) -> Option<ExampleMessage> {
    let object = cursor.object(report)?;
    let method = |text: &str| {
        text.to_ascii_uppercase()
            .parse()
            .map_err(|_| "must be a method such as POST")
    };
    let path = |text: &str| {
        let path = text.parse().ok().filter(|_| text.starts_with('/'));
        path.ok_or("must be a path such as /orders?page=2")
    };
    let value = |field: &Cursor<'_>, report: &mut Report| {
        field.read(
            |text| HeaderValue::from_bytes(text.as_bytes()).map_err(|_| "must be one line"),
            report,
        )
    };
    let mut headers = HeaderMap::new();
    for (name, value) in members(&object, "headers", value, report) {
        headers.append(
            object.get("headers")?.check(report, header_name(&name))?,
            value,
        );
    }
    let body = object.get("body").and_then(|field| field.string(report));
    // Each kind of message declares only some of these fields.
    let own = |name| cursor.declares(name).then(|| object.get(name)).flatten();
    Some(ExampleMessage {
        method: own("method").and_then(|field| field.read(method, report)),
        path: own("path").and_then(|field| field.read(path, report)),
        status: own("status").and_then(|field| status(&field, report)),
        headers,
        body: body.map(|text| Bytes::copy_from_slice(text.as_bytes())),
    })
}
