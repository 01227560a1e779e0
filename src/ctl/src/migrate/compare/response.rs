//! Reduces a response to the parts that clients depend on, and finds the differences that are not noise.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;

use flate2::read::{GzDecoder, ZlibDecoder};
use http::HeaderMap;
use http::response::Parts;
use itertools::Itertools as _;
use raftgate_model::managed::digest;
use serde::Serialize;
use tokio_rustls::rustls::{self, CertificateError};

use super::edges::Edge;
use super::plan::Purpose;
use super::words::{Change, change, is_separator};

/// The length of the start of a body that is compared.
pub(super) const BODY_BYTES_MAX: usize = 4 << 20;
/// The same limit for the first line of an endless body.
const LINE_BYTES_MAX: usize = 64;
const BODY: &str = "body";
const SHOWN_CHARS_MAX: usize = 100;
const CORS_HINT: &str = "See a policy's `cors`.";
/// The starts of the names of the compared headers, in whose values the order does not matter.
const LISTS: [&str; 11] = [
    "content-disposition",
    "access-control-",
    "cache-control",
    "content-security-policy",
    "cross-origin-",
    "permissions-policy",
    "referrer-policy",
    "strict-transport-security",
    "vary",
    "x-content-type-options",
    "x-frame-options",
];

pub(super) struct Response {
    /// The status, or the reason why there is none.
    status: Result<u16, String>,
    parts: BTreeMap<String, Vec<u8>>,
    is_endless: bool,
    sharing: Sharing,
    has_unknown_issuer: bool,
}

/// The extent to which a page of the request's origin may read a response.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Sharing {
    Forbidden,
    Anonymous,
    WithCredentials,
}

impl Sharing {
    fn of(request: &HeaderMap, response: &Parts) -> Sharing {
        let only = |name: &str| response.headers.get_all(name).iter().exactly_one().ok();
        let allows_method = request
            .get("access-control-request-method")
            .is_none_or(|method| {
                let lists = response
                    .headers
                    .get_all("access-control-allow-methods")
                    .iter()
                    .filter_map(|list| list.to_str().ok());
                let mut allowed = lists
                    .flat_map(|list| list.split(','))
                    .map(str::trim)
                    .chain(["GET", "HEAD", "POST"]);
                allowed.any(|own| own == "*" || method == own)
            });
        let has_credentials =
            only("access-control-allow-credentials").is_some_and(|value| value == "true");
        match request
            .get("origin")
            .zip(only("access-control-allow-origin"))
            .filter(|_| allows_method)
        {
            Some((origin, allowed)) if allowed == origin && has_credentials => {
                Sharing::WithCredentials
            }
            Some((origin, allowed)) if allowed == origin || allowed == "*" => Sharing::Anonymous,
            _ => Sharing::Forbidden,
        }
    }

    fn label(self) -> &'static str {
        match self {
            Sharing::Forbidden => "forbidden",
            Sharing::Anonymous => "allowed",
            Sharing::WithCredentials => "allowed with credentials",
        }
    }
}

/// The kinds of differences, worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Severity {
    Opened,
    Broken,
    Changed,
    NotCompared,
}

impl Severity {
    pub(super) fn label(self) -> &'static str {
        match self {
            Severity::Opened => "OPENED",
            Severity::Broken => "BROKEN",
            Severity::Changed => "CHANGED",
            Severity::NotCompared => "NOT COMPARED",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    Status,
    Sharing,
    /// The body or the location, which depend on the path.
    Content,
    Header,
}

pub(super) struct Difference {
    pub(super) severity: Severity,
    pub(super) part: Part,
    /// The statuses, or the name of the part.
    pub(super) summary: String,
    /// The old and the new text.
    pub(super) detail: Option<String>,
    /// A digest of the values that the summary lacks, if there are any.
    pub(super) fingerprint: String,
    pub(super) hint: Option<&'static str>,
}

impl Difference {
    fn new(severity: Severity, part: Part, summary: &str) -> Difference {
        Difference {
            severity,
            part,
            summary: summary.to_owned(),
            detail: None,
            fingerprint: String::new(),
            hint: None,
        }
    }
}

pub(super) enum Comparison {
    Same,
    /// The stable parts are the same.
    Noisy,
    Differs(Vec<Difference>),
}

impl Comparison {
    pub(super) fn has_differences(&self) -> bool {
        matches!(self, Comparison::Differs(all) if all.iter().any(|one| one.severity != Severity::NotCompared))
    }
}

impl Response {
    pub(super) fn failed(error: &anyhow::Error) -> Response {
        let of_tls = error
            .downcast_ref()
            .and_then(|error: &std::io::Error| error.get_ref()?.downcast_ref());
        Response {
            status: Err(error.root_cause().to_string()),
            parts: BTreeMap::new(),
            is_endless: false,
            sharing: Sharing::Forbidden,
            has_unknown_issuer: of_tls
                == Some(&rustls::Error::InvalidCertificate(
                    CertificateError::UnknownIssuer,
                )),
        }
    }

    /// Reduces a response. `origin` has the gateway's own port, and `sent` the headers of a cross-origin request.
    pub(super) fn new(
        head: &Parts,
        body: &[u8],
        is_endless: bool,
        origin: &str,
        sent: &HeaderMap,
    ) -> Response {
        let values = |name: &str| {
            head.headers
                .get_all(name)
                .iter()
                .map(|value| String::from_utf8_lossy(value.as_bytes()))
        };
        let first_word = |name| {
            values(name)
                .filter_map(|value| Some(value.split([';', ' ']).next()?.to_lowercase()))
                .sorted()
                .join(", ")
        };
        let mut parts = BTreeMap::new();
        let mut add = |name: &str, text: String| parts.insert(name.to_owned(), text.into_bytes());
        // An error page brings its own headers, but scripts can read it only with CORS.
        let lists = if head.status.as_u16() < 400 {
            &LISTS[..]
        } else {
            &["access-control-allow-origin"]
        };
        for name in head
            .headers
            .keys()
            .map(|name| name.as_str())
            .filter(|name| lists.iter().any(|start| name.starts_with(start)))
        {
            let text = values(name).join(",").to_lowercase();
            add(
                name,
                text.split([',', ';'])
                    .map(str::trim)
                    .filter(|item| !matches!(*item, "" | "accept-encoding"))
                    .sorted()
                    .dedup()
                    .join(", "),
            );
        }
        add(
            "location",
            values("location")
                .map(|url| relative(&url, origin))
                .join(", "),
        );
        add(
            "set-cookie",
            values("set-cookie")
                .map(|cookie| attributes(&cookie))
                .sorted()
                .join(", "),
        );
        add("www-authenticate", first_word("www-authenticate"));
        if head.status.is_success() {
            add("content-type", first_word("content-type"));
            let mut body = decoded(body, &first_word("content-encoding"));
            if is_endless {
                body = body
                    .trim_ascii_start()
                    .iter()
                    .copied()
                    .take_while(|byte| *byte != b'\n')
                    .take(LINE_BYTES_MAX)
                    .collect();
            }
            parts.insert(BODY.to_owned(), body);
        }
        Response {
            status: Ok(head.status.as_u16()),
            parts,
            is_endless,
            sharing: Sharing::of(sent, head),
            has_unknown_issuer: false,
        }
    }

    /// Returns true for the empty 200 with which Caddy responds if nothing matches.
    pub(super) fn is_blank(&self) -> bool {
        self.code() == Some(200) && !self.is_endless && self.parts.values().all(Vec::is_empty)
    }

    /// Returns true if only the start of the body is compared.
    pub(super) fn is_cut(&self) -> bool {
        self.is_endless || self.part(BODY).len() == BODY_BYTES_MAX
    }

    pub(super) fn code(&self) -> Option<u16> {
        self.status.as_ref().ok().copied()
    }

    fn part(&self, name: &str) -> &[u8] {
        self.parts.get(name).map_or(&[], Vec::as_slice)
    }

    pub(super) fn is_refusal(&self) -> bool {
        let location = String::from_utf8_lossy(self.part("location")).to_lowercase();
        matches!(self.code(), Some(401 | 403 | 407))
            || (matches!(self.code(), Some(300..400))
                && ["login", "auth", "sign"]
                    .iter()
                    .any(|word| location.contains(word)))
    }
}

/// Removes the request's own origin from a URL, with or without the gateway's port.
fn relative(url: &str, origin: &str) -> String {
    let without_port = origin.rsplit_once(':').map_or(origin, |(start, _)| start);
    let path = [origin, without_port]
        .iter()
        .find_map(|start| url.strip_prefix(start).filter(|rest| rest.starts_with('/')));
    path.unwrap_or(url).to_owned()
}

/// Returns a cookie's name and attributes, without its value and date.
fn attributes(cookie: &str) -> String {
    let mut items = cookie.split(';').map(str::trim);
    let name = items
        .next()
        .and_then(|pair| Some(pair.split_once('=')?.0.to_owned()));
    let items = items
        .map(str::to_lowercase)
        .filter(|item| !item.is_empty())
        .map(|item| {
            if item.starts_with("expires=") {
                "expires".to_owned()
            } else {
                item
            }
        });
    name.into_iter().chain(items.sorted()).join("; ")
}

fn decoded(body: &[u8], coding: &str) -> Vec<u8> {
    let mut plain = Vec::new();
    let limit = BODY_BYTES_MAX as u64;
    let is_decoded = match coding {
        "gzip" => GzDecoder::new(body)
            .take(limit)
            .read_to_end(&mut plain)
            .is_ok(),
        "deflate" => ZlibDecoder::new(body)
            .take(limit)
            .read_to_end(&mut plain)
            .is_ok(),
        _ => false,
    };
    if is_decoded {
        plain
    } else {
        body[..body.len().min(BODY_BYTES_MAX)].to_vec()
    }
}

fn fingerprint(texts: &[&[u8]]) -> String {
    format!("({:.8})", digest(&String::from_utf8_lossy(&texts.join(&0))))
}

/// Compares two responses. `repeated` has further responses of the old gateway.
pub(super) fn judge(
    old: &Response,
    repeated: &[Response],
    new: &Response,
    source: Purpose,
) -> Comparison {
    let only = |severity, summary| {
        Comparison::Differs(vec![Difference::new(severity, Part::Status, summary)])
    };
    if repeated.iter().any(|other| other.code() != old.code()) {
        return only(Severity::NotCompared, "the old status varies");
    }
    let mut differences = Vec::from_iter(of_sharing(old, new));
    if let Some(difference) = of_status(old, new, source) {
        differences.push(difference);
        return Comparison::Differs(differences);
    }
    if old.is_endless != new.is_endless {
        let is_stable = repeated
            .iter()
            .all(|other| other.is_endless == old.is_endless);
        return only(
            if is_stable {
                Severity::Changed
            } else {
                Severity::NotCompared
            },
            "only one body ends in time",
        );
    }
    let mut names = BTreeSet::from_iter(old.parts.keys().chain(new.parts.keys()));
    names.retain(|name| {
        old.part(name) != new.part(name) && (differences.is_empty() || !is_of_cors(name))
    });
    differences.extend(
        names
            .iter()
            .filter_map(|name| of_part(name, old, repeated, new)),
    );
    match differences[..] {
        [] if names.is_empty() && !old.is_endless => Comparison::Same,
        [] => Comparison::Noisy,
        _ => Comparison::Differs(differences),
    }
}

fn is_of_cors(name: &str) -> bool {
    name.starts_with("access-control-")
}

fn of_sharing(old: &Response, new: &Response) -> Option<Difference> {
    let are_successes = matches!((old.code(), new.code()), (Some(..300), Some(..300)));
    let severity = if new.sharing < old.sharing {
        Severity::Broken
    } else {
        Severity::Opened
    };
    let summary = format!("CORS {} -> {}", old.sharing.label(), new.sharing.label());
    (are_successes && old.sharing != new.sharing).then(|| Difference {
        hint: Some(CORS_HINT),
        ..Difference::new(severity, Part::Sharing, &summary)
    })
}

fn of_status(old: &Response, new: &Response, source: Purpose) -> Option<Difference> {
    // A client may depend on an empty 200, such as that of a health check.
    let is_unserved = old.is_blank() && !source.is_in_use;
    let severity = match (old.code(), new.code()) {
        (None | Some(429 | 502..=504), None | Some(429 | 502..=504)) => Severity::NotCompared,
        (_, Some(404)) if is_unserved => Severity::Changed,
        (_, Some(..300))
            if is_unserved && !new.is_blank() && source.edge == Some(Edge::UnknownHost) =>
        {
            Severity::Opened
        }
        (before, after) if before == after => return None,
        // raftgate refuses other spellings of a guarded path, which no client is known to use.
        (_, Some(400))
            if matches!(
                source.edge,
                Some(Edge::UpperCase | Edge::Escape | Edge::DoubleSlash)
            ) && !source.is_in_use =>
        {
            Severity::Changed
        }
        (_, Some(..400)) if old.is_refusal() && !new.is_refusal() => Severity::Opened,
        (None | Some(400..429), Some(..300)) => Severity::Opened,
        (Some(..400), None | Some(400..)) | (Some(..500), Some(500..)) => Severity::Broken,
        (Some(..300), _) if new.is_refusal() => Severity::Broken,
        _ => Severity::Changed,
    };
    let [before, after] = [old, new].map(|response| {
        response
            .status
            .as_ref()
            .map_or_else(String::clone, u16::to_string)
    });
    let summary = format!(
        "{}{before} -> {after}",
        if is_unserved { "empty " } else { "" }
    );
    let location = new
        .part("location")
        .split(|byte| *byte == b'?')
        .next()
        .filter(|url| !url.is_empty());
    Some(Difference {
        fingerprint: location.map(|url| fingerprint(&[url])).unwrap_or_default(),
        hint: (old.has_unknown_issuer || new.has_unknown_issuer).then_some("Set --gateway-ca."),
        ..Difference::new(severity, Part::Status, &summary)
    })
}

fn of_part(
    name: &str,
    old: &Response,
    repeated: &[Response],
    new: &Response,
) -> Option<Difference> {
    let others = repeated.iter().map(|other| other.part(name)).collect_vec();
    let whole = [old.part(name), new.part(name)];
    let part = if matches!(name, BODY | "location") {
        Part::Content
    } else {
        Part::Header
    };
    let is_lost = whole[1].is_empty() && others.iter().all(|other| !other.is_empty());
    let is_stable = others.iter().all(|other| *other == whole[0]);
    let (words, values) = match change(whole[0], &others, whole[1]) {
        Some(_) if part == Part::Header && is_stable => (whole, whole.to_vec()),
        Some(Change { first, lost }) => (first, [&first[..], &lost].concat()),
        None => is_lost.then_some((whole, Vec::new()))?,
    };
    let shown = if name == BODY {
        words.map(|word| word.split(is_separator).next().unwrap_or_default())
    } else {
        whole
    };
    let [before, after] =
        shown.map(|text| String::from_utf8_lossy(if text.is_empty() { b"(none)" } else { text }));
    Some(Difference {
        detail: Some(format!(
            "{name}: {before:.SHOWN_CHARS_MAX$} -> {after:.SHOWN_CHARS_MAX$}"
        )),
        fingerprint: fingerprint(&values),
        hint: is_of_cors(name).then_some(CORS_HINT),
        ..Difference::new(Severity::Changed, part, name)
    })
}
