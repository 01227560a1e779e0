//! Generates requests, and records what the real proxy does with them.

use std::io::Write as _;

use fastrand::Rng;
use http::{HeaderMap, Method};
use itertools::Itertools as _;
use raftgate_model::spec::Subject;
use raftgate_table::body::WantedFields;
use raftgate_table::{AcceptedRoutes, RequestView, Snapshot};

use crate::tests::gateway::{Backend, Gateway, field, status};
use crate::tests::http3::is_relayed;

pub(super) const STRANGER: &str = "stranger";
const BODY: &str = r#"{"a":1}"#;
const PATHS: [&str; 14] = [
    "/",
    "/a",
    "/a/",
    "/a/b",
    "/a/c",
    "/a/b/c",
    "/b/",
    "/b/a",
    "/b/b",
    "/c/b",
    "/A/c",
    "//a",
    "/a/b/..;/c",
    "/shop.Cart/Add",
];

#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) caller: &'static str,
    pub(super) method: Method,
    pub(super) host: &'static str,
    pub(super) path: &'static str,
    pub(super) query: Option<&'static str>,
    pub(super) headers: HeaderMap,
    /// The same headers, and those that the gateway computes without reading the body.
    described_headers: HeaderMap,
    /// The described headers, and the field of the body.
    examined_headers: HeaderMap,
}

/// The end of a request, as its client sees it.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Outcome {
    /// A backend's response, or a file, or the lack of one.
    Reached,
    Redirected(String),
    /// The gateway's own status.
    Own(u16),
}

#[derive(Debug)]
pub(super) struct Observed {
    pub(super) outcome: Outcome,
    pub(super) response: String,
}

impl Observed {
    pub(super) fn is_refused(&self) -> bool {
        matches!(self.outcome, Outcome::Own(401 | 403 | 429))
    }

    /// Returns true if the response is one of the files, which all have the same text.
    pub(super) fn is_file(&self) -> bool {
        status(&self.response) == 200 && self.response.ends_with("\r\n\r\nfile")
    }
}

impl Outcome {
    pub(super) fn is_error(&self) -> bool {
        matches!(self, Outcome::Own(400..))
    }
}

/// Starts a backend whose responses record the request that they were made for.
pub(super) fn recorder(name: &'static str, cache_control: &'static str) -> Backend {
    Backend::with(move |_, seen, stream| {
        let target = seen.bytes.split(' ').nth(1).unwrap();
        let [host, caller, secret] = ["host", "referer", "x-secret"]
            .map(|name| field(&seen.bytes, name).unwrap_or_default());
        let has_identity = field(&seen.bytes, "x-consumer").is_some()
            || field(&seen.bytes, "x-api-key") == Some(caller);
        let owner = if has_identity { caller } else { "anybody" };
        let status = if name == "auth" && caller == STRANGER {
            403
        } else {
            200
        };
        let response = format!(
            "HTTP/1.1 {status} Any\r\nContent-Length: 0\r\nCache-Control: \
             {cache_control}\r\nX-Service: {name}\r\nX-Host: {host}\r\nX-Target: \
             {target}\r\nX-Secret: {secret}\r\nX-Made-For: {owner}\r\n\r\n"
        );
        stream.write_all(response.as_bytes()).is_ok()
    })
}

impl Request {
    /// Returns requests of the stranger for each path. The consumers repeat some of them.
    pub(super) fn all(random: &mut Rng) -> Vec<Request> {
        let mut all = Vec::new();
        for path in PATHS {
            let mut lines = Vec::from_iter((random.u8(..3) == 0).then_some(("x-a", "1")));
            let method = match random.u8(..12) {
                0..3 => {
                    lines.extend([
                        ("content-length", "7"),
                        (
                            "content-type",
                            if path.contains("Cart") {
                                "application/grpc-web"
                            } else {
                                "text/plain"
                            },
                        ),
                    ]);
                    Method::POST
                }
                3 => {
                    lines.extend([
                        ("origin", "https://c.example"),
                        ("access-control-request-method", "GET"),
                    ]);
                    Method::OPTIONS
                }
                _ => Method::GET,
            };
            let host = if is_relayed() || random.u8(..3) > 0 {
                "a.example"
            } else {
                "b.example"
            };
            let query = (random.u8(..3) == 0).then_some("q=1");
            for caller in ["ada", "bob", STRANGER]
                .into_iter()
                .skip(if random.u8(..3) == 0 { 0 } else { 2 })
            {
                let mut request = Request {
                    caller,
                    method: method.clone(),
                    host,
                    path,
                    query,
                    headers: HeaderMap::new(),
                    described_headers: HeaderMap::new(),
                    examined_headers: HeaderMap::new(),
                };
                let own = [
                    ("host", host),
                    ("referer", caller),
                    ("x-forwarded-for", request.address()),
                ];
                for (name, value) in lines
                    .iter()
                    .copied()
                    .chain(own)
                    .chain((caller != STRANGER).then_some(("x-api-key", caller)))
                {
                    request.headers.insert(name, value.parse().unwrap());
                }
                let mut headers = request.headers.clone();
                Subject::describe(
                    &mut headers,
                    request.address().parse().ok(),
                    method == Method::POST,
                );
                request.described_headers = headers.clone();
                if method == Method::POST {
                    headers.insert(
                        Subject::name_of_field("/a").unwrap(),
                        Subject::encode(Some("1")),
                    );
                }
                request.examined_headers = headers;
                all.push(request);
            }
        }
        all
    }

    pub(super) fn address(&self) -> &'static str {
        match self.caller {
            STRANGER => "192.0.2.1",
            "ada" => "10.0.0.1",
            _ => "172.16.0.1",
        }
    }

    /// Returns the request as the proxy and `explain` see it. They read its body only if a rule of `table`
    /// needs that.
    pub(super) fn view(&self, table: &Snapshot) -> RequestView<'_> {
        let described = RequestView {
            listener: "default",
            host: self.host,
            path: self.path,
            query: self.query,
            method: &self.method,
            headers: &self.described_headers,
        };
        match WantedFields::of(table, AcceptedRoutes::All, &described, None) {
            Some(_) => RequestView {
                headers: &self.examined_headers,
                ..described
            },
            None => described,
        }
    }

    pub(super) fn send(&self, gateway: &Gateway) -> Observed {
        let headers = self
            .headers
            .iter()
            .map(|(name, value)| format!("{name}: {}\r\n", value.to_str().unwrap()))
            .join("");
        let target = [self.path].into_iter().chain(self.query).join("?");
        let body = if self.method == Method::POST {
            BODY
        } else {
            ""
        };
        let response = gateway.request(&format!(
            "{} {target} HTTP/1.1\r\n{headers}\r\n{body}",
            self.method
        ));
        let outcome = match status(&response) {
            200 if let Some(code) = field(&response, "grpc-status") => Outcome::Own(match code {
                "16" => 401,
                "7" => 403,
                "12" => 404,
                "8" if response.contains("itself") => 429,
                "8" => 413,
                "14" if response.contains("configuration_error") => 500,
                "14" => 503,
                _ if response.contains("request_denied") => 202,
                _ => 400,
            }),
            200 | 301 => Outcome::Reached,
            404 if response.contains("no such file") => Outcome::Reached,
            302 => Outcome::Redirected(field(&response, "location").unwrap().to_owned()),
            status => Outcome::Own(status),
        };
        Observed { outcome, response }
    }
}
