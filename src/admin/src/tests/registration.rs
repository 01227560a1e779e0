//! Tests the endpoints version in registration responses.

use serde_json::{Value, json};

use super::api::{Api, Fault};

#[tokio::test]
async fn the_version_in_a_response_contains_the_change_or_is_null() {
    let api = Api::open();
    api.put("/v1/services/orders", &json!({"endpoints": []}))
        .await;
    let first = api
        .put(
            "/v1/services/orders/endpoints/1",
            &json!({"address": "10.0.0.1:80"}),
        )
        .await;
    assert_eq!(
        (
            first.status,
            &first.body["endpointsVersion"],
            &first.body["live"]
        ),
        (201, &json!(1), &Value::Null),
        "{first:?}"
    );

    api.fail(Fault::Behind);
    let second = api
        .put(
            "/v1/services/orders/endpoints/2",
            &json!({"address": "10.0.0.2:80"}),
        )
        .await;
    assert_eq!(
        (
            second.status,
            second.body.get("endpointsVersion"),
            &second.body["live"]
        ),
        (201, Some(&Value::Null), &json!(false)),
        "{second:?}"
    );
    let renewal = api
        .put(
            "/v1/services/orders/endpoints/1",
            &json!({"address": "10.0.0.1:80"}),
        )
        .await;
    assert_eq!(
        (renewal.status, &renewal.body["endpointsVersion"]),
        (200, &json!(1)),
        "{renewal:?}"
    );
}
