//! The differences that need no Event.

use std::collections::BTreeMap;

use itertools::Itertools as _;
use raftgate_model::spec::IngressSettings;

use super::Report;
use crate::annotations::{PREFIX, Side};
use crate::locations::{self, Location, Role, Written};
use crate::object::PathType;
use crate::{Finding, Ingress, Ingresses};

/// The defaults that differ for all Ingresses: the subject, ingress-nginx's behaviour, and ours.
pub const DIFFERENCES: [[&str; 3]; 12] = [
    [
        "request bodies",
        "up to 1 MiB, and buffered",
        "no limit, and streamed",
    ],
    ["silence", "60 s", "300 s"],
    ["connecting to a pod", "5 s", "1 s"],
    [
        "Strict-Transport-Security",
        "sent",
        "sent only with a policy",
    ],
    [
        "a host without a certificate",
        "a self-signed one",
        "`defaultCertificate`, or no handshake",
    ],
    [
        "`//`, `.` and `%61` in a path",
        "resolved for matching, and forwarded as sent",
        "`//` is kept; the others are resolved for both",
    ],
    [
        "other spellings of a guarded path",
        "may reach another path",
        "400, if that has the same Service",
    ],
    ["request headers with `_`", "dropped", "forwarded"],
    [
        "X-Forwarded-For behind a trusted proxy",
        "the client's address",
        "the whole list",
    ],
    [
        "headers from snippets",
        "also on nginx's own responses",
        "not on errors and the redirect to HTTPS",
    ],
    ["ExternalName Services", "resolved", "503"],
    [
        "the controller's ConfigMap and flags",
        "apply to all Ingresses",
        "not read",
    ],
];

/// Reviews the annotations of one Ingress.
pub(super) fn of_ingress(
    ingress: &Ingress,
    annotations: &BTreeMap<String, String>,
    report: &mut Report,
) {
    let options = &ingress.options;
    let value = |name: &str| annotations.get(&format!("{PREFIX}{name}"));
    if options.rule.contains_key("sessionPersistence") || value("upstream-hash-by").is_some() {
        report.note_for(
            ingress,
            Finding::unchanged("the move assigns each client to a new pod once"),
        );
    }
    if options.guards.exist()
        && options
            .edits
            .iter()
            .chain(&options.server_edits)
            .any(|it| it.side == Side::Response)
    {
        report.note_for(
            ingress,
            Finding::differs(
                "a snippet changes the backend's responses, but not the refusals of guards, such \
                 as 401",
            ),
        );
    }
    if options.guards.basic.is_some()
        && value("configuration-snippet").is_some_and(|it| it.contains("$http_authorization"))
    {
        report.note_for(
            ingress,
            Finding::differs(
                "the backend does not get `Authorization` with `auth-type`, although a snippet \
                 names it",
            ),
        );
    }
    if ingress.has_rules && ingress.paths.contains_key("") && ingress.root.backend.is_some() {
        let text = "its `defaultBackend` serves unknown hosts, which ingress-nginx does only for \
                    an Ingress without rules";
        report.note_for(ingress, Finding::differs(text));
    }
}

/// Reviews the paths of one host.
pub(super) fn of_host(
    host: &str,
    all: &Ingresses,
    settings: &IngressSettings,
    report: &mut Report,
) {
    let ingresses = all.with_rules_for(host);
    let written = locations::written_paths(host, &ingresses);
    let mut guarded = locations::guarded_prefixes(host, &ingresses, &written);
    guarded.retain(|_| settings.keeps_guarded_prefixes);
    let found = locations::locations(&written, &guarded);
    for Location {
        ingress,
        path,
        role,
        ..
    } in &found
    {
        let text = path.path.as_str();
        if matches!(role, Role::Extends(_)) && path.path_type != PathType::Prefix {
            let message = format!(
                "{host}{text} also guards and serves paths such as {text}.php; set \
                 `ingress.keepGuardedPrefixes: false` to end that"
            );
            report.note_for(ingress, Finding::differs(message));
        }
    }
    spellings(host, &written, report);
}

/// Notes the guarded paths whose other spellings reach another Ingress in ingress-nginx.
fn spellings(host: &str, written: &[Written<'_>], report: &mut Report) {
    let served = written.iter().filter_map(|(ingress, path)| {
        Some((
            (&ingress.owner.namespace, &path.service()?.name),
            ingress.label(),
        ))
    });
    let users = served.unique().into_group_map();
    for (ingress, path) in written.iter().filter(|(ingress, path)| {
        ingress.options.may_guard() && path.path != "/" && !path.is_challenge()
    }) {
        let own = path
            .service()
            .map(|it| (&ingress.owner.namespace, &it.name));
        let is_other = |label: &&String| **label != ingress.label();
        if let Some(other) = own.and_then(|it| users.get(&it)?.iter().find(is_other)) {
            let text = format!(
                "other spellings of {host}{}, as with `//` or in upper case, get 400 instead of \
                 reaching the same Service through {other}",
                path.path
            );
            report.note_for(ingress, Finding::differs(text));
        }
    }
}
