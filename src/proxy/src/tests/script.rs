//! Tests filters with the cases in `filters.script`:
//!
//! ```text
//! # reason for the case
//! {a rule in JSON}     one rule per line; the default backend is service `s`
//!
//! METHOD TARGET        a request, to host a.example unless it has a Host header
//! Name: value
//! ---
//! STATUS
//! name: value          a response header; repeated values are joined with ", "
//! -name                a header that the response must not have
//! > METHOD TARGET      the request that service `s` received; `t>` is for service `t`
//! > name: value
//! > -name
//! > nothing            the service received no request
//! ```
//!
//! Empty lines separate the blocks, and rules apply to the requests after them. In requests and
//! expected lines, `{port}` is replaced by the listener's port.

use std::fmt::Write as _;

use raftgate_model::Kind::{Route, Service};
use serde_json::{Value, json};

use super::gateway::{Backend, Gateway, block_until, service, status};
use super::http3::is_relayed;
use crate::ListenerOptions;

/// The backend's response, with headers that the gateway never sets to these values.
const RESPONSE: &str = "HTTP/1.1 200 OK\r\nX-Powered-By: backend\r\nX-Twice: 1\r\nX-Twice: 2\r\n\
    Access-Control-Allow-Origin: https://backend.example\r\n\
    Content-Length: 0\r\n\r\n";

#[test]
pub(super) fn filters_do_as_written() {
    let mut run = Run {
        failures: Vec::new(),
        requests: 0,
    };
    let mut table: Option<Table> = None;
    for block in include_str!("filters.script").split("\n\n") {
        let lines: Vec<&str> = block
            .lines()
            .map(str::trim_end)
            .filter(|line| !line.starts_with('#') && !line.is_empty())
            .collect();
        match lines.first() {
            None => {}
            Some(first) if first.starts_with('{') => table = Some(Table::of(&lines)),
            // A redirect keeps the client's scheme.
            Some(_) if is_relayed() && block.contains("location: http://") => run.requests += 1,
            Some(_) => run.case(table.as_ref().expect("rules come before requests"), &lines),
        }
    }
    assert!(run.failures.is_empty(), "{}", run.failures.join("\n"));
    assert!(
        run.requests >= 90,
        "the script lost cases: {}",
        run.requests
    );
}

/// The gateway with the rules of a block, and its backends.
struct Table {
    gateway: Gateway,
    backends: [(&'static str, Backend); 2],
}

impl Table {
    fn of(rules: &[&str]) -> Table {
        let backends = ["s", "t"].map(|name| (name, Backend::responding(RESPONSE)));
        let rules: Vec<Value> = rules.iter().map(|line| rule(line)).collect();
        let documents = [
            (Service, "s", service(&[backends[0].1.address])),
            (Service, "t", service(&[backends[1].1.address])),
            (Service, "empty", json!({"endpoints": []})),
            (Route, "r", json!({"rules": rules})),
        ];
        Table {
            gateway: Gateway::start(ListenerOptions::default(), &documents),
            backends,
        }
    }
}

fn rule(line: &str) -> Value {
    let mut rule: Value =
        serde_json::from_str(line).unwrap_or_else(|error| panic!("{line}: {error}"));
    let redirects = rule["filters"]
        .as_array()
        .is_some_and(|filters| filters.iter().any(|f| f["type"] == "RequestRedirect"));
    if rule.get("backendRefs").is_none() && !redirects && rule["notFound"] != true {
        rule["backendRefs"] = json!([{"name": "s"}]);
    }
    rule
}

struct Run {
    failures: Vec<String>,
    requests: usize,
}

impl Run {
    fn case(&mut self, table: &Table, lines: &[&str]) {
        self.requests += 1;
        let middle = lines
            .iter()
            .position(|line| *line == "---")
            .unwrap_or_else(|| panic!("{lines:?} has no ---"));
        let request = &lines[..middle];
        let expected = &lines[middle + 1..];
        let before: Vec<usize> = table
            .backends
            .iter()
            .map(|(_, backend)| backend.seen().len())
            .collect();
        let port = table.gateway.address.port().to_string();
        let response = table
            .gateway
            .request(&raw(request).replace("{port}", &port));
        let mut wrong = String::new();
        if status(&response).to_string() != expected[0] {
            let _ = write!(wrong, "\n  expected status {}", expected[0]);
        }
        for line in &expected[1..] {
            let line = line.replace("{port}", &port);
            let (message, line) = match line.split_once("> ") {
                Some((name, line)) => (
                    got(
                        table,
                        if name.is_empty() { "s" } else { name },
                        &before,
                        line,
                    ),
                    line.to_owned(),
                ),
                None => (response.clone(), line),
            };
            if !matches_line(&message, &line) {
                let _ = write!(wrong, "\n  expected {line:?} in\n{message}");
            }
        }
        if !wrong.is_empty() {
            self.failures.push(format!(
                "{}{wrong}\n  the response was {response}",
                request.join(" | ")
            ));
        }
    }
}

fn raw(request: &[&str]) -> String {
    let mut raw = format!("{} HTTP/1.1\r\n", request[0]);
    if !request.iter().any(|line| line.starts_with("Host:")) {
        raw.push_str("Host: a.example\r\n");
    }
    request[1..]
        .iter()
        .for_each(|line| raw.push_str(&format!("{line}\r\n")));
    raw + "\r\n"
}

/// Returns the requests that service `name` has received since `before`. If a request is expected,
/// waits for it, because a mirrored request may still be in flight.
fn got(table: &Table, name: &str, before: &[usize], line: &str) -> String {
    let place = table
        .backends
        .iter()
        .position(|(known, _)| *known == name)
        .unwrap_or_else(|| panic!("no service {name}"));
    let seen = || table.backends[place].1.seen()[before[place]..].to_vec();
    if line != "nothing" {
        block_until("the request", || !seen().is_empty());
    }
    seen()
        .iter()
        .map(|request| request.bytes.as_str())
        .collect()
}

fn matches_line(message: &str, line: &str) -> bool {
    if line == "nothing" {
        return message.is_empty();
    }
    if let Some(name) = line.strip_prefix('-') {
        return values(message, name).is_empty();
    }
    match line.split_once(": ") {
        Some((name, value)) => values(message, name).join(", ") == value,
        None => message.starts_with(&format!("{line} HTTP/1.1\r\n")),
    }
}

fn values<'a>(message: &'a str, name: &str) -> Vec<&'a str> {
    let fields = message
        .split("\r\n\r\n")
        .next()
        .unwrap_or_default()
        .lines()
        .skip(1);
    fields
        .filter_map(|line| {
            line.split_once(": ")
                .filter(|(found, _)| found.eq_ignore_ascii_case(name))
                .map(|(_, v)| v)
        })
        .collect()
}
