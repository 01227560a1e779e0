//! Runs the command line against the responses of older and newer nodes.

use axum::{Json, Router};
use serde_json::{Value, json};

use crate::harness::{Backend, bare};

/// Runs `command` against a server that always sends `response`, and returns the standard output.
async fn printed(command: &str, response: &Value) -> String {
    let response = Json(response.clone());
    printed_by(command, Router::new().fallback(response)).await
}

async fn printed_by(command: &str, node: Router) -> String {
    let server = Backend::serve("127.0.0.1:0", node).await;
    let output = tokio::process::Command::from(bare(env!("CARGO_BIN_EXE_raftgate")))
        .args(["--server", &server.address])
        .args(command.split(' '))
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn json_and_yaml_output_keep_unknown_fields() {
    let response = json!({"items": [{"name": "a", "revision": 1, "later": {"field": true}}]});
    for command in [
        "get routes",
        "get route a",
        "cluster status",
        "history",
        "history 1",
        "history 1..2",
        "explain http://a.example/",
    ] {
        let json = printed(&format!("{command} -o json"), &response).await;
        let json: Value = serde_json::from_str(&json).unwrap();
        assert_eq!(json, response, "{command}");
        let yaml = printed(&format!("{command} -o yaml"), &response).await;
        assert!(yaml.contains("field: true"), "{command}: {yaml}");
    }
}

#[tokio::test]
async fn tables_accept_missing_and_unknown_fields() {
    let endpoints = json!([{"address": "h:1", "origin": "Spec", "weight": 1, "later": 1}]);
    for (command, response, expected) in [
        (
            "endpoint list s",
            json!({"nodeId": 1, "endpoints": endpoints}),
            "h:1 spec 1 ok - -",
        ),
        (
            "explain http://a.example/",
            json!({"backends": [{"service": "s", "exists": true, "weight": 2, "endpoints": endpoints}]}),
            "to service s (weight 2): h:1",
        ),
        (
            "cluster status",
            json!({"members": [{"id": 4, "role": "witness", "peerAddress": "h:7"}]}),
            "4 witness h:7",
        ),
        (
            "cluster status",
            json!({"featureLevel": 18}),
            "feature level 18; if all nodes run this version, `raftgate cluster raise",
        ),
        (
            "status",
            json!({"nodes": [{"traffic": {"rate": 2.0, "errorShare": 0.5}}]}),
            "2.0 - 50.0%",
        ),
        (
            "get listeners",
            json!({
                "items": [{"name": "web", "revision": 7}],
                "nodes": [
                    {"id": 1, "revision": 7, "opensResources": true},
                    {"id": 2, "revision": 6, "opensResources": true},
                    {"id": 3, "revision": 6, "opensResources": true,
                        "failures": [{"listener": "old", "state": "Conflicted", "reason": "x"}]},
                ],
            }),
            "node 1: Programmed node 2, 3: Pending: the node does not have this revision yet node \
             3: old is Conflicted",
        ),
        (
            "rollback 1",
            json!({"revision": 7, "changed": true, "results": [{"kind": "Route", "name": "a", "change": "updated"}]}),
            "Route a changed revision 7",
        ),
    ] {
        let text = printed(command, &response).await;
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(words.contains(expected), "{command}: {text}");
    }
}
