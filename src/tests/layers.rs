//! Tests that the manifests follow the layers in the crate's documentation. Cargo enforces the rest.

use std::fs;

use raftgate_testing::in_repository;
use toml::{Table, Value};

/// Each crate, with the crates that it may depend on.
const LAYERS: [(&str, &[&str]); 17] = [
    ("features", &[]),
    ("testing", &[]),
    ("model", &[]),
    ("base", &["model"]),
    ("api", &["model"]),
    ("table", &["model", "base"]),
    ("upstream", &["model", "base", "table"]),
    ("script", &["model", "base"]),
    ("proxy", &["model", "base", "table", "upstream", "script"]),
    ("raft", &["model", "base"]),
    (
        "controllers",
        &["model", "base", "table", "upstream", "raft"],
    ),
    (
        "admin",
        &[
            "model",
            "base",
            "api",
            "table",
            "upstream",
            "raft",
            "script",
            "admission",
            "checks",
        ],
    ),
    ("admission", &["model", "base", "table", "script"]),
    ("checks", &["model", "base", "api", "table", "admission"]),
    ("ingress", &["model"]),
    (
        "kubernetes",
        &[
            "model",
            "admission",
            "ingress",
            "checks",
            "base",
            "api",
            "table",
            "upstream",
            "raft",
            "controllers",
        ],
    ),
    ("ctl", &["model", "base", "api", "ingress", "script"]),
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
    ("arc-swap", &["base", "table"]),
    ("imbl", &["model", "table"]),
    ("aws-lc-rs", &["base", "table", "script"]),
    ("mlua", &["script"]),
    ("jsonwebtoken", &["table"]),
    ("bcrypt", &["table", "admission"]),
    ("hickory-resolver", &["upstream"]),
    ("prometheus", &["base"]),
    ("tracing-subscriber", &["base"]),
    ("toml", &["base"]),
    ("clap", &["ctl"]),
    ("reqwest", &["ctl"]),
    ("instant-acme", &["controllers"]),
    ("rcgen", &["base"]),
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
    for (name, below) in LAYERS {
        for package in dependencies(&manifest(&format!("src/{name}"))) {
            let is_allowed = match package.strip_prefix("raftgate") {
                Some(other) => below.contains(&other.trim_start_matches('-')),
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
    let overrides = |profile: &str| root["profile"][profile]["package"].as_table().unwrap();
    for entry in fs::read_dir(in_repository("src")).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let folder = format!("src/{name}");
        if !in_repository(&folder).join("Cargo.toml").exists() {
            continue;
        }

        assert!(LAYERS.iter().any(|(layer, _)| *layer == name), "{name}");

        let is_default = default_members.contains(&folder.into());
        assert!(is_default || FOR_TESTS.contains(&&*name), "{name}");
    }
    for (package, settings) in overrides("release") {
        let dist = overrides("dist").get(package).unwrap_or(settings);
        assert_eq!(dist["opt-level"].as_integer(), Some(3), "{package}");
    }
}

#[test]
fn the_tests_of_one_crate_select_all_features() {
    let root = manifest("");
    let features = manifest("src/features");
    let unified = dependencies(&features);
    // No other library depends on these, or they are part of the build script's graph.
    let exceptions = [
        "fail",
        "mad-turmoil",
        "mimalloc",
        "protox",
        "tonic-prost-build",
    ];
    for name in root["workspace"]["dependencies"].as_table().unwrap().keys() {
        let is_exempt = name.starts_with("raftgate-") || exceptions.contains(&name.as_str());
        assert!(
            is_exempt || unified.contains(&name.as_str()),
            "add {name} to src/features/Cargo.toml"
        );
    }
}
