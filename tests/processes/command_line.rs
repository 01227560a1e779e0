//! Tests the CLI's messages and the files that it accepts.

use crate::harness::Cluster;

const SHOP: &str = "raftgate route set shop --host shop.example.com --path /cart --to 127.0.0.1:1";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash, curl and script"]
async fn members_that_are_down_or_removed() {
    let mut cluster = Cluster::start().await;
    cluster
        .expect("soon raftgate cluster transfer 1", 0, &[])
        .await;
    cluster.nodes[2].stop();
    let apply = "echo '{kind: Service, name: s, spec: {}}' | raftgate apply --wait -f -";
    cluster
        .expect(
            &format!("{apply} --without-node 3"),
            0,
            &["node 3: ", "live on 2 of 3"],
        )
        .await;
    cluster
        .expect(
            "echo no | on_terminal raftgate cluster remove 3",
            1,
            &["node 1, node 2; if one more", "nothing was changed"],
        )
        .await;
    cluster.nodes[2].start();
    cluster.wait_ready(2).await;
    let remove = "all_up() { raftgate cluster status | grep '^3 .* yes'; }; soon all_up; raftgate \
                  cluster remove 3";
    cluster
        .expect(remove, 1, &["is a healthy voter", "pass --yes", "!Type"])
        .await;
    cluster
        .expect(
            &format!("{remove} --yes"),
            0,
            &["is a healthy voter", "node 3 removed", "!Type"],
        )
        .await;
    let readyz = cluster.nodes[2].admin("/readyz");
    let proxy = cluster.nodes[2].proxy("/");
    let script = format!("gone() {{ ! curl -f {readyz}; }}; soon gone; curl -si {readyz} {proxy}");
    cluster
        .expect(
            &script,
            0,
            &["HTTP/1.1 503", r#""reasons":["removed: "#, "HTTP/1.1 404"],
        )
        .await;
    let servers = format!(
        "RAFTGATE_SERVER={},$RAFTGATE_SERVER",
        cluster.nodes[2].admin("")
    );
    cluster
        .expect(
            &format!("{servers} raftgate route set r --to s"),
            0,
            &["Route r created"],
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash and script"]
async fn deleting_a_resource_in_use_prompts_on_a_terminal_and_fails_in_a_script() {
    let cluster = Cluster::start_single("").await;
    for (script, code, part) in [
        (
            "echo no | on_terminal raftgate delete service shop; raftgate get service shop",
            0,
            "nothing was changed",
        ),
        (
            "echo yes | on_terminal raftgate delete service shop; raftgate get service shop",
            1,
            "Type \"yes\"",
        ),
        ("on_terminal raftgate delete service shop --yes", 0, "!Type"),
        (
            "echo no | on_terminal 'raftgate delete service shop </dev/null'",
            1,
            "Type \"yes\"",
        ),
        ("raftgate delete service shop", 1, "pass --yes"),
        (
            "raftgate delete service shop --yes",
            0,
            "Service shop deleted",
        ),
    ] {
        cluster
            .expect(
                &format!("{SHOP}; {script}"),
                code,
                &["Route \"shop\" refers to it", part],
            )
            .await;
    }
    cluster
        .expect(
            "raftgate route set b --to shop; raftgate delete route shop b c",
            1,
            &["\"c\" does not exist"],
        )
        .await;
    cluster
        .expect(
            "raftgate delete route shop b; raftgate get all",
            0,
            &["shop deleted", "b deleted", "no resources"],
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash and curl"]
async fn typos_are_reported_with_suggestions() {
    let cluster = Cluster::start_single("").await;
    let steps: [(&str, i32, &[&str]); _] = [
        (SHOP, 0, &["!warning"]),
        (
            "raftgate get route",
            0,
            &["shop.example.com  1      /cart  shop"],
        ),
        (
            "raftgate get all",
            0,
            &["Route\nNAME", "Service\nNAME", "!Policy"],
        ),
        (
            "raftgate get all -o json | raftgate diff --prune -f -",
            0,
            &["!would"],
        ),
        (
            "raftgate explain shop.example.com/cart",
            0,
            &["handled by route shop"],
        ),
        (
            "raftgate explain shp.example.com",
            0,
            &["did you mean \"shop.example.com\"?"],
        ),
        ("raftgate get service shp", 1, &["did you mean \"shop\"?"]),
        (
            "raftgate route set b --host b.test --to shp",
            0,
            &[
                "--to: service \"shp\"",
                "did you mean \"shop\"?",
                "!/operations",
            ],
        ),
        (
            "raftgate route set b --host 'b test'",
            1,
            &["--host: a hostname"],
        ),
        (
            "raftgate route set a --host shop.example.com --path /cart/ --to shop",
            0,
            &["gets no request: Route \"shop\""],
        ),
        (
            "raftgate route set a --host shop.example.com --host other.test",
            0,
            &["!warning"],
        ),
        (SHOP, 0, &["!warning"]),
        (
            "for n in x y; do raftgate route set $n --path /t/{$n} --to shop; done",
            0,
            &["gets no request: Route \"x\""],
        ),
        (
            "echo '{kind: GRPCRoute, name: g, spec: {rules: [{}]}}' | raftgate apply -f -",
            0,
            &["document 1: GRPCRoute", "different `hostnames`"],
        ),
        (
            "echo '{kind: Route, name: r, spec: {rules: [{sessionPersistence: {idleTimout: \
             1m}}]}}' | raftgate apply -f -",
            1,
            &["!did you mean"],
        ),
        ("curl -s $RAFTGATE_SERVER/v1/table", 0, &["digest"]),
        ("curl -s $RAFTGATE_SERVER/v1/config", 0, &["items"]),
        ("curl -s $RAFTGATE_SERVER/nothing", 0, &["404"]),
    ];
    for (script, code, parts) in steps {
        cluster.expect(script, code, parts).await;
    }
    for (typed, completed) in [
        ("get ser", "service"),
        ("get al", "all"),
        ("delete route x sh", "shop"),
        ("route set a --to s", "shop"),
    ] {
        let script = format!(
            ". <(raftgate completions bash); COMP_WORDS=(raftgate {typed}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
             _clap_complete_raftgate raftgate ${{COMP_WORDS[-1]}}; echo \"<${{COMPREPLY[*]}}>\""
        );
        cluster
            .expect(&script, 0, &[&format!("<{completed}>")])
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash"]
async fn a_directory_is_compared_and_applied() {
    let cluster = Cluster::start_single("").await;
    cluster.write(
        "d/a.YML",
        "{kind: Service, name: s, spec: {}}\n---\n{kind: Route, name: r, spec: {rules: \
         [{backendRefs: [{name: t}]}]}}",
    );
    cluster.write(
        "d/below/b.json",
        r#"{"kind": "Service", "name": "other", "spec": {}}"#,
    );
    for ignored in ["d/README.md", "d/raftgate.schema.json", "d/.git/x.yaml"] {
        cluster.write(ignored, "not resources");
    }
    cluster
        .expect("raftgate diff -f d", 3, &["Route r would be created"])
        .await;
    cluster
        .expect(
            "raftgate apply -f d",
            0,
            &[
                "d/a.YML: document 2: Route \"r\": /spec/rules/0/backendRefs/0",
                "other created",
            ],
        )
        .await;
    cluster.expect("raftgate diff -f d", 0, &["!would"]).await;
    cluster
        .expect(
            "sed 's/name: t/name: s/' d/a.YML | raftgate diff -f -",
            3,
            &["/backendRefs/0/name: \"t\" -> \"s\""],
        )
        .await;
    cluster
        .expect(
            "raftgate diff --prune -f d/a.YML",
            3,
            &["other would be deleted"],
        )
        .await;
    cluster
        .expect(
            "mkdir empty; raftgate apply --prune -f d -f empty",
            1,
            &["empty: no documents"],
        )
        .await;
    cluster
        .expect(
            "echo 'items: []' | raftgate apply --prune -f -",
            1,
            &["would delete everything"],
        )
        .await;
    cluster
        .expect(
            "raftgate apply --prune -f d/a.YML",
            0,
            &["Service other deleted", "!other changed"],
        )
        .await;
    let script = "raftgate route set late --to s >/dev/null; raftgate rollback 2";
    cluster
        .expect(script, 0, &["Route late deleted", "!late changed"])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash"]
async fn real_world_files_are_accepted_or_explained() {
    let cluster = Cluster::start_single("").await;
    let list = "
kind: HTTPRouteList
apiVersion: gateway.networking.k8s.io/v1
items:
- apiVersion: gateway.networking.k8s.io/v1
  kind: HTTPRoute
  metadata: {name: socket}
  spec: {rules: [{filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: \
      Upgrade, value: websocket}], remove: [connection]}}]}]}";
    let files: [(&str, i32, &[&str]); _] = [
        (
            "- &a {kind: Service, name: a, spec: {}}\n- {<<: [{name: b}, *a]}\n- {name: c, <<: *a}",
            0,
            &["b created", "c created"],
        ),
        (
            list,
            0,
            &[
                "header Upgrade was skipped",
                "header connection was skipped",
                "Route socket created",
            ],
        ),
        (
            "apiVersion: v1\nitems: []\nkind: List\nmetadata: {resourceVersion: ''}",
            0,
            &["nothing changed"],
        ),
        (
            "apiVersion: v1\nitems: null\nkind: List",
            0,
            &["nothing changed"],
        ),
        (
            "{\"kind\": Service, name: d, spec: {}} # flow",
            0,
            &["d created"],
        ),
        (
            "{\"kind\": \"Service\", \"name\": \"e\", \"spec\": {}}\n---\nkind: Service\nname: \
             f\nspec: {}",
            0,
            &["f created"],
        ),
        (
            "[{kind: Route, name: books, spec: {hostnames: ['*.Bücher.example'], rules: [{}]}}]",
            0,
            &["books created"],
        ),
        (
            "http:\n  routers: {a: {rule: Host(`a`)}}",
            1,
            &["Traefik", "docs/start/moving-in.md"],
        ),
        (
            "apiVersion: traefik.io/v1alpha1\nkind: IngressRoute",
            1,
            &["Traefik", "docs/start/moving-in.md"],
        ),
        (
            "[http.routers.a]\nservice = 'a'",
            1,
            &["Traefik", "docs/start/moving-in.md"],
        ),
        (
            "routes:\n- uri: /a\n#END",
            1,
            &["APISIX", "docs/start/moving-in.md"],
        ),
        (
            "server: {port: 80}\nspring.cloud: {}",
            1,
            &["Spring", "docs/start/moving-in.md"],
        ),
        (
            "apiVersion: networking.k8s.io/v1\nkind: Ingress",
            1,
            &["Kubernetes Ingress", "docs/start/moving-in.md"],
        ),
    ];
    for (text, code, parts) in files {
        cluster.write("f.yaml", text);
        cluster
            .expect("cat f.yaml; raftgate apply -f f.yaml", code, parts)
            .await;
    }
    cluster
        .expect(
            "raftgate explain a.bücher.example",
            0,
            &["handled by route books", "host *.xn--bcher-kva.example"],
        )
        .await;
}
