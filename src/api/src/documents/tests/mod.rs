//! Tests the JSON and YAML readers with valid and invalid input, read whole and byte by byte.

mod flow;
mod properties;

use std::io::{self, Read};

use serde_json::{Map, Value, json};

use super::{Form, Limits, ReadError, ResourceLocation, Sink, read_json, read_yaml};

const LIMITS: Limits = Limits {
    resource_bytes_max: 200,
    values_max: 50,
    document_bytes_max: 400,
};

/// A sink that records its input, and fails at resource number `refuse_at`.
#[derive(Debug, Default, PartialEq)]
struct Kept {
    resources: Vec<(usize, Option<usize>, Value)>,
    envelopes: Vec<(usize, Form, Value)>,
    refuse_at: Option<usize>,
}

impl Sink for Kept {
    type Error = &'static str;

    fn resource(&mut self, place: ResourceLocation, value: Value) -> Result<(), &'static str> {
        if self.refuse_at == Some(self.resources.len()) {
            return Err("no more");
        }
        self.resources.push((place.document, place.item, value));
        Ok(())
    }

    fn envelope(
        &mut self,
        document: usize,
        form: Form,
        fields: Map<String, Value>,
    ) -> Result<(), &'static str> {
        self.envelopes.push((document, form, Value::Object(fields)));
        Ok(())
    }
}

/// A reader that returns one byte at a time and counts the bytes read.
struct ByteByByte<'a> {
    text: &'a [u8],
    bytes_read: &'a mut usize,
}

impl Read for ByteByByte<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some((first, rest)) = self.text.split_first().filter(|_| !buffer.is_empty()) else {
            return Ok(0);
        };
        buffer[0] = *first;
        self.text = rest;
        *self.bytes_read += 1;
        Ok(1)
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Language {
    Json,
    Yaml,
}
use Language::{Json, Yaml};

fn read_from(
    language: Language,
    text: impl Read,
    kept: &mut Kept,
    limits: &Limits,
) -> Result<usize, ReadError<&'static str>> {
    match language {
        Json => read_json(text, kept, limits),
        Yaml => read_yaml(text, kept, limits),
    }
}

/// Reads `text` both whole and byte by byte, and checks that the results agree. An error is
/// formatted as its variant, document and message.
fn read(language: Language, text: &str) -> Result<Kept, String> {
    let mut whole = Kept::default();
    let mut pieces = Kept::default();
    let describe = |result: Result<usize, ReadError<_>>| match result {
        Ok(documents) => Ok(documents),
        Err(ReadError::Io(error)) => Err(format!("io: {error}")),
        Err(ReadError::Syntax { document, message }) => {
            Err(format!("syntax in {document}: {message}"))
        }
        Err(ReadError::TooLarge { document, message }) => {
            Err(format!("too large in {document}: {message}"))
        }
        Err(ReadError::Sink(error)) => Err(format!("sink: {error}")),
    };
    let result = describe(read_from(language, text.as_bytes(), &mut whole, &LIMITS));
    let byte_by_byte = ByteByByte {
        text: text.as_bytes(),
        bytes_read: &mut 0,
    };
    assert_eq!(
        describe(read_from(language, byte_by_byte, &mut pieces, &LIMITS)),
        result,
        "{text}"
    );
    assert_eq!(pieces, whole, "{text}");
    let documents = result?;
    let mut numbers: Vec<usize> = whole.resources.iter().map(|resource| resource.0).collect();
    numbers.extend(whole.envelopes.iter().map(|envelope| envelope.0));
    assert!(numbers.iter().all(|number| *number < documents), "{text}");
    Ok(whole)
}

#[test]
fn every_form_yields_its_resources_and_locations() {
    let list = |fields| vec![(0, Form::Items, fields)];
    let script = [
        (Json, "{\"a\": 1}", vec![(0, None, json!({"a": 1}))], vec![]),
        (
            Json,
            "{\"a\":1}{\"b\":[2]}\n null 3",
            vec![
                (0, None, json!({"a": 1})),
                (1, None, json!({"b": [2]})),
                (2, None, json!(3)),
            ],
            vec![],
        ),
        (
            Json,
            "[1, [2], {\"items\": [3]}]",
            vec![
                (0, Some(0), json!(1)),
                (0, Some(1), json!([2])),
                (0, Some(2), json!({"items": [3]})),
            ],
            vec![(0, Form::List, json!({}))],
        ),
        (Json, "{\"items\": []}", vec![], list(json!({}))),
        (
            Json,
            "{\"items\": [1], \"kind\": \"List\"}",
            vec![(0, Some(0), json!(1))],
            list(json!({"kind": "List"})),
        ),
        (
            Json,
            "{\"kind\": \"List\", \"items\": [1,2], \"metadata\": {\"x\": [4]}}",
            vec![(0, Some(0), json!(1)), (0, Some(1), json!(2))],
            list(json!({"kind": "List", "metadata": {"x": [4]}})),
        ),
        (
            Json,
            "{\"items\": {\"a\": []}}",
            vec![(0, None, json!({"items": {"a": []}}))],
            vec![],
        ),
        (
            Json,
            "{\"items\": null}",
            vec![(0, None, json!({"items": null}))],
            vec![],
        ),
        (Json, "\u{feff} {}", vec![(0, None, json!({}))], vec![]),
        (Json, " \n", vec![], vec![]),
        (Json, "", vec![], vec![]),
        (
            Yaml,
            "a: 1\nb: x\n",
            vec![(0, None, json!({"a": 1, "b": "x"}))],
            vec![],
        ),
        (
            Yaml,
            "- 1\n- [2]\n",
            vec![(0, Some(0), json!(1)), (0, Some(1), json!([2]))],
            vec![(0, Form::List, json!({}))],
        ),
        (
            Yaml,
            "kind: List\nitems:\n- a: 1\nmore: 2\n",
            vec![(0, Some(0), json!({"a": 1}))],
            list(json!({"kind": "List", "more": 2})),
        ),
        (
            Yaml,
            "items:\n",
            vec![(0, None, json!({"items": null}))],
            vec![],
        ),
        (
            Yaml,
            "{\"items\": [{\"a\": 1}]}",
            vec![(0, Some(0), json!({"a": 1}))],
            list(json!({})),
        ),
        (
            Yaml,
            "1: x\ntrue: y\n",
            vec![(0, None, json!({"1": "x", "true": "y"}))],
            vec![],
        ),
        (
            Yaml,
            "a: &x {b: 1}\nc: *x\n",
            vec![(0, None, json!({"a": {"b": 1}, "c": {"b": 1}}))],
            vec![],
        ),
        (Yaml, "", vec![], vec![]),
        (Yaml, "# nothing\n", vec![], vec![]),
    ];
    for (language, text, resources, envelopes) in script {
        assert_eq!(
            read(language, text),
            Ok(Kept {
                resources,
                envelopes,
                refuse_at: None
            }),
            "{text}"
        );
    }
}

#[test]
fn yaml_is_split_at_document_markers() {
    let script = [
        ("a\n---\nb\n", vec!["a", "b"]),
        ("---\na\n---\nb", vec!["a", "b"]),
        ("--- a\n--- b\n---\tc\n", vec!["a", "b", "c"]),
        ("--- |\n a\n --- b\n---\nc\n", vec!["a\n--- b\n", "c"]),
        ("--- >\n a\n ---\n", vec!["a ---\n"]),
        ("--- \"a\n  --- b\"\n", vec!["a --- b"]),
        ("a\r\n---\r\nb\r\n", vec!["a", "b"]),
        ("a\r---\rb\r", vec!["a", "b"]),
        ("---a\n---b\n", vec!["---a ---b"]),
        ("\u{feff}---\na\n", vec!["a"]),
        ("\u{feff}# x\n---\na\n", vec!["a"]),
        ("--- \"a\n\u{feff}b\"\n", vec!["a \u{feff}b"]),
        ("a\n---\n\u{feff}b\n\u{feff}---\nc\n", vec!["a", "b", "c"]),
        (
            "%YAML 1.2\n# why\n\n---\na\n...\n%YAML 1.2\n---\nb\n",
            vec!["a", "b"],
        ),
        ("a\n...\nb\n... # why\n# end\n", vec!["a", "b"]),
        ("a\n...\n... # why\n---\n...\n...\nb", vec!["a", "b"]),
        ("---\n---\n# nothing\n---\n~\n---\na\n---\n", vec!["a"]),
        ("--- # why\na\n---", vec!["a"]),
    ];
    for (text, expected) in script {
        let expected: Vec<_> = expected
            .iter()
            .enumerate()
            .map(|(document, text)| (document, None, json!(text)))
            .collect();
        assert_eq!(
            read(Yaml, text).map(|kept| kept.resources),
            Ok(expected),
            "{text:?}"
        );
    }
}

#[test]
fn errors_name_the_document_line_and_column() {
    let script = [
        (
            Json,
            "{\"a\":1,\n\"a\":2}",
            "syntax in 0: duplicate key \"a\" in an object at line 2 column",
        ),
        (
            Json,
            "[{}, {\"a\":{\"b\":1,\"b\":2}}]",
            "syntax in 0: duplicate key \"b\"",
        ),
        (
            Json,
            "{\"items\":[],\"items\":[]}",
            "syntax in 0: duplicate key \"items\"",
        ),
        (
            Json,
            "{\"items\":[],\"items\":1}",
            "syntax in 0: duplicate key \"items\"",
        ),
        (
            Json,
            "{\"items\":1,\"items\":[]}",
            "syntax in 0: duplicate key \"items\"",
        ),
        (
            Json,
            "{}\n{\"a\":",
            "syntax in 1: EOF while parsing a value at line 2 column 5",
        ),
        (
            Json,
            "{\"items\":[{}",
            "syntax in 0: EOF while parsing a list at line 1",
        ),
        (
            Json,
            "{\"items\":[{},]}",
            "syntax in 0: trailing comma at line 1",
        ),
        (
            Json,
            "{\"items\":[{}]",
            "syntax in 0: EOF while parsing an object at line 1",
        ),
        (
            Json,
            "{} x",
            "syntax in 1: expected value at line 1 column 4",
        ),
        (Json, "{\"a\": NaN}", "syntax in 0: expected value"),
        (Json, "{\"a\": 1e999}", "syntax in 0: number out of range"),
        (
            Yaml,
            "a: 1\n---\nb: 1\nb: 2\n",
            "syntax in 1: duplicate key \"b\" in an object at line 3 column",
        ),
        (
            Yaml,
            "items: []\nitems: []\n",
            "syntax in 0: duplicate key \"items\"",
        ),
        (
            Yaml,
            "a\n---\n\n---\nb: [1\n",
            "syntax in 1: did not find expected ',' or ']' at line 6 column",
        ),
        (
            Yaml,
            "--- \"a\n--- b\"\n",
            "syntax in 0: found unexpected end of stream",
        ),
        (Yaml, "--- |\n a\n---\nb: [1\n", "syntax in 1: did not find"),
        (
            Yaml,
            "a\n... b\n---\nc",
            "syntax in 1: did not find expected <document start> at line 2 column 5",
        ),
        (Yaml, "a: .nan\n", "syntax in 0: a: a number must be finite"),
        (Yaml, "a: !secret x\n", "syntax in 0: "),
        (
            Yaml,
            "a\n...\n%YAML 1.2\n",
            "syntax in 1: did not find expected <document start>",
        ),
    ];
    for (language, text, expected) in script {
        let outcome = read(language, text).expect_err(text);
        assert!(outcome.starts_with(expected), "{text:?}\n  gave {outcome}");
    }
}

#[test]
fn buffered_input_is_bounded() {
    let long = |count: usize| "x".repeat(count);
    let many = |count: usize| format!("[{}0]", "0,".repeat(count));
    let levels = |last: usize| {
        let level = |n| {
            format!(
                "a{n}: &a{n} [{}]\n",
                vec![format!("*a{}", n - 1); 10].join(", ")
            )
        };
        format!(
            "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n{}",
            (1..last).map(level).collect::<String>()
        )
    };
    let script = [
        (
            Json,
            format!("{{\"items\":[{{}},\"{}\"]}}", long(200)),
            "too large in 0: the resource at /items/1 is over the limit of 200 bytes",
        ),
        (
            Json,
            format!("{{}} \"{}\"", long(200)),
            "too large in 1: the document is over the limit of 200 bytes",
        ),
        (
            Json,
            format!("[{{}},{}1]", " ".repeat(200)),
            "too large in 0: the resource at /items/1 is over",
        ),
        (
            Json,
            " ".repeat(300),
            "too large in 0: the document is over",
        ),
        (
            Json,
            format!("[[],{}]", many(60)),
            "too large in 0: the resource at /items/1 is over the limit of 50 values",
        ),
        (
            Json,
            format!("{{\"items\":[],\"a\":{}}}", many(60)),
            "too large in 0: the document is over the limit of 50 values",
        ),
        (
            Json,
            format!(
                "{{\"a\":\"{}\",\"items\":[],\"b\":\"{}\"}}",
                long(120),
                long(120)
            ),
            "too large in 0: the document is over",
        ),
        (
            Json,
            "[".repeat(190),
            "too large in 0: the resource at /items/0 is over the limit of 50 values",
        ),
        (
            Yaml,
            format!("a\n--- {}", long(400)),
            "too large in 1: the YAML document is over the limit of 400 bytes; separate",
        ),
        (
            Yaml,
            "# x\n".repeat(101),
            "too large in 0: the YAML document is over",
        ),
        (
            Yaml,
            format!("{}{}", "- x\n".repeat(99), "... #x\n"),
            "too large in 0: the YAML document is over",
        ),
        (
            Yaml,
            levels(2),
            "too large in 0: the document is over the limit of 50 values",
        ),
        (
            Yaml,
            levels(6),
            "too large in 0: the document is over the limit of 50 values",
        ),
        (
            Yaml,
            "[".repeat(120),
            "too large in 0: the resource at /items/0 is over the limit of 50 values",
        ),
    ];
    for (language, text, expected) in script {
        let outcome = read(language, &text).expect_err(&text);
        assert!(outcome.starts_with(expected), "{text:?}\n  gave {outcome}");
    }
    let fits = format!(
        "{{\"k\":\"{0}\",\"items\":[\"{0}\",\"{0}\"],\"l\":\"\"}}{{\"m\":\"{0}\"}}",
        long(170)
    );
    assert_eq!(read(Json, &fits).map(|kept| kept.resources.len()), Ok(3));
    let fits = format!("--- {0}\n--- {0}\n{1}", long(390), "--- {}\n".repeat(1000));
    assert_eq!(read(Yaml, &fits).map(|kept| kept.resources.len()), Ok(1002));
}

#[test]
fn depth_is_bounded() {
    for (language, one, expected) in [(Json, "[", "recursion limit exceeded"), (Yaml, "- ", "")] {
        let read = read_from(
            language,
            one.repeat(9_000).as_bytes(),
            &mut Kept::default(),
            &WIDE,
        );
        let Err(ReadError::Syntax {
            document: 0,
            message,
        }) = read
        else {
            panic!("{language:?} gave {read:?}")
        };
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn aliases_of_many_small_documents_are_bounded_together() {
    let document = "--- [&a [1,2,3,4,5,6,7,8,9,0], *a, *a, *a, *a, *a]\n";
    let outcome = read(Yaml, &document.repeat(100)).expect_err("aliases");
    assert!(
        outcome.contains("is too large after expanding its aliases"),
        "{outcome}"
    );
    assert!(read(Yaml, document).is_ok());
}

#[test]
fn reading_stops_when_the_sink_fails() {
    for (language, one) in [(Json, "{\"a\":1} \n"), (Yaml, "--- {a: 1}\n")] {
        let text = one.repeat(100);
        let mut bytes_read = 0;
        let mut kept = Kept {
            refuse_at: Some(2),
            ..Kept::default()
        };
        let byte_by_byte = ByteByByte {
            text: text.as_bytes(),
            bytes_read: &mut bytes_read,
        };
        let stopped = read_from(language, byte_by_byte, &mut kept, &LIMITS);
        assert!(
            matches!(stopped, Err(ReadError::Sink("no more"))),
            "{stopped:?}"
        );
        assert_eq!(kept.resources.len(), 2);
        assert!(
            bytes_read <= 4 * one.len(),
            "{language:?} read {bytes_read} bytes"
        );
    }
    let list = format!("{{\"items\": [1, 2, 3{}]}}", " ".repeat(150));
    let mut bytes_read = 0;
    let mut kept = Kept {
        refuse_at: Some(2),
        ..Kept::default()
    };
    let stopped = read_from(
        Json,
        ByteByByte {
            text: list.as_bytes(),
            bytes_read: &mut bytes_read,
        },
        &mut kept,
        &LIMITS,
    );
    assert!(
        matches!(stopped, Err(ReadError::Sink("no more"))),
        "{stopped:?}"
    );
    assert!(
        bytes_read <= "{\"items\": [1, 2, 3 ".len(),
        "read {bytes_read} bytes"
    );
}

#[test]
fn a_failing_source_is_reported_as_an_io_error() {
    struct Broken;
    impl Read for Broken {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::Error::new(io::ErrorKind::TimedOut, "gone"))
        }
    }
    for (language, text) in [
        (Json, "{\"items\":[{}"),
        (Json, "{} "),
        (Json, ""),
        (Yaml, "a: 1\n"),
        (Yaml, "a: 1\n---\n"),
    ] {
        let failed = read_from(
            language,
            text.as_bytes().chain(Broken),
            &mut Kept::default(),
            &LIMITS,
        );
        let Err(ReadError::Io(error)) = failed else {
            panic!("{text:?} gave {failed:?}")
        };
        assert_eq!(
            (error.kind(), error.to_string()),
            (io::ErrorKind::TimedOut, "gone".to_owned())
        );
    }
}

const WIDE: Limits = Limits {
    resource_bytes_max: 100_000,
    values_max: 1000,
    document_bytes_max: 100_000,
};

#[test]
fn a_byte_order_mark_alone_on_a_line_is_not_content() {
    let text = "---\n...\n%YAML 1.2\n\u{feff}\n---\na: 1\n";
    assert_eq!(
        read(Yaml, text).map(|kept| kept.resources),
        Ok(vec![(0, None, json!({"a": 1}))])
    );
}
