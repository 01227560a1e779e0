//! Tests `GET /v1/search`.

use super::access::Teams;
use super::*;

/// Returns the kind, name and field of all hits, following `continue`.
async fn hits(teams: &Teams, token: &str, query: &str) -> Vec<String> {
    let first = format!("GET /v1/search?limit=2&{query}");
    let mut call = first.clone();
    let mut found = Vec::new();
    loop {
        let page = teams.ok(token, &call, &json!({})).await;
        found.extend(page["items"].as_array().unwrap().iter().map(|hit| {
            let parts = ["kind", "name", "field"].map(|it| hit[it].as_str().unwrap_or_default());
            parts.join(" ").trim_end().to_owned()
        }));
        match page["continue"].as_str() {
            Some(next) => call = format!("{first}&continue={next}"),
            None => return found,
        }
    }
}

#[tokio::test]
async fn names_texts_and_references_are_found_in_pages() {
    let teams = Teams::new().await;
    teams.put("services/shop", &service(8080)).await;
    teams.put("routes/shop", &route("/a", "other")).await;
    teams.put("routes/b", &route("/Shop", "shop")).await;
    teams.put("routes/c", &route("/c", "shop-2")).await;
    let backend = "/rules/0/backendRefs/0";
    for (query, expected) in [
        (
            "q=SHOP",
            vec![
                &format!("Route b {backend}/name"),
                &format!("Route c {backend}/name"),
                "Route shop",
                "Service shop",
            ],
        ),
        ("q=%20:8080", vec!["Service shop /endpoints/0/address"]),
        ("uses=svc/shop", vec![&format!("Route b {backend}")]),
        ("kind=services", vec!["Service shop"]),
        ("q=.*", vec![]),
        ("q=%22name%22", vec![]),
    ] {
        assert_eq!(hits(&teams, &teams.admin, query).await, expected, "{query}");
    }
}

#[tokio::test]
async fn a_search_cannot_probe_hashes_masked_values_or_other_teams() {
    let teams = Teams::new().await;
    let key = "0123456789abcdef0123456789abcdef";
    let consumer = json!({"apiKeys": [{"name": "ci", "key": key}]});
    teams.put("consumers/partner", &consumer).await;
    let mut spec = route("/", "s");
    let set = json!({"set": [{"name": "Authorization", "value": "Basic \"c2VjcmV0\""}]});
    spec["rules"][0]["filters"] =
        json!([{"type": "RequestHeaderModifier", "requestHeaderModifier": set}]);
    teams.put("routes/bank", &spec).await;
    let viewer = teams.account("viewer", &json!({"role": "viewer"})).await;
    let scoped = json!({"role": "editor", "scope": {"prefixes": ["shop-"]}});
    let shop = teams.account("shop", &scoped).await;
    let hash = format!("q={:.12}", raftgate_model::access::sha256(key).to_string());
    for (token, query, count) in [
        (&teams.admin, "q=%22c2Vj", 1),
        (&viewer, "q=%22c2Vj", 0),
        (&viewer, "q=authorization", 1),
        (&teams.admin, &hash, 0),
        (&shop, "q=bank", 0),
        (&shop, "uses=Service/s", 0),
    ] {
        assert_eq!(hits(&teams, token, query).await.len(), count, "{query}");
    }
}
