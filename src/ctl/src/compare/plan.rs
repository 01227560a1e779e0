//! Chooses the requests, and removes the parts that must not be sent.

use std::collections::{BTreeSet, HashMap, HashSet};

use http::Method;
use itertools::Itertools as _;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use super::report::Report;
use crate::api::{Probe, Probes};
use crate::arguments::CompareArguments;
use crate::model::hostname::{host_of, intersect};
use crate::model::spec::ServerAddress;
use crate::overview::printable;

/// The number of requests that are sent for each masked path.
const SIMILAR_MAX: u8 = 3;
const TARGET_BYTES_MAX: usize = 2048;
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');
pub(super) const UNKNOWN_HOST: &str = "unknown.invalid";

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Request {
    pub(super) method: Method,
    pub(super) host: String,
    /// The path and the query.
    pub(super) target: String,
    pub(super) headers: Vec<(String, String)>,
    /// Whether the headers of `--header` are added.
    pub(super) has_secrets: bool,
}

impl Request {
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
            .map(|(name, value)| (name.as_str(), value.as_str()));
        for (name, value) in [("Host", self.host.as_str())]
            .into_iter()
            .chain(own)
            .chain(hidden)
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
    /// The host for requests that name none.
    default_host: String,
    requests: HashSet<Request>,
    similar: HashMap<String, u8>,
    pub(super) report: Report,
}

impl<'a> Plan<'a> {
    pub(super) fn new(arguments: &'a CompareArguments, probes: Option<&'a Probes>) -> Plan<'a> {
        let mut report = Report::default();
        report.lacks_probes = probes.is_some_and(|probes| probes.incomplete);
        let probes = probes.map_or(&[][..], |probes| &probes.items);
        let only_host = probes
            .iter()
            .map(|probe| &probe.host)
            .filter(|host| !host.contains('*'))
            .all_equal_value()
            .ok();
        let address = arguments.old.authority();
        let of_address = || host_of(&address).unwrap_or_default().to_owned();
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
            default_host: arguments
                .host
                .as_ref()
                .or(only_host)
                .cloned()
                .unwrap_or_else(of_address),
            requests: HashSet::new(),
            similar: HashMap::new(),
            report,
        }
    }

    pub(super) fn skip(&mut self, reason: &'static str) {
        *self.report.skipped.entry(reason).or_default() += 1;
    }

    /// Adds a request, unless it has enough similar ones. Returns `None` if it is malformed.
    pub(super) fn add_logged(&mut self, method: &str, host: &str, url: &str) -> Option<()> {
        method
            .bytes()
            .all(|byte| byte.is_ascii_uppercase())
            .then_some(())?;
        let (authority, target) = split_url(url.split('#').next()?, host)?;
        let host = match authority.rsplit('@').next()? {
            "" | "-" | "_" => {
                if self.arguments.host.is_none() {
                    self.report
                        .assumed_host
                        .get_or_insert_with(|| self.default_host.clone());
                }
                self.default_host.clone()
            }
            named => host_of(named)
                .filter(|host| host.len() < 256)?
                .to_ascii_lowercase(),
        };
        if self
            .arguments
            .host
            .as_ref()
            .is_some_and(|only| *only != host)
        {
            self.skip("other hosts than --host");
            return Some(());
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
        let target = with_query(
            if path.is_empty() { "/" } else { path },
            &query.split(['&', ';']).filter(is_kept).join("&"),
        );
        let group = [method, " ", &host, &masked(&target)].concat();
        if self.similar.get(&group) == Some(&SIMILAR_MAX) {
            return Some(());
        }
        let request = Request {
            method: method.parse().ok()?,
            host,
            target,
            ..Request::default()
        };
        if self.add(request, self.report.from_logs) {
            self.report.from_logs += 1;
            *self.similar.entry(group).or_default() += 1;
        }
        Some(())
    }

    /// Returns true if the request is new, and allowed after `count` others from its source.
    fn add(&mut self, mut request: Request, count: usize) -> bool {
        request.target = utf8_percent_encode(&request.target, ESCAPED).to_string();
        let reason = if self.requests.contains(&request) {
            return false;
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
            return self.requests.insert(request);
        };
        self.skip(reason);
        false
    }

    /// Returns a rule's own request, followed by those at its edges.
    fn around(&self, probe: &Probe) -> Option<Vec<Request>> {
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
            own,
            Request {
                target: probe.path.clone(),
                headers: Vec::new(),
                ..get.clone()
            },
            Request {
                method: Method::OPTIONS,
                headers: preflight,
                ..get.clone()
            },
            Request {
                host: UNKNOWN_HOST.to_owned(),
                ..get.clone()
            },
        ];
        all.extend(edges(&probe.path).map(|path| Request {
            target: with_query(&path, &probe.query),
            ..get.clone()
        }));
        Some(all)
    }

    /// Adds the probes, and returns all requests.
    pub(super) fn finish(mut self) -> (Vec<Request>, Report) {
        for probe in self.probes {
            for request in self.around(probe).into_iter().flatten() {
                let is_added = self.add(request, self.report.from_routes);
                self.report.from_routes += usize::from(is_added);
            }
        }
        let mut requests = Vec::from_iter(self.requests);
        requests.sort_by_cached_key(|request| (request.target.len(), request.curl(self.arguments)));
        if !self.arguments.headers.is_empty() {
            requests.extend(
                requests
                    .clone()
                    .into_iter()
                    .update(|request| request.has_secrets = true),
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

/// Returns the paths near `path` on which gateways often disagree.
fn edges(path: &str) -> impl Iterator<Item = String> {
    let path = path.trim_end_matches('/');
    let letter = path
        .as_bytes()
        .get(1)
        .copied()
        .filter(u8::is_ascii_alphanumeric);
    let escaped = letter.and_then(|letter| Some(format!("/%{letter:02X}{}", path.get(2..)?)));
    let all = [
        path.to_owned(),
        format!("{path}/"),
        format!("{path}/x"),
        format!("{path}-x"),
        format!("/{path}"),
        format!("/{path}/x"),
        path.to_ascii_uppercase(),
    ];
    all.into_iter()
        .chain(escaped)
        .filter(|path| path.starts_with('/'))
}

/// Replaces the words that look like IDs.
fn masked(target: &str) -> String {
    let words = target
        .split_inclusive(['/', '.', '?', '=', '&'])
        .map(|word| {
            let digits = word.bytes().filter(u8::is_ascii_digit).count();
            let is_id = word.len() > 24
                || digits > 2
                || word.starts_with(|first: char| first.is_ascii_digit());
            if is_id { "*" } else { word }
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
