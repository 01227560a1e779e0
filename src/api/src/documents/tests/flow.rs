//! Tests the depth limit of YAML flow collections, and the scanner that enforces it.

use proptest::prelude::*;

use super::*;
use crate::documents::flow::openings;

#[test]
fn nested_flow_collections_are_bounded() {
    // Parsing these inputs could take hours without the depth check.
    let hidden = |before: &str| format!("{before}{}", "{a: [".repeat(20_000));
    for text in [
        "{a: ".repeat(20_000),
        "[".repeat(90_000),
        "{\"}\": ".repeat(12_000),
        format!("{}{}", "{a: ".repeat(9_000), "b, ".repeat(9_000)),
        hidden("a: |\n b: [\n\n#\nc: "),
        hidden("a: ']' #]\nb: "),
        hidden("a: \"\\\"]\"\n"),
        hidden("a: b\n  c\nd: "),
        hidden("- - |1\n  ]\n- "),
        hidden("a: >\n\n\n'\n'b': "),
        hidden("? |\n  '\n: "),
        hidden("é: !<]> &x\n  "),
        "a: [\n\"]\", ']', #]\n!<]> b, ".repeat(200),
    ] {
        let limits = Limits {
            document_bytes_max: 1_000_000,
            ..WIDE
        };
        let read = read_from(Yaml, text.as_bytes(), &mut Kept::default(), &limits);
        let Err(ReadError::TooLarge {
            document: 0,
            message,
        }) = read
        else {
            panic!("{:.40} gave {read:?}", text)
        };
        assert!(
            message.contains("more than 128 levels of nested brackets at line "),
            "{message}"
        );
    }
    let text = format!("--- a\n--- |\n  [\n---\n- {}", "[".repeat(129));
    let read = read_from(Yaml, text.as_bytes(), &mut Kept::default(), &WIDE);
    let Err(ReadError::TooLarge {
        document: 2,
        message,
    }) = read
    else {
        panic!("gave {read:?}")
    };
    assert!(message.ends_with(" at line 5"), "{message}");
}

/// Uses the output format of `kubectl get -o yaml`, which includes the last applied JSON in an
/// annotation.
#[test]
fn brackets_in_strings_and_sibling_collections_are_not_limited() {
    let limits = Limits {
        document_bytes_max: 16 * 1024 * 1024,
        ..WIDE
    };
    let applied = "{\"spec\":{\"rules\":[{\"matches\":[{\"path\":{\"value\":\"/[\"}}],\"\
                   backendRefs\":[{\"name\":\"a\"}]}]}}";
    let quoted = format!("'{applied}'");
    let in_double = format!("{applied:?}");
    let literal = format!("|\n        {applied}");
    for annotation in [
        literal,
        quoted,
        in_double,
        "\n        it's [not {one # [{".to_owned(),
        "{a: [{b: []}], c: {}} # {".to_owned(),
    ] {
        let one = format!(
            "- kind: HTTPRoute\n  metadata:\n    annotations:\n      applied: {annotation}\n    \
             name: a\n"
        );
        let count = 4_000;
        let mut kept = Kept::default();
        let read = read_from(
            Yaml,
            format!("items:\n{}kind: List\n", one.repeat(count)).as_bytes(),
            &mut kept,
            &limits,
        );
        assert!(
            read.is_ok() && kept.resources.len() == count,
            "{annotation}: {read:?}"
        );
    }
}

/// Formats the values in `text`, with opening brackets in strings replaced by `x`. Returns `None`
/// if the parser rejects the text.
fn parsed(text: &str) -> Option<String> {
    use serde::de::Deserialize as _;
    let values = serde_norway::Deserializer::from_str(text).map(serde_norway::Value::deserialize);
    let parsed_values =
        values.map(|value| value.and_then(|value| serde_norway::to_string(&value).map(|_| value)));
    let values: Vec<serde_norway::Value> = parsed_values.collect::<Result<_, _>>().ok()?;
    Some(
        values
            .iter()
            .map(|value| format!("{};", masked(value)))
            .collect(),
    )
}

fn masked(value: &serde_norway::Value) -> String {
    use serde_norway::Value;
    match value {
        Value::String(text) => format!("{:?}", text.replace(['[', '{'], "x")),
        Value::Sequence(items) => format!(
            "[{}]",
            items
                .iter()
                .map(|item| masked(item) + ",")
                .collect::<String>()
        ),
        Value::Mapping(fields) => {
            let field = |(key, value)| format!("{}: {},", masked(key), masked(value));
            format!("{{{}}}", fields.iter().map(field).collect::<String>())
        }
        Value::Tagged(tagged) => format!(
            "{} {}",
            tagged.tag.to_string().replace('[', "x"),
            masked(&tagged.value)
        ),
        other => format!("{other:?}"),
    }
}

const PIECES: [&str; 56] = [
    "[",
    "{",
    "]",
    "}",
    "[",
    "{",
    "]",
    "}",
    ", ",
    ",",
    ": ",
    ":",
    "? ",
    "- ",
    "-",
    "a",
    "b c",
    "é",
    "1",
    "\"",
    "\"",
    "'",
    "'",
    "''",
    "\\",
    "\\\"",
    "#",
    " #",
    "|\n",
    "|-\n ",
    ">2\n   ",
    ">+1 # x\n",
    "&a ",
    "*a",
    "!t ",
    "!<t[,]> ",
    "!",
    "\t",
    " ",
    "  ",
    "\n",
    "\n  ",
    "\n    ",
    "\n  - ",
    "\n- ",
    "\n---\n",
    "\n...\n",
    "\n--- ",
    "\r",
    "\r\n",
    "\u{85}",
    "\u{2028}",
    "\u{feff}",
    "%YAML 1.2\n",
    "k: ",
    "\n",
];

const LINES: [&str; 28] = [
    "k: [a, {b: c}]",
    "- {a: \"]\"}",
    "l: |",
    "m: >-",
    "n: |2",
    "- |+",
    "{[",
    "]}",
    "'it''s [': x",
    "\"{\\\"[\": 'y",
    "z'",
    "[a, b]: c",
    "o: b [c",
    "# [",
    "p: !t {q: [1]} #{",
    "- - - |",
    "? [a",
    ", b]",
    ": {c: d}",
    "é: - [",
    "\"a",
    "{\"",
    "- a: [",
    "- ]",
    "",
    "r: &x [*x]",
    "d: e: [",
    "s:",
];

/// Generates texts from random [`PIECES`] or [`LINES`].
fn texts() -> impl Strategy<Value = String> {
    let pieces = proptest::collection::vec(proptest::sample::select(PIECES.to_vec()), 0..14);
    let lines =
        proptest::collection::vec((0..5_usize, proptest::sample::select(LINES.to_vec())), 0..7);
    let lines = lines.prop_map(|lines| {
        lines
            .iter()
            .map(|(indent, line)| format!("{}{line}\n", "  ".repeat(*indent)))
            .collect()
    });
    prop_oneof![pieces.prop_map(|pieces| pieces.concat()), lines]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_000))]

    /// Replacing a bracket with a letter preserves the structure only if that bracket does not open
    /// a collection.
    #[test]
    fn the_scanner_classifies_brackets_like_the_parser(text in texts()) {
        let Some(whole) = parsed(&text) else { return Ok(()) };
        let openings = openings(text.as_bytes());
        let replaced = |is_replaced: &dyn Fn(usize) -> bool| {
            let letter = |(at, letter)| if matches!(letter, '[' | '{') && is_replaced(at) { 'x' } else { letter };
            parsed(&text.char_indices().map(letter).collect::<String>())
        };
        prop_assert_eq!(replaced(&|at| !openings.contains(&at)), Some(whole.clone()), "{:?} has {:?}",
            &text, &openings);
        for opening in &openings {
            prop_assert_ne!(replaced(&|at| at == *opening), Some(whole.clone()), "{:?} has {:?}", &text, &openings);
        }
    }
}
