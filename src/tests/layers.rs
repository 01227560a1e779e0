//! Tests that the manifests follow the layers in the crate's documentation. Cargo enforces the rest.

use std::fs;

use raftgate_testing::in_repository;
use toml::{Table, Value};

/// The layers from the bottom up. A crate may depend only on those in earlier layers.
const LAYERS: [&[&str]; 11] = [
    &["features", "testing", "model"],
    &["base", "api", "ingress"],
    &["observe", "overload", "script"],
    &["config"],
    &["identity"],
    &["table", "raft", "ctl"],
    &["upstream", "admission"],
    &["proxy", "checks"],
    &["controllers"],
    &["kubernetes", "admin"],
    &["server"],
];

/// The imports that the layers allow, but that would tie separate parts together.
const FORBIDDEN: [(&str, &str); 7] = [
    ("proxy", "raft"),
    ("upstream", "raft"),
    ("admission", "raft"),
    ("checks", "raft"),
    ("controllers", "proxy"),
    ("admin", "proxy"),
    ("kubernetes", "proxy"),
];

/// The crates that are not part of the program.
const FOR_TESTS: [&str; 2] = ["features", "testing"];

/// Libraries, each with the only crates that may use it outside tests.
const OWNED: [(&str, &[&str]); 21] = [
    ("kube", &["kubernetes"]),
    ("openraft", &["raft"]),
    ("sled", &["raft"]),
    ("bincode", &["raft"]),
    ("axum", &["admin"]),
    ("arc-swap", &["config", "table"]),
    ("imbl", &["model", "table", "checks"]),
    ("aws-lc-rs", &["identity", "table", "script"]),
    ("mlua", &["script"]),
    ("jsonwebtoken", &["table"]),
    ("bcrypt", &["table", "admission"]),
    ("hickory-resolver", &["upstream"]),
    ("prometheus", &["observe"]),
    ("tracing-subscriber", &["observe"]),
    ("toml", &["config"]),
    ("clap", &["ctl"]),
    ("reqwest", &["ctl"]),
    ("instant-acme", &["controllers"]),
    ("rcgen", &["identity"]),
    ("httparse", &["upstream"]),
    ("h2", &["upstream", "proxy"]),
];

fn manifest(folder: &str) -> Table {
    let text = fs::read_to_string(in_repository(folder).join("Cargo.toml"));
    text.unwrap().parse().unwrap()
}

/// Returns the packages that a crate depends on outside tests, on any platform.
fn dependencies(manifest: &Table) -> Vec<&str> {
    let platforms = manifest.get("target").and_then(Value::as_table);
    let platforms = platforms.into_iter().flat_map(Table::values);
    let tables = platforms.filter_map(Value::as_table).chain([manifest]);
    let entries = tables.filter_map(|table| table.get("dependencies")?.as_table());
    let mut packages: Vec<&str> = entries
        .flatten()
        .map(|(name, entry)| entry.get("package").and_then(Value::as_str).unwrap_or(name))
        .collect();
    packages.sort_unstable();
    packages
}

#[test]
fn imports_point_down() {
    let layer_of = |name: &str| LAYERS.iter().position(|layer| layer.contains(&name));
    for &name in LAYERS.into_iter().flatten() {
        let manifest = manifest(&format!("src/{name}"));
        for package in dependencies(&manifest) {
            let is_allowed = match package.strip_prefix("raftgate-") {
                Some(other) => {
                    layer_of(other) < layer_of(name)
                        && !FORBIDDEN.contains(&(name, other))
                        && !FOR_TESTS.contains(&other)
                }
                None => OWNED.iter().all(|(library, owners)| {
                    *library != package || owners.contains(&name) || FOR_TESTS.contains(&name)
                }),
            };
            assert!(is_allowed, "{name} must not depend on {package}");
        }
    }
}

#[test]
fn every_form_of_import_is_seen() {
    let text = r#"
        dependencies.plain = "1"
        dependencies.renamed = { package = "original", optional = true }
        target.'cfg(unix)'.dependencies.unix.workspace = true
        dev-dependencies.test = "1"
    "#;
    let manifest = text.parse().unwrap();
    assert_eq!(dependencies(&manifest), ["original", "plain", "unix"]);
}

/// A crate that is missing from one of these lists is skipped or built slowly, without an error.
#[test]
fn every_crate_is_in_every_list() {
    let root = manifest("");
    let default_members = root["workspace"]["default-members"].as_array().unwrap();
    for entry in fs::read_dir(in_repository("src")).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let folder = format!("src/{name}");
        if !in_repository(&folder).join("Cargo.toml").exists() {
            continue;
        }

        assert!(LAYERS.concat().contains(&&*name), "{name}");

        let is_default = default_members.contains(&folder.into());
        assert!(is_default || FOR_TESTS.contains(&&*name), "{name}");
    }
}

#[test]
fn the_tests_of_one_crate_select_all_features() {
    let root = manifest("");
    let features = manifest("src/features");
    let unified = dependencies(&features);
    // No other library depends on these.
    let exceptions = ["fail", "mad-turmoil", "mimalloc"];
    for name in root["workspace"]["dependencies"].as_table().unwrap().keys() {
        let is_exempt = name.starts_with("raftgate-") || exceptions.contains(&name.as_str());
        assert!(
            is_exempt || unified.contains(&name.as_str()),
            "add {name} to src/features/Cargo.toml"
        );
    }
}
