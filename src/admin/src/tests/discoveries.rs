//! Tests writing registries and the services that use them.

use raftgate_model::limits::FEATURE_LEVEL_MAX;

use super::certificates::raise;
use super::*;

#[tokio::test]
async fn a_service_that_follows_dns_addresses_without_a_port_gets_a_warning() {
    let api = Api::open();
    raise(&api, FEATURE_LEVEL_MAX);
    let dns = json!({"type": "DNS"});
    let consul = json!({"type": "Consul", "addresses": ["http://127.0.0.1:8500"]});
    assert_eq!(api.put("/v1/discoveries/dns", &dns).await.status, 201);
    assert_eq!(api.put("/v1/discoveries/consul", &consul).await.status, 201);
    // Columns: the service's `discovery`, a registry spec in the same write, and whether a warning
    // is expected.
    let table = [
        (json!({"source": "dns"}), None, true),
        (json!({"source": "dns", "port": 80}), None, false),
        (
            json!({"source": "dns", "service": "_http._tcp.orders"}),
            None,
            false,
        ),
        (json!({"source": "dns"}), Some(&consul), false),
        (json!({"source": "consul"}), None, false),
        (json!({"source": "consul"}), Some(&dns), true),
        (json!({"source": "new"}), Some(&dns), true),
    ];
    for (discovery, registry, has_warning) in table {
        let mut operations = vec![put_operation(
            "Service",
            "orders",
            &json!({"discovery": discovery}),
        )];
        operations.extend(registry.map(|spec| {
            put_operation(
                "Discovery",
                discovery["source"].as_str().expect("a name"),
                spec,
            )
        }));
        let response = api
            .send(
                "POST /v1/transactions?dryRun=true",
                &[],
                json!({"operations": operations}).to_string(),
            )
            .await;
        let warning = "Service \"orders\": /operations/0/spec/discovery/port: the DNS addresses \
                       of \"orders\" have no port, so they receive no requests; set `port`, or \
                       set `service` to an SRV name such as \"_http._tcp.orders\"";
        let expected = json!(has_warning.then_some(warning).as_slice());
        assert_eq!(
            response.body["warnings"], expected,
            "{discovery}, {registry:?}: {response:?}"
        );
    }
}

/// The clock is paused, so it only advances if the call waits.
#[tokio::test(start_paused = true)]
async fn only_a_registry_with_credentials_waits_for_the_key_of_the_cluster() {
    let api = Api::open();
    raise(&api, FEATURE_LEVEL_MAX);
    let open = json!({"type": "Consul", "addresses": ["http://127.0.0.1:8500"]});
    let with_token =
        json!({"type": "Consul", "addresses": ["http://127.0.0.1:8500"], "token": "secret"});
    for (spec, has_secret) in [(open, false), (with_token, true)] {
        let transaction = json!({"operations": [put_operation("Discovery", "second", &spec)]});
        for (call, body) in [
            ("PUT /v1/discoveries/first", &spec),
            ("POST /v1/transactions", &transaction),
        ] {
            let start = tokio::time::Instant::now();
            let response = api.send(call, &[], body.to_string()).await;
            assert_eq!(
                (response.status == 422, !start.elapsed().is_zero()),
                (has_secret, has_secret),
                "{call}: {response:?}"
            );
        }
    }
}
