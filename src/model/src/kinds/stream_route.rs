//! The kinds `TCPRoute`, `TLSRoute` and `UDPRoute`, which send whole connections or flows to services. All are parsed
//! into a route whose one rule matches everything, so that they share the code for policies.

use serde_json::Value;

use super::columns::{Column, names, or_dash};
use super::route::fields::{WEIGHT, listeners};
use super::route::parse::{self, SeenInRoute};
use super::{Declaration, KindInfo, Role, route};
use crate::Kind;
use crate::schema::cursor::{self, Cursor};
use crate::schema::document::Document;
use crate::schema::report::{FieldError, Parsed, Report};
use crate::schema::{Field, Reach, Type};
use crate::spec::{RouteMatch, RouteSpec, Rule, RuleLimits, Timeouts};

const LISTENERS: Column = Column::new("LISTENERS", |spec| or_dash(names(&spec["listeners"], "")));

pub(super) static TCP_KIND: KindInfo = KindInfo {
    code: 10,
    name: "TCPRoute",
    plural: "tcproutes",
    aliases: &["tcp"],
    doc: "The services for the connections of TCP listeners, as in Gateway API's TCPRoute.",
    since: 0,
    if_deleted: None,
    is_delegable: true,
    columns: &[LISTENERS, route::TARGETS],
    validate: |spec| parse_stream_route(Kind::TcpRoute, &spec.into()).map(|it| it.warnings),
    role: Role::Setting,
    declaration: Declaration::new(|| spec(Vec::new()).without(|name| name == "hostnames")),
};

pub(super) static TLS_KIND: KindInfo = KindInfo {
    code: 11,
    name: "TLSRoute",
    plural: "tlsroutes",
    aliases: &[],
    doc: "The services for the connections of TLS listeners, by server name, as in Gateway API's \
          TLSRoute.",
    since: 0,
    if_deleted: None,
    is_delegable: true,
    columns: &[route::HOSTNAMES, LISTENERS, route::TARGETS],
    validate: |spec: &Value| parse_stream_route(Kind::TlsRoute, &spec.into()).map(|it| it.warnings),
    role: Role::Setting,
    declaration: Declaration::new(|| spec(Vec::new())),
};

pub(super) static UDP_KIND: KindInfo = KindInfo {
    code: 12,
    name: "UDPRoute",
    plural: "udproutes",
    aliases: &["udp"],
    doc: "The services for the flows of UDP listeners, as in Gateway API's UDPRoute.",
    since: 0,
    if_deleted: None,
    is_delegable: true,
    columns: &[LISTENERS, route::TARGETS],
    validate: |spec| parse_stream_route(Kind::UdpRoute, &spec.into()).map(|parsed| parsed.warnings),
    role: Role::Setting,
    declaration: Declaration::new(|| spec(flow_fields()).without(|name| name == "hostnames")),
};

fn flow_fields() -> Vec<Field> {
    let timeout = "The time without a datagram in either direction after which a flow ends.";
    let responses = "The number of responses to each of the client's datagrams. A flow ends once all have arrived. \
                     Set it to 1 for DNS. With 0, as for syslog, each datagram goes to the next endpoint.";
    vec![
        Field::new("idleTimeout", Type::duration("1s", "24h"), timeout)
            .harmless()
            .or("60s"),
        Field::new("responses", Type::Integer(0..=1_000), responses)
            .harmless()
            .with_new_values(
                |count| matches!(count, Document::Number(count) if count.as_f64() == Some(0.0)),
            ),
    ]
}

/// Returns the type of a spec whose rule also has the fields `of_rule`.
fn spec(of_rule: Vec<Field>) -> Type {
    let service = Type::reference(
        Kind::Service,
        "its share of connections is closed until it does",
    );
    let backend = Type::object([
        Field::required("name", service, "The service."),
        Field::new(
            "weight",
            WEIGHT,
            "The service's relative share of the connections.",
        )
        .harmless()
        .or(1),
    ])
    .shorthand("name");
    let common = [
        Field::new("name", Type::Name, "The rule's name in the access log.").harmless(),
        Field::required(
            "backendRefs",
            backend.list(16),
            "The services that receive the connections.",
        )
        .harmless(),
    ];
    let rule = Type::object(common.into_iter().chain(of_rule));
    let policy = Type::reference(
        Kind::Policy,
        "the route's connections are closed until it does",
    );
    Type::object([
        Field::new(
            "hostnames",
            Type::Host.list(1024),
            "Only for a TLSRoute. The server names to match, each either exact or a wildcard that \
             starts with `*.`. Defaults to all names.",
        )
        .reach(Reach::MatchedHost),
        listeners(
            "The listeners that serve the route. Only a TLSRoute may omit it, and then uses all TLS listeners.",
        ),
        Field::new(
            "policies",
            policy.list(16),
            "The policies that apply to each connection.",
        ),
        Field::required("rules", rule.list(1), "The only rule.").harmless(),
        crate::managed::field(),
    ])
}

/// Parses the spec of a `TCPRoute`, a `TLSRoute` or a `UDPRoute`, or returns up to 64 errors.
pub fn parse_stream_route(
    kind: Kind,
    document: &Document<'_>,
) -> Result<Parsed<RouteSpec>, Vec<FieldError>> {
    cursor::parse(kind.info().spec(), document, |cursor, report| {
        settings(kind, cursor, report)
    })
}

fn settings(kind: Kind, cursor: &Cursor<'_>, report: &mut Report) -> Option<RouteSpec> {
    let (protocol, problem) = match kind {
        Kind::TcpRoute => ("TCP", "a TCP connection has no hostname; use a TLSRoute"),
        Kind::UdpRoute => ("UDP", "a datagram has no hostname; remove the field"),
        _ => return parse::spec_of(cursor, rule, report),
    };
    if let Some(field) = cursor.peek("hostnames") {
        field.fail(report, problem);
    }
    if cursor
        .peek("listeners")
        .is_none_or(|names| names.is_empty_list())
    {
        report.error(
            "/listeners",
            format!("is required: name the route's {protocol} listeners"),
        );
    }
    parse::spec_of(
        cursor,
        if kind == Kind::UdpRoute {
            flow_rule
        } else {
            rule
        },
        report,
    )
}

fn flow_rule(cursor: &Cursor<'_>, seen: &mut SeenInRoute, report: &mut Report) -> Option<Rule> {
    let rule = rule(cursor, seen, report);
    // Unknown fields have been reported already.
    let object = cursor.object(&mut Report::default())?;
    let idle_timeout = object.duration("idleTimeout", report);
    let responses = object.optional("responses", |field| field.integer(report))?;
    Some(Rule {
        timeouts: Some(Box::new(Timeouts {
            idle: idle_timeout,
            ..Timeouts::default()
        })),
        limits: Some(Box::new(RuleLimits {
            responses,
            ..RuleLimits::default()
        })),
        ..rule?
    })
}

fn rule(cursor: &Cursor<'_>, seen: &mut SeenInRoute, report: &mut Report) -> Option<Rule> {
    let object = cursor.object(report)?;
    let name = object.optional("name", |it| parse::rule_name(it, seen, report));
    let field = object.require("backendRefs", report)?;
    if field.is_empty_list() {
        field.fail(report, "must not be empty");
    }
    let backends = field.list(report)?;
    let backend_refs = parse::backend_refs(
        cursor,
        &backends,
        "a closed connection",
        |_, _| Vec::new(),
        report,
    );
    let everything = RouteMatch {
        path: parse::matches::every_path(),
        method: None,
        headers: Box::default(),
        query_params: Box::default(),
    };
    Some(Rule {
        name: name?,
        matches: vec![everything].into(),
        backend_refs,
        ..Rule::default()
    })
}
