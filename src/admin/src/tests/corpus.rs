//! Compares the results of validating many documents with recorded results.
//!
//! `tests/fixtures/corpus/documents.jsonl` contains documents from the tests and the manual. Each
//! document is validated as it is, and with each of its values replaced or removed. A result
//! consists of the errors, or of the warnings, stored bytes, feature level and displayed form.
//!
//! After an intended change, run this test with `RECORD=1` and review the difference. `DUMP=FILE`
//! writes the full results of the mutations, of which the fixture contains only a digest.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::{env, fs};

use raftgate_admission::{Sealer, document};
use raftgate_checks::{Effect, Written};
use raftgate_identity::secrets::Keyring;
use raftgate_model::schema::json::spec_schema;
use raftgate_model::schema::walk::feature_level;
use raftgate_model::{Kind, Name, ResourceKey, State};
use regex::Regex;
use serde_json::{Value, json};

use crate::protocol::render::{Detail, shown, shown_value};

/// The number of documents in which the same field is mutated.
const REPEATS_MAX: usize = 2;

/// Returns the values that replace a field: every JSON type, and numbers and texts near limits.
fn replacements(value: &Value) -> Vec<Value> {
    let mut values = vec![json!(null), json!(true), json!(7), json!("x")];
    values.extend([json!([]), json!({}), json!({"unknown": 1})]);
    match value {
        Value::Number(_) => {
            let small = [0, 1, 99, 100, 199, 399, 599, 1_000, 10_000, 65_535];
            let large = [1_000_000, 1_000_000_000, i64::from(i32::MAX)];
            let limits = small.into_iter().chain(large);
            values.extend(limits.flat_map(|limit| [json!(limit), json!(limit + 1)]));
            values.extend([json!(-1), json!(1.5), json!("7")]);
        }
        Value::String(text) => {
            let texts = " 0s 9ms 10ms 99ms 100ms 999ms 1s 5s 1m 61s 10m 601s 1h 61m 24h 25h 8760h \
                         8761h 87601h 1d 10MB bücher.example a_b a_b:1 ${SECRET}";
            values.extend(texts.split(' ').map(Value::from));
            let lengths = [73, 254, 257, 513, 1025, 4097, 65_537];
            values.extend(lengths.map(|length| json!("a".repeat(length))));
            values.extend([text.to_uppercase(), text.to_lowercase()].map(Value::from));
        }
        Value::Array(items) => {
            let repeated = |count| items.iter().take(1).cycle().take(count).cloned().collect();
            values.extend(
                [3, 9, 10, 17, 33, 51, 65, 201]
                    .map(repeated)
                    .map(Value::Array),
            );
        }
        Value::Null | Value::Bool(_) | Value::Object(_) => {}
    }
    values
}

/// Collects the JSON pointers of `value` and of all values inside it.
fn pointers(value: &Value, pointer: &str, found: &mut Vec<String>) {
    found.push(pointer.to_owned());
    match value {
        Value::Array(items) => items
            .iter()
            .enumerate()
            .for_each(|(index, item)| pointers(item, &format!("{pointer}/{index}"), found)),
        Value::Object(fields) => fields
            .iter()
            .filter(|(name, _)| !name.contains(['/', '~']))
            .for_each(|(name, field)| pointers(field, &format!("{pointer}/{name}"), found)),
        _ => {}
    }
}

/// Returns copies of `spec` in which the value at `pointer` is replaced or removed.
fn mutations(spec: &Value, pointer: &str) -> Vec<Value> {
    let replace = |replacement| {
        let mut copy = spec.clone();
        *copy.pointer_mut(pointer).unwrap() = replacement;
        copy
    };
    let mut copies: Vec<Value> = replacements(spec.pointer(pointer).unwrap())
        .into_iter()
        .map(replace)
        .collect();
    if let Some((parent, name)) = pointer.rsplit_once('/') {
        let mut copy = spec.clone();
        if let Some(Value::Object(fields)) = copy.pointer_mut(parent) {
            fields.remove(name);
            copies.push(copy);
        }
    }
    copies
}

/// Validates `spec` as a node does, and describes the result on one line.
fn result(sealer: &Sealer, kind: Kind, spec: &Value) -> Result<String, String> {
    // Ciphertexts and salts are random, and so is the digest of a password's hash.
    static RANDOM: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r#""sealed":"[^"]*"|"password":\{("hash":"[^"]*",)?"secretDigest":"[^"]*"\}"#)
            .unwrap()
    });
    let key = ResourceKey::new(kind, Name::new("a").unwrap());
    let document = document(sealer, &key, spec, "").map_err(|errors| json!(errors).to_string())?;
    let mut written = Written::default();
    let stored = written.add(&key, document, "");
    let own = if kind == Kind::Certificate {
        crate::write::offline::examine(written, Effect::default())
    } else {
        written.own
    };
    let described = format!(
        "level {}, warnings {}, stored {}, shown {}",
        feature_level(kind, &stored),
        json!(Vec::from_iter(own.list().map(|finding| finding.text()))),
        String::from_utf8_lossy(&stored),
        shown(kind, &stored, Detail::Full).0
    );
    Ok(RANDOM.replace_all(&described, "RANDOM").into_owned())
}

fn folder() -> PathBuf {
    raftgate_testing::in_repository("tests/fixtures/corpus")
}

fn sealer() -> Sealer {
    Sealer::new(Arc::new(Keyring::of_bytes(&[7])), State::default())
}

fn documents() -> Vec<(Kind, Value)> {
    let read = |line| {
        let (kind, spec): (String, Value) = serde_json::from_str(line).unwrap();
        (kind.parse().unwrap(), spec)
    };
    let lines = fs::read_to_string(folder().join("documents.jsonl")).unwrap();
    lines.lines().map(read).collect()
}

#[test]
fn the_schemas_accept_every_stored_document() {
    let sealer = sealer();
    let mut schemas = boon::Schemas::new();
    let mut compiler = boon::Compiler::new();
    let by_kind = BTreeMap::from(Kind::ALL.map(|kind| {
        let url = format!("http://localhost/{kind}");
        compiler.add_resource(&url, spec_schema(kind)).unwrap();
        (kind, compiler.compile(&url, &mut schemas).unwrap())
    }));
    let mut count = 0;
    for (kind, spec) in documents() {
        let key = ResourceKey::new(kind, Name::new("a").unwrap());
        if let Ok(stored) = document(&sealer, &key, &spec, "") {
            let shown = shown_value(kind, &stored.bytes, Detail::Full);
            let result = schemas.validate(&shown, by_kind[&kind]);
            result.unwrap_or_else(|error| panic!("{shown}: {error:#}"));
            count += 1;
        }
    }
    assert!(count > 300, "{count} documents");
}

#[test]
fn documents_and_their_mutations_give_the_recorded_results() {
    let sealer = sealer();
    let mut repeats: BTreeMap<(Kind, String), usize> = BTreeMap::new();
    let mut summary = String::new();
    let mut dump = String::new();
    for (line, (kind, spec)) in (1..).zip(documents()) {
        let own = result(&sealer, kind, &spec);
        let mut results = format!("{line}: {own:?}\n");
        let mut places = Vec::new();
        if own.is_ok() {
            pointers(&spec, "", &mut places);
        }
        for pointer in places {
            let field = pointer.replace(|c: char| c.is_ascii_digit(), "");
            let count = repeats.entry((kind, field)).or_default();
            *count += 1;
            if *count > REPEATS_MAX {
                continue;
            }
            for (index, mutation) in mutations(&spec, &pointer).iter().enumerate() {
                let result = result(&sealer, kind, mutation);
                writeln!(results, "{line} {pointer} {index}: {result:?}").unwrap();
            }
        }
        let verdict = match &own {
            Ok(described) => described.split(", stored").next().unwrap(),
            Err(errors) => errors,
        };
        let digest = crc32c::crc32c(results.as_bytes());
        writeln!(summary, "{line} {kind} {digest:08x} {verdict}").unwrap();
        dump += &results;
    }
    if let Some(path) = env::var_os("DUMP") {
        fs::write(path, dump).unwrap();
    }
    let path = folder().join("results.txt");
    if env::var_os("RECORD").is_some() {
        fs::write(&path, &summary).unwrap();
    }
    let recorded = fs::read_to_string(path).unwrap();
    for (found, expected) in summary.lines().zip(recorded.lines()) {
        assert_eq!(found, expected);
    }
    assert_eq!(summary.lines().count(), recorded.lines().count());
}
