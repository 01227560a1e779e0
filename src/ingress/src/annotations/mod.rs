//! Reads the annotations of ingress-nginx. Each reader takes those that it understands, and
//! [`rest`] judges the others.

mod canary;
mod guards;
mod headers;
mod rest;
mod snippets;
mod traffic;
mod urls;

use std::collections::BTreeMap;

use raftgate_model::Kind;
use raftgate_model::managed::{ManagedBy, validated};
use raftgate_model::spec::IngressSettings;
use serde_json::{Map, Value};

pub(crate) use self::canary::Canary;
pub(crate) use self::guards::{AuthTarget, Basic, Clients, External, Guards};
pub(crate) use self::headers::{HeaderEdit, Side, Statics, modifier};
pub(crate) use self::traffic::unverified_tls;
pub(crate) use self::urls::{Redirect, expand, is_url, rewrite_redirect, substitute};

use crate::Finding;

pub(crate) const PREFIX: &str = "nginx.ingress.kubernetes.io/";

/// The paths that respond with 500.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Refusal {
    #[default]
    None,
    /// The paths of the Ingress.
    Paths,
    /// All paths of its hosts, because nginx applies the annotation to the whole server.
    Hosts,
}

/// The meaning of an Ingress's annotations.
#[derive(Default)]
pub(crate) struct Options {
    pub(crate) refusal: Refusal,
    pub(crate) guards: Guards,
    pub(crate) canary: Option<Canary>,
    /// Whether HTTP is redirected if the host has TLS.
    pub(crate) redirects_with_tls: bool,
    pub(crate) always_redirects: bool,
    pub(crate) uses_regex: bool,
    pub(crate) rewrite_target: Option<String>,
    /// Whether the redirect to HTTPS keeps a slash at the end.
    pub(crate) keeps_last_slash: bool,
    pub(crate) redirects_www: bool,
    /// The redirect for all paths.
    pub(crate) redirect: Option<Redirect>,
    /// The redirect for `/`.
    pub(crate) app_root: Option<Redirect>,
    /// Whether `ssl-passthrough` is set, although the settings may disable it.
    pub(crate) asks_for_passthrough: bool,
    /// The directives of `configuration-snippet`.
    pub(crate) edits: Vec<HeaderEdit>,
    /// The directives of `server-snippet`.
    pub(crate) server_edits: Vec<HeaderEdit>,
    pub(crate) aliases: Vec<String>,
    pub(crate) cors: Option<Value>,
    pub(crate) backend_host: Option<String>,
    pub(crate) forwarded_prefix: Option<String>,
    /// The fields of each rule.
    pub(crate) rule: Map<String, Value>,
    /// The fields of each service.
    pub(crate) service: Map<String, Value>,
}

/// The annotations that have not been read yet.
struct Reader<'a> {
    /// The annotations of ingress-nginx, without their prefix.
    unread: BTreeMap<&'a str, &'a str>,
    owner: &'a ManagedBy,
    settings: &'a IngressSettings,
    findings: Vec<Finding>,
    refusal: Refusal,
}

pub(crate) fn read(
    all: &BTreeMap<String, String>,
    owner: &ManagedBy,
    settings: &IngressSettings,
) -> (Options, Vec<Finding>) {
    let scope = format!("{}/{}:", owner.namespace, owner.name);
    let is_ignored = |name: &str| {
        let mut entries = settings
            .ignored
            .iter()
            .map(|it| it.strip_prefix(&scope).unwrap_or(it));
        entries.any(|it| it == name || Some(it) == name.strip_prefix(PREFIX))
    };
    let all = all
        .iter()
        .map(|(name, value)| (name.as_str(), value.trim()))
        .filter(|(name, value)| !value.is_empty() && !is_ignored(name));
    let mut reader = Reader {
        unread: all
            .clone()
            .filter_map(|(name, value)| Some((name.strip_prefix(PREFIX)?, value)))
            .collect(),
        owner,
        settings,
        findings: Vec::new(),
        refusal: Refusal::None,
    };
    // A canary gets all other settings from the Ingress that it accompanies.
    if reader.flag("canary") == Some(true) {
        let canary = Some(canary::read(&mut reader));
        return (
            Options {
                canary,
                ..Options::default()
            },
            reader.findings,
        );
    }
    let mut options = traffic::read(&mut reader);
    options.guards = guards::read(&mut reader);
    options.edits = snippets::read(&mut reader, "configuration-snippet");
    // nginx does not pass `proxy_set_header` from a server on to locations that have their own.
    options.server_edits = snippets::read(&mut reader, "server-snippet");
    options.server_edits.retain(|it| it.side == Side::Response);
    if options.asks_for_passthrough && settings.allows_passthrough && options.guards.exist() {
        reader.refuse(
            "ssl-passthrough",
            "would bypass the guards in the other annotations",
        );
    }
    rest::judge(
        &mut reader,
        all.filter(|(name, _)| !name.starts_with(PREFIX)),
    );
    options.refusal = reader.refusal;
    (options, reader.findings)
}

/// Splits a list at its commas.
fn list(text: &str) -> Vec<&str> {
    text.split(',')
        .map(str::trim)
        .filter(|it| !it.is_empty())
        .collect()
}

/// Parses a boolean as Go does.
fn boolean(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

/// Returns the fields of a rule as they are stored.
pub(crate) fn valid_rule(rule: Value) -> Result<Value, String> {
    let mut route = valid(Kind::Route, serde_json::json!({"rules": [rule]}))?;
    Ok(route["rules"][0].take())
}

/// Returns a spec as it is stored. An error omits the field, because the user has not written it.
fn valid(kind: Kind, spec: Value) -> Result<Value, String> {
    validated(kind, spec).map_err(|error| error.message)
}

impl<'a> Reader<'a> {
    fn take(&mut self, name: &str) -> Option<&'a str> {
        self.unread.remove(name)
    }

    fn flag(&mut self, name: &str) -> Option<bool> {
        let value = boolean(self.take(name)?).ok_or("must be \"true\" or \"false\"");
        self.or_skip(name, value)
    }

    fn number(&mut self, name: &str) -> Option<u32> {
        let value = self
            .take(name)?
            .parse()
            .map_err(|_| "must be a whole number without a unit");
        self.or_skip(name, value)
    }

    /// Returns the value, or notes that it has no effect in ingress-nginx either.
    fn or_skip<T>(&mut self, name: &str, value: Result<T, &str>) -> Option<T> {
        let note = |problem| {
            Finding::unchanged(format!(
                "`{name}` is ignored, as in ingress-nginx: it {problem}"
            ))
        };
        value
            .map_err(|problem| self.findings.push(note(problem)))
            .ok()
    }

    /// Returns the value, or notes that the annotation has no effect.
    fn or_ignore<T>(&mut self, name: &str, value: Result<T, impl AsRef<str>>) -> Option<T> {
        value
            .map_err(|problem| self.differs(name, &format!("is ignored: {}", problem.as_ref())))
            .ok()
    }

    /// Returns the value, or refuses the Ingress.
    fn or_refuse<T>(&mut self, name: &str, value: Result<T, impl AsRef<str>>) -> Option<T> {
        value
            .map_err(|problem| self.refuse(name, problem.as_ref()))
            .ok()
    }

    fn differs(&mut self, name: &str, text: &str) {
        self.findings
            .push(Finding::differs(format!("`{name}` {text}")));
    }

    fn refuse(&mut self, name: &str, problem: &str) {
        let is_of_host = name == "server-snippet" || name.starts_with("auth-tls-");
        let (refusal, subject) = if is_of_host {
            (Refusal::Hosts, "all paths of its hosts")
        } else {
            (Refusal::Paths, "the paths")
        };
        self.refusal = self.refusal.max(refusal);
        self.findings.push(Finding::refused(format!(
            "`{name}` {problem}, so {subject} respond with 500"
        )));
    }
}

impl Options {
    /// Returns true if every request reaches the backend.
    pub(crate) fn is_plain(&self) -> bool {
        !self.may_guard() && self.redirect.is_none()
    }

    /// Returns true if requests over HTTP are redirected to HTTPS.
    pub(crate) fn redirects_http(&self, has_tls: bool) -> bool {
        self.always_redirects || (self.redirects_with_tls && has_tls)
    }

    /// Returns true if a request may be refused.
    pub(crate) fn may_guard(&self) -> bool {
        self.refusal != Refusal::None || self.guards.exist()
    }
}
