//! The `Listener` kind: a port that each node opens if its file allows that.

mod fields;
mod parse;
pub(crate) mod revocation;
pub(crate) mod spec;

use serde_json::Value;

pub(crate) use self::fields::proxy_senders_field;
pub(crate) use self::parse::proxy_senders;
use self::spec::ListenerSpec;
use super::columns::Column;
use super::{Declaration, KindInfo, Role};
use crate::schema::cursor;
use crate::schema::report::{FieldError, Parsed};

pub(super) static KIND: KindInfo = KindInfo {
    code: 9,
    name: "Listener",
    plural: "listeners",
    aliases: &[],
    doc: "A port for HTTP, HTTPS, TLS or TCP. Each node opens it if its `listener_resources` \
          allow that.",
    since: 0,
    if_deleted: None,
    is_delegable: false,
    columns: &[
        Column::new("PROTOCOL", protocol),
        Column::new("PORT", port),
        Column::new("HOSTNAME", |spec| text(&spec["hostname"], "*")),
        Column::new("ROUTES", |spec| text(&spec["routes"], "All")),
    ],
    validate: |spec| parse_listener(spec).map(|parsed| parsed.warnings),
    role: Role::Setting,
    declaration: Declaration::new(fields::spec),
};

/// Parses a `Listener` spec, or returns up to 64 errors.
pub fn parse_listener(document: &Value) -> Result<Parsed<ListenerSpec>, Vec<FieldError>> {
    cursor::parse(KIND.spec(), &document.into(), parse::listener)
}

fn text(value: &Value, default: &str) -> String {
    value.as_str().unwrap_or(default).to_owned()
}

fn protocol(spec: &Value) -> String {
    match (&spec["tls"], spec["protocol"] == "TLS") {
        (tls, true) => format!("TLS ({})", text(&tls["mode"], "Terminate")),
        _ if spec["http3"] == true => "HTTPS, HTTP/3".to_owned(),
        (Value::Null, false) => text(&spec["protocol"], "HTTP"),
        (_, false) => text(&spec["protocol"], "HTTPS"),
    }
}

fn port(spec: &Value) -> String {
    match spec.get("bindPort") {
        Some(bound) => format!("{} (binds {bound})", spec["port"]),
        None => spec["port"].to_string(),
    }
}

#[test]
fn the_list_shows_http3() {
    for (http3, shown) in [(true, "HTTPS, HTTP/3"), (false, "HTTPS")] {
        assert_eq!(
            protocol(&serde_json::json!({"protocol": "HTTPS", "http3": http3})),
            shown
        );
    }
}
