//! Compares `[[listener]]` with the kind `Listener`, and tests the keys that they share.

use raftgate_model::Kind;
use raftgate_model::schema::Type;
use raftgate_model::spec::parse_listener;
use serde_json::json;

use crate::{NodeConfig, Overrides, source};

const RESOURCES: &str =
    "[listener_resources]\naddress = '127.0.0.1'\nallowed_ports = [80, ' 5000 - 5999']\n";

fn load(text: &str) -> Result<NodeConfig, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let start = "cluster.peer_address = '127.0.0.1:1'\nadmin.address = '127.0.0.1:2'\n";
    std::fs::write(&file, [start, text].concat()).unwrap();
    source::load(Some(file.path()), Default::default(), Overrides::default())
        .map_err(|it| it.to_string())
}

fn listener(keys: &str) -> Result<NodeConfig, String> {
    load(&format!(
        "{RESOURCES}[[listener]]\naddress = '127.0.0.1:80'\n{keys}"
    ))
}

#[test]
fn the_kind_and_the_file_have_the_same_keys() {
    let compare = |ty: &Type, table: &str, only_kind: &[&str]| {
        let fields = ty.fields().filter(|it| !only_kind.contains(&it.name));
        let mut count = 0;
        for field in fields {
            let words = field.name.replace("CA", "Ca").replace("CRL", "Crl");
            let key: String = words
                .chars()
                .flat_map(|it| {
                    it.is_uppercase()
                        .then_some('_')
                        .into_iter()
                        .chain(it.to_lowercase())
                })
                .collect();
            let error = listener(&format!("{table}{key} = [[1]]")).unwrap_err();
            assert!(
                error.contains(&key) && !error.contains("unknown"),
                "{error}"
            );
            count += 1;
        }
        count
    };
    let spec = Kind::Listener.info().spec();
    let shared = compare(spec, "", &["port", "bindPort", "managedBy"]);
    compare(&spec.field("tls").unwrap().ty, "tls.", &["certificateRefs"]);
    // Only the file has `name` and `address`.
    let keys = format!("{:#?}", crate::file::ListenerFile::default());
    assert_eq!(keys.matches(": ").count(), shared + 2, "{keys}");
}

#[test]
fn the_kind_and_the_file_have_the_same_defaults() {
    for protocol in ["HTTP", "HTTPS", "TLS", "TCP"] {
        let node = listener(&format!("protocol = '{protocol}'")).unwrap();
        let mut spec = parse_listener(&json!({"port": 80, "protocol": protocol}))
            .unwrap()
            .spec;
        spec.role.port = None;
        assert_eq!(
            node.listeners,
            [node.listener_resources.unwrap().listener("default", &spec)]
        );
    }
}

#[test]
fn a_node_with_resources_needs_no_listener() {
    let section = load(RESOURCES).unwrap().listener_resources.unwrap();
    assert_eq!(
        [80, 81, 5999, 6000].map(|it| section.allows(it)),
        [true, false, true, false]
    );
}

#[test]
fn mistakes_name_their_key() {
    let second = "[[listener]]\nname = 'b'\naddress = '127.0.0.1:80'\n";
    for (result, expected) in [
        (load(&RESOURCES.replace("5999", "1")), "allowed_ports"),
        (
            load(&RESOURCES.replace("0.1'", "0.1:80'")),
            "without a port",
        ),
        (
            listener("protocol = 'sctp'"),
            "is not one of http, https, tls, tcp, udp",
        ),
        (
            listener("protocol = 'udp'\nproxy_protocol = true"),
            "does not apply to protocol UDP",
        ),
        (
            listener("protocol = 'tcp'\ntls = true"),
            "contradicts `protocol`",
        ),
        (
            listener("protocol = 'tls'\nhttp2 = true"),
            "http2`: does not apply",
        ),
        (listener("tls.mode = 'passthrough'"), "needs `protocol"),
        (
            listener(&format!("protocol = 'tcp'\n{second}")),
            "cannot share",
        ),
    ] {
        let error = result.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    listener(&format!("protocol = 'tls'\n{second}tls = true")).unwrap();
}

#[test]
fn http3_needs_tls_1_3_and_the_same_handshake_for_the_whole_port() {
    let old_suite = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
    for (keys, fields, expected) in [
        (String::new(), json!({}), "only to HTTPS"),
        (
            "tls = true\nproxy_protocol = true".to_owned(),
            json!({"tls": {}, "proxyProtocol": true}),
            "PROXY protocol",
        ),
        (
            format!("tls.cipher_suites = ['{old_suite}']"),
            json!({"tls": {"cipherSuites": [old_suite]}}),
            "TLS 1.3",
        ),
        (
            "protocol = 'tls'".to_owned(),
            json!({"protocol": "TLS"}),
            "remove it",
        ),
    ] {
        let error = listener(&format!("http3 = true\n{keys}")).unwrap_err();
        assert!(
            error.contains("listener[0].http3") && error.contains(expected),
            "{error}"
        );
        let mut spec = fields;
        (spec["port"], spec["http3"]) = (json!(443), json!(true));
        let errors = parse_listener(&spec).unwrap_err();
        assert!(
            errors[0].path == "/http3" && errors[0].message.contains(expected),
            "{errors:?}"
        );
    }
    let shared = |keys: &str| {
        let second = "[[listener]]\nname = 'b'\nhostname = 'b.test'\naddress = '127.0.0.1:80'";
        listener(&format!("http3 = true\ntls = true\n{second}\n{keys}"))
    };
    assert!(
        shared("tls = true")
            .unwrap_err()
            .contains("listener[1].http3`: must be the same")
    );
    assert!(
        shared("http3 = true\ntls.client_ca = 'ca.pem'")
            .unwrap_err()
            .contains("both use `http3`")
    );
    shared("http3 = true\ntls = true").unwrap();
    shared("protocol = 'tls'").unwrap();
}

#[test]
fn names_are_hidden_outside_loopback_unless_the_listener_shows_them() {
    for (address, chosen, is_hidden) in [
        ("127.0.0.1", None, false),
        ("[::1]", None, false),
        ("0.0.0.0", None, true),
        ("10.0.0.1", None, true),
        ("0.0.0.0", Some(false), false),
        ("127.0.0.1", Some(true), true),
    ] {
        let mut spec = json!({"port": 81});
        let mut text = format!(
            "listener_resources = {{address = '{address}', allowed_ports = [81]}}\n\
             [[listener]]\naddress = '{address}:80'\n"
        );
        if let Some(chosen) = chosen {
            spec["hideNames"] = json!(chosen);
            text += &format!("hide_names = {chosen}");
        }
        let node = load(&text).unwrap();
        assert_eq!(node.listeners[0].hide_names, is_hidden, "{text}");
        let spec = parse_listener(&spec).unwrap().spec;
        let of_resource = node.listener_resources.unwrap().listener("a", &spec);
        assert_eq!(of_resource.hide_names, is_hidden, "{text}");
    }
}

#[test]
fn the_senders_of_proxy_headers_need_the_protocol_and_an_entry() {
    for (has_protocol, senders, is_valid) in [
        (true, json!(["203.0.113.0/24"]), true),
        (false, json!(["203.0.113.0/24"]), false),
        (true, json!([]), false),
    ] {
        let node = listener(&format!(
            "proxy_protocol = {has_protocol}\nproxy_protocol_from = {senders}"
        ));
        let of_file = node
            .ok()
            .and_then(|mut node| node.listeners.remove(0).proxy_protocol_from);
        let spec = json!({"port": 80, "proxyProtocol": has_protocol, "proxyProtocolFrom": senders});
        let of_resource = parse_listener(&spec)
            .ok()
            .and_then(|parsed| parsed.spec.proxy_protocol_from);
        assert_eq!(of_file.is_some(), is_valid, "{spec}");
        assert_eq!(of_file, of_resource);
    }
}

#[test]
fn the_file_names_the_senders_of_proxy_headers_for_resources_without_a_list() {
    let senders = |line: &str, spec| {
        let section = load(&format!("{RESOURCES}{line}"))?.listener_resources;
        let spec = parse_listener(&spec).unwrap().spec;
        let networks = section.unwrap().listener("a", &spec).proxy_protocol_from;
        Ok::<_, String>(networks.map(|networks| networks[0].to_string()))
    };
    let line = "proxy_protocol_from = ['203.0.113.0/24']";
    for protocol in ["TCP", "TLS", "HTTP"] {
        let plain = json!({"port": 80, "protocol": protocol});
        let mut proxied = plain.clone();
        proxied["proxyProtocol"] = json!(true);
        let mut listing = proxied.clone();
        listing["proxyProtocolFrom"] = json!(["198.51.100.0/24"]);
        for (line, spec, expected) in [
            (line, &proxied, Some("203.0.113.0/24")),
            (line, &listing, Some("198.51.100.0/24")),
            (line, &plain, None),
            ("", &proxied, None),
        ] {
            let found = senders(line, spec.clone()).unwrap();
            assert_eq!(found.as_deref(), expected, "{line} {spec}");
        }
    }
    for list in ["[]", "['balancer']"] {
        let error = load(&format!("{RESOURCES}proxy_protocol_from = {list}")).unwrap_err();
        assert!(
            error.contains("listener_resources.proxy_protocol_from"),
            "{error}"
        );
    }
}
