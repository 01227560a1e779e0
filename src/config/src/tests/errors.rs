//! Tests for the error messages about invalid configurations.

use super::*;

#[test]
fn errors_name_the_key_and_the_problem() {
    let script = [
        (
            "= {",
            "= { 0 = \"h:1\",",
            "`cluster.initial_members.0`: a member's id must be a positive integer",
        ),
        (
            "node_id = 1",
            "node_id = 0",
            "`node_id`: must be at least 1",
        ),
        (
            "node_id = 1",
            "node_id = 7",
            "`cluster.initial_members`: node_id is 7, but no member has that id",
        ),
        (
            "node_id = 1",
            "",
            "`node_id`: is missing; set it to this node's ID in `cluster.initial_members`",
        ),
        (
            "[cluster]",
            "[cluster]\njoin = \"h:1\"",
            "`cluster.join`: cannot be combined with `cluster.initial_members`",
        ),
        (
            "[cluster]",
            "[cluster]\njoin = \"h:1, g\"",
            "`cluster.join`: `g` is not host:port",
        ),
        (
            "[cluster]",
            "[cluster]\nephemeral = true",
            "`node_id`: cannot be set on an ephemeral node",
        ),
        (
            "[cluster]",
            "[cluster]\nephemeral_timeout = \"1s\"",
            "`cluster.ephemeral_timeout`: must be",
        ),
        (
            "[cluster]",
            "[cluster]\nadvertise = \"h\"",
            "`cluster.advertise`: `h` is not host:port",
        ),
        (
            "[cluster]",
            "[cluster]\nadvertise = \"h:1\"",
            "`cluster.advertise`: applies only to a joining node",
        ),
        (
            "node_id = 1",
            "node_id = \"one\"",
            "`node_id`: invalid type: string \"one\", expected u64",
        ),
        (
            "node_id = 1",
            "node_id = 1\ncolour = 1",
            "`colour`: unknown field `colour`",
        ),
        (
            "[admin]",
            "[admin]\nadress = 1",
            "`admin.adress`: unknown field `adress`",
        ),
        (
            "[admin]",
            "[admin]\ntls = { cert = \"c\" }",
            "`admin.tls.key`: missing field `key`",
        ),
        (
            "[admin]",
            "[admin]\ntls = { cert = \"c\", key = \"k\", ca = \"a\" }",
            "`admin.tls.ca`: unknown field `ca`",
        ),
        (
            "[cluster]",
            "[cluster]\ntls = true",
            "`cluster.tls`: invalid type: boolean `true`",
        ),
        (
            "[cluster]",
            "[cluster]\ntls = { cert = \"c\", key = \"k\" }",
            "`cluster.tls.ca`: missing field `ca`",
        ),
        (
            "[[listener]]",
            "[[listener]]\nhttp2 = 1",
            "`listener[0].http2`: invalid type: integer `1`",
        ),
        (
            "[[listener]]",
            "[[listener]]\nhostname = \"a.*\"",
            "`listener[0].hostname`: a wildcard is either not allowed here",
        ),
        (
            "[[listener]]",
            "[[listener]]\nhostname = \"A.com\"",
            "`listener[0].hostname`: a hostname must be written in lower case",
        ),
        (
            "[[listener]]",
            "[[listener]]\nproxy_protocol = \"v2\"",
            "`listener[0].proxy_protocol`: invalid type",
        ),
        (
            "[[listener]]",
            "[[listener]]\ntls = 1",
            "`listener[0].tls`: invalid type: integer `1`, expected true, false or a table",
        ),
        (
            "[[listener]]",
            "[[listener]]\ntls = { min = \"1.2\" }",
            "`listener[0].tls.min`: unknown field `min`",
        ),
        (
            "[[listener]]",
            "[[listener]]\ntls = { min_version = \"1.1\" }",
            "`listener[0].tls.min_version`: `1.1` is not a supported version",
        ),
        (
            "[[listener]]",
            "[[listener]]\ntls = { cipher_suites = [] }",
            "`listener[0].tls.cipher_suites`: must not be empty",
        ),
        (
            "[[listener]]",
            "[[listener]]\ntls = { client_auth = \"maybe\" }",
            "`listener[0].tls.client_auth`: unknown variant `maybe`",
        ),
        (
            "[[listener]]",
            "[[listener]]\ntls = { client_auth = \"request\" }",
            "requires `listener[0].tls.client_ca`",
        ),
        (
            "[[listener]]",
            "[[listener]]\nnam = 1",
            "`listener[0].nam`: unknown field `nam`",
        ),
        (
            "[[listener]]",
            "[[listener]]\ndrain_timeout = 5",
            "`listener[0].drain_timeout`: `5` is not a duration",
        ),
        (
            "[[listener]]",
            "[[listener]]\ndrain_timeout = \"5\"",
            "`5` is not a duration",
        ),
        (
            "[[listener]]",
            "[[listener]]\nheader_bytes_max = \"1KiB\"",
            "`listener[0].header_bytes_max`: must be between 4096 and 1048576 (got 1024)",
        ),
        (
            "[[listener]]",
            "[[listener]]\nescaped_slashes = \"drop\"",
            "unknown variant `drop`",
        ),
        (
            "[[listener]]",
            "[[listener]]\nbody_rate_min = 0",
            "`listener[0].body_rate_min`: must be at least 1",
        ),
        (
            "[[listener]]",
            "[[listener]]\nbody_rate_window = \"1ms\"",
            "`listener[0].body_rate_window`: must be between 100ms and 24h (got 1ms)",
        ),
        (
            "[[listener]]",
            "[[listener]]\ntrusted_proxies = [\"10.0.0.0/40\"]",
            "`listener[0].trusted_proxies[0]`",
        ),
        (
            "[[listener]]",
            "[[listener]]\naddress = \"127.0.0.1:5\"\n[[listener]]",
            "another listener is already named `default`",
        ),
        (
            "[[listener]]",
            "[[listener]]\nname = \"a\"\naddress = \"127.0.0.1:8081\"\n[[listener]]",
            "`listener[1].address`: 127.0.0.1:8081 is already used by `listener[0].address` with \
             the same `hostname`",
        ),
        (
            "[[listener]]",
            "[[listener]]\nname = \"a\"\naddress = \"127.0.0.1:8081\"\nhostname = \
             \"*.a.com\"\nidle_timeout = \"5s\"\n[[listener]]",
            "`listener[1].idle_timeout`: must be the same as in listener[0], because both use the \
             same address",
        ),
        (
            "[[listener]]",
            "[[listener]]\nname = \"a\"\naddress = \"127.0.0.1:8081\"\nhostname = \
             \"*.a.com\"\ntls = true\n[[listener]]",
            "`listener[1].tls`: must be the same as in listener[0], because both use the same \
             address",
        ),
        (
            "127.0.0.1:8081",
            "127.0.0.1:9081",
            "`listener[0].address`: 127.0.0.1:9081 is already used by `admin.address`",
        ),
        (
            "127.0.0.1:8081",
            "localhost",
            "`listener[0].address`: `localhost` is not an IP address and a port",
        ),
        (
            "127.0.0.1:9081",
            "0.0.0.0:9081",
            "`admin.address`: 0.0.0.0:9081 is not a loopback address",
        ),
        (
            "s = \"127.0.0.1:7081\"",
            "s = \"10.0.0.1:7081\"",
            "`cluster.peer_address`: 10.0.0.1:7081 is not a loopback address",
        ),
        (
            "[cluster]",
            "[cluster]\nheartbeat = \"100ms\"",
            "`cluster.election_timeout_min`: must be at least twice",
        ),
        (
            "[cluster]",
            "[cluster]\nelection_timeout_max = \"150ms\"",
            "`cluster.election_timeout_max`: must be longer",
        ),
        (
            "[cluster]",
            "[secrets]\nkey_files = []\n[cluster]",
            "`secrets.key_files`: unknown field `key_files`",
        ),
        (
            "[cluster]",
            "[secrets]\nprevious_key_files = [\"a\"]\n[cluster]",
            "`secrets.previous_key_files`: only decrypts existing secrets",
        ),
        (
            "[admin]",
            "[buffers]\ndir = 'missing'\n[admin]",
            "`buffers.dir`: `missing` is not a directory",
        ),
        (
            "[admin]",
            "[buffers]\nmemory = '1KiB'\n[admin]",
            "`buffers.memory`: must be at least",
        ),
        (
            "[admin]",
            "[buffers]\nfree_space = '1MiB'\n[admin]",
            "`buffers.free_space`: must be at least",
        ),
        (
            "[admin]",
            "[tracing]\n[admin]",
            "`tracing.otlp_endpoint`: is missing",
        ),
        (
            "[admin]",
            "[tracing]\notlp_endpoint = \"http://h:4317\"\nca = 'ca.pem'\n[admin]",
            "`tracing.ca`: needs an `otlp_endpoint` that starts with https://",
        ),
        (
            "[admin]",
            "[tracing]\notlp_endpoint = \"http://h:4317/v1/traces\"\nprotocol = 'grpc'\n[admin]",
            "`tracing.otlp_endpoint`: has a path, which gRPC does not use",
        ),
        (
            "[admin]",
            "[tracing]\notlp_endpoint = \"h:4317\"\n[admin]",
            "`h:4317` must be the address of an OTLP collector",
        ),
        (
            "[admin]",
            "[tracing]\notlp_endpoint = \"http://h:4317\"\nsample_ratio = 1.5\n[admin]",
            "`tracing.sample_ratio`: must be between 0 and 1 (got 1.5)",
        ),
        (
            "[admin]",
            "[tracing]\notlp_endpoint = \"http://h:4317\"\nsample_ratio = nan\n[admin]",
            "`tracing.sample_ratio`: must be between 0 and 1 (got NaN)",
        ),
        (
            "[cluster]",
            "workers = 0\n[cluster]",
            "`workers`: must be between 1 and 1024 (got 0)",
        ),
        (
            "[cluster]",
            "on_storage_failure = \"stop\"\n[cluster]",
            "`on_storage_failure`: unknown variant `stop`",
        ),
        (
            "[admin]",
            "[admin]\ntokens = [{ name = \"a\", token = \"\" }]",
            "`admin.tokens[0].token`: must be 1 to 1024",
        ),
    ];
    for (from, to, expected) in script {
        assert!(GOOD.contains(from), "{from}");
        let message = read(&GOOD.replacen(from, to, 1), &[], Overrides::default())
            .unwrap_err()
            .to_string();
        assert!(
            message.contains(expected),
            "{to}\n  gave     {message}\n  expected {expected}"
        );
    }
}

#[test]
fn a_refused_variable_is_named() {
    let script = [
        (
            ("RAFTGATE_ADMIN__ADRESS", "x"),
            "`admin.adress` (from RAFTGATE_ADMIN__ADRESS): unknown field `adress`",
        ),
        (
            ("RAFTGATE_NODE_ID", "one"),
            "`node_id` (from RAFTGATE_NODE_ID): invalid type",
        ),
        (
            ("RAFTGATE_LISTENER__5__NAME", "x"),
            "(from RAFTGATE_LISTENER__5__NAME): listener 4 must be defined first",
        ),
        (
            ("RAFTGATE_NODE_ID__X", "1"),
            "(from RAFTGATE_NODE_ID__X): `node_id` is not a section",
        ),
    ];
    for (variable, expected) in script {
        let message = read(GOOD, &[variable], Overrides::default())
            .unwrap_err()
            .to_string();
        assert!(
            message.contains(expected),
            "{variable:?}\n  gave     {message}\n  expected {expected}"
        );
    }
}

#[test]
fn a_missing_key_suggests_a_file_if_none_was_given() {
    let load = |variables: &[(&str, &str)]| {
        let variables = variables
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        load(None, variables, Overrides::default())
            .unwrap_err()
            .to_string()
    };
    let nothing = load(&[]);
    assert!(
        nothing.contains("`cluster.peer_address`: is missing") && nothing.contains("--config FILE"),
        "{nothing}"
    );
    let some = load(&[("RAFTGATE_CLUSTER__INITIAL_MEMBERS", "{ 1 = \"h:1\" }")]);
    assert!(
        some.contains("`node_id`: is missing") && some.contains("--config FILE"),
        "{some}"
    );
    let one_underscore = load(&[("RAFTGATE_ADMIN_ADDRESS", "127.0.0.1:1")]);
    assert!(
        one_underscore.contains("two underscores: RAFTGATE_ADMIN__ADDRESS"),
        "{one_underscore}"
    );
    let wrong = load(&[("RAFTGATE_NODE_ID", "one")]);
    assert!(!wrong.contains("--config"), "{wrong}");
    let in_a_file = read(&GOOD.replace("node_id = 1", ""), &[], Overrides::default())
        .unwrap_err()
        .to_string();
    assert!(!in_a_file.contains("--config"), "{in_a_file}");
}

#[test]
fn files_that_cannot_be_read_are_named() {
    let missing = load(
        Some(Path::new("/nowhere/node.toml")),
        BTreeMap::new(),
        Overrides::default(),
    )
    .unwrap_err()
    .to_string();
    assert!(missing.contains("/nowhere/node.toml"), "{missing}");
    let syntax = read("node_id = = 1", &[], Overrides::default())
        .unwrap_err()
        .to_string();
    assert!(
        syntax.contains("node.toml") && syntax.contains("line 1"),
        "{syntax}"
    );
}
