//! Compares `[[listener]]` with the kind `Listener`, and tests the keys that they share.

use serde_json::json;

use crate::config::{NodeConfig, Overrides, source};
use crate::model::Kind;
use crate::model::schema::Type;
use crate::model::spec::parse_listener;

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
            let words = field.name.replace("CA", "Ca");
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
    let spec = Kind::LISTENER.info().spec();
    let shared = compare(spec, "", &["port", "bindPort", "managedBy"]);
    compare(&spec.field("tls").unwrap().ty, "tls.", &["certificateRefs"]);
    // Only the file has `name` and `address`.
    let keys = format!("{:#?}", crate::config::file::ListenerFile::default());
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
            listener("protocol = 'udp'"),
            "is not one of http, https, tls, tcp",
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
