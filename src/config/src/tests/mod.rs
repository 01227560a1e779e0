//! Tests configuration inputs and the settings or errors that they produce.

mod errors;
mod listeners;
mod mistakes;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::source::{Overrides, load};
use super::*;

const GOOD: &str = r#"
node_id = 1
[cluster]
peer_address = "127.0.0.1:7081"
initial_members = { 1 = "127.0.0.1:7081", 2 = "node-2.example:7081" }
[admin]
address = "127.0.0.1:9081"
[[listener]]
address = "127.0.0.1:8081"
"#;

fn read(
    text: &str,
    variables: &[(&str, &str)],
    overrides: Overrides,
) -> Result<NodeConfig, ConfigError> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    fs::write(&path, text).unwrap();
    let environment: BTreeMap<_, _> = variables
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    load(Some(&path), environment, overrides)
}

#[test]
fn omitted_keys_get_their_defaults() {
    let config = read(GOOD, &[], Overrides::default()).unwrap();
    assert_eq!(config.cluster.heartbeat, Duration::from_millis(50));
    assert_eq!(config.cluster.initial_members[&2], "node-2.example:7081");
    assert_eq!(config.listeners[0].name, "default");
    let listener = &config.listeners[0];
    assert_eq!(
        (listener.header_bytes_max, listener.escaped_slashes),
        (65_536, None)
    );
    let timeouts = [
        listener.header_read_timeout,
        listener.idle_timeout,
        listener.stream_idle_timeout,
    ];
    assert_eq!(timeouts.map(|timeout| timeout.as_secs()), [10, 620, 300]);
    assert_eq!(config.cold_start_wait, Duration::from_secs(1));
    assert_eq!(
        (config.insecure, config.on_storage_failure),
        (false, OnStorageFailure::Serve)
    );
    assert!(config.workers >= 1 && config.access_log.path.is_none());
}

#[test]
fn the_environment_overrides_the_file_and_flags_override_both() {
    let variables = [
        ("RAFTGATE_NODE_ID", "2"),
        ("RAFTGATE_ADMIN__ADDRESS", "127.0.0.1:1"),
        (
            "RAFTGATE_ADMIN__TOKENS",
            "[{ name = \"ops\", token = \"hush\" }]",
        ),
        ("RAFTGATE_LISTENER__0__DEBUG_HEADERS", "true"),
        ("RAFTGATE_LISTENER__1__ADDRESS", "[::1]:8082"),
        ("RAFTGATE_LISTENER__1__NAME", "second"),
        ("RAFTGATE_CLUSTER__NAME", "blue"),
        ("RAFTGATE_LISTENER__0__BODY_BYTES_MAX", "1MiB"),
        ("RAFTGATE_SECRETS__KEY_FILE", "/etc/raftgate/key"),
        (
            "RAFTGATE_SECRETS__PREVIOUS_KEY_FILES",
            "[\"old\", \"older\"]",
        ),
    ];
    let overrides = Overrides {
        admin_address: Some("127.0.0.1:2".parse().unwrap()),
        ..Overrides::default()
    };
    let config = read(GOOD, &variables, overrides).unwrap();
    assert_eq!(
        (config.node_id, config.cluster.name.as_str()),
        (Some(2), "blue")
    );
    assert_eq!(config.admin.address.port(), 2);
    assert_eq!(
        config.secrets.key_file.as_deref(),
        Some(Path::new("/etc/raftgate/key"))
    );
    assert_eq!(
        config.secrets.previous_key_files,
        ["old", "older"].map(std::path::PathBuf::from)
    );
    assert_eq!(config.admin.tokens[0].name, "ops");
    assert!(
        !format!("{config:?}").contains("hush"),
        "a token must not be printed"
    );
    assert!(config.listeners[0].debug_headers);
    assert_eq!(config.listeners[0].body_bytes_max, Some(1 << 20));
    assert_eq!(config.listeners[1].address.to_string(), "[::1]:8082");
}

#[test]
fn kubernetes_variables_are_ignored_but_misspelt_keys_are_not() {
    let service_links = [
        ("RAFTGATE_SERVICE_HOST", "10.0.0.11"),
        ("RAFTGATE_SERVICE_PORT", "9081"),
        ("RAFTGATE_SERVICE_PORT_ADMIN", "9081"),
        ("RAFTGATE_SERVICE_PORT_HTTP_2", "8081"),
        ("RAFTGATE_PORT", "tcp://10.0.0.11:9081"),
        ("RAFTGATE_PORT_9081_TCP", "tcp://10.0.0.11:9081"),
        ("RAFTGATE_PORT_9081_TCP_PROTO", "tcp"),
        ("RAFTGATE_PORT_9081_TCP_PORT", "9081"),
        ("RAFTGATE_PORT_9081_TCP_ADDR", "10.0.0.11"),
        ("RAFTGATE_PORT_53_UDP", "udp://[fd00::11]:53"),
        ("RAFTGATE_ADMIN_SERVICE_HOST", "fd00::11"),
        ("RAFTGATE_ADMIN_SERVICE_PORT", "9081"),
        ("RAFTGATE_ADMIN_PORT", "tcp://10.0.0.12:9081"),
        ("RAFTGATE_ADMIN_PORT_9081_TCP", "tcp://10.0.0.12:9081"),
        ("RAFTGATE_PEERS_PORT_7081_TCP_ADDR", "10.0.0.13"),
        // Variables for a Service named `raftgate-service`.
        ("RAFTGATE_SERVICE_PORT", "tcp://10.0.0.14:9081"),
        ("RAFTGATE_SERVICE_PORT_9081_TCP", "tcp://10.0.0.14:9081"),
        ("RAFTGATE_SERVICE_PORT_9081_TCP_PROTO", "tcp"),
        ("RAFTGATE_SERVICE_SERVICE_HOST", "10.0.0.14"),
        // Variables set by Docker.
        ("RAFTGATE_NAME", "/web/raftgate"),
        ("RAFTGATE_ENV_PATH", "/usr/bin:/bin"),
        ("KUBERNETES_PORT", "tcp://10.0.0.1:443"),
    ];
    for (name, value) in service_links {
        assert!(!gives_key(name, value), "{name}={value}");
    }
    for (name, value) in [
        ("RAFTGATE_NODE_ID", "1"),
        ("RAFTGATE_NODEID", "1"),
        ("RAFTGATE_PORT", "8081"),
        ("RAFTGATE_ADMIN_PORT", "9081"),
        ("RAFTGATE_ADMIN_ADDR", "127.0.0.1"),
        ("RAFTGATE_ADMIN__PORT", "tcp://10.0.0.11:9081"),
        ("RAFTGATE_SERVICE_HOST", "orders.internal"),
        ("RAFTGATE_TRACING__SERVICE_NAME", "edge"),
        ("RAFTGATE_TRACING_SERVICE_NAME", "edge"),
    ] {
        assert!(gives_key(name, value), "{name}={value}");
    }
}

#[test]
fn differences_name_the_changed_keys_and_a_reload_applies_its_own() {
    let present = read(GOOD, &[], Overrides::default()).unwrap();
    let names =
        |old: &NodeConfig, new| Vec::from_iter(old.differences(&new).iter().map(|key| key.name));
    assert_eq!(names(&present, present.clone()), [""; 0]);
    let changes = [
        (
            "[cluster]",
            "workers = 77\nlog = \"debug\"\n[cluster]\nheartbeat = \"60ms\"",
            vec!["workers", "log", "cluster.heartbeat"],
        ),
        (
            "[admin]",
            "[admin]\ntokens = [{ name = \"a\", token = \"b\" }]",
            vec!["admin.tokens"],
        ),
        (
            "[admin]",
            "[tracing]\notlp_endpoint = \"http://h:4317\"\n[admin]",
            vec!["tracing"],
        ),
        (
            "[[listener]]",
            "[[listener]]\nbody_rate_min = \"1KiB\"",
            vec!["listener"],
        ),
    ];
    for (from, to, expected) in changes {
        let changed = read(&GOOD.replacen(from, to, 1), &[], Overrides::default()).unwrap();
        assert_eq!(names(&present, changed.clone()), expected);
        let mut reloaded = present.clone();
        reloaded.reload(&changed);
        let needs_restart = expected[0] == "workers";
        assert_eq!(
            reloaded,
            if needs_restart {
                present.clone()
            } else {
                changed
            }
        );
    }
}

#[test]
fn tracing_keeps_its_headers_out_of_messages() {
    let tracing = |text: &str, variables: &[(&str, &str)]| {
        let text = GOOD.replacen("[admin]", &format!("{text}\n[admin]"), 1);
        read(&text, variables, Overrides::default()).map(|config| config.tracing)
    };
    assert_eq!(tracing("", &[]).unwrap(), None);
    let endpoint = ("RAFTGATE_TRACING__OTLP_ENDPOINT", "https://otel.example");
    let section = "[tracing]\nsample_ratio = 0.001\nheaders = { X-Key = 'hunter2' }";
    let config = tracing(section, &[endpoint]).unwrap().unwrap();
    assert_eq!(config.otlp_endpoint.as_deref(), Some(endpoint.1));
    assert_eq!(config.keys.ratio.unwrap().0, 1_000);
    assert_eq!(config.keys.headers["x-key"], "hunter2");
    assert!(!format!("{config:?}").contains("hunter2"));
    for headers in [
        "'x-key=hunter2'",
        "{ x-key = ['hunter2'] }",
        "{ x-key = \"hunter2\\nb\" }",
    ] {
        let error = tracing(&format!("[tracing]\nheaders = {headers}"), &[endpoint]);
        let error = error.unwrap_err().to_string();
        assert!(
            error.contains("tracing.headers") && !error.contains("hunter2"),
            "{error}"
        );
    }
}

#[test]
fn tls_is_a_switch_or_a_section() {
    let tls = |text: &str, variables: &[(&str, &str)]| {
        let config = read(
            &GOOD.replace("[[listener]]", &format!("[[listener]]\n{text}")),
            variables,
            Overrides::default(),
        );
        config.unwrap().listeners.remove(0).tls
    };
    assert_eq!((tls("", &[]), tls("tls = false", &[])), (None, None));
    for all_defaults in ["tls = true", "tls = {}"] {
        assert_eq!(tls(all_defaults, &[]), Some(ListenerTlsConfig::default()));
    }
    let expected = ListenerTlsConfig {
        min_version: TlsVersion::Tls13,
        cipher_suites: vec!["TLS_AES_128_GCM_SHA256".to_owned()],
        client_ca: Some("ca.pem".into()),
        client_auth: ClientAuth::Request,
        session_tickets: false,
    };
    let section = r#"tls = { min_version = "1.3", cipher_suites = ["TLS_AES_128_GCM_SHA256"], client_ca = "ca.pem", client_auth = "request", session_tickets = false }"#;
    assert_eq!(tls(section, &[]).as_ref(), Some(&expected));
    let variables = [
        ("RAFTGATE_LISTENER__0__TLS__MIN_VERSION", "1.3"),
        (
            "RAFTGATE_LISTENER__0__TLS__CIPHER_SUITES",
            "[\"TLS_AES_128_GCM_SHA256\"]",
        ),
        ("RAFTGATE_LISTENER__0__TLS__CLIENT_CA", "ca.pem"),
        ("RAFTGATE_LISTENER__0__TLS__CLIENT_AUTH", "request"),
        ("RAFTGATE_LISTENER__0__TLS__SESSION_TICKETS", "false"),
    ];
    assert_eq!(tls("", &variables), Some(expected));
    let refused = read(
        GOOD,
        &[("RAFTGATE_LISTENER__0__TLS__MIN_VERSION", "1.1")],
        Overrides::default(),
    )
    .unwrap_err()
    .to_string();
    assert!(
        refused.contains(
            "`listener[0].tls.min_version` (from RAFTGATE_LISTENER__0__TLS__MIN_VERSION): `1.1`"
        ),
        "{refused}"
    );
}

#[test]
fn a_node_that_joins_needs_neither_an_id_nor_members() {
    let joining = GOOD
        .replace("node_id = 1\n", "")
        .replace("initial_members = {", "# {");
    let flag = Overrides {
        join: Some("h:1".to_owned()),
        ..Overrides::default()
    };
    let config = read(&joining, &[], flag).unwrap();
    assert_eq!(
        (config.node_id, config.cluster.join.as_deref()),
        (None, Some("h:1"))
    );
    let everywhere = format!(
        "insecure = true\n{}",
        joining.replace("127.0.0.1:7081", "0.0.0.0:7081")
    );
    let message = read(&everywhere, &[], Overrides::default())
        .unwrap_err()
        .to_string();
    assert!(
        message.contains("`cluster.advertise`: is missing"),
        "{message}"
    );
    let advertised = [("RAFTGATE_CLUSTER__ADVERTISE", "gate-4:7081")];
    assert_eq!(
        read(&everywhere, &advertised, Overrides::default())
            .unwrap()
            .cluster
            .advertise
            .as_deref(),
        Some("gate-4:7081")
    );
}

#[test]
fn exposed_addresses_need_tls_and_authentication_or_insecure() {
    let admin = GOOD.replace("127.0.0.1:9081", "0.0.0.0:9081");
    let peer = GOOD.replace("s = \"127.0.0.1:7081\"", "s = \"10.0.0.1:7081\"");
    let insecure = ("RAFTGATE_INSECURE", "true");
    let tokens = (
        "RAFTGATE_ADMIN__TOKENS",
        "[{ name = \"a\", token = \"b\" }]",
    );
    let tls = ("RAFTGATE_ADMIN__TLS", "{ cert = \"c\", key = \"k\" }");
    let client_ca = ("RAFTGATE_ADMIN__TLS__CLIENT_CA", "a");
    let peer_tls = (
        "RAFTGATE_CLUSTER__TLS",
        "{ ca = \"a\", cert = \"c\", key = \"k\" }",
    );
    let script = [
        (&admin, &[insecure][..], None),
        (&admin, &[tokens], Some("set `admin.tls`")),
        (
            &admin,
            &[tls],
            Some("set `admin.tokens` or `admin.tls.client_ca`"),
        ),
        (&admin, &[tls, tokens], None),
        (&admin, &[tls, client_ca], None),
        (&peer, &[], Some("set `cluster.tls`")),
        (&peer, &[insecure], None),
        (&peer, &[peer_tls], None),
    ];
    for (text, variables, expected) in script {
        let refused = read(text, variables, Overrides::default())
            .err()
            .map(|error| error.to_string());
        match expected {
            None => assert_eq!(refused, None, "{variables:?}"),
            Some(part) => assert!(
                refused
                    .as_ref()
                    .is_some_and(|message| message.contains(part)),
                "{variables:?}: {refused:?}"
            ),
        }
    }
}

#[test]
fn every_tls_file_can_be_set_in_the_environment() {
    let variables = [
        ("RAFTGATE_CLUSTER__TLS__CA", "ca.pem"),
        ("RAFTGATE_CLUSTER__TLS__CERT", "node.pem"),
        ("RAFTGATE_CLUSTER__TLS__KEY", "node-key.pem"),
        ("RAFTGATE_ADMIN__TLS__CERT", "admin.pem"),
        ("RAFTGATE_ADMIN__TLS__KEY", "admin-key.pem"),
        ("RAFTGATE_ADMIN__TLS__CLIENT_CA", "callers.pem"),
    ];
    let config = read(GOOD, &variables, Overrides::default()).unwrap();
    let peer = PeerTlsConfig {
        ca: "ca.pem".into(),
        cert: "node.pem".into(),
        key: "node-key.pem".into(),
    };
    assert_eq!(config.cluster.tls, Some(peer));
    let admin = AdminTlsConfig {
        clients_need_account: false,
        cert: "admin.pem".into(),
        key: "admin-key.pem".into(),
        client_ca: Some("callers.pem".into()),
    };
    assert_eq!(config.admin.tls, Some(admin));
}

#[test]
fn the_sample_files_are_three_nodes_of_one_cluster() {
    let dir = raftgate_testing::in_repository("cluster");
    let mut files: Vec<_> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    files.retain(|path| {
        path.extension()
            .is_some_and(|extension| extension == "toml")
    });
    files.sort();
    let nodes: Vec<_> = files
        .iter()
        .map(|path| load(Some(path), BTreeMap::new(), Overrides::default()).unwrap())
        .collect();
    assert_eq!(
        nodes.iter().map(|node| node.node_id).collect::<Vec<_>>(),
        [Some(1), Some(2), Some(3)]
    );
    for node in &nodes {
        assert_eq!(
            node.cluster.initial_members,
            nodes[0].cluster.initial_members
        );
        assert_eq!(node.cluster.name, nodes[0].cluster.name);
        assert_eq!(
            node.cluster.initial_members[&node.node_id.unwrap()],
            node.cluster.peer_address.to_string()
        );
    }
}
