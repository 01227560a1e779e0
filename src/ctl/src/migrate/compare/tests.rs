//! Tests the reading of logs, and the comparison of responses.

use std::io::Write as _;

use clap::Parser;
use flate2::write::GzEncoder;
use itertools::Itertools as _;

use super::response::Response;
use super::*;

#[derive(Parser)]
struct Words {
    #[command(flatten)]
    arguments: CompareArguments,
}

fn planned(flags: &str, log: impl AsRef<[u8]>) -> String {
    let words = Words::parse_from(format!("x --old a.test:1 --new b:2 {flags}").split_whitespace());
    let mut plan = Plan::new(&words.arguments, None);
    if let Err(error) = logs::read(log.as_ref(), &mut plan) {
        return error.to_string();
    }
    let (requests, report) = plan.finish();
    let requests = requests.iter().map(|(request, _)| request.url());
    requests
        .chain(report.first_unreadable)
        .chain(report.skipped.keys().map(|reason| format!("({reason})")))
        .join(" ")
}

#[test]
fn every_format_is_read_as_people_save_it() {
    let lines = [
        r#"::1 - ann [01/Jan/2026:00:00:00 +0000] "GET /a?key=1 HTTP/1.1" 200 1 "-" "{}""#,
        r#"{"request":{"method":"GET","host":"A.test:80","uri":"/a"}}"#,
        r#"{"RequestMethod":"GET","RequestHost":"a.test","RequestPath":"/a"}"#,
        r#"{"request":"GET /a HTTP/2.0"}"#,
        r#"{"log":"::1 - - [] \"GET /a HTTP/1.1\" 200\n"}"#,
        "https://ann:secret@a.test/a;JSESSIONID=1#top",
        "GET /a",
    ];
    for line in lines {
        for text in [
            line.to_owned(),
            format!("\u{feff}\r\n{line}\r\n\r\n"),
            format!("web-1  | {line}\n"),
        ] {
            let mut zipped = GzEncoder::new(Vec::new(), Default::default());
            zipped.write_all(text.as_bytes()).unwrap();
            assert_eq!(planned("", &text), "a.test/a", "{text}");
            assert_eq!(planned("", zipped.finish().unwrap()), "a.test/a");
        }
    }
    let har = r#"{ "log": {"entries": [{"request": {"method": "GET", "url": "http://a.test"}}]}}"#;
    assert_eq!(planned("", har), "a.test/");
    let wide = format!("\u{feff}{har}");
    let wide = Vec::from_iter(wide.encode_utf16().flat_map(u16::to_le_bytes));
    assert_eq!(planned("", wide), "a.test/");
    assert!(planned("", "server {").contains("not an access log"));
}

#[test]
fn requests_are_sampled_and_each_omission_is_reported() {
    for (flags, log, expected) in [
        ("", "/1\n/1\n/2\n/3\n/4", "a.test/1 a.test/2 a.test/3"),
        ("--limit 1", "/a\n/b", "a.test/a (over --limit)"),
        ("", r#"b:80 ::1 - - [] "GET / HTTP/1.1""#, "b/"),
        ("", "POST /a", "(methods outside --methods)"),
        ("--keep-query v", "/a?key=1&v=2", "a.test/a?v=2"),
        (
            "--exclude /out",
            "//OUT\n/%6Fut/a\n/a/../out",
            "(--exclude)",
        ),
        (
            "--exclude */out",
            "/a/out\n/out\n/a",
            "a.test/a (--exclude)",
        ),
        (
            "--host a.test",
            "http://b.test/",
            "(other hosts than --host)",
        ),
        (
            "",
            "/\x1b\"é\n\x1b?key=1",
            "a.test/%1B%22%C3%A9 line 2: \\u{1b}",
        ),
    ] {
        assert_eq!(planned(flags, log), expected);
    }
}

/// Parses `STATUS|BODY|NAME: VALUE`.
fn response(text: &str) -> Response {
    let mut parts = text.split('|');
    let mut head = http::Response::builder().status(parts.next().unwrap());
    let body = parts.next().unwrap_or_default();
    for (name, value) in parts.filter_map(|header| header.split_once(": ")) {
        head = head.header(name, value);
    }
    Response::new(
        &head.body(()).unwrap().into_parts().0,
        body.as_bytes(),
        body.ends_with("..."),
        "http://a:1",
        &http::HeaderMap::from_iter([(http::header::ORIGIN, "https://app".parse().unwrap())]),
    )
}

#[test]
fn only_the_unstable_words_are_ignored() {
    for [old, again, new, expected] in [
        ["200|1 a 1", "200|2 a 2", "200|3 a 3", "noisy"],
        ["200|1 a 1", "200|2 a 2", "200|3 b 3", "Changed body"],
        ["200|a 1 z", "200|a 2 2 z", "200|a 3 y", "Changed body"],
        ["200|a ", "", "200|a a ", "Changed body"],
        ["200|1", "200|2", "200", "Changed body"],
        ["200|1 a 1", "200|2 2 a 2", "200|3 b 3", "Changed body"],
        ["200|a\n...", "", "200|b\n...", "Changed body"],
        ["200|a\n...", "", "200|a\nb...", "noisy"],
        ["404|a", "", "404|b", "same"],
        ["401", "", "200", "Opened 401 -> 200"],
        ["302||location: /login", "", "200", "Opened 302 -> 200"],
        ["200|a", "", "404", "Broken 200 -> 404"],
        ["200", "", "404", "Changed empty 200 -> 404"],
        [
            "200||access-control-allow-origin: *",
            "",
            "200||access-control-allow-origin: https://ap",
            "Broken CORS allowed -> forbidden",
        ],
        [
            "204||access-control-allow-origin: *",
            "",
            "200",
            "Broken CORS allowed -> forbidden, Changed 204 -> 200",
        ],
        [
            "200||access-control-allow-origin: *",
            "",
            "200||access-control-allow-origin: https://app",
            "Changed access-control-allow-origin",
        ],
        [
            "200||access-control-allow-origin: *",
            "",
            "200||access-control-allow-origin: *|access-control-allow-origin: *",
            "Broken CORS allowed -> forbidden",
        ],
        [
            "200|a",
            "",
            "200|a|access-control-allow-origin: *",
            "Opened CORS forbidden -> allowed",
        ],
        ["200", "500", "404", "NotCompared the old status varies"],
        ["502", "", "502", "NotCompared 502 -> 502"],
        [
            "301||location: http://a:1/b",
            "",
            "301||location: /b",
            "same",
        ],
        [
            "301||location: https://a/b",
            "",
            "301||location: /b",
            "Changed location",
        ],
        [
            "200||set-cookie: a=1; Secure",
            "",
            "200||set-cookie: a=2;secure",
            "same",
        ],
        [
            "200||set-cookie: a=1; Secure",
            "",
            "200||set-cookie: a=1",
            "Changed set-cookie",
        ],
    ] {
        let again = response(if again.is_empty() { old } else { again });
        let found = match judge(&response(old), &[again], &response(new), Purpose::default()) {
            Comparison::Same => "same".to_owned(),
            Comparison::Noisy => "noisy".to_owned(),
            Comparison::Differs(all) => all
                .iter()
                .map(|one| format!("{:?} {}", one.severity, one.summary))
                .join(", "),
        };
        assert_eq!(found, expected, "{old} and {new}");
    }
}

#[test]
fn the_host_the_query_and_the_status_are_read() {
    for line in [
        r#"[2026-01-01T00:00:00.000Z] "GET /a?v=1 HTTP/2" 200 - 0 5 1 1 "-" "an "odd" agent" "7" "b.test:80" "10.0.0.1:80""#,
        r#"[pod/a/b] [2026-01-01T00:00:00.000Z] "GET /a?v=1 HTTP/1.1" 304 - via_upstream - "-" 0 5 1 1 "-" "curl" "7" "b.test" "10.0.0.1:80" outbound|80||web - - - - default"#,
        r#"{"authority":"b.test","method":"GET","path":"/a?v=1","response_code":200}"#,
        r#"{":authority":"b.test","method":"GET","x-envoy-origin-path":"/a?v=1","response_code":"200"}"#,
        r#"{"vhost":"b.test","method":"GET","path":"/a","request_query":"v=1","status":200}"#,
        r#"{"log":{"entries":[{"request":{"method":"GET","url":"http://b.test/a?v=1"},"response":{"status":200}}]}}"#,
    ] {
        let words = Words::parse_from("x --old a --new b --keep-query v".split(' '));
        let mut plan = Plan::new(&words.arguments, None);
        logs::read(line.as_bytes(), &mut plan).unwrap();
        let (request, source) = plan.finish().0.remove(0);
        assert_eq!(
            (&*request.url(), source.has_succeeded),
            ("b.test/a?v=1", true),
            "{line}"
        );
    }
}

#[test]
fn an_accepted_difference_hides_no_other() {
    let [first, similar, other] = ["/a/1", "/a/2", "/b"].map(|target| Request {
        target: target.to_owned(),
        ..Request::default()
    });
    let found = |request, old, new| {
        let Comparison::Differs(mut all) =
            judge(&response(old), &[], &response(new), Purpose::default())
        else {
            panic!("{old} equals {new}")
        };
        Found::new(request, None, all.remove(0), None)
    };
    for (old, new, worse) in [
        ("200|a", "404", "500"),
        ("200|a b", "200|x b", "200|x y"),
        ("200", "200||vary: a, b", "200||vary: a, c"),
        (
            "301||location: /a",
            "302||location: /a",
            "302||location: /b",
        ),
    ] {
        let file = tempfile::NamedTempFile::new().unwrap();
        Accepted::default()
            .append(file.path(), &[found(&first, old, new)])
            .unwrap();
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(
            &file,
            format!("\u{feff}{}", text.replace('\n', "\t# why\r\n ")),
        )
        .unwrap();
        let accepted = Accepted::read(file.path(), false).unwrap();
        let all = [
            found(&similar, old, new),
            found(&other, old, new),
            found(&first, old, worse),
        ];
        assert_eq!(
            all.map(|one| accepted.contains(&one)),
            [true, false, false],
            "{text}"
        );
    }
}

#[test]
fn a_header_that_is_accepted_at_an_edge_does_not_cover_its_rule() {
    let requests = ["//a", "/b"].map(|target| Request {
        target: target.to_owned(),
        ..Request::default()
    });
    let found = |index: usize, edge| {
        let Comparison::Differs(mut all) = judge(
            &response("200||vary: a"),
            &[],
            &response("200"),
            Purpose::default(),
        ) else {
            panic!("no difference")
        };
        let mut found = Found::new(&requests[index], edge, all.remove(0), None);
        found.matched = Some("PathPrefix /".to_owned());
        found
    };
    for edge in [None, Some(Edge::DoubleSlash)] {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut accepted = Accepted::default();
        accepted.append(file.path(), &[found(0, edge)]).unwrap();
        assert_eq!(accepted.contains(&found(1, None)), edge.is_none());
    }
}
