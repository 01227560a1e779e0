//! Tests the console's files, and the YAML that its editor exchanges.

use super::access::{Teams, assert_problem};
use super::*;

const YAML: [(&str, &str); 2] = [
    ("content-type", "application/yaml"),
    ("accept", "application/yaml"),
];

#[tokio::test]
async fn the_files_need_no_credential_and_responses_are_not_cached() {
    let api = Teams::new().await.api;
    for (path, content_type) in [("/", "text/html"), ("/console/main.js", "text/javascript")] {
        let file = api.get(path).await;
        assert_eq!(file.status, 200);
        assert!(
            file.header("content-type")
                .unwrap()
                .starts_with(content_type)
        );
        let policy = file.header("content-security-policy").unwrap();
        assert!(policy.starts_with("default-src 'none'"));
        let tag = [("if-none-match", file.header("etag").unwrap())];
        assert_eq!(api.send(&format!("GET {path}"), &tag, "").await.status, 304);
    }
    let refused = api.get("/console/../Cargo.toml").await;
    assert_eq!(refused.status, 401);
    assert_eq!(refused.header("cache-control"), Some("no-store"));
    assert_eq!(refused.header("x-content-type-options"), Some("nosniff"));
}

#[tokio::test]
async fn a_resource_is_read_and_written_as_yaml() {
    let api = Api::open();
    let spec = "\u{feff}# A comment\r\nendpoints:\r\n  - address: 127.0.0.1:1\r\n";
    assert_eq!(
        api.send("PUT /v1/services/no", &YAML, spec).await.status,
        201
    );
    let read = api.send("GET /v1/services/no", &YAML, "").await;
    let expected = "kind: Service\nname: no\nspec:\n  endpoints:\n  - address: 127.0.0.1:1\n";
    assert_eq!(read.text.replace('\'', ""), expected);
    let written = api.send("PUT /v1/services/no", &YAML, read.text.clone());
    assert_eq!(written.await.body["changed"], false);
    for (path, body, status, part) in [
        ("services/b", read.text.as_str(), 422, "to rename"),
        ("routes/no", &read.text, 422, "this call writes a Route"),
        ("services/b", "spec: {}\nspek: 1", 422, "/spek"),
        ("services/b", "{}\n---\n{}", 400, "one resource"),
        ("services/b", "# nothing", 400, "no YAML document"),
        ("services/b", "a: 1\n\tb: 2", 400, "line 2"),
        ("services/b", "protocol: h2c\nprotocol: h2", 400, "protocol"),
    ] {
        let call = format!("PUT /v1/{path}");
        assert_problem(&api.send(&call, &YAML, body.to_owned()).await, status, part);
    }
    assert_eq!(api.revision(), 1);
}
