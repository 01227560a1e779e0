//! What a write says about services that follow a registry.

use super::certificates::raise;
use super::*;
use crate::model::limits::FEATURE_LEVEL_MAX;

#[tokio::test]
async fn a_service_that_follows_dns_addresses_without_a_port_gets_a_warning() {
    let api = Api::open();
    raise(&api, FEATURE_LEVEL_MAX);
    let (dns, consul) = (json!({"type": "DNS"}), json!({"type": "Consul", "addresses": ["http://127.0.0.1:8500"]}));
    assert_eq!(api.put("/v1/discoveries/dns", &dns).await.status, 201);
    assert_eq!(api.put("/v1/discoveries/consul", &consul).await.status, 201);
    // The service's `discovery`, what its registry becomes in the same write, and whether there is a warning.
    let table = [
        (json!({"source": "dns"}), None, true),
        (json!({"source": "dns", "port": 80}), None, false),
        (json!({"source": "dns", "service": "_http._tcp.orders"}), None, false),
        (json!({"source": "dns"}), Some(&consul), false),
        (json!({"source": "consul"}), None, false),
        (json!({"source": "consul"}), Some(&dns), true),
        (json!({"source": "new"}), Some(&dns), true),
    ];
    for (discovery, registry, has_warning) in table {
        let mut operations = vec![put_operation("Service", "orders", &json!({"discovery": discovery}))];
        operations.extend(registry.map(|spec| put_operation("Discovery", discovery["source"].as_str().expect("a name"), spec)));
        let response = api.send("POST /v1/transactions?dryRun=true", &[], json!({"operations": operations}).to_string()).await;
        let warning = "Service \"orders\": /operations/0/spec/discovery/port: the DNS addresses of \"orders\" have no port and get no \
                       requests; set `port`, or set `service` to an SRV name such as \"_http._tcp.orders\"";
        let expected = json!(has_warning.then_some(warning).as_slice());
        assert_eq!(response.body["warnings"], expected, "{discovery}, {registry:?}: {response:?}");
    }
}
