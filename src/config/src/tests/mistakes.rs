//! Tests that common spellings are accepted, and that common mistakes are explained.

use super::*;

#[test]
fn durations_and_sizes_are_the_same_in_files_and_variables() {
    for (duration, milliseconds, size, bytes) in [
        ("1d", 86_400_000, "10M", 10 << 20),
        ("1.5s", 1_500, "10MB", 10_000_000),
        ("1min", 60_000, "10Mi", 10 << 20),
        ("1h 30m", 5_400_000, "512", 512),
        ("100000ms", 100_000, "64KiB", 65_536),
        ("0", 0, "1.5 GB", 1_500_000_000),
    ] {
        let file = format!("{GOOD}drain_timeout = {duration:?}\nbody_bytes_max = {size:?}");
        let variables = [
            ("RAFTGATE_LISTENER__0__DRAIN_TIMEOUT", duration),
            ("RAFTGATE_LISTENER__0__BODY_BYTES_MAX", size),
        ];
        for (text, variables) in [(file.as_str(), &[][..]), (GOOD, &variables)] {
            let config = read(text, variables, Overrides::default()).unwrap();
            let listener = &config.listeners[0];
            assert_eq!(listener.drain_timeout.as_millis(), milliseconds);
            assert_eq!(listener.body_bytes_max, Some(bytes));
        }
    }
}

#[test]
fn a_variable_for_a_text_key_may_look_like_a_number() {
    let variables = [
        ("RAFTGATE_CLUSTER__NAME", "1.10"),
        ("RAFTGATE_DATA_DIR", "2024"),
        ("RAFTGATE_LISTENER__0__NAME", "true"),
    ];
    let config = read(GOOD, &variables, Overrides::default()).unwrap();
    assert_eq!(config.cluster.name, "1.10");
    assert_eq!(config.data_dir, Path::new("2024"));
    assert_eq!(config.listeners[0].name, "true");
}

#[test]
fn a_body_limit_of_zero_gets_a_warning() {
    let warnings = |text: &str| read(text, &[], Overrides::default()).unwrap().warnings();
    assert!(warnings(GOOD).is_empty());
    let zero = warnings(&format!("{GOOD}body_bytes_max = 0"));
    assert!(zero[0].contains("`listener[0].body_bytes_max`: 0 does not mean unlimited"));
}

#[test]
fn a_short_token_gets_a_warning() {
    for (token, count) in [("changeme", 1), ("0123456789abcdef", 0)] {
        let text = format!("{GOOD}[[admin.tokens]]\nname = \"ops\"\ntoken = \"{token}\"");
        let warnings = read(&text, &[], Overrides::default()).unwrap().warnings();
        assert_eq!(warnings.len(), count, "{warnings:?}");
        assert!(warnings.iter().all(|it| it.contains("can be guessed")));
    }
}

#[test]
fn mistakes_are_explained() {
    let replaced = [
        ("[[listener]]", "[listener]", "write [[listener]] instead"),
        (
            "[[listener]]",
            "[listener]\n[listener]",
            "write [[listener]] instead",
        ),
        (
            "[[listener]]",
            "[[listeners]]",
            "did you mean \"listener\"?",
        ),
        ("[admin]", "[[admin]]", "write [admin] instead of [[admin]]"),
        ("[admin]", "[Admin]", "did you mean \"admin\"?"),
        ("node_id = 1", "nodeId = 1", "did you mean \"node_id\"?"),
        ("node_id = 1", "node_id: 1", "TOML, not YAML"),
        ("node_id = 1", "node_id = \"1\"", "without quotes"),
        ("node_id = 1", "node_id\u{a0}= 1", "no-break space (U+00A0)"),
        ("node_id = 1", "join = \"a:1\"", "move it below [cluster]"),
        ("node_id = 1", "http2 = true", "move it below [[listener]]"),
        (
            "node_id = 1",
            "access_log = \"-\"",
            "write a [access_log] section",
        ),
        ("node_id = 1", "data_dir = \"C:\\data\"", "single quotes"),
        ("\"127.0.0.1:8081\"", "8081", "such as \"127.0.0.1:8080\""),
    ];
    let appended = [
        ("log = \"warn\"", "move it above the first [section]"),
        ("idle-timeout = \"5s\"", "did you mean \"idle_timeout\"?"),
        ("idle_timeout = 30s", "need quotes"),
        (
            "idle_timeout = 30",
            "`30` is not a duration; write a number with",
        ),
        ("idle_timeout = \"1M\"", "`1M` is not a duration"),
        ("body_bytes_max = -1", "`-1` is not a size"),
        ("name = “a”", "typographic quote"),
        ("```", "Markdown code fence"),
        ("name = \"a\"\rhttp2 = true", "line endings"),
        ("// comment", "starts with #"),
        ("http2 = \"yes\"", "write true or false"),
        ("escaped_slashes = \"Keep\"", "did you mean \"keep\"?"),
        ("trusted_proxies = \"10.0.0.0/8\"", "a list in brackets"),
        ("[admin]", "merge the two sections"),
    ];
    let replaced = replaced.map(|(from, to, expected)| (GOOD.replace(from, to), expected));
    let appended = appended.map(|(line, expected)| (format!("{GOOD}{line}\n"), expected));
    for (text, expected) in replaced.into_iter().chain(appended) {
        let error = read(&text, &[], Overrides::default()).unwrap_err();
        assert!(error.to_string().contains(expected), "{text}\n{error}");
    }
}

#[test]
fn utf16_is_read_and_other_encodings_are_explained() {
    let load_bytes = |bytes: &[u8]| {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, bytes).unwrap();
        load(Some(file.path()), BTreeMap::new(), Overrides::default())
    };
    let marked = format!("\u{feff}{GOOD}");
    load_bytes(&Vec::from_iter(
        marked.encode_utf16().flat_map(u16::to_le_bytes),
    ))
    .unwrap();
    let error = load_bytes(b"# caf\xe9").unwrap_err();
    assert!(error.to_string().contains("save it as UTF-8"), "{error}");
}
