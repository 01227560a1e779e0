//! Writes the access log in the format `combined` of Apache and nginx, for GoAccess and fail2ban.
//!
//! ```text
//! 192.0.2.7 - acme [04/Jan/2027:10:00:00 +0000] "GET /orders HTTP/1.1" 200 512 "-" "curl/8.5.0"
//! ```
//!
//! As in nginx, each byte of a client's text that could end a field or a line becomes `\xHH`.

use std::io::Write as _;

use crate::AccessEntry;

const MONTHS: [&str; 12] = [
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
];
/// The length at which a field is cut, and the one from which a line gets no further header. GoAccess
/// would take the rest of a line above 4 KiB for another.
const FIELD_BYTES_MAX: usize = 900;
const LINE_BYTES_MAX: usize = 3100;

pub(super) fn append(lines: &mut Vec<u8>, entry: &AccessEntry) {
    let start = lines.len();
    word(lines, &entry.client);
    lines.extend(b" - ");
    word(lines, entry.consumer.as_deref().unwrap_or_default());
    let part = |range| entry.time.get(range).unwrap_or_default();
    let month = part(5..7)
        .parse()
        .ok()
        .and_then(|number: usize| MONTHS.get(number.checked_sub(1)?));
    let month = month.unwrap_or(&MONTHS[0]);
    // Writing to memory does not fail.
    let _ = write!(
        lines,
        " [{}/{month}/{}:{} +0000] \"",
        part(8..10),
        part(0..4),
        part(11..19)
    );
    let status = request(lines, entry);
    let _ = write!(lines, "\" {status} {}", entry.bytes);
    for header in [&entry.referer, &entry.user_agent] {
        quoted(lines, header.as_deref().unwrap_or_default());
    }
    for (name, value) in entry.request_headers.iter().chain(&entry.response_headers) {
        if lines.len() - start > LINE_BYTES_MAX {
            quoted(lines, "...");
            break;
        }
        quoted(lines, &format!("{name}: {value}"));
    }
    lines.push(b'\n');
}

/// Writes the request line, and returns the status. A TCP or TLS connection has neither, but readers
/// refuse a line without them, so it appears as a tunnel to its route.
fn request(lines: &mut Vec<u8>, entry: &AccessEntry) -> u16 {
    let (parts, status) = match (entry.status, entry.protocol) {
        (0, protocol) => {
            let status = match entry.error.as_deref() {
                _ if entry.policy.is_some() => 403,
                _ if entry.route.is_empty() => 404,
                Some(_) => 502,
                None => 200,
            };
            (["CONNECT", &entry.route, protocol], status)
        }
        (status, "") => {
            lines.push(b'-');
            return status;
        }
        (status, "HTTP/2") => ([entry.method, &entry.path, "HTTP/2.0"], status),
        (status, "HTTP/3") => ([entry.method, &entry.path, "HTTP/3.0"], status),
        (status, protocol) => ([entry.method, &entry.path, protocol], status),
    };
    for part in parts {
        word(lines, part);
        lines.push(b' ');
    }
    lines.pop();
    status
}

fn word(lines: &mut Vec<u8>, text: &str) {
    escape(lines, text, b"\"\\ []");
}

fn quoted(lines: &mut Vec<u8>, text: &str) {
    lines.extend(b" \"");
    escape(lines, text, b"\"\\");
    lines.push(b'"');
}

fn escape(lines: &mut Vec<u8>, text: &str, special: &[u8]) {
    let end = lines.len() + FIELD_BYTES_MAX;
    if text.is_empty() {
        lines.push(b'-');
    }
    for byte in text.bytes() {
        if lines.len() >= end {
            return lines.extend(b"...");
        } else if (b' '..=b'~').contains(&byte) && !special.contains(&byte) {
            lines.push(byte);
        } else {
            let _ = write!(lines, "\\x{byte:02X}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(change: impl FnOnce(&mut AccessEntry)) -> String {
        let mut entry = AccessEntry {
            time: "2027-12-04T10:02:03.456Z".into(),
            client: "192.0.2.7".into(),
            protocol: "HTTP/2",
            method: "GET",
            path: "/a".into(),
            route: "shop".into(),
            status: 200,
            bytes: 5,
            ..AccessEntry::default()
        };
        change(&mut entry);
        let mut lines = Vec::new();
        append(&mut lines, &entry);
        String::from_utf8(lines).unwrap()
    }

    #[test]
    fn every_kind_of_entry_has_a_request_and_a_status() {
        let expected =
            "192.0.2.7 - - [04/Dec/2027:10:02:03 +0000] \"GET /a HTTP/2.0\" 200 5 \"-\" \"-\"\n";
        assert_eq!(line(|_| {}), expected);
        let malformed = line(|entry| (entry.protocol, entry.status) = ("", 400));
        assert!(malformed.contains("] \"-\" 400 5 "), "{malformed}");
        let connection = line(|entry| (entry.protocol, entry.status) = ("TCP", 0));
        assert!(
            connection.contains("] \"CONNECT shop TCP\" 200 5 "),
            "{connection}"
        );
        assert!(line(|entry| entry.path = "\"".repeat(9000)).len() < 1200);
    }

    #[test]
    fn a_client_cannot_forge_a_field_or_a_line() {
        let forged = line(|entry| {
            entry.consumer = Some("a [b]".into());
            entry.path = "/\" 401 1".into();
            entry.user_agent = Some("ü\\\"\n10.0.0.1 - -".into());
        });
        let expected = concat!(
            r#"192.0.2.7 - a\x20\x5Bb\x5D [04/Dec/2027:10:02:03 +0000] "GET /\x22\x20401\x201 HTTP/2.0" "#,
            r#"200 5 "-" "\xC3\xBC\x5C\x22\x0A10.0.0.1 - -""#,
            "\n"
        );
        assert_eq!(forged, expected);
    }
}
