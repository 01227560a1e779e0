//! Reads the requests in access logs, HAR files and lists of URLs. Headers are never read.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

use anyhow::{Context as _, bail};
use flate2::read::MultiGzDecoder;
use raftgate_model::secret_text::masked;
use raftgate_model::text::decoded;
use serde::Deserialize;
use serde_json::Value;

use super::plan::Plan;
use crate::observe::printable;

const LINE_BYTES_MAX: u64 = 256 * 1024;
const SHOWN_CHARS_MAX: usize = 100;

// The fields of Caddy, Traefik, Envoy Gateway, Istio, nginx and raftgate, in that order.
const METHODS: [&str; 4] = [
    "/request/method",
    "/RequestMethod",
    "/request_method",
    "/method",
];
const HOSTS: [&str; 7] = [
    "/request/host",
    "/RequestHost",
    "/:authority",
    "/authority",
    "/http_host",
    "/vhost",
    "/host",
];
const TARGETS: [&str; 7] = [
    "/request/uri",
    "/RequestPath",
    "/x-envoy-origin-path",
    "/request_uri",
    "/uri",
    "/url",
    "/path",
];
const QUERIES: [&str; 3] = ["/request_query", "/query_string", "/args"];
const STATUSES: [&str; 3] = ["/status", "/DownstreamStatus", "/response_code"];

#[derive(Deserialize)]
struct Har {
    log: HarLog,
}

#[derive(Deserialize)]
struct HarLog {
    entries: Vec<HarEntry>,
}

#[derive(Deserialize)]
struct HarEntry {
    request: HarRequest,
    response: Option<HarResponse>,
}

#[derive(Deserialize)]
struct HarResponse {
    #[serde(default)]
    status: Value,
}

#[derive(Deserialize)]
struct HarRequest {
    method: String,
    url: String,
}

pub(super) fn read_file(path: &Path, plan: &mut Plan<'_>) -> anyhow::Result<()> {
    if path == "-" {
        read(io::stdin().lock(), plan)
    } else {
        read(File::open(path)?, plan)
    }
}

/// Returns the first bytes, and a reader for the whole input.
fn peek(mut input: impl Read) -> io::Result<(Vec<u8>, impl Read)> {
    let mut start = Vec::new();
    input.by_ref().take(64).read_to_end(&mut start)?;

    Ok((start.clone(), Cursor::new(start).chain(input)))
}

pub(super) fn read(input: impl Read, plan: &mut Plan<'_>) -> anyhow::Result<()> {
    let (start, input) = peek(input)?;
    let input: Box<dyn Read> = if start.starts_with(&[0x1f, 0x8b]) {
        Box::new(MultiGzDecoder::new(input))
    } else {
        Box::new(input)
    };
    let (mut start, input) = peek(decoded(input))?;
    start.retain(|byte| !byte.is_ascii_whitespace());
    let input = BufReader::new(input);
    if !start.starts_with(br#"{"log":{"#) {
        return read_lines(input, plan);
    }
    let har: Har = serde_json::from_reader(input).context("the HAR file is not valid")?;
    for HarEntry { request, response } in har.log.entries {
        let status = response.and_then(|response| status_of(&response.status));
        if plan
            .add_logged(&request.method, "", &request.url, status)
            .is_none()
        {
            plan.skip("not HTTP");
        }
    }
    Ok(())
}

fn read_lines(mut input: impl BufRead, plan: &mut Plan<'_>) -> anyhow::Result<()> {
    let mut bytes = Vec::new();
    let mut has_request = false;
    for number in 1_u64.. {
        bytes.clear();
        let length = input
            .by_ref()
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut bytes)?;
        if length == 0 {
            break;
        }
        let is_cut = length as u64 == LINE_BYTES_MAX && !bytes.ends_with(b"\n");
        if is_cut {
            input.skip_until(b'\n')?;
        }
        let text = String::from_utf8_lossy(&bytes);
        let lines = text
            .split('\r')
            .map(|line| line.trim_start_matches('\u{feff}').trim());
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            if !is_cut && read_line(line, plan).is_some() {
                has_request = true;
                continue;
            }
            plan.report.unreadable += 1;
            plan.report.first_unreadable.get_or_insert_with(|| {
                let shown: String = masked(line)
                    .chars()
                    .take_while(|letter| *letter != '?')
                    .take(SHOWN_CHARS_MAX)
                    .collect();
                format!("line {number}: {}", printable(&shown))
            });
        }
    }
    match &plan.report.first_unreadable {
        _ if has_request => Ok(()),
        Some(line) => bail!("it is not an access log, a HAR file or a list of URLs; see {line}"),
        None => bail!("it has no requests"),
    }
}

/// Adds the request of one line, which may follow a container's prefix.
fn read_line(line: &str, plan: &mut Plan<'_>) -> Option<()> {
    let object = line
        .find('{')
        .filter(|start| !line[..*start].contains(['"', '?']));
    if let Some(entry) = object.and_then(|start| serde_json::from_str::<Value>(&line[start..]).ok())
    {
        let text = |keys: &[&str]| keys.iter().find_map(|key| entry.pointer(key)?.as_str());
        if let Some(inner) = text(&["/log"]) {
            return read_line(inner.trim(), plan);
        }
        let (method, target) = text(&["/request"])
            .and_then(request_line)
            .or(text(&METHODS).zip(text(&TARGETS)))?;
        let query = text(&QUERIES).filter(|query| *query != "-" && !target.contains('?'));
        let target = query.map_or_else(|| target.to_owned(), |query| format!("{target}?{query}"));
        let status = STATUSES
            .iter()
            .find_map(|key| status_of(entry.pointer(key)?));
        return plan.add_logged(method, text(&HOSTS).unwrap_or_default(), &target, status);
    }
    if let Some((start, rest)) = line.split_once(" \"")
        && let Some((method, target)) = request_line(rest)
    {
        let host = host_in(start, rest).unwrap_or_default();
        let status = rest
            .split_once(" HTTP/")
            .and_then(|(_, end)| end.split(' ').nth(1)?.parse().ok());
        // nginx and Apache escape these bytes.
        return plan.add_logged(
            method,
            host,
            &target.replace("\\x", "%").replace("\\\"", "%22"),
            status,
        );
    }
    let line = line.split_once(" | ").map_or(line, |(_, rest)| rest);
    match line.split_whitespace().take(4).collect::<Vec<_>>()[..] {
        [target] => plan.add_logged("GET", "", target.trim_matches('"'), None),
        [method, target] | [method, target, "HTTP/1.1"] => {
            plan.add_logged(method, "", target, None)
        }
        _ => None,
    }
}

/// Returns the host of a line that is split before its request.
fn host_in<'l>(start: &'l str, rest: &'l str) -> Option<&'l str> {
    // Envoy and Istio write only the time before the request. Their last two quoted fields are the
    // host and the backend.
    if start.ends_with("Z]") && !start.contains(" - ") {
        return rest.rsplit('"').nth(3);
    }
    // `vhost_combined` has the host and its port before the client, the identity and the user.
    let (host, port) = start
        .split_once(" [")?
        .0
        .rsplit(' ')
        .nth(3)?
        .split_once(':')?;
    port.parse::<u16>().is_ok().then_some(host)
}

fn status_of(value: &Value) -> Option<u16> {
    value
        .as_u64()
        .or_else(|| value.as_str()?.parse().ok())?
        .try_into()
        .ok()
}

fn request_line(text: &str) -> Option<(&str, &str)> {
    text.split_once(" HTTP/")?.0.split_once(' ')
}
