//! Parses the formats in which services register their addresses in etcd.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;

use raftgate_model::spec::{EtcdFormat, Instance};
use serde_json::{Map, Value};

use super::without_brackets;

/// The weight that the Kitex and Hertz resolvers use if a value does not specify a positive weight.
const CLOUDWEGO_WEIGHT: u64 = 10;
const WEIGHT_MAX: u32 = 1_000_000;

/// Parses the instances of one etcd entry, or returns `None` if it contains no address. `key` is
/// the part of the key after the service name.
pub(super) fn read(format: EtcdFormat, key: &str, value: &[u8]) -> Option<Vec<Instance>> {
    let text = std::str::from_utf8(value).ok()?.trim();
    if format == EtcdFormat::GoFrame {
        // The key is `{version}/{host:port,host:port}`, and the value contains the metadata.
        let addresses = key.rsplit('/').next()?;
        let metadata = serde_json::from_str(text)
            .ok()
            .map(|value: Value| string_fields(&value))
            .unwrap_or_default();
        let instances = addresses
            .split(',')
            .filter_map(parse_address)
            .map(|instance| Instance {
                metadata: metadata.clone(),
                ..instance
            });
        return non_empty(instances.collect());
    }
    match serde_json::from_str(text) {
        Ok(Value::Object(fields)) => parse_object(&fields),
        Ok(Value::String(address)) => Some(vec![parse_address(&address)?]),
        _ => Some(vec![parse_address(text)?]),
    }
}

fn parse_object(fields: &Map<String, Value>) -> Option<Vec<Instance>> {
    let field = |names: &[&str]| {
        let found = fields
            .iter()
            .find(|(name, _)| names.iter().any(|wanted| name.eq_ignore_ascii_case(wanted)));
        found.map(|(_, value)| value)
    };
    let metadata = || field(&["metadata"]).map(string_fields).unwrap_or_default();
    // go-micro: a list of nodes. Its `endpoints` describe methods, not addresses.
    if let Some(Value::Array(nodes)) = field(&["nodes"]) {
        let instances = nodes
            .iter()
            .filter_map(|node| parse_object(node.as_object()?))
            .flatten();
        let inherit = |node: Instance| Instance {
            metadata: metadata().into_iter().chain(node.metadata).collect(),
            ..node
        };
        return non_empty(instances.map(inherit).collect());
    }
    // Kratos: a URL for each protocol.
    if let Some(Value::Array(endpoints)) = field(&["endpoints"]) {
        let instances = endpoints.iter().filter_map(|url| {
            let (scheme, address) = url.as_str()?.split_once("://")?;
            let address = address.split(['/', '?']).next()?;
            let scheme = if scheme.starts_with("grpc") {
                "grpc"
            } else {
                "http"
            };
            Some(Instance {
                metadata: metadata(),
                scheme: Some(scheme.to_owned()),
                ..parse_address(address)?
            })
        });
        if let Some(instances) = non_empty(instances.collect()) {
            return Some(instances);
        }
    }
    // etcd's gRPC naming, Kitex, Hertz, and custom values.
    let text = field(&["addr", "address", "host", "ip"])?.as_str()?;
    let port =
        field(&["port"]).and_then(|port| port.as_u64().or_else(|| port.as_str()?.parse().ok()));
    let instance = match port.filter(|port| *port > 0) {
        // The text is either a host or a complete address.
        Some(port) if authority(text).parse::<Ipv6Addr>().is_ok() => {
            parse_address(&format!("{}:{port}", authority(text)))?
        }
        Some(port) => {
            parse_address(&format!("{}:{port}", authority(text))).or_else(|| parse_address(text))?
        }
        None => parse_address(text)?,
    };
    let (tags, labels) = match field(&["tags"]) {
        Some(Value::Array(tags)) => (
            tags.iter()
                .filter_map(Value::as_str)
                .map(str::to_owned)
                .collect(),
            BTreeMap::new(),
        ),
        Some(labels) => (BTreeSet::new(), string_fields(labels)),
        None => Default::default(),
    };
    let weight = field(&["weight"]).and_then(Value::as_u64);
    // Kitex and Hertz write 0 if no weight is set. In other formats, 0 means that the instance
    // receives no requests.
    let weight = match field(&["network"]) {
        Some(_) => weight
            .filter(|weight| *weight > 0)
            .unwrap_or(CLOUDWEGO_WEIGHT),
        None => weight.unwrap_or(1),
    };
    let weight = u32::try_from(weight).unwrap_or(u32::MAX).min(WEIGHT_MAX);
    let metadata = labels.into_iter().chain(metadata()).collect();
    Some(vec![Instance {
        weight,
        tags,
        metadata,
        ..instance
    }])
}

fn non_empty(instances: Vec<Instance>) -> Option<Vec<Instance>> {
    (!instances.is_empty()).then_some(instances)
}

/// Returns the scalar fields of an object, with numbers and booleans converted to strings.
fn string_fields(value: &Value) -> BTreeMap<String, String> {
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    };
    value
        .as_object()
        .into_iter()
        .flatten()
        .filter_map(|(name, value)| Some((name.clone(), text(value)?)))
        .collect()
}

/// Removes the scheme and trailing slashes from an address.
fn authority(address: &str) -> &str {
    let address = address.trim();
    address
        .split_once("://")
        .map_or(address, |(_, rest)| rest)
        .trim_end_matches('/')
}

/// Parses `host:port`, with an optional scheme and trailing slash.
fn parse_address(address: &str) -> Option<Instance> {
    let (host, port) = authority(address).rsplit_once(':')?;
    let host = without_brackets(host);
    let is_name = !host.is_empty()
        && host
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    let is_host = is_name || host.parse::<Ipv6Addr>().is_ok();
    let port = port.parse().ok().filter(|port| *port > 0)?;
    is_host.then(|| Instance::new(host, Some(port)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn every_known_format_is_parsed() {
        let table = [
            ("10.0.0.7:8080", vec!["10.0.0.7:8080"]),
            (" http://a.internal:80\n", vec!["a.internal:80"]),
            (r#""[::1]:80""#, vec!["[::1]:80"]),
            (
                r#"{"Op":0,"Addr":"10.0.0.7:80","Metadata":null}"#,
                vec!["10.0.0.7:80"],
            ),
            (
                r#"{"id":"1","name":"n","version":"","metadata":{"a":"b"},"endpoints":["http://10.0.0.7:8000","grpc://10.0.0.7:9000?isSecure=false"]}"#,
                vec!["10.0.0.7:8000", "10.0.0.7:9000"],
            ),
            (
                r#"{"network":"tcp","address":"10.0.0.7:8888","weight":10,"tags":{"v":"1"}}"#,
                vec!["10.0.0.7:8888"],
            ),
            (
                r#"{"name":"n","version":"1","nodes":[{"id":"x","address":"10.0.0.7:1","metadata":{}},{"id":"y","address":"10.0.0.8:1"}]}"#,
                vec!["10.0.0.7:1", "10.0.0.8:1"],
            ),
            (r#"{"ip":"10.0.0.7","port":"80"}"#, vec!["10.0.0.7:80"]),
            (r#"{"host":"a","port":80}"#, vec!["a:80"]),
            ("http://a:80/", vec!["a:80"]),
            (r#"{"Addr":"a:80/"}"#, vec!["a:80"]),
            (r#"{"host":"http://a/","port":80}"#, vec!["a:80"]),
            (r#"{"address":"a:80","port":80}"#, vec!["a:80"]),
            (r#"{"address":"a:80","port":0}"#, vec!["a:80"]),
            (r#"{"ip":"::1","port":80}"#, vec!["[::1]:80"]),
            (r#"{"ip":"[::1]","port":80}"#, vec!["[::1]:80"]),
            (
                r#"{"address":"a:80","endpoints":["/orders"]}"#,
                vec!["a:80"],
            ),
            (
                r#"{"metadata":null,"endpoints":[],"nodes":[{"id":"x","address":"a:1"}]}"#,
                vec!["a:1"],
            ),
            (
                r#"{"endpoints":[{"name":"Orders.List","request":null}],"nodes":[{"address":"a","port":1}]}"#,
                vec!["a:1"],
            ),
        ];
        for (value, expected) in table {
            let found = read(EtcdFormat::Auto, "x", value.as_bytes()).unwrap();
            assert_eq!(
                found.iter().map(Instance::id).collect::<Vec<_>>(),
                expected,
                "{value}"
            );
        }
        let found = read(
            EtcdFormat::GoFrame,
            "v1/10.0.0.7:80,10.0.0.8:80",
            br#"{"insecure":true}"#,
        )
        .unwrap();
        assert!(found.len() == 2 && found[1].metadata["insecure"] == "true");
        let kitex = read(
            EtcdFormat::Auto,
            "x",
            br#"{"address":"a:1","weight":10,"tags":{"v":"1"}}"#,
        )
        .unwrap();
        assert!(kitex[0].weight == 10 && kitex[0].metadata["v"] == "1");
        for value in [
            "",
            "x",
            "a:0",
            "a:99999",
            "{}",
            "[]",
            r#"{"endpoints":[]}"#,
            r#"{"addr":5}"#,
            "a b:80",
            "::1",
            "http://a:80/api",
        ] {
            assert_eq!(
                read(EtcdFormat::Auto, "x", value.as_bytes()),
                None,
                "{value}"
            );
        }
    }

    #[test]
    fn weight_zero_is_the_default_only_for_kitex_and_hertz() {
        for (value, expected) in [
            (
                r#"{"network":"tcp","address":"a:1","weight":0,"tags":null}"#,
                10,
            ),
            (
                r#"{"network":"tcp","address":"a:1","weight":-1,"tags":null}"#,
                10,
            ),
            (
                r#"{"network":"tcp","address":"a:1","weight":3,"tags":null}"#,
                3,
            ),
            (r#"{"address":"a:1","weight":0}"#, 0),
            (r#"{"address":"a:1"}"#, 1),
        ] {
            assert_eq!(
                read(EtcdFormat::Auto, "x", value.as_bytes()).unwrap()[0].weight,
                expected,
                "{value}"
            );
        }
    }

    #[test]
    fn go_micro_nodes_inherit_the_metadata_of_their_service() {
        let value =
            br#"{"metadata":{"a":"1","b":"1"},"nodes":[{"address":"a:1","metadata":{"b":"2"}}]}"#;
        let metadata = &read(EtcdFormat::Auto, "x", value).unwrap()[0].metadata;
        assert_eq!([&metadata["a"], &metadata["b"]], ["1", "2"]);
    }

    proptest! {
        #[test]
        fn arbitrary_input_does_not_panic(key in ".{0,40}", value in prop::collection::vec(any::<u8>(), 0..80)) {
            read(EtcdFormat::Auto, &key, &value);
            read(EtcdFormat::GoFrame, &key, &value);
        }
    }
}
