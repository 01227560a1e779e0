//! Tests the warnings about accounts that overlap, or that lose stored resources.

use super::*;

#[tokio::test]
async fn a_change_warns_once_and_a_strict_one_is_refused() {
    let teams = Teams::new().await;
    let shop = teams.shop("editor").await;
    teams
        .ok(
            &shop,
            "PUT /v1/routes/shop-a",
            &route_at("api.example", "/shop", "shop-a"),
        )
        .await;
    let account = |role, prefix, host| json!({"role": role, "scope": {"prefixes": [prefix], "hostnames": [host]}});
    for (name, spec, part) in [
        (
            "other",
            account("editor", "pay-", "api.example/shopping"),
            None,
        ),
        ("other", account("viewer", "shop-", "shop.example"), None),
        (
            "other",
            account("editor", "shop-eu-", "a.test"),
            Some(r#"prefix "shop-eu-" overlaps with account "shop""#),
        ),
        (
            "other",
            account("editor", "pay-", "api.example"),
            Some(r#"host "api.example" overlaps"#),
        ),
        (
            "other",
            account("editor", "pay-", "api.example/shop/cart"),
            Some("account \"shop\""),
        ),
        (
            "other",
            account("editor", "pay-", "eu.shop.example"),
            Some("account \"shop\""),
        ),
        (
            "other",
            account("editor", "pay-", "*.example"),
            Some("account \"shop\""),
        ),
        (
            "shop",
            account("editor", "shop-", "shop.example"),
            Some(r#"does not cover Route "shop-a""#),
        ),
    ] {
        let call = format!("PUT /v1/accounts/{name}");
        let strict = format!("{call}?strict");
        if let Some(part) = part {
            assert_problem(&teams.call(&teams.admin, &strict, &spec).await, 422, part);
            let result = teams.ok(&teams.admin, &call, &spec).await;
            assert!(
                result["changed"] == true && result["warnings"][0].as_str().unwrap().contains(part),
                "{result}"
            );
        }
        teams.ok(&teams.admin, &strict, &spec).await;
    }
    let deleted = teams
        .ok(&teams.admin, "DELETE /v1/accounts/shop", &json!({}))
        .await;
    assert!(
        deleted["warnings"].to_string().contains("shop-a"),
        "{deleted}"
    );
}
