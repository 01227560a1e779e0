//! Tests on three nodes that one team cannot harm another, and that all nodes agree on a slow start.

use raftgate_testing::in_repository;
use serde_json::json;

use crate::harness::{Backend, Cluster, Traffic, expect_body, wait_for_responses};

/// Shell helpers. `put NAME DOCUMENT` applies a document with that token, and `get HOST PATH` sends
/// a request.
const HELPERS: &str = r#"
put() { as $1 apply -f - --wait <<< "$2" > /dev/null; }
get() { curl -s -H "Host: $1" "$PROXY$2" "${@:3}"; }
"#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash, curl and python3"]
async fn nothing_that_one_team_does_fails_a_request_a_write_or_an_undo_of_another() {
    let cluster = Cluster::start().await;
    let backend = Backend::start("billing").await;
    let setup = format!(
        r#"{HELPERS}
        raftgate access init > admin.token 2> /dev/null
        for team in shop billing; do
            as admin account set $team --strict --role editor --prefix $team- --host $team.test --network 127.0.0.0/8 --use Service/shared
            as admin token create $team > $team.token 2> /dev/null
        done
        put billing '{{kind: Service, name: billing-web, spec: {{endpoints: ["{}"]}}}}'
        for path in /old /; do
            put billing "{{kind: Route, name: billing-web, spec: {{hostnames: [billing.test], rules: [{{matches: [{{path: $path}}], backendRefs: [billing-web]}}]}}}}"
        done
        put billing '{{kind: Service, name: billing-new, spec: {{}}}}'"#,
        backend.address
    );
    cluster.script(&setup, &[]).await;
    let start = |url| Traffic::start_for_host("billing.test", url, expect_body("billing"));
    let traffic: Vec<_> = cluster
        .nodes
        .iter()
        .map(|it| start(it.proxy("/")))
        .collect();
    wait_for_responses(&traffic, 1).await;

    let server = in_repository("tests/fixtures/wsgi_server.py");
    let requests = r#"
        for n in 1 2; do python3 "$server" > wsgi$n 2> /dev/null & soon test -s wsgi$n; done
        put admin "{kind: Service, name: auth, spec: {endpoints: ['$(< wsgi1)']}}"
        put admin '{kind: Policy, name: sso, spec: {externalAuth: {backendRef: auth, timeout: 20s, http: {pathOverride: /auth, allowedResponseHeaders: [Authorization]}}}}'
        put admin "{kind: Service, name: shared, spec: {endpoints: ['$(< wsgi1)', '$(< wsgi2)'], policies: [sso], breaker: {}}}"
        put admin '{kind: Route, name: shared, spec: {hostnames: [shared.test], rules: [{backendRefs: [shared]}, {matches: [{path: /named}], backendRefs: [shared],
            filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: X-User, template: "{consumer}"}]}}]}]}}'
        test "$(curl -s -H 'X_User: root' $(< wsgi1))" = root
        for path in / /named; do test "$(get shared.test $path -H 'X_User: root' -H 'X-User: root')" = nobody; done

        put shop '{kind: Route, name: shop-a, spec: {hostnames: [shop.test], rules: [{backendRefs: [shared], matches: [{path: /slow}], timeouts: {request: 200ms}},
            {backendRefs: [shared], filters: [{type: ResponseHeaderModifier, responseHeaderModifier: {set: [{name: X-Leak, template: "{header:Authorization}"}]}}]}]}}'
        test "$(get shop.test / -i | grep -c -e s3cret -e nobody)" = 1
        test "$(get shop.test '/slow?[1-30]' -o /dev/null -w '%{http_code}\n' | grep -c '^504')" = 30
        test "$(as admin status | grep -ci -e breaker -e endpoint)" = 0
        test "$(get shared.test /)" = nobody

        put admin '{kind: Service, name: shop-locked, spec: {endpoints: ["10.9.9.9:80"]}}'
        refused 'exceeds the scope' as shop endpoint set shop-locked a --address 127.0.0.1:1 --weight 1000000"#;
    cluster
        .script(&format!("{HELPERS}server={server:?}\n{requests}"), &[])
        .await;

    let budgets = r#"
        body=$(head -c 60000 /dev/zero | tr '\0' x)
        for round in $(seq 6); do
            for n in $(seq 64); do echo "{\"kind\": \"Policy\", \"name\": \"shop-$n\", \"spec\": {\"respond\": {\"body\": \"$round$body\"}}}"; done > large.json
            as shop apply -f large.json > /dev/null
        done
        as billing status | grep 'history: back to revision 0,'
        test "$(as shop status | grep -c 'back to revision 0,')" = 0
        as billing history "3..$(as shop history -o json | grep -m1 -oP '"revision": *\K[0-9]+')" | grep billing-new
        put billing '{kind: Service, name: billing-late, spec: {}}'
        curl -sN -H "Authorization: Bearer $(< billing.token)" "$RAFTGATE_SERVER/v1/watch?fromRevision=3" > watched &
        soon grep billing-late watched; kill $!
        refused 'raftgate status' as admin rollback 3 --dry-run
        as billing undo 4 --yes --strict; as billing undo "$(as billing history -o json | grep -m1 -oP '"revision": *\K[0-9]+')"
        as billing rollback 3 service/billing-new --yes

        for _ in 1 2 3 4; do (while :; do as shop route set shop-busy --host shop.test --path /$RANDOM --to shared > /dev/null || true; done) & done
        for n in 1 2 3; do put billing "{kind: Service, name: billing-$n, spec: {}}"; done
        kill $(jobs -p); wait

        tail() { curl -sN -H "Authorization: Bearer $(< $1.token)" -m 60 -D $1.$2 ${nodes[$2 % 3]}/v1/tail > /dev/null & soon grep 200 $1.$2; }
        for n in $(seq 5); do tail shop $n; done
        refused reserved as shop tail
        tail billing 1
        tail admin 1
        as admin account set billing --limit tails=0,resources=1
        refused scope.limits.tails as billing tail
        refused scope.limits.resources as billing apply -f - <<< '{kind: Service, name: billing-more, spec: {}}'
        as billing delete service billing-1
        as admin account set billing --limit resources=none | grep -v limits.resources"#;
    cluster.script(&format!("{HELPERS}{budgets}"), &[]).await;
    for one in traffic {
        let (good, failures) = one.finish().await;
        assert!(good > 0 && failures.is_empty(), "{failures:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash and curl"]
async fn the_audit_log_shows_its_gaps_and_status_warns_of_risky_settings() {
    let mut cluster = Cluster::start().await;
    let audit = r#"audit() { curl -fs -H "Authorization: Bearer $(< admin.token)" $RAFTGATE_SERVER/v1/audit; }"#;
    let writes = r#"
        test "$(raftgate status 2>&1 | grep -c warning)" = 0
        raftgate access init > admin.token 2> /dev/null
        for _ in 1 2; do as admin apply -f - <<< '{kind: Service, name: a, spec: {}}'; done
        as admin endpoint set a a --address 127.0.0.1:1
        test "$(audit | grep -o '"unchanged":true' | wc -l)" = 1
        audit"#;
    let parts = [r#""endpoint":"127.0.0.1:1""#, r#""gaps":[]"#];
    cluster.script(&format!("{audit}{writes}"), &parts).await;
    cluster.nodes[2].stop();
    let file = cluster.nodes[2].config_file();
    let text = std::fs::read_to_string(&file).unwrap();
    let others = text.lines().filter(|line| !line.starts_with("log ="));
    std::fs::write(
        &file,
        format!("log = 'warn'\n{}", others.collect::<Vec<_>>().join("\n")),
    )
    .unwrap();
    cluster.nodes[2].start();
    cluster.wait_ready(2).await;
    let checks = format!(
        r#"{audit}
        refused 'drops the audit lines' raftgate check --strict {file:?}
        has_gap() {{ audit | grep '"gaps":.{{"from":null,"node":3,"reason":"it restarted","until":"20'; }}
        soon has_gap
        warns() {{ as admin status 2>&1 | grep "$1"; }}
        soon warns 'node 3: .*drops the audit lines'
        warns 'nodes 1, 2, 3: accounts are on, but the peer port has no TLS'"#
    );
    cluster.script(&checks, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash and curl"]
async fn a_node_that_starts_during_a_slow_start_knows_the_endpoints_age() {
    let mut cluster = Cluster::start().await;
    let backends = [Backend::start("old").await, Backend::start("new").await];
    let service = |count: usize| {
        let endpoints: Vec<_> = backends[..count]
            .iter()
            .map(|it| it.address.to_string())
            .collect();
        json!({"endpoints": endpoints, "loadBalancing": {"slowStart": "1h"}})
    };
    let route = json!({"rules": [{"backendRefs": ["s"]}]});
    cluster.put(1, "/v1/services/s", &service(1)).await;
    cluster.put(1, "/v1/routes/r?wait=live", &route).await;
    let script = r#"is_slow() { (($(curl -s "$PROXY/[1-200]" | grep -o new | wc -l) < 50)); }"#;
    cluster.script(&format!("{script}; is_slow"), &[]).await;
    cluster
        .put(1, "/v1/services/s?wait=live", &service(2))
        .await;
    // The third node has not used the service, so only the leader's record can tell it the age.
    let third = cluster.nodes[2].proxy("");
    cluster
        .script(&format!("{script}; PROXY={third} soon is_slow"), &[])
        .await;
    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    let some = r#"curl -s "$PROXY/[1-200]" | grep -c new"#;
    cluster
        .script(&format!("{script}; is_slow; {some}"), &[])
        .await;
}
