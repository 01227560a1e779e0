use std::cell::Cell;

use fastrand::Rng;
use serde_json::{Value, json};

use super::BodyRefusal::{Ambiguous, Invalid, TooLarge};
use super::json::values;

thread_local! {
    pub(super) static FOLDED_KEYS: Cell<usize> = const { Cell::new(0) };
}

#[test]
fn each_key_is_folded_once_for_any_number_of_fields() {
    let body = format!(r#"{{{}"f7":1}}"#, r#""a":0,"#.repeat(9999));
    let pointers = Vec::from_iter((0..200).map(|index| format!("/f{index}")));
    let found = values(body.as_bytes(), &pointers).unwrap();
    assert_eq!(found[7].as_deref(), Some("1"));
    assert_eq!(FOLDED_KEYS.get(), 10_000 + 2 * 200);
}

#[test]
fn a_body_that_parsers_read_differently_is_refused() {
    let pointers = ["/task", "/a/0/b"].map(str::to_owned);
    let deep = format!(
        r#"{{"x":{}{},"task":1}}"#,
        "[".repeat(100_000),
        "]".repeat(100_000)
    );
    let long = json!({"task": "a".repeat(70_000)}).to_string();
    for (body, expected) in [
        (r#"{"t\u0061sk":"\u006carge"}"#, Ok(Some("large"))),
        (r#"{"task":1.0,"x":"\ud800","X":1,"x":2}"#, Ok(Some("1"))),
        (r#"{"task":-0}"#, Ok(Some("0"))),
        (r#"{"task":null,"x":{"task":"a"}}"#, Ok(None)),
        (&deep, Ok(Some("1"))),
        (&long, Err(TooLarge)),
        (r#"[{"task":"a"}]"#, Err(Ambiguous)),
        (r#"{"task":"a","task":"a"}"#, Err(Ambiguous)),
        (r#"{"task":null,"t\u0061sk":"b"}"#, Err(Ambiguous)),
        (r#"{"Task":"a"}"#, Err(Ambiguous)),
        (r#"{"task":"a","ta_sk":"b"}"#, Err(Ambiguous)),
        (r#"{"Ta-Sk":"b"}"#, Err(Ambiguous)),
        (r#"{"a":[{"b_":1}]}"#, Err(Ambiguous)),
        (r#"{"task":"a","task_id":"b"}"#, Ok(Some("a"))),
        (r#"{"ta\u017f\u212a":"a"}"#, Err(Ambiguous)),
        (r#"{"task\u0000x":"a"}"#, Err(Ambiguous)),
        (r#"{"task":"a\u0000x"}"#, Err(Ambiguous)),
        (r#"{"a":[],"a":[{"b":1}]}"#, Err(Ambiguous)),
        (r#"{"a":[{"B":1}]}"#, Err(Ambiguous)),
        (r#"{"task":"a"}{"task":"b"}"#, Err(Invalid)),
        (r#"{"task":"a","x":NaN}"#, Err(Invalid)),
        ("\u{feff}{}", Err(Invalid)),
        ("{\0}\0", Err(Invalid)),
    ] {
        let found = values(body.as_bytes(), &pointers).map(|mut all| all.remove(0));
        assert_eq!(
            found,
            expected.map(|text| text.map(str::to_owned)),
            "{body:.80}"
        );
    }
}

fn document(random: &mut Rng, depth: u8) -> Value {
    let keys = ["a", "b", "0", "a/b", "~", "é"];
    match random.u8(..if depth == 0 { 4 } else { 9 }) {
        0 => json!(random.choice(["", "x", "\"\\\n", "李😀"])),
        1 => json!(random.i16(..)),
        2 => json!(random.bool().then(|| random.bool())),
        3 => json!(f64::from(random.i8(..)) / 4.0),
        4 => (0..random.u8(..3))
            .map(|_| document(random, depth - 1))
            .collect(),
        _ => (0..random.u8(..5))
            .map(|_| (random.choice(keys).unwrap(), document(random, depth - 1)))
            .collect(),
    }
}

#[test]
fn the_reader_agrees_with_serde_json_on_damaged_documents() {
    let pointers = [
        "/a", "/a/b", "/a/0", "/0/a", "/1", "/a~1b", "/~0/é", "/b/b/a",
    ]
    .map(str::to_owned);
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some((number.as_f64()? + 0.0).to_string()),
        Value::Bool(flag) => Some(flag.to_string()),
        _ => None,
    };
    let mut counts = [0; 3];
    for seed in 0..20_000 {
        let mut random = Rng::with_seed(seed);
        let mut body = document(&mut random, 3).to_string().into_bytes();
        let damage = random.u8(..3);
        for _ in 0..damage {
            let start = random.usize(..=body.len());
            let end = body.len().min(start + random.usize(..2));
            body.splice(
                start..end,
                random
                    .choice(*b"{}[]\",:\\ ab01.-\n\xff")
                    .filter(|_| random.bool()),
            );
        }
        let shown = String::from_utf8_lossy(&body);
        match (
            values(&body, &pointers),
            serde_json::from_slice::<Value>(&body),
        ) {
            (Ok(found), Ok(tree)) => {
                assert_eq!(
                    found,
                    pointers
                        .each_ref()
                        .map(|pointer| text(tree.pointer(pointer)?)),
                    "{shown}"
                );
                counts[0] += found.iter().flatten().count();
            }
            (Err(Ambiguous), _) if damage > 0 => counts[1] += 1,
            (Err(Invalid), Err(_)) => counts[2] += 1,
            other => panic!("seed {seed}: {shown}: {other:?}"),
        }
    }
    assert!(counts.iter().all(|count| *count > 0), "{counts:?}");
}
