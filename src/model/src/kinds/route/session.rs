//! A rule's `sessionPersistence`, with the fields of Gateway API 1.7.

use std::hash::Hasher as _;
use std::time::Duration;

use http::HeaderName;
use itertools::Itertools as _;
use serde_json::{Map, Value};
use siphasher::sip::SipHasher13;

use super::parse::filters::modified_name;
use crate::Name;
use crate::schema::cursor::{Cursor, Object};
use crate::schema::report::Report;
use crate::schema::{Field, Type};
use crate::spec::{BackendRef, Filter, PathMatchType, Rule, ValueMatch};

/// The key of the status document with the secret that authenticates sessions. Backups omit it.
pub const SESSION_KEY: &str = "transient/session-key";

/// The session types, each with whether it uses a cookie.
const TYPES: [(&str, bool); 2] = [("Cookie", true), ("Header", false)];
/// The lifetime types, each with whether the cookie outlives the browser's session.
const LIFETIMES: [(&str, bool); 2] = [("Session", false), ("Permanent", true)];
const SAME_SITE: [(&str, &str); 3] = [("Lax", "Lax"), ("Strict", "Strict"), ("None", "None")];

/// Settings that keep a client on one endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionPersistence {
    /// The cookie or header that identifies the endpoint.
    pub carrier: SessionCarrier,
    /// The time after which the client is balanced again.
    pub absolute_timeout: Option<Duration>,
}

/// The place in which a client returns its session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SessionCarrier {
    /// A cookie.
    Cookie {
        /// The cookie's name. If the document has none, it is empty until the rule is compiled.
        name: String,
        /// The attributes, each preceded by `; `.
        attributes: String,
    },
    /// A header, which the client copies from the response.
    Header(HeaderName),
}

impl SessionPersistence {
    /// Returns the name of the cookie or header.
    pub fn name(&self) -> &str {
        match &self.carrier {
            SessionCarrier::Cookie { name, .. } => name,
            SessionCarrier::Header(name) => name.as_str(),
        }
    }

    /// Gives a cookie without a name one that no other rule uses, and that all nodes agree on.
    pub fn name_cookie(&mut self, route: &Name, rule: &str) {
        if let SessionCarrier::Cookie { name, .. } = &mut self.carrier
            && name.is_empty()
        {
            *name = cookie_for(route, rule);
        }
    }

    /// Returns a name that follows the first match of `rule`, if the cookie is named after the
    /// rule's `position`. The result must never change, because clients keep their cookies.
    pub fn name_by_match(&self, route: &Name, rule: &Rule, position: u32) -> Option<String> {
        let is_positional =
            rule.name.is_none() && self.name() == cookie_for(route, &position.to_string());
        let first = rule.matches.first().filter(|_| is_positional)?;
        let path_type = match first.path.match_type {
            PathMatchType::Exact => '=',
            PathMatchType::PathTemplate => '{',
            PathMatchType::RegularExpression => '~',
            PathMatchType::PathPrefix => '^',
        };
        let method = first.method.map_or("", |method| method.as_str());
        let mut text = format!(
            "{path_type}{}
{method}",
            first.path.value
        );
        let headers = first
            .headers
            .iter()
            .map(|it| (':', it.name.as_str(), &it.value));
        let parameters = first
            .query_params
            .iter()
            .map(|it| ('?', it.name.as_str(), &it.value));
        for (place, name, value) in headers.chain(parameters) {
            text += &match value {
                ValueMatch::Exact(value) => format!(
                    "
{place}{name}={value}"
                ),
                ValueMatch::RegularExpression(value) => format!(
                    "
{place}{name}~{}",
                    value.text()
                ),
            };
        }
        Some(cookie_for(route, &text))
    }
}

fn cookie_for(route: &Name, rule: &str) -> String {
    let mut hasher = SipHasher13::new();
    hasher.write(format!("{route}/{rule}").as_bytes());
    format!("raftgate-{:08x}", hasher.finish() >> 32)
}

pub(super) fn field() -> Field {
    let cookie = Type::object([
        Field::new(
            "name",
            Type::text(128),
            "The name. Rules with the same name and service share sessions. Defaults to a name \
             that is derived from the route, and from the rule's name or else its first match.",
        )
        .harmless(),
        Field::new("path", Type::text(1024), "The `Path` attribute.")
            .harmless()
            .or("/"),
        Field::new(
            "lifetimeType",
            Type::choice(&LIFETIMES),
            "With `Permanent`, the browser keeps the cookie for `absoluteTimeout`, even if it is \
             closed.",
        )
        .harmless()
        .or("Session"),
        Field::new(
            "sameSite",
            Type::choice(&SAME_SITE),
            "The `SameSite` attribute. A frame in another site needs `None`, and HTTPS.",
        )
        .harmless()
        .or("Lax"),
    ]);
    let header = Type::object([Field::required("name", Type::text(256), "The name.").harmless()]);
    let ty = Type::object([
        Field::new("type", Type::choice(&TYPES), "The carrier of the session.")
            .harmless()
            .or("Cookie"),
        Field::new(
            "absoluteTimeout",
            Type::duration("1s", "9600h"),
            "The time after which the client is balanced again. Defaults to no limit.",
        )
        .harmless(),
        Field::new("cookie", cookie, "The cookie.")
            .harmless()
            .or(Map::new())
            .only_for(&["Cookie"]),
        Field::new(
            "header",
            header,
            "The response header that the client must repeat in its requests.",
        )
        .harmless()
        .only_for(&["Header"]),
    ]);
    let ty = ty.planned(&["idleTimeout"]).respelled_by(from_version_1_6);
    Field::new(
        "sessionPersistence",
        ty,
        "Keeps each client on one endpoint.",
    )
    .harmless()
}

/// Converts `cookieConfig` and `sessionName` of Gateway API 1.6, unless they contradict other fields.
fn from_version_1_6(fields: &mut Map<String, Value>) {
    if !fields.contains_key("cookie")
        && let Some(cookie) = fields.remove("cookieConfig")
    {
        fields.insert("cookie".to_owned(), cookie);
    }
    let Some(name) = fields.get("sessionName").cloned() else {
        return;
    };
    let is_header = fields.get("type").is_some_and(|it| it == "Header");
    let carrier = fields.entry(if is_header { "header" } else { "cookie" });
    if let Value::Object(carrier) = carrier.or_insert_with(|| Map::new().into())
        && *carrier.entry("name").or_insert_with(|| name.clone()) == name
    {
        fields.remove("sessionName");
    }
}

/// Parses the field of a rule. Returns `None` if it is absent or invalid.
pub(crate) fn of_rule(
    rule: &Object<'_>,
    backends: &[BackendRef],
    report: &mut Report,
) -> Option<Filter> {
    let field = rule.get("sessionPersistence")?;
    if let Some(name) = backends.iter().map(|it| &it.name).duplicates().next() {
        let reason = "a session identifies its backend by the service";
        field.fail(
            report,
            format!("service {name} may occur only once in `backendRefs`, because {reason}"),
        );
    }
    let object = field.object(report)?;
    let absolute_timeout = object.optional("absoluteTimeout", |field| field.duration(report))?;
    let carrier = if object.tag(&TYPES, report)? {
        cookie(&object.require("cookie", report)?, absolute_timeout, report)?
    } else {
        let header = object.require("header", report)?.object(report)?;
        let name = header.require("name", report)?;
        SessionCarrier::Header(modified_name(&name, false, &mut Vec::new(), report)?)
    };
    Some(Filter::SessionPersistence(Box::new(SessionPersistence {
        carrier,
        absolute_timeout,
    })))
}

fn cookie(
    cursor: &Cursor<'_>,
    timeout: Option<Duration>,
    report: &mut Report,
) -> Option<SessionCarrier> {
    let object = cursor.object(report)?;
    let name = object.optional("name", |field| field.read(cookie_name, report));
    let path = object.read("path", cookie_path, report);
    let same_site = object.choice("sameSite", &SAME_SITE, report);
    let lifetime = object.require("lifetimeType", report)?;
    let is_permanent = lifetime.choice(&LIFETIMES, report)?;
    let name = name?.unwrap_or_default();
    let path = path?;
    if name.starts_with("__Host-") && path != "/" {
        cursor.fail(
            report,
            "browsers accept a `__Host-` cookie only with the path `/`",
        );
    }
    let mut attributes = format!("; Path={path}; HttpOnly; SameSite={}", same_site?);
    if is_permanent {
        let timeout = lifetime.check(report, timeout.ok_or("needs an `absoluteTimeout`"))?;
        attributes += &format!("; Max-Age={}", timeout.as_secs());
    }
    Some(SessionCarrier::Cookie { name, attributes })
}

fn cookie_name(text: &str) -> Result<String, &'static str> {
    // Cookies and headers have the same rule for names (RFC 6265 §4.1.1).
    let token = HeaderName::try_from(text).map(|_| text.to_owned());
    token.map_err(|_| "is not a cookie name: use letters, digits, `-` and `_`")
}

fn cookie_path(text: &str) -> Result<String, &'static str> {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && byte != b';';
    match text.starts_with('/') && text.bytes().all(is_plain) {
        true => Ok(text.to_owned()),
        false => Err("must start with `/`, and contain only visible ASCII characters except `;`"),
    }
}
