//! Tests of roles, accounts, scopes and the audit log.

mod accounts;
mod limits;
mod local_users;
mod overlaps;
mod reach;
mod reading;
mod revocation;
mod scopes;
mod witnesses;

use raftgate_model::access::{NewToken, sha256};
use raftgate_model::limits::FEATURE_LEVEL_MAX;

use super::api::TestResponse;
use super::certificates::raise;
use super::*;

/// The API of a cluster with accounts.
pub(super) struct Teams {
    pub(super) api: Api,
    pub(super) admin: String,
}

impl Teams {
    pub(super) async fn new() -> Teams {
        let api = Api::with_keys(&[1]);
        raise(&api, FEATURE_LEVEL_MAX);
        let token = raftgate_identity::secrets::new_token().unwrap();
        let hash = sha256(&token.text).to_string();
        let first = json!({"account": "admin", "tokenId": token.id, "sha256": hash});
        let response = api.send("POST /v1/access", &[], first.to_string()).await;
        assert_eq!(response.status, 200, "{response:?}");
        let admin = token.text;
        Teams { api, admin }
    }

    pub(super) async fn call(&self, token: &str, call: &str, body: &Value) -> TestResponse {
        let bearer = format!("Bearer {token}");
        let headers = [("authorization", bearer.as_str())];
        self.api.send(call, &headers, body.to_string()).await
    }

    /// Makes a call that must succeed, and returns its body.
    pub(super) async fn ok(&self, token: &str, call: &str, body: &Value) -> Value {
        let response = self.call(token, call, body).await;
        assert!(response.status < 300, "{call} {body}: {response:?}");
        response.body
    }

    /// Writes a resource as the admin, and returns the revision.
    pub(super) async fn put(&self, path: &str, spec: &Value) -> u64 {
        let result = self.ok(&self.admin, &format!("PUT /v1/{path}"), spec).await;
        result["revision"].as_u64().unwrap_or_default()
    }

    /// Creates an account, and returns a token for it.
    pub(super) async fn account(&self, name: &str, spec: &Value) -> String {
        self.put(&format!("accounts/{name}"), spec).await;
        let NewToken { id, text } = raftgate_identity::secrets::new_token().unwrap();
        let hash = json!({"sha256": sha256(&text).to_string()});
        self.put(&format!("accounts/{name}/tokens/{id}"), &hash)
            .await;
        text
    }

    /// Creates the account `shop` with this role and a typical scope.
    async fn shop(&self, role: &str) -> String {
        let scope = json!({
            "prefixes": ["shop-"],
            "hostnames": ["shop.example", "*.shop.example", "api.example/shop"],
            "networks": ["10.4.2.0/24"],
            "use": ["Policy/login", "Service/auth", "Discovery/consul", "Discovery/dns/db.internal"],
        });
        self.account("shop", &json!({"role": role, "scope": scope}))
            .await
    }
}

fn route_at(host: &str, path: &str, service: &str) -> Value {
    let mut spec = route(path, service);
    spec["hostnames"] = json!([host]);
    spec
}

fn shop_service(host: u8) -> Value {
    json!({"endpoints": [{"address": format!("10.4.2.{host}:80")}]})
}

fn item(kind: &str, name: &str, spec: &Value) -> Value {
    json!({"kind": kind, "name": name, "spec": spec})
}

/// Returns `KIND/NAME` for each entry of a list.
fn names(list: &Value) -> Vec<String> {
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let name = |entry: &Value| text(&entry["kind"]) + "/" + &text(&entry["name"]);
    list.as_array().unwrap().iter().map(name).collect()
}

#[track_caller]
pub(super) fn assert_problem(response: &TestResponse, status: u16, part: &str) {
    let detail = response.body["detail"].as_str().unwrap_or_default();
    assert!(
        response.status == status && detail.contains(part),
        "expected {status} with {part:?}: {response:?}"
    );
}
