//! Runs the examples in docs/guides/policy-recipes.md as a user would, and checks the resulting logs and
//! metrics.

use std::fs;
use std::process::Command;

use reqwest::Method;
use serde_json::{Value, json};

use crate::counterparts::provider;
use crate::harness::{Backend, Cluster, bare, eventually, route};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/guides/policy-recipes.md");

/// Returns the code blocks of one language in a Markdown page, in order.
pub(crate) fn blocks<'p>(page: &'p str, language: &str) -> Vec<&'p str> {
    let begin = format!("```{language}\n");
    page.split(&begin)
        .skip(1)
        .map(|rest| rest.split("```").next().unwrap())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn the_examples_of_the_manual_return_the_documented_statuses() {
    let page = fs::read_to_string(PAGE).unwrap()
        + include_str!("../../docs/guides/passwords.md")
        + include_str!("../../docs/guides/tokens.md")
        + include_str!("../../docs/guides/rate-limits.md");
    let mut cluster = Cluster::prepare_light();
    let log = cluster.path().join("access.log");
    cluster.prepare_single(
        "policies",
        &format!("\n[access_log]\npath = \"{}\"\n", log.display()),
    );
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    let backend = Backend::start("orders").await;
    let resources = blocks(&page, "yaml")
        .join("\n---\n")
        .replace("127.0.0.1:9001", &backend.address);
    // Add inline keys, so that the node does not fetch them from the issuer.
    let keys = format!(
        "      keys: {{keys: [{{kty: OKP, crv: Ed25519, x: {}}}]}}\n",
        "A".repeat(43)
    );
    let issuer = "    - issuer: https://login.example.com\n";
    assert!(resources.contains(issuer));
    let resources = resources.replace(issuer, &format!("{issuer}{keys}"));
    for name in [
        "SHOP_JWT_SECRET",
        "PARTNER_JWT_SECRET",
        "GATEWAY_CLIENT_SECRET",
    ] {
        cluster.environment.push((name, name.repeat(3).into()));
    }
    let file = cluster.path().join("policies.yaml");
    fs::write(&file, resources).unwrap();
    let apply = format!("apply -f {}", file.display());
    let (code, text) = cluster.command(0, &apply).await;
    assert_eq!(code, Some(0), "{text}");
    assert!(!text.contains("warning"), "{text}");
    // Applying the same file again changes nothing, even though secrets are stored as hashes.
    let (_, text) = cluster.command(0, &apply).await;
    assert!(
        text.contains("nothing changed") || text.contains("unchanged"),
        "{text}"
    );

    let proxy = cluster.nodes[0].proxy("");
    let proxy = proxy.trim_end_matches('/');
    let server = cluster.nodes[0].admin("");
    let server = server.trim_start_matches("http://").trim_end_matches('/');
    let mut tried = 0;
    for block in blocks(&page, "sh") {
        // Run each block as one script, so that variables persist as in a user's shell.
        let mut script = format!(
            "set -e; raftgate() {{ {} --server {server} \"$@\"; }}\n",
            env!("CARGO_BIN_EXE_raftgate")
        );
        let mut expected = Vec::new();
        for line in block.lines() {
            let (command, comment) = line.split_once(" # ").unwrap_or((line, ""));
            let status = comment.trim().parse::<u16>().ok();
            expected.extend(status.map(|status| (command.trim().to_owned(), status)));
            let quiet = if status.is_some() {
                " -s -o /dev/null -w '%{http_code}\\n'"
            } else {
                " >/dev/null"
            };
            let is_variable = command.contains("=$(");
            let command = command
                .replace("curl -i", "curl")
                .replace("http://127.0.0.1:8081", proxy);
            script.push_str(&format!(
                "{command}{}\n",
                if is_variable { "" } else { quiet }
            ));
        }
        let output = Command::new("sh").arg("-c").arg(&script).output().unwrap();
        assert!(
            output.status.success(),
            "{script}\n{}",
            String::from_utf8_lossy(&output.stderr)
        );
        let found: Vec<u16> = String::from_utf8_lossy(&output.stdout)
            .lines()
            .filter_map(|line| line.parse().ok())
            .collect();
        assert_eq!(
            found,
            expected
                .iter()
                .map(|(_, status)| *status)
                .collect::<Vec<_>>(),
            "{expected:?}"
        );
        tried += found.len();
    }
    assert!(tried >= 14, "{tried} requests");

    // Logs and metrics name the refused consumer and the policy, but never a secret.
    let entries = || fs::read_to_string(&log).unwrap();
    eventually("the log is written", || async {
        (entries().lines().count() >= tried).then_some(())
    })
    .await;
    let entries = entries();
    let refused = entries
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    let refused = refused
        .filter(|entry| entry["policy"] == "partner-access" && entry["status"] == 403)
        .collect::<Vec<_>>();
    let [refused] = &refused[..] else {
        panic!("{entries}")
    };
    assert_eq!(
        (&refused["consumer"], &refused["credential"]),
        (&json!("initech"), &json!("key ci")),
        "{refused}"
    );
    assert!(
        refused["refusal"].as_str().unwrap().contains("access"),
        "{refused}"
    );
    let metrics = cluster
        .client
        .get(cluster.nodes[0].admin("/metrics"))
        .send()
        .await
        .unwrap()
        .text()
        .await
        .unwrap();
    let counted = r#"raftgate_policy_refusals_total{consumer="initech",policy="partner-access",section="access"} 1"#;
    assert!(metrics.contains(counted), "{metrics}");
    let (status, shown) = cluster
        .call(0, Method::GET, "/v1/config", &Value::Null)
        .await
        .unwrap();
    assert!(status.is_success());
    for (place, text) in [
        ("log", entries),
        ("metrics", metrics),
        ("API", shown.to_string()),
    ] {
        for secret in ["8SxLpGq4kWn0ZbHyEvUc", "correct horse", "$2b$"] {
            assert!(!text.contains(secret), "{secret} in the {place}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs oidc-provider"]
async fn tokens_of_a_real_provider_pass_during_key_rotation_and_an_outage() {
    let mut cluster = Cluster::prepare_light();
    let keys = |name: &str| cluster.path().join(name);
    let first = keys("first.json");
    let second = keys("second.json");
    let (running, issuer) = provider(&first, 0, None);
    cluster.prepare_single("tokens", "");
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    let backend = Backend::start("in").await;
    cluster.put(0, "/v1/services/s", &backend.service()).await;
    let jwt = json!([{"issuer": issuer, "audiences": ["orders"]}]);
    let policy = json!({"listeners": ["*"], "authentication": {"jwt": jwt},
        "access": {"allow": [{"claims": {"scope": ["orders:read"]}}]}});
    cluster.put(0, "/v1/policies/login", &policy).await;
    cluster.put(0, "/v1/routes/r", &route("/", "s")).await;
    let client = cluster.client.clone();
    let token = async |scope: &str| {
        let form =
            format!("grant_type=client_credentials&scope={scope}&resource=http://orders.example");
        let request = client
            .post(format!("{issuer}/token"))
            .basic_auth("shop", Some("secret"))
            .body(form);
        let request = request.header("content-type", "application/x-www-form-urlencoded");
        let response: Value = request.send().await.unwrap().json().await.unwrap();
        response["access_token"].as_str().unwrap().to_owned()
    };
    let url = cluster.nodes[0].proxy("/");
    let status_of = async |token: &str| {
        client
            .get(&url)
            .bearer_auth(token)
            .send()
            .await
            .unwrap()
            .status()
            .as_u16()
    };
    let reader = token("orders:read").await;
    let writer = token("orders:write").await;
    assert_eq!(
        [
            status_of(&reader).await,
            status_of(&writer).await,
            status_of("x.y.z").await
        ],
        [200, 403, 401]
    );

    // Restart the provider with a different key.
    let port = issuer.rsplit(':').next().unwrap().parse().unwrap();
    drop(running);
    let (running, again) = provider(&second, port, None);
    assert_eq!(again, issuer);
    let rotated = token("orders:read").await;
    assert_eq!(
        status_of(&rotated).await,
        200,
        "the first request with a new key triggers a fetch"
    );

    drop(running);
    assert_eq!(status_of(&rotated).await, 200);
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    eventually("the keys are available without the provider", || async {
        (status_of(&rotated).await == 200).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs htpasswd"]
async fn htpasswd_entries_are_accepted() {
    let bcrypt = String::from_utf8(
        bare("htpasswd")
            .args(["-nbB", "ada", "engine"])
            .output()
            .unwrap()
            .stdout,
    )
    .unwrap();
    let md5 = String::from_utf8(
        bare("htpasswd")
            .args(["-nbm", "ada", "engine"])
            .output()
            .unwrap()
            .stdout,
    )
    .unwrap();
    let mut cluster = Cluster::prepare_light();
    cluster.prepare_single("htpasswd", "");
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    let consumer = |hash: &str| json!({"passwords": [{"username": "ada", "hash": hash}]});
    let (status, response) = cluster
        .call(0, Method::PUT, "/v1/consumers/ada", &consumer(&md5))
        .await
        .unwrap();
    assert!(
        status == 422 && response.to_string().contains("MD5"),
        "{response}"
    );
    cluster
        .put(0, "/v1/consumers/ada", &consumer(&bcrypt))
        .await;
    cluster
        .put(
            0,
            "/v1/policies/login",
            &json!({"authentication": {"basic": {}}, "listeners": ["*"]}),
        )
        .await;
    let mock = json!({"respond": {"statusCode": 200, "body": "in"}});
    cluster.put(0, "/v1/policies/mock", &mock).await;
    let rule =
        json!({"filters": [{"type": "Policy", "policy": {"name": "login", "enabled": false}}]});
    let backend = Backend::start("in").await;
    cluster.put(0, "/v1/services/s", &backend.service()).await;
    let route = json!({"rules": [{"backendRefs": [{"name": "s"}]},
        {"matches": [{"path": {"value": "/open"}}], "backendRefs": [{"name": "s"}], "filters": rule["filters"]}]});
    cluster.put(0, "/v1/routes/r", &route).await;
    let status_of = async |path: &str, password: &str| {
        let request = cluster
            .client
            .get(cluster.nodes[0].proxy(path))
            .basic_auth("ada", Some(password));
        request.send().await.unwrap().status().as_u16()
    };
    assert_eq!(
        [
            status_of("/", "engine").await,
            status_of("/", "other").await,
            status_of("/open", "other").await
        ],
        [200, 401, 200]
    );
}
