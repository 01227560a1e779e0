//! Property tests that compare streaming with parsing the whole input.

use proptest::prelude::*;

use super::*;

fn values() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f32>().prop_map(|number| json!(f64::from(number))),
        "[a-z\"\\\\\n é—{}\\[\\],:-]{0,12}".prop_map(Value::from),
    ];
    leaf.prop_recursive(4, 24, 4, |inner| {
        let key = prop_oneof![
            "[a-z]{0,3}",
            Just("items".to_owned()),
            Just("kind".to_owned())
        ];
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            proptest::collection::btree_map(key, inner, 0..4)
                .prop_map(|map| Value::Object(map.into_iter().collect())),
        ]
    })
}

/// Returns the resources that the module documentation specifies for `documents`.
fn expected(documents: &[Value]) -> Kept {
    let mut kept = Kept::default();
    for (number, document) in documents
        .iter()
        .filter(|document| !document.is_null())
        .enumerate()
    {
        let mut list = |items: &[Value], form, fields| {
            kept.resources.extend(
                items
                    .iter()
                    .cloned()
                    .enumerate()
                    .map(|(item, value)| (number, Some(item), value)),
            );
            kept.envelopes.push((number, form, fields));
        };
        match (document, document.get("items")) {
            (Value::Array(items), _) => list(items, Form::List, json!({})),
            (Value::Object(fields), Some(Value::Array(items))) => {
                let mut fields = fields.clone();
                fields.remove("items");
                list(items, Form::Items, Value::Object(fields));
            }
            _ => kept.resources.push((number, None, document.clone())),
        }
    }
    kept
}

proptest! {
    #[test]
    fn streaming_equals_parsing_the_whole_text(
        documents in proptest::collection::vec(values(), 0..4),
        is_pretty: bool,
    ) {
        let text = |value: &Value| if is_pretty { serde_json::to_string_pretty(value) } else {
            serde_json::to_string(value) };
        let json: String = documents.iter().map(|document| text(document).unwrap() + "\n").collect();
        let whole: Vec<Value> = serde_json::Deserializer::from_str(&json).into_iter().map(Result::unwrap).collect();
        let mut kept = Kept::default();
        prop_assert_eq!(read_json(json.as_bytes(), &mut kept, &WIDE).unwrap(), documents.iter()
            .filter(|d| !d.is_null()).count());
        prop_assert_eq!(kept, expected(&whole));
        let yaml: String = documents.iter()
            .map(|document| format!("---\n{}", serde_norway::to_string(document).unwrap())).collect();
        let mut kept = Kept::default();
        read_yaml(yaml.as_bytes(), &mut kept, &WIDE).unwrap();
        prop_assert_eq!(kept, expected(&documents));
    }

    /// Splitting valid YAML into documents does not change the result, and no input causes a panic.
    #[test]
    fn splitting_does_not_change_the_result(
        lines in proptest::collection::vec(
            proptest::sample::select(vec![
                "---", "--- ", "--- a", "--- |", "--- >-", "--- \"", "---a", "...", "... # x", "..",
                    "", "  ", "# x", "...\n%YAML 1.2", "a: 1",
                "b: |", "  x", "  ---", "- a", "- b: \"", "\"", "'", "items:", "[", "]", "{a: 1}",
                    "&a x", "*a", "\u{feff}",
            ]),
            0..12,
        ),
        ending in proptest::sample::select(vec!["\n", "\r\n", "\r"]),
    ) {
        use serde::de::Deserialize as _;
        let text = lines.join(ending);
        let whole: Result<Vec<Value>, _> =
            serde_norway::Deserializer::from_str(&text).map(serde_norway::Value::deserialize).map(|value| {
                value.map_err(|error| error.to_string())
                    .and_then(|value| serde_json::to_value(value).map_err(|error| error.to_string()))
            }).collect();
        let mut kept = Kept::default();
        let read = read_yaml(text.as_bytes(), &mut kept, &WIDE);
        if let Ok(whole) = whole {
            prop_assert!(read.is_ok(), "{:?} gave {:?}", text, read);
            prop_assert_eq!(kept, expected(&whole), "{:?}", text);
        }
        let mut pieces = Kept::default();
        let again = read_yaml(ByteByByte { text: text.as_bytes(), bytes_read: &mut 0 }, &mut pieces, &WIDE);
        prop_assert_eq!(again.is_ok(), read_yaml(text.as_bytes(), &mut Kept::default(), &WIDE).is_ok());
        let _ = read_json(text.as_bytes(), &mut Kept::default(), &WIDE).is_ok();
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        for language in [Json, Yaml] {
            let read = |kept: &mut Kept| format!("{:?}", read_from(language, bytes.as_slice(), kept, &WIDE));
            let mut first = Kept::default();
            let outcome = read(&mut first);
            prop_assert_eq!(read(&mut Kept::default()), outcome);
        }
    }
}
