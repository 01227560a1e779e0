//! Which request methods are passed on. The proxy refuses the others before it asks any rule, and `explain` says so: both ask here.
//!
//! Caches and devices have methods of their own (`PURGE`, `BAN`, `NOTIFY`), which no registry lists. They pass as the registered ones do, and nothing
//! is assumed of them: they are not idempotent, and metrics have one word for them all.

use http::{Method, StatusCode};

/// Those that are registered (IANA, RFC 9110 16.1) and that no route can name: of WebDAV, its calendars and versions, and QUERY. A rule takes them whose match
/// names no method.
const OTHERS: [&str; 30] = [
    "ACL",
    "BASELINE-CONTROL",
    "BIND",
    "CHECKIN",
    "CHECKOUT",
    "COPY",
    "LABEL",
    "LINK",
    "LOCK",
    "MERGE",
    "MKACTIVITY",
    "MKCALENDAR",
    "MKCOL",
    "MKREDIRECTREF",
    "MKWORKSPACE",
    "MOVE",
    "ORDERPATCH",
    "PROPFIND",
    "PROPPATCH",
    "QUERY",
    "REBIND",
    "REPORT",
    "SEARCH",
    "UNBIND",
    "UNCHECKOUT",
    "UNLINK",
    "UNLOCK",
    "UPDATE",
    "UPDATEREDIRECTREF",
    "VERSION-CONTROL",
];

/// Characters of a method that is passed on. The longest registered one has 17.
const METHOD_CHARS_MAX: usize = 32;

/// Reserved for the preface of HTTP/2 (RFC 9113 11.6): a request with it could be taken for one.
const PREFACE: &str = "PRI";

/// The name of a method, if it is registered.
pub fn known_method(method: &Method) -> Option<&'static str> {
    Some(match *method {
        Method::GET => "GET",
        Method::HEAD => "HEAD",
        Method::POST => "POST",
        Method::PUT => "PUT",
        Method::DELETE => "DELETE",
        Method::CONNECT => "CONNECT",
        Method::OPTIONS => "OPTIONS",
        Method::TRACE => "TRACE",
        Method::PATCH => "PATCH",
        _ => return OTHERS.into_iter().find(|known| *known == method.as_str()),
    })
}

/// Why a request is refused for its method alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MethodRefusal {
    /// CONNECT: this is no forward proxy.
    Connect,
    /// Not of capital letters, digits and `-`, or too long. Methods are compared with case (RFC 9110 9.1): `get` is one of these.
    Unknown,
    /// `PRI`, which is not a method of requests.
    Preface,
}

impl MethodRefusal {
    /// The refusal of a request with `method`; `None` where it is passed on.
    pub fn of(method: &Method) -> Option<MethodRefusal> {
        match known_method(method) {
            None => MethodRefusal::of_unregistered(method.as_str()),
            Some(_) if *method == Method::CONNECT => Some(MethodRefusal::Connect),
            Some(_) => None,
        }
    }

    fn of_unregistered(method: &str) -> Option<MethodRefusal> {
        let is_plain = method
            .bytes()
            .all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'-'));
        if method == PREFACE {
            return Some(MethodRefusal::Preface);
        }
        (!is_plain || method.len() > METHOD_CHARS_MAX).then_some(MethodRefusal::Unknown)
    }

    /// The status of the response: 405 or 501.
    pub fn status(self) -> StatusCode {
        match self {
            MethodRefusal::Connect => StatusCode::METHOD_NOT_ALLOWED,
            MethodRefusal::Unknown | MethodRefusal::Preface => StatusCode::NOT_IMPLEMENTED,
        }
    }

    /// The reason, for people.
    pub fn detail(self) -> &'static str {
        match self {
            MethodRefusal::Connect => "CONNECT is not allowed",
            MethodRefusal::Unknown => {
                "a method consists of at most 32 capital letters, digits and hyphens"
            }
            MethodRefusal::Preface => "PRI is reserved for the preface of HTTP/2",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_pass_that_are_written_as_methods_are() {
        let longest = "X".repeat(METHOD_CHARS_MAX);
        let longer = "X".repeat(METHOD_CHARS_MAX + 1);
        let passed = [
            "GET",
            "PROPFIND",
            "VERSION-CONTROL",
            "PURGE",
            "BAN",
            "LIST",
            "NOTIFY",
            "M-SEARCH",
            "X2",
            &longest,
        ];
        let refused = [
            ("CONNECT", MethodRefusal::Connect),
            ("PRI", MethodRefusal::Preface),
            ("get", MethodRefusal::Unknown),
            ("Purge", MethodRefusal::Unknown),
            ("PURGE_ALL", MethodRefusal::Unknown),
            ("PURGE!", MethodRefusal::Unknown),
            (&longer, MethodRefusal::Unknown),
        ];
        let expected = passed
            .map(|method| (method, None))
            .into_iter()
            .chain(refused.map(|(method, why)| (method, Some(why))));
        for (method, refusal) in expected {
            assert_eq!(
                MethodRefusal::of(&method.parse().unwrap()),
                refusal,
                "{method}"
            );
        }
    }

    #[test]
    fn nothing_is_assumed_of_what_is_not_registered() {
        let purge: Method = "PURGE".parse().unwrap();
        assert_eq!(
            (known_method(&purge), purge.is_idempotent(), purge.is_safe()),
            (None, false, false)
        );
    }
}
