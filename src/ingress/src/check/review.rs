//! The differences that need no Event, and the rules that have changed since version 0.3.0.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use itertools::Itertools as _;
use raftgate_model::hostname::wildcard_of;
use raftgate_model::spec::IngressSettings;

use super::Report;
use crate::annotations::{AuthTarget, PREFIX, Refusal, Side};
use crate::locations::{self, Location, Role, Written};
use crate::object::PathType;
use crate::rules::cookie_path;
use crate::server::passed_root;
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

/// A rule by which requests go elsewhere than in version 0.3.0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "`describe` explains each")]
pub enum Move {
    Order,
    Prefix,
    Root,
    SameSecond,
    AddedSlash,
    Redirect,
    Https,
    Canary,
    Cookie,
    Timeout,
    Passthrough,
    Spelling,
    Supported,
}

impl Move {
    /// Returns the new rule.
    pub fn describe(self) -> &'static str {
        match self {
            Move::Order => {
                "If two matching regular expressions are equally long, the one that sorts last wins"
            }
            Move::Prefix => {
                "An ImplementationSpecific path such as /app no longer matches /app.php, unless it \
                 is guarded and `keepGuardedPrefixes` is on"
            }
            Move::Root => {
                "The oldest Ingress of a host handles the requests that match none of the host's \
                 paths"
            }
            Move::SameSecond => {
                "If two Ingresses were created in the same second, the one whose name sorts last \
                 counts as the older"
            }
            Move::AddedSlash => {
                "If there is a path such as /app/ but no /app, a request for /app is redirected to \
                 /app/"
            }
            Move::Redirect => {
                "A redirect drops the request's query, and `app-root` takes precedence over an \
                 Exact path /"
            }
            Move::Https => "The redirect to HTTPS removes a trailing slash",
            Move::Canary => {
                "A canary applies to every path with the same main Service, and gets no requests \
                 without a ready pod"
            }
            Move::Cookie => "The Path of an affinity cookie is the path of its Ingress rule",
            Move::Timeout => {
                "Setting only `proxy-send-timeout` no longer shortens the timeout for reading"
            }
            Move::Passthrough => {
                "`ssl-passthrough` applies only to the oldest Ingress of a host, and only if the \
                 path / has a backend"
            }
            Move::Spelling => {
                "Another spelling of a guarded path, such as /Admin for /admin, is now served if \
                 the two spellings reach different Services"
            }
            Move::Supported => {
                "Annotations and password hashes that were refused or ignored now take effect"
            }
        }
    }
}

/// Reviews the annotations of one Ingress.
pub(super) fn of_ingress(
    ingress: &Ingress,
    annotations: &BTreeMap<String, String>,
    report: &mut Report,
) {
    let options = &ingress.options;
    let value = |name: &str| annotations.get(&format!("{PREFIX}{name}"));
    let has_snippet = ["auth", "configuration", "server"]
        .iter()
        .any(|it| value(&format!("{it}-snippet")).is_some_and(|it| !it.trim().is_empty()));
    let lists = ["whitelist", "allowlist", "denylist"]
        .into_iter()
        .filter_map(|it| value(&format!("{it}-source-range")));
    let mut networks = lists
        .flat_map(|it| it.split(','))
        .filter_map(|it| it.trim().parse::<IpNet>().ok());
    let has_host_bits = networks.any(|it| it != it.trunc());
    let target = options.guards.external.as_ref().map(|it| &it.target);
    let has_short_name = matches!(target, Some(AuthTarget::Host(host, port)) if *port !=
        443 && host.matches('.').count() == 1);
    let is_supported = options.refusal == Refusal::None
        && options.canary.is_none()
        && (has_snippet || options.redirects_www || has_host_bits || has_short_name);
    let drops_query = options
        .redirect
        .as_ref()
        .is_some_and(|it| it.older.is_some() && !it.url.contains("{uri}"));
    let sends_briefly = value("proxy-send-timeout").is_some()
        && !options.rule.contains_key("timeouts")
        && options.canary.is_none();
    let rules = [
        (Move::Supported, is_supported),
        (Move::Redirect, drops_query || options.app_root.is_some()),
        (Move::Canary, options.canary.is_some()),
        (Move::Timeout, sends_briefly),
    ];
    rules
        .into_iter()
        .filter(|(_, applies)| *applies)
        .for_each(|(rule, _)| report.note_move(rule, ingress));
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
    let is_plain = !locations::has_expressions(&written);
    let has_tls = ingresses.iter().any(|it| it.has_tls());
    let kept = BTreeSet::from_iter(guarded.iter().map(|(_, it)| it.path.as_str()));
    for location @ Location {
        ingress,
        path,
        role,
        ..
    } in &found
    {
        let (text, options) = (path.path.as_str(), &ingress.options);
        if matches!(role, Role::Extends(_)) && path.path_type != PathType::Prefix {
            let message = format!(
                "{host}{text} also guards and serves paths such as {text}.php; set \
                 `ingress.keepGuardedPrefixes: false` to end that"
            );
            report.note_for(ingress, Finding::differs(message));
        }
        let was_open_ended = path.path_type == PathType::ImplementationSpecific
            && !text.ends_with('/')
            && !path.is_challenge();
        let rules = [
            (
                Move::Prefix,
                is_plain && was_open_ended && !kept.contains(text),
            ),
            (
                Move::Canary,
                path.service()
                    .is_some_and(|it| all.canary(&ingress.owner.namespace, it).is_some()),
            ),
            (Move::AddedSlash, matches!(role, Role::AddsSlash)),
            (
                Move::Https,
                options.redirects_http(has_tls)
                    && !options.keeps_last_slash
                    && options.redirect.is_none(),
            ),
            (
                Move::Cookie,
                options.rule.get("sessionPersistence").is_some_and(|it| {
                    it["cookie"]["path"].is_null() && cookie_path(location) != "/"
                }),
            ),
        ];
        rules
            .into_iter()
            .filter(|(_, applies)| *applies)
            .for_each(|(rule, _)| report.note_move(rule, ingress));
    }
    if !is_plain {
        order(&found, report);
    }
    if settings.allows_passthrough && passed_root(&ingresses, &found).is_none() {
        let marked = ingresses
            .iter()
            .filter(|it| it.options.asks_for_passthrough);
        marked.for_each(|it| report.note_move(Move::Passthrough, it));
    }
    root(host, all, &ingresses, &written, report);
    same_second(host, &ingresses, &written, report);
    spellings(host, &written, report);
}

/// Notes the expressions of equal length that may match the same path.
fn order(found: &[Location<'_>], report: &mut Report) {
    let starts = found.iter().filter_map(|it| {
        Some((
            it.path.path.len(),
            it.condition.literal_start()?,
            it.ingress,
        ))
    });
    let starts = starts.sorted_by(|one, other| (one.0, &one.1).cmp(&(other.0, &other.1)));
    // In this order, a start is followed by all that it is a prefix of.
    let mut widest: Option<(usize, String, &Ingress)> = None;
    for (length, start, ingress) in starts {
        match widest
            .as_ref()
            .filter(|it| it.0 == length && start.starts_with(&it.1))
        {
            Some((.., other)) => [ingress, other]
                .into_iter()
                .for_each(|it| report.note_move(Move::Order, it)),
            None => widest = Some((length, start, ingress)),
        }
    }
}

/// Notes the Ingresses that gain or lose the paths that no rule lists.
fn root(
    host: &str,
    all: &Ingresses,
    ingresses: &[&Ingress],
    written: &[Written<'_>],
    report: &mut Report,
) {
    let Some((oldest, path)) = written
        .iter()
        .find(|(_, it)| it.key() == ("/", false))
        .filter(|_| !host.is_empty())
    else {
        return;
    };
    let exact = written
        .iter()
        .find(|(_, it)| it.key() == ("/", true))
        .filter(|_| locations::has_expressions(written));
    let mut affected = Vec::from_iter(exact.map(|(it, _)| *it));
    if path.is_default {
        let options = &oldest.options;
        let younger = ingresses.iter().filter(|it| it.root.backend.is_some());
        let wider = wildcard_of(host)
            .into_iter()
            .chain([String::new()])
            .filter(|it| it != host);
        let losers = younger
            .copied()
            .chain(wider.flat_map(|it| all.of_host(&it)));
        affected.extend(losers.filter(|_| path.backend.is_none()));
        let has_effect = match path.backend {
            Some(_) => options.rewrite_target.is_some(),
            None => !options.is_plain(),
        };
        if has_effect || !affected.is_empty() {
            affected.push(oldest);
        }
    }
    affected
        .into_iter()
        .for_each(|it| report.note_move(Move::Root, it));
}

/// Notes the Ingresses whose conflict is decided by their names.
fn same_second(host: &str, ingresses: &[&Ingress], written: &[Written<'_>], report: &mut Report) {
    let winners = BTreeMap::from_iter(
        written
            .iter()
            .map(|(ingress, path)| (path.key(), (*ingress, path.is_default))),
    );
    let defaults = ingresses
        .iter()
        .filter(|it| it.root.backend.is_some())
        .map(|it| (*it, &it.root));
    for (ingress, path) in locations::main_paths(host, ingresses).chain(defaults) {
        let winner = winners
            .get(&path.key())
            .filter(|(_, is_default)| *is_default == path.is_default);
        if let Some((winner, _)) = winner.filter(|(it, _)| {
            it.owner != ingress.owner && it.owner.created_at == ingress.owner.created_at
        }) {
            [ingress, winner]
                .into_iter()
                .for_each(|it| report.note_move(Move::SameSecond, it));
        }
    }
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
        if users
            .iter()
            .any(|(service, labels)| Some(*service) != own && labels.iter().any(|it| is_other(&it)))
        {
            report.note_move(Move::Spelling, ingress);
        }
    }
}
