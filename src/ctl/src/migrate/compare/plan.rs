//! Chooses the requests, and removes the parts that must not be sent.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use http::Method;
use itertools::Itertools as _;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use raftgate_api::{Probe, Probes};
use raftgate_model::hostname::{host_of, intersect};
use raftgate_model::spec::ServerAddress;

use super::edges::{self, Edge};
use super::report::Report;
use crate::arguments::CompareArguments;
use crate::observe::printable;

/// The number of requests that are sent for each masked path.
const SIMILAR_MAX: u8 = 3;
const TARGET_BYTES_MAX: usize = 2048;
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');
const UNKNOWN_HOST: &str = "unknown.invalid";

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Request {
    pub(super) method: Method,
    pub(super) host: String,
    /// The path and the query.
    pub(super) target: String,
    pub(super) headers: Vec<(String, String)>,
    /// Whether the headers of `--header` are added.
    pub(super) has_secrets: bool,
}

/// The reason for sending a request.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Purpose {
    pub(super) edge: Option<Edge>,
    /// Whether it is logged, for a host that the new gateway should serve.
    pub(super) is_in_use: bool,
    /// Whether the log shows a success.
    pub(super) has_succeeded: bool,
    pub(super) is_host_guessed: bool,
}

impl Request {
    pub(super) fn url(&self) -> String {
        format!("{}{}", self.host, self.target)
    }

    /// Returns the request's host with the scheme and the port of `gateway`.
    pub(super) fn origin(&self, gateway: &ServerAddress) -> String {
        let host = self.host.trim_matches(['[', ']']).to_owned();
        ServerAddress { host, ..*gateway }.to_string()
    }

    /// Returns a command that sends the request to the new gateway.
    pub(super) fn curl(&self, arguments: &CompareArguments) -> String {
        let quoted = |word: String| format!("'{}'", printable(&word).replace('\'', r"'\''"));
        let mut words = vec!["curl -gi --path-as-is".to_owned()];
        match self.method {
            Method::GET => {}
            Method::HEAD => words.push("-I".to_owned()),
            _ => words.push(format!("-X {}", quoted(self.method.to_string()))),
        }
        let hidden = arguments
            .headers
            .iter()
            .filter(|_| self.has_secrets)
            .filter_map(|header| Some((header.split_once(':')?.0, "...")));
        let own = self
            .headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .filter(|(name, _)| {
                !hidden
                    .clone()
                    .any(|(other, _)| other.eq_ignore_ascii_case(name))
            });
        for (name, value) in [("Host", self.host.as_str())]
            .into_iter()
            .chain(own)
            .chain(hidden.clone())
        {
            words.push(format!("-H {}", quoted(format!("{name}: {value}"))));
        }
        let mut origin = arguments.new.to_string();
        if arguments.new.is_tls {
            words.push(format!(
                "--connect-to {}",
                quoted(format!("::{}", arguments.new.authority()))
            ));
            origin = self.origin(&arguments.new);
            words.extend(
                arguments
                    .gateway_ca
                    .iter()
                    .map(|file| format!("--cacert {}", quoted(file.display().to_string()))),
            );
        }
        words.push(quoted(origin + &self.target));
        words.join(" ")
    }
}

pub(super) struct Plan<'a> {
    arguments: &'a CompareArguments,
    probes: &'a [Probe],
    kept_parameters: BTreeSet<&'a str>,
    excluded: Vec<String>,
    /// The host for rules that name none.
    default_host: String,
    /// The hosts for logged requests that name none.
    known_hosts: Arc<[String]>,
    has_dropped_query: bool,
    requests: HashMap<Request, Purpose>,
    similar: HashMap<String, u8>,
    pub(super) report: Report,
}

impl<'a> Plan<'a> {
    pub(super) fn new(arguments: &'a CompareArguments, probes: Option<&'a Probes>) -> Plan<'a> {
        let report = Report {
            lacks_probes: probes.is_some_and(|probes| probes.incomplete),
            ..Report::default()
        };
        let probes = probes.map_or(&[][..], |probes| &probes.items);
        let only_host = probes
            .iter()
            .map(|probe| &probe.host)
            .filter(|host| !host.contains('*'))
            .all_equal_value()
            .ok();
        let address = arguments.old.authority();
        let of_address = || host_of(&address).unwrap_or_default().to_owned();
        let default_host = arguments
            .host
            .as_ref()
            .or(only_host)
            .cloned()
            .unwrap_or_else(of_address);
        let hosts = probes
            .iter()
            .filter(|_| arguments.host.is_none())
            .map(|probe| {
                if probe.host == "*" {
                    of_address()
                } else {
                    probe.host.replace('*', "x")
                }
            });
        let mut known_hosts = BTreeSet::from_iter(hosts);
        if known_hosts.is_empty() {
            known_hosts.insert(default_host.clone());
        }
        let matched = probes.iter().flat_map(|probe| &probe.parameters);
        Plan {
            arguments,
            probes,
            kept_parameters: matched
                .chain(&arguments.keep_query)
                .map(String::as_str)
                .collect(),
            excluded: arguments
                .exclude
                .iter()
                .map(|pattern| folded(pattern))
                .collect(),
            default_host,
            known_hosts: known_hosts.into_iter().collect(),
            has_dropped_query: false,
            requests: HashMap::new(),
            similar: HashMap::new(),
            report,
        }
    }

    pub(super) fn skip(&mut self, reason: &'static str) {
        *self.report.skipped.entry(reason).or_default() += 1;
    }

    /// Adds a request, unless it has enough similar ones. Returns `None` if it is malformed.
    pub(super) fn add_logged(
        &mut self,
        method: &str,
        host: &str,
        url: &str,
        status: Option<u16>,
    ) -> Option<()> {
        method
            .bytes()
            .all(|byte| byte.is_ascii_uppercase())
            .then_some(())?;
        let (authority, target) = split_url(url.split('#').next()?, host)?;
        let named = match authority.rsplit('@').next()? {
            "" | "-" | "_" => self.arguments.host.clone(),
            named => Some(
                host_of(named)
                    .filter(|host| host.len() < 256)?
                    .to_ascii_lowercase(),
            ),
        };
        if self.arguments.host.is_some() && self.arguments.host != named {
            self.skip("other hosts than --host");
            return Some(());
        }
        if named.is_none() && self.report.tried_hosts.is_empty() {
            self.report.tried_hosts = self.known_hosts.to_vec();
            self.report.assumed_host = self.known_hosts.first().cloned();
        }
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        // Java servers can have the session's cookie in the path.
        let path = &path[..path
            .to_ascii_lowercase()
            .find(";jsessionid=")
            .unwrap_or(path.len())];
        let is_kept = |pair: &&str| {
            let name = percent_decode_str(pair.split('=').next().unwrap_or_default());
            self.kept_parameters.contains(&*name.decode_utf8_lossy())
        };
        let kept = query.split(['&', ';']).filter(is_kept).join("&");
        self.has_dropped_query |= kept.len() < query.len();
        let target = with_query(if path.is_empty() { "/" } else { path }, &kept);
        let group = [
            method,
            " ",
            named.as_deref().unwrap_or_default(),
            &masked(&target),
        ]
        .concat();
        if self.similar.get(&group) == Some(&SIMILAR_MAX) {
            return Some(());
        }
        let known_hosts = Arc::clone(&self.known_hosts);
        let hosts = named
            .as_ref()
            .map_or(&known_hosts[..], std::slice::from_ref);
        let source = Purpose {
            edge: path.contains("//").then_some(Edge::DoubleSlash),
            is_in_use: hosts.len() == 1,
            has_succeeded: matches!(status, Some(200..300 | 304)),
            is_host_guessed: named.is_none(),
        };
        let earlier = self.report.from_logs;
        for host in hosts {
            let request = Request {
                method: method.parse().ok()?,
                host: host.clone(),
                target: target.clone(),
                ..Request::default()
            };
            let Some(is_new) = self.add(request, source, self.report.from_logs) else {
                break;
            };
            self.report.from_logs += usize::from(is_new);
        }
        if self.report.from_logs > earlier {
            *self.similar.entry(group).or_default() += 1;
        }
        Some(())
    }

    /// Returns whether the request is new, or `None` if it is not allowed after `count` others from its source.
    fn add(&mut self, mut request: Request, source: Purpose, count: usize) -> Option<bool> {
        request.target = utf8_percent_encode(&request.target, ESCAPED).to_string();
        let reason = if let Some(known) = self.requests.get_mut(&request) {
            known.has_succeeded |= source.has_succeeded;
            known.edge = known.edge.min(source.edge);
            return Some(false);
        } else if !self.arguments.methods.contains(&request.method) {
            "methods outside --methods"
        } else if self
            .excluded
            .iter()
            .any(|pattern| starts_with_pattern(&folded(&request.target), pattern))
        {
            "--exclude"
        } else if request.target.len() > TARGET_BYTES_MAX {
            "URLs over 2 KiB"
        } else if count >= self.arguments.limit as usize {
            "over --limit"
        } else {
            self.requests.insert(request, source);
            return Some(true);
        };
        self.skip(reason);
        None
    }

    /// Returns a rule's own request, followed by those at its edges.
    fn around(&self, probe: &Probe) -> Option<Vec<(Request, Option<Edge>)>> {
        let host = match &self.arguments.host {
            _ if probe.host == "*" => self.default_host.clone(),
            Some(only) => intersect(&probe.host, only).then(|| only.clone())?,
            None => probe.host.replace('*', "x"),
        };
        let own = Request {
            method: probe.method.parse().ok()?,
            host,
            target: with_query(&probe.path, &probe.query),
            headers: probe.headers.clone().into_iter().collect(),
            has_secrets: false,
        };
        let get = Request {
            method: Method::GET,
            ..own.clone()
        };
        let announced = if own.method == Method::GET {
            "PUT"
        } else {
            &probe.method
        };
        let preflight = vec![
            ("origin".to_owned(), format!("https://{}", own.host)),
            (
                "access-control-request-method".to_owned(),
                announced.to_owned(),
            ),
        ];
        let mut all = vec![
            (own, None),
            (
                Request {
                    target: probe.path.clone(),
                    headers: Vec::new(),
                    ..get.clone()
                },
                None,
            ),
            (
                Request {
                    host: UNKNOWN_HOST.to_owned(),
                    ..get.clone()
                },
                Some(Edge::UnknownHost),
            ),
        ];
        // The old gateway may redirect the path itself.
        for path in [
            probe.path.clone(),
            format!("{}/x", probe.path.trim_end_matches('/')),
        ] {
            let mut foreign = Request {
                target: with_query(&path, &probe.query),
                ..get.clone()
            };
            all.push((
                Request {
                    method: Method::OPTIONS,
                    headers: preflight.clone(),
                    ..foreign.clone()
                },
                Some(Edge::Preflight),
            ));
            foreign
                .headers
                .push(("origin".to_owned(), format!("https://{UNKNOWN_HOST}")));
            all.push((foreign, Some(Edge::UnknownOrigin)));
        }
        all.extend(edges::around(&probe.path).map(|(path, edge)| {
            (
                Request {
                    target: with_query(&path, &probe.query),
                    ..get.clone()
                },
                edge,
            )
        }));
        Some(all)
    }

    /// Returns the aspects of the gateways that these requests cannot show.
    fn not_seen(&self) -> Vec<&'static str> {
        let CompareArguments {
            headers,
            logs,
            methods,
            old,
            ..
        } = self.arguments;
        let are_origins = headers
            .iter()
            .map(|header| {
                header
                    .trim_start()
                    .to_ascii_lowercase()
                    .starts_with("origin:")
            })
            .collect_vec();
        let all = [
            (
                true,
                "the headers that backends get; request bodies; timeouts; rate limits; \
                 WebSockets; other clients' addresses",
            ),
            (
                !self.report.tried_hosts.is_empty(),
                "hosts without any route (--host)",
            ),
            (logs.is_empty(), "forgotten routes (--log)"),
            (
                !are_origins.contains(&false),
                "pages behind a login (--header)",
            ),
            (
                !are_origins.contains(&true),
                "CORS (--header 'Origin: ...')",
            ),
            (self.has_dropped_query, "logged queries (--keep-query)"),
            (methods.iter().all(Method::is_safe), "writes (--methods)"),
            (!old.is_tls, "HTTPS"),
        ];
        all.into_iter()
            .filter_map(|(applies, text)| applies.then_some(text))
            .collect()
    }

    /// Adds the probes, and returns all requests.
    pub(super) fn finish(mut self) -> (Vec<(Request, Purpose)>, Report) {
        let patterns = BTreeSet::from_iter(self.probes.iter().map(|probe| &probe.host));
        for (request, source) in &mut self.requests {
            source.is_in_use &= patterns.is_empty()
                || patterns
                    .iter()
                    .any(|pattern| *pattern == "*" || intersect(pattern, &request.host));
        }
        for probe in self.probes {
            for (request, edge) in self.around(probe).into_iter().flatten() {
                let is_new = self.add(
                    request,
                    Purpose {
                        edge,
                        ..Purpose::default()
                    },
                    self.report.from_routes,
                );
                self.report.from_routes += usize::from(is_new == Some(true));
            }
        }
        self.report.not_seen = self.not_seen();
        let mut requests = Vec::from_iter(self.requests);
        requests.sort_by_cached_key(|(request, _)| {
            (request.target.len(), request.curl(self.arguments))
        });
        if !self.arguments.headers.is_empty() {
            requests.extend(
                requests
                    .clone()
                    .into_iter()
                    .update(|(request, _)| request.has_secrets = true),
            );
            self.report.from_logs *= 2;
            self.report.from_routes *= 2;
        }
        (requests, self.report)
    }
}

/// Returns the authority and the rest of a URL, or `host` for a path.
fn split_url<'u>(url: &'u str, host: &'u str) -> Option<(&'u str, &'u str)> {
    if url.starts_with('/') {
        return Some((host, url));
    }
    let (scheme, rest) = url.split_once("://")?;
    let is_http = ["http", "https"]
        .iter()
        .any(|known| known.eq_ignore_ascii_case(scheme));
    is_http.then(|| rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len())))
}

fn with_query(path: &str, query: &str) -> String {
    [path, if query.is_empty() { "" } else { "?" }, query].concat()
}

/// Replaces the words that look like IDs.
pub(super) fn masked(target: &str) -> String {
    const SEPARATORS: [char; 5] = ['/', '.', '?', '=', '&'];
    let words = target.split_inclusive(SEPARATORS).flat_map(|word| {
        let digits = word.bytes().filter(u8::is_ascii_digit).count();
        let is_id =
            word.len() > 24 || digits > 2 || word.starts_with(|first: char| first.is_ascii_digit());
        if is_id {
            ["*", &word[word.trim_end_matches(SEPARATORS).len()..]]
        } else {
            [word, ""]
        }
    });
    words.collect()
}

/// Returns a path as the most lenient backend would read it.
fn folded(target: &str) -> String {
    let decoded = percent_decode_str(target)
        .decode_utf8_lossy()
        .to_lowercase();
    let mut segments = Vec::new();
    for segment in decoded
        .split(['/', '\\'])
        .filter_map(|segment| segment.split(';').next())
    {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    let start = if target.starts_with('*') { "" } else { "/" };
    format!("{start}{}", segments.join("/"))
}

fn starts_with_pattern(path: &str, pattern: &str) -> bool {
    let mut parts = pattern.split('*');
    let rest = parts.next().and_then(|first| path.strip_prefix(first));
    rest.and_then(|rest| parts.try_fold(rest, |rest, part| Some(rest.split_once(part)?.1)))
        .is_some()
}
