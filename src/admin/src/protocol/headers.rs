//! The request headers of the admin API: call options, preconditions and the idempotency key.
//!
//! An invalid value produces an error that names the header. Parsing never falls back to a default,
//! because ignoring a precondition would make a write unconditional.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, header};
use raftgate_model::header_value;
use raftgate_model::limits::MESSAGE_BYTES_MAX;
use raftgate_model::secret_text::masked;
use raftgate_model::spec::parse_duration;
use raftgate_model::{Precondition, ResourceKey, Revision};

use super::document::Format;
use super::problem::Problem;

/// The revision on which a response is based.
pub(crate) const REVISION: HeaderName = HeaderName::from_static("raftgate-revision");
/// The cluster's id.
pub(crate) const CLUSTER: HeaderName = HeaderName::from_static("raftgate-cluster");
const MIN_REVISION: HeaderName = HeaderName::from_static("raftgate-min-revision");
const MESSAGE: HeaderName = HeaderName::from_static("raftgate-message");
const TIMEOUT: HeaderName = HeaderName::from_static("raftgate-timeout");
const CAN_WAIT: HeaderName = HeaderName::from_static("raftgate-can-wait");
/// The header that identifies a write, so that a retry is not applied twice.
pub(crate) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

pub(crate) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
const TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// The maximum length of an idempotency key, chosen so that the key and the client's name together
/// stay within the peer protocol's limit.
const IDEMPOTENCY_KEY_CHARS_MAX: usize = 255;

/// The options that a request sets through headers.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CallOptions {
    /// The client's time limit, of at most 30 s.
    pub(crate) timeout: Option<Duration>,
    /// Whether the client prefers a refusal to a time limit that is too short for the members' links.
    pub(crate) can_wait_longer: bool,
    /// The revision that the live table must have reached.
    pub(crate) min_revision: Option<Revision>,
    /// The id of the cluster that the client expects.
    pub(crate) cluster: Option<String>,
    /// The reason for a write.
    pub(crate) message: Option<String>,
}

impl CallOptions {
    /// Parses the options from request headers.
    pub(crate) fn read(headers: &HeaderMap) -> Result<CallOptions, Problem> {
        Ok(CallOptions {
            timeout: timeout(headers)?,
            can_wait_longer: headers.contains_key(CAN_WAIT),
            min_revision: min_revision(headers)?,
            cluster: cluster(headers)?,
            message: message(headers)?,
        })
    }
}

fn timeout(headers: &HeaderMap) -> Result<Option<Duration>, Problem> {
    let Some(text) = text(headers, &TIMEOUT)? else {
        return Ok(None);
    };
    match parse_duration(text) {
        Ok(timeout) if !timeout.is_zero() && timeout <= TIMEOUT_MAX => Ok(Some(timeout)),
        Ok(_) => Err(bad(&TIMEOUT, text, "a duration from 1ms to 30s")),
        Err(_) => Err(bad(&TIMEOUT, text, "a duration such as 5s or 250ms")),
    }
}

fn min_revision(headers: &HeaderMap) -> Result<Option<Revision>, Problem> {
    let Some(text) = text(headers, &MIN_REVISION)? else {
        return Ok(None);
    };
    number(text)
        .map(|revision| Some(Revision(revision)))
        .ok_or_else(|| bad(&MIN_REVISION, text, "a revision (a number)"))
}

fn cluster(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    Ok(text(headers, &CLUSTER)?.map(str::to_owned))
}

/// Reads `Raftgate-Message`. Unlike the other headers, it may contain UTF-8.
fn message(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let Some(value) = only(headers, &MESSAGE)? else {
        return Ok(None);
    };
    let text = str::from_utf8(value.as_bytes()).map_err(|_| "must be UTF-8".to_owned());
    let message = text.and_then(check_note);
    let message = message.map_err(|why| Problem::malformed(format!("header {MESSAGE} {why}")))?;
    Ok((!message.is_empty()).then_some(message))
}

/// Checks a person's note that is stored for others to read, and hides any secrets in it.
pub(crate) fn check_note(text: &str) -> Result<String, String> {
    let note = text.trim().replace('\t', " ");
    match note.len() {
        _ if note.contains(char::is_control) => Err("must be one line of text".to_owned()),
        ..=MESSAGE_BYTES_MAX => Ok(masked(&note).into_owned()),
        bytes => Err(format!(
            "has {bytes} bytes, but the limit is {MESSAGE_BYTES_MAX}"
        )),
    }
}

/// Returns the version that an account must have: the one in `If-Match`, or 0 for
/// `If-None-Match: *`.
pub(crate) fn version_condition(headers: &HeaderMap) -> Result<Option<u64>, Problem> {
    if text(headers, &header::IF_NONE_MATCH)? == Some("*")
        && !headers.contains_key(header::IF_MATCH)
    {
        return Ok(Some(0));
    }
    Ok(state_condition(headers)?.map(|version| version.0))
}

/// Returns the `Idempotency-Key` header, if present.
pub(crate) fn idempotency_key(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    let Some(key) = text(headers, &IDEMPOTENCY_KEY)? else {
        return Ok(None);
    };
    let chars = key.chars().count();
    if !(1..=IDEMPOTENCY_KEY_CHARS_MAX).contains(&chars) {
        let detail = format!(
            "header {IDEMPOTENCY_KEY} must have 1 to {IDEMPOTENCY_KEY_CHARS_MAX} characters, but \
             has {chars}"
        );
        return Err(Problem::malformed(detail));
    }
    Ok(Some(key))
}

/// Converts `If-Match` and `If-None-Match` into a precondition on the resource `key`.
pub(crate) fn conditions(
    headers: &HeaderMap,
    key: &ResourceKey,
) -> Result<Option<Precondition>, Problem> {
    let none_match = text(headers, &header::IF_NONE_MATCH)?;
    let Some(tag) = text(headers, &header::IF_MATCH)? else {
        return match none_match {
            None => Ok(None),
            Some("*") => Ok(Some(Precondition::Revision {
                key: key.clone(),
                revision: Revision::ZERO,
            })),
            Some(other) => Err(bad(&header::IF_NONE_MATCH, other, "* in a write")),
        };
    };
    if none_match.is_some() {
        return Err(Problem::malformed(
            "headers if-match and if-none-match are mutually exclusive",
        ));
    }
    if tag == "*" {
        return Ok(Some(Precondition::Exists { key: key.clone() }));
    }
    entity_tag(tag).map(|revision| {
        Some(Precondition::Revision {
            key: key.clone(),
            revision,
        })
    })
}

/// Returns the revision that the whole state must be at, according to `If-Match`.
pub(crate) fn state_condition(headers: &HeaderMap) -> Result<Option<Revision>, Problem> {
    if let Some(tag) = text(headers, &header::IF_NONE_MATCH)? {
        return Err(bad(
            &header::IF_NONE_MATCH,
            tag,
            "no such header in this request",
        ));
    }
    text(headers, &header::IF_MATCH)?
        .map(revision_of_tag)
        .transpose()
}

/// Rejects conditional headers on calls that take their preconditions in the body.
pub(crate) fn no_conditions(headers: &HeaderMap) -> Result<(), Problem> {
    match [header::IF_MATCH, header::IF_NONE_MATCH]
        .into_iter()
        .find(|name| headers.contains_key(name))
    {
        Some(name) => Err(Problem::malformed(format!(
            "header {name} is not supported for transactions; use `preconditions` in the body"
        ))),
        None => Ok(()),
    }
}

fn entity_tag(tag: &str) -> Result<Revision, Problem> {
    match revision_of_tag(tag)? {
        Revision::ZERO => Err(bad(
            &header::IF_MATCH,
            tag,
            "a revision of at least 1 (use If-None-Match: * to only create the resource)",
        )),
        revision => Ok(revision),
    }
}

fn revision_of_tag(tag: &str) -> Result<Revision, Problem> {
    if tag.contains(',') {
        // A precondition in the log can hold only one revision. Picking one from the list would
        // wrongly reject the write if the resource moved to another listed revision first.
        return Err(bad(&header::IF_MATCH, tag, "one ETag, not a list of them"));
    }
    let inner = tag
        .strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'));
    let revision = inner.and_then(number).map(Revision);
    revision.ok_or_else(|| {
        bad(
            &header::IF_MATCH,
            tag,
            "one ETag: a revision in double quotes, such as \"42\"",
        )
    })
}

/// Returns true if `If-None-Match` lists this entity tag, which means that the client's copy is
/// current (RFC 9110 §13.1.2).
pub(crate) fn already_has(headers: &HeaderMap, tag: &HeaderValue) -> bool {
    let Ok(tag) = tag.to_str() else { return false };
    let given = headers
        .get_all(header::IF_NONE_MATCH)
        .iter()
        .filter_map(|value| value.to_str().ok());
    given
        .flat_map(|value| value.split(','))
        .map(str::trim)
        .any(|one| one == "*" || one.trim_start_matches("W/") == tag)
}

/// Returns the entity tag of a revision.
pub(crate) fn tag_of(revision: Revision) -> HeaderValue {
    // Quoted digits are always a valid header value.
    header_value(format!("\"{revision}\"")).unwrap_or(HeaderValue::from_static("\"0\""))
}

/// Returns the body format according to `Content-Type`, which defaults to JSON.
pub(crate) fn body_format(headers: &HeaderMap, accepted: &[Format]) -> Result<Format, Problem> {
    let given = text(headers, &header::CONTENT_TYPE)?.unwrap_or("application/json");
    let essence = given
        .split(';')
        .next()
        .unwrap_or_default()
        .trim()
        .to_ascii_lowercase();
    let known = format_of(&essence).filter(|format| accepted.contains(format));
    known.ok_or_else(|| {
        let names = if accepted.contains(&Format::Yaml) {
            "application/json or application/yaml"
        } else {
            "application/json"
        };
        Problem::media_type(format!(
            "header content-type is {given:?}; expected {names}"
        ))
    })
}

/// Returns the response format according to `Accept`: YAML if it is listed before JSON, otherwise
/// JSON.
pub(crate) fn response_format(headers: &HeaderMap) -> Format {
    let given = headers
        .get_all(header::ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok());
    let essences = given
        .flat_map(|value| value.split(','))
        .map(|range| range.split(';').next().unwrap_or_default().trim());
    essences
        .filter_map(|essence| format_of(&essence.to_ascii_lowercase()))
        .next()
        .unwrap_or(Format::Json)
}

fn format_of(essence: &str) -> Option<Format> {
    match essence {
        "application/json" => Some(Format::Json),
        "application/yaml" | "application/x-yaml" | "text/yaml" | "text/x-yaml" => {
            Some(Format::Yaml)
        }
        _ => None,
    }
}

/// Returns the value of a header that may appear only once.
fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a str>, Problem> {
    let Some(value) = only(headers, name)? else {
        return Ok(None);
    };
    value
        .to_str()
        .map(|text| Some(text.trim()))
        .map_err(|_| Problem::malformed(format!("header {name} is not plain text")))
}

fn only<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a HeaderValue>, Problem> {
    let mut values = headers.get_all(name).iter();
    match (values.next(), values.next()) {
        (first, None) => Ok(first),
        _ => Err(Problem::malformed(format!("duplicate header {name}"))),
    }
}

/// Parses a number that consists only of digits, unlike `u64::from_str`, which accepts a plus sign.
pub(crate) fn number(text: &str) -> Option<u64> {
    text.parse()
        .ok()
        .filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()))
}

fn bad(name: &HeaderName, value: &str, expected: &str) -> Problem {
    Problem::malformed(format!("header {name} is {value:?}; expected {expected}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftgate_model::{Kind, Name};

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| {
                (
                    HeaderName::from_static(name),
                    HeaderValue::from_static(value),
                )
            })
            .collect()
    }

    fn key() -> ResourceKey {
        ResourceKey::new(Kind::Route, Name::new("a").expect("a name"))
    }

    #[test]
    fn options_have_defaults_and_bounds() {
        let options = CallOptions::read(&headers(&[])).expect("terms");
        assert_eq!(
            options,
            CallOptions {
                message: None,
                timeout: None,
                can_wait_longer: false,
                min_revision: None,
                cluster: None
            }
        );
        let given = [
            ("raftgate-timeout", "250ms"),
            ("raftgate-min-revision", "7"),
            ("raftgate-cluster", "abc"),
        ];
        let options = CallOptions::read(&headers(&given)).expect("terms");
        assert_eq!(
            (options.timeout, options.min_revision),
            (Some(Duration::from_millis(250)), Some(Revision(7)))
        );
        for (name, value) in [
            ("raftgate-timeout", "31s"),
            ("raftgate-timeout", "0s"),
            ("raftgate-timeout", "soon"),
            ("raftgate-timeout", ""),
            ("raftgate-min-revision", "-1"),
            ("raftgate-min-revision", "+1"),
            ("raftgate-min-revision", "99999999999999999999"),
        ] {
            let problem = CallOptions::read(&headers(&[(name, value)])).expect_err(value);
            assert!(problem.detail().contains(name), "{problem:?}");
        }
        assert!(
            CallOptions::read(&headers(&[
                ("raftgate-min-revision", "1"),
                ("raftgate-min-revision", "2")
            ]))
            .is_err()
        );
    }

    #[test]
    fn conditions_are_one_tag_or_a_star() {
        let read = |pairs| conditions(&headers(pairs), &key());
        let at = |revision| {
            Some(Precondition::Revision {
                key: key(),
                revision: Revision(revision),
            })
        };
        assert_eq!(read(&[]), Ok(None));
        assert_eq!(read(&[("if-match", "\"42\"")]), Ok(at(42)));
        assert_eq!(
            read(&[("if-match", "*")]),
            Ok(Some(Precondition::Exists { key: key() }))
        );
        assert_eq!(read(&[("if-none-match", "*")]), Ok(at(0)));
        for (name, value) in [
            ("if-match", "42"),
            ("if-match", "\"0\""),
            ("if-match", "\"x\""),
            ("if-match", "W/\"42\""),
            ("if-match", "\"1\", \"2\""),
            ("if-none-match", "\"42\""),
        ] {
            let problem = conditions(&headers(&[(name, value)]), &key()).expect_err(value);
            assert!(problem.detail().contains(name), "{problem:?}");
        }
        assert!(read(&[("if-match", "*"), ("if-none-match", "*")]).is_err());
        let list = headers(&[("if-match", "\"1\", \"2\"")]);
        for problem in [
            conditions(&list, &key()).expect_err("a list"),
            state_condition(&list).expect_err("a list"),
        ] {
            assert!(
                problem.detail().contains("expected one ETag, not a list"),
                "{problem:?}"
            );
        }
    }

    #[test]
    fn formats_follow_content_type_and_accept() {
        let both = [Format::Json, Format::Yaml];
        let body = |value| body_format(&headers(&[("content-type", value)]), &both);
        assert_eq!(body("application/json; charset=utf-8"), Ok(Format::Json));
        assert_eq!(body("application/yaml"), Ok(Format::Yaml));
        assert!(body("text/html").is_err());
        assert!(
            body_format(
                &headers(&[("content-type", "application/yaml")]),
                &[Format::Json]
            )
            .is_err()
        );
        let negotiate = |value| response_format(&headers(&[("accept", value)]));
        assert_eq!(negotiate("*/*"), Format::Json);
        assert_eq!(negotiate("text/html, application/yaml;q=0.9"), Format::Yaml);
        assert_eq!(
            negotiate("application/json, application/yaml"),
            Format::Json
        );
    }

    #[test]
    fn if_none_match_detects_a_current_copy() {
        let tag = tag_of(Revision(42));
        assert!(already_has(
            &headers(&[("if-none-match", "W/\"1\", \"42\"")]),
            &tag
        ));
        assert!(!already_has(&headers(&[("if-none-match", "\"43\"")]), &tag));
        assert!(!already_has(&headers(&[]), &tag));
    }
}
