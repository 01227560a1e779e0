//! Reduces a response to the parts that clients depend on, and finds the differences that are not noise.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;

use flate2::read::{GzDecoder, ZlibDecoder};
use http::response::Parts;
use itertools::Itertools as _;
use serde::Serialize;

/// The length of the start of a body that is compared.
pub(super) const BODY_BYTES_MAX: usize = 4 << 20;
/// The same limit for the first line of an endless body.
const LINE_BYTES_MAX: usize = 64;
const BODY: &str = "body";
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
}

/// The kinds of differences, worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Severity {
    Opened,
    Broken,
    Changed,
    NotCompared,
}

pub(super) struct Difference {
    pub(super) severity: Severity,
    /// The statuses, or the names of the parts that differ.
    pub(super) summary: String,
    /// The name of each such part, with its old and its new text.
    pub(super) details: Vec<(String, [String; 2])>,
}

pub(super) enum Verdict {
    Same,
    /// The stable parts are the same.
    Noisy,
    Differs(Difference),
}

impl Verdict {
    pub(super) fn may_be_noise(&self) -> bool {
        matches!(self, Verdict::Differs(difference) if difference.severity != Severity::NotCompared)
    }
}

impl Response {
    pub(super) fn failed(reason: String) -> Response {
        Response {
            status: Err(reason),
            parts: BTreeMap::new(),
            is_endless: false,
        }
    }

    /// Reduces a response. `origin` has the gateway's own port.
    pub(super) fn new(head: &Parts, body: &[u8], is_endless: bool, origin: &str) -> Response {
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
        }
    }

    fn code(&self) -> Option<u16> {
        self.status.as_ref().ok().copied()
    }

    fn part(&self, name: &str) -> &[u8] {
        self.parts.get(name).map_or(&[], Vec::as_slice)
    }

    fn is_refusal(&self) -> bool {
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

fn is_separator(byte: &u8) -> bool {
    byte.is_ascii_whitespace() || b"\"<>,;?&".contains(byte)
}

/// Returns the first word that differs in `new`, although all `repeated` texts have it like `old`.
fn changed_word<'t>(old: &'t [u8], repeated: &[&'t [u8]], new: &'t [u8]) -> Option<[&'t [u8]; 2]> {
    let words = |text: &'t [u8]| text.split_inclusive(is_separator).collect_vec();
    let [old, new] = [old, new].map(words);
    let repeated = repeated.iter().copied().map(words).collect_vec();
    let is_aligned = repeated
        .iter()
        .chain([&new])
        .all(|other| other.len() == old.len());
    // If the number of words varies, only the stable start and the stable end can be compared.
    let moved = [false, true].into_iter().find_map(|is_backwards| {
        let word = |words: &[&'t [u8]], index: usize| {
            let index = if is_backwards {
                words.len().checked_sub(index + 1)
            } else {
                Some(index)
            };
            index
                .and_then(|index| words.get(index).copied())
                .unwrap_or_default()
        };
        let is_stable = |index: &usize| {
            repeated
                .iter()
                .all(|other| word(other, *index) == word(&old, *index))
        };
        let stable = (0..=old.len())
            .take_while(|index| is_aligned || is_stable(index))
            .filter(is_stable);
        stable
            .map(|index| [word(&old, index), word(&new, index)])
            .find(|[old, new]| old != new)
    });
    // Between them, a word that all old texts have must at least occur.
    moved.or_else(|| {
        let sets = repeated.iter().map(BTreeSet::from_iter).collect_vec();
        let kept = BTreeSet::from_iter(&new);
        let is_lost = |word: &&&[u8]| {
            !is_aligned && !kept.contains(word) && sets.iter().all(|set| set.contains(word))
        };
        old.iter().find(is_lost).map(|word| [*word, &[]])
    })
}

/// Compares two responses. `repeated` has further responses of the old gateway.
pub(super) fn judge(old: &Response, repeated: &[Response], new: &Response) -> Verdict {
    let of_status = |severity, summary| {
        Verdict::Differs(Difference {
            severity,
            summary,
            details: Vec::new(),
        })
    };
    if repeated.iter().any(|other| other.code() != old.code()) {
        return of_status(Severity::NotCompared, "the old status varies".to_owned());
    }
    let severity = match (old.code(), new.code()) {
        (None | Some(429 | 502..=504), None | Some(429 | 502..=504)) => Some(Severity::NotCompared),
        (before, after) if before == after => None,
        (_, Some(..400)) if old.is_refusal() && !new.is_refusal() => Some(Severity::Opened),
        (None | Some(400..429), Some(..300)) => Some(Severity::Opened),
        (Some(..400), None | Some(400..)) | (Some(..500), Some(500..)) => Some(Severity::Broken),
        (Some(..300), _) if new.is_refusal() => Some(Severity::Broken),
        _ => Some(Severity::Changed),
    };
    if let Some(severity) = severity {
        let statuses = [old, new].map(|response| {
            response
                .status
                .as_ref()
                .map_or_else(String::clone, u16::to_string)
        });
        return of_status(severity, statuses.join(" -> "));
    }
    if old.is_endless != new.is_endless {
        let is_stable = repeated
            .iter()
            .all(|other| other.is_endless == old.is_endless);
        let severity = if is_stable {
            Severity::Changed
        } else {
            Severity::NotCompared
        };
        return of_status(severity, "only one body ends in time".to_owned());
    }
    let mut names = BTreeSet::from_iter(old.parts.keys().chain(new.parts.keys()));
    names.retain(|name| old.part(name) != new.part(name));
    let details = names
        .iter()
        .filter_map(|name| {
            let others = repeated.iter().map(|other| other.part(name)).collect_vec();
            let whole = [old.part(name), new.part(name)];
            let is_lost = whole[1].is_empty() && others.iter().all(|other| !other.is_empty());
            let words = changed_word(whole[0], &others, whole[1]).or(is_lost.then_some(whole))?;
            let shown = if *name == BODY {
                words.map(|word| word.split(is_separator).next().unwrap_or_default())
            } else {
                whole
            };
            Some((
                (*name).clone(),
                shown.map(|text| String::from_utf8_lossy(text).into_owned()),
            ))
        })
        .collect_vec();
    match details[..] {
        [] if names.is_empty() && !old.is_endless => Verdict::Same,
        [] => Verdict::Noisy,
        _ => Verdict::Differs(Difference {
            severity: Severity::Changed,
            summary: details.iter().map(|(name, _)| name).join(", "),
            details,
        }),
    }
}
