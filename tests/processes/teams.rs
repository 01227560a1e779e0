//! Tests accounts, roles and scopes on real nodes.

use std::fs;

use rustix::process::Signal;
use serde_json::Value;

use crate::counterparts::provider;
use crate::harness::{Backend, Cluster, Traffic, eventually, expect_body, wait_for_responses};
use crate::policies::blocks;

const PAGE: &str = include_str!("../../docs/guides/teams.md");

/// Shell helpers. `as NAME COMMAND...` uses the token in `NAME.token`, and `refused PART COMMAND...`
/// requires a failure whose output contains `PART`.
const HELPERS: &str = r#"
trap 'echo "failed: $BASH_COMMAND"; exit 1' ERR
as() { RAFTGATE_TOKEN=$(< $1.token) raftgate --timeout 20s "${@:2}"; }
refused() { local text; if text=$("${@:2}" 2>&1); then echo "succeeded: $* $text"; exit 1; fi; grep -qF -- "$1" <<< "$text" || { echo "$*: $text"; exit 1; }; }
"#;

impl Cluster {
    /// Runs a script in which every command must succeed.
    pub(crate) async fn script(&self, script: &str, parts: &[&str]) {
        let nodes = self.nodes.iter().map(|node| node.admin(""));
        let nodes = nodes.collect::<Vec<_>>().join(" ");
        // The trap must not see the shell's own cleanup.
        let script = format!("{HELPERS}nodes=({nodes})\n{script}\ntrap - ERR");
        self.expect(&script, 0, parts).await;
    }

    /// Replaces the first node's settings after `[admin]`, which are `old` so far.
    fn set_admin(&self, old: &str, new: &str) {
        let file = self.nodes[0].config_file();
        let text = fs::read_to_string(&file).unwrap();
        fs::write(
            file,
            text.replace(&format!("[admin]\n{old}"), &format!("[admin]\n{new}")),
        )
        .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash and curl"]
async fn the_example_of_the_manual_works() {
    let cluster = Cluster::start_single("").await;
    cluster.write("shop/gateway.yaml", blocks(PAGE, "yaml")[0]);
    cluster.write("billing/gateway.yaml", blocks(PAGE, "yaml")[1]);
    cluster.write("account.yaml", blocks(PAGE, "text")[1]);
    let checks = r#"
        curl -fs -H "Authorization: Bearer $(< prometheus.token)" $RAFTGATE_SERVER/metrics > /dev/null
        refused 'needs the role editor or admin' as prometheus delete route billing-api
        refused 'scope.prefixes' as shop apply -f billing
        refused 401 env -u RAFTGATE_TOKEN raftgate get routes
        test "$(as support get routes | grep -c -e shop -e billing)" = 1
        raftgate account set shop -f account.yaml
        raftgate account set shop --network 10.9.0.0/16
        raftgate account get shop -o yaml | raftgate account set shop -f -
        as shop whoami; raftgate account list; raftgate token list; raftgate access history"#;
    let parts = [
        "Add the web shop",
        "account shop unchanged",
        "networks=10.9.0.0/16 use=Policy/login",
        "never",
        "token added",
    ];
    cluster
        .script(&(blocks(PAGE, "sh").concat() + checks), &parts)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash"]
async fn two_teams_deploy_under_traffic_without_touching_each_other() {
    let cluster = Cluster::start().await;
    let backends = [
        Backend::start("shop").await,
        Backend::start("billing").await,
    ];
    let setup = format!(
        r#"
        declare -A backend=([shop]={} [billing]={})
        deploy() {{
            rm -rf $1; mkdir $1
            echo "{{kind: Service, name: $1-v$2, spec: {{endpoints: ['${{backend[$1]}}']}}}}" > $1/service.yaml
            echo "{{kind: Route, name: $1-web, spec: {{hostnames: [localhost.test], rules: [{{matches: [{{path: /$1}}], backendRefs: [$1-v$2]}}]}}}}" > $1/route.yaml
            as $1 apply -s ${{nodes[$2 % 3]}} -f $1 --prune --strict -m "deploy $2" "${{@:3}}" > /dev/null
        }}
        "#,
        backends[0].address, backends[1].address
    );
    let first = r#"
        raftgate access init > admin.token 2> /dev/null
        for team in shop billing; do
            as admin account set $team --role editor --prefix $team- --host localhost.test/$team --network 127.0.0.0/8
            as admin token create $team > $team.token 2> /dev/null
            deploy $team 0 --wait
        done
        raftgate certs ca"#;
    cluster.script(&(setup.clone() + first), &[]).await;
    let mut traffic = Vec::new();
    for node in &cluster.nodes {
        for team in ["shop", "billing"] {
            traffic.push(Traffic::start_for_host(
                "localhost.test",
                node.proxy(&format!("/{team}")),
                expect_body(team),
            ));
        }
    }
    let rounds = r#"
        (for n in $(seq 8); do deploy shop $n || exit; done) & shop=$!
        (for n in $(seq 8); do deploy billing $n || exit; done) & billing=$!
        for n in $(seq 4); do
            raftgate certs node 1 --host localhost.test --force > /dev/null
            soon as admin certificate set site --cert certs/node1.pem --key certs/node1-key.pem
            as admin consumer key partner > /dev/null 2>&1
        done
        wait $shop; wait $billing
        as admin history -n 1000 -o json > history.json
        as admin get consumer partner -o json | grep -c secretDigest"#;
    wait_for_responses(&traffic, 1).await;
    cluster.script(&(setup + rounds), &["4\n"]).await;
    for one in traffic {
        let (good, failures) = one.finish().await;
        assert!(good > 0 && failures.is_empty(), "{failures:?}");
    }
    let history = fs::read(cluster.path().join("history.json")).unwrap();
    let history: Value = serde_json::from_slice(&history).unwrap();
    let revisions = history["items"].as_array().unwrap();
    assert_eq!(revisions.len(), 2 * 9 + 2 * 4);
    for revision in revisions {
        for change in revision["changes"].as_array().unwrap() {
            let owner = change["name"].as_str().unwrap().split_once('-');
            assert_eq!(
                revision["actor"],
                owner.map_or("admin", |it| it.0),
                "{revision}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash"]
async fn a_revoked_token_fails_everywhere_and_no_token_is_stored() {
    let mut cluster = Cluster::start().await;
    let setup = r#"
        raftgate access init > admin.token 2> /dev/null
        as admin account set ci --role admin
        for name in old new; do as admin token create ci > $name.token 2> /dev/null; done
        for node in ${nodes[@]}; do
            refused 401 raftgate -s $node get routes
            as old -s $node route set a --to 127.0.0.1:1
        done
        as admin backup gate.backup"#;
    cluster.script(setup, &[]).await;
    // The third node misses the revocation, which is followed by a change of the leader.
    cluster
        .script("soon as admin cluster transfer 1", &[])
        .await;
    assert_eq!(cluster.nodes[2].stop(), Some(0));
    let revoke = r#"
        soon as admin token revoke "$(< old.token)"
        soon as admin cluster transfer 2
        for node in ${nodes[@]::2}; do refused 401 as old -s $node route set b --to 127.0.0.1:1; done"#;
    cluster.script(revoke, &[]).await;
    cluster.nodes[0].kill();
    cluster.nodes[1].kill();
    cluster.nodes[2].start();
    let alone = r#"
        third() { RAFTGATE_TOKEN=$(< old.token) raftgate -s ${nodes[2]} --timeout 500ms "$@"; }
        soon third get routes --local
        refused 503 third delete route a
        refused admin.tokens third backup --local stolen.backup"#;
    cluster.script(alone, &[]).await;
    cluster.nodes[1].start();
    cluster.wait_ready(2).await;
    let together = r#"
        refused 401 as old -s ${nodes[2]} delete route a
        as new -s ${nodes[2]} get route a"#;
    cluster.script(together, &[]).await;
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();

    let backup = fs::read(cluster.path().join("gate.backup")).unwrap();
    for name in ["admin", "old", "new"] {
        let token = fs::read_to_string(cluster.path().join(format!("{name}.token"))).unwrap();
        let hash = raftgate_model::access::sha256(token.trim());
        assert!(memchr::memmem::find(&backup, &hash.0).is_none());
    }
    let restore = r#"
        for token in *.token; do
            if grep -rlaF "$(cut -d_ -f3 $token)" node? gate.backup; then exit 1; fi
        done
        grep -rqa '"call":"PUT\|"call":"POST' node1
        refused 'revocations may be lost' raftgate recover --config node3/node.toml
        rm -r node1/data
        raftgate restore gate.backup --config node1/node.toml | grep '^rgt_' > restored.token"#;
    let file = cluster.nodes[0].config_file();
    let restore = restore.replace("node.toml", file.file_name().unwrap().to_str().unwrap());
    cluster.script(&restore, &[]).await;
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    let restored = r#"
        refused 401 raftgate get routes
        for name in admin old new; do refused 401 as $name get routes; done
        as restored token register ci "$(cut -d_ -f2 new.token)" "$(printf %s "$(< new.token)" | sha256sum)"
        as new get route a"#;
    cluster.script(restored, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash and curl"]
async fn sighup_reloads_the_tokens_but_never_opens_the_api() {
    let mut cluster = Cluster::prepare_light();
    cluster.prepare_single(
        "tokens",
        &format!(
            "[audit_log]\npath = {:?}\n",
            cluster.path().join("audit.log")
        ),
    );
    let first = "tokens = [{name = 'ops', token = 'first'}]\n";
    let hash = raftgate_model::access::sha256("second");
    let second = &format!(
        "tokens = [{{name = 'ops', token_sha256 = '{hash}'}}, {{name = 'eye', token = 'third', \
         role = 'viewer'}}]\n"
    );
    cluster.set_admin("", first);
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    let reload = format!(
        r#"
        curl -sN -H 'Authorization: Bearer first' -D headers $RAFTGATE_SERVER/v1/watch & watch=$!
        soon grep 200 headers
        kill -HUP {}
        wait $watch
        refused 401 raftgate --token first get routes
        refused 403 raftgate --token third route set a --to 127.0.0.1:1
        raftgate --token second route set a --to 127.0.0.1:1 -m 'a reason'
        soon grep '"account":"ops","credential":"file:ops","address":"127.*"Route/a".*"a reason"' audit.log"#,
        cluster.nodes[0].pid()
    );
    cluster.set_admin(first, second);
    cluster.script(&reload, &[]).await;

    cluster.set_admin(second, "");
    cluster.nodes[0].signal(Signal::HUP);
    let is_refused = async || {
        cluster.nodes[0]
            .log()
            .contains("without any credential")
            .then_some(())
    };
    eventually("the reload is refused", is_refused).await;
    let close = "refused 401 raftgate get routes; raftgate --token second access init > \
                 admin.token 2> /dev/null";
    cluster.script(close, &[]).await;
    cluster.nodes[0].signal(Signal::HUP);
    let accounts_only = r#"
        is_gone() { ! raftgate --token second whoami; }
        soon is_gone; refused 401 raftgate get routes; as admin get route a"#;
    cluster.script(accounts_only, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash and script"]
async fn a_terminal_is_asked_before_a_certificate_or_consumer_is_lost() {
    let mut cluster = Cluster::prepare_light();
    let https = format!(
        "[[listener]]\nname = 'https'\naddress = '{}:8443'\ntls = true\n",
        cluster.nodes[0].host
    );
    cluster.prepare_single("risks", &https);
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    cluster.write(
        "a.yaml",
        "{kind: Service, name: a, spec: {endpoints: ['127.0.0.1:1']}}",
    );
    let script = r#"
        raftgate apply -f a.yaml
        raftgate certs ca; raftgate certs node 1 --host shop.test
        soon raftgate certificate set site --cert certs/node1.pem --key certs/node1-key.pem
        raftgate consumer key partner
        count() { raftgate get all -o yaml | grep -c '^kind:'; }
        for command in 'apply -f a.yaml --prune' 'rollback 1'; do
            refused 'listener https uses it for shop.test' on_terminal raftgate $command <<< no
            refused 'Consumer "partner": this deletes it' raftgate $command --strict
            test $(count) = 3
            on_terminal raftgate $command <<< yes; test $(count) = 1; raftgate rollback 3 --yes
            on_terminal raftgate $command --yes < /dev/null; test $(count) = 1; raftgate rollback 3 --yes
            refused 'pass --yes' raftgate $command; test $(count) = 3
        done
        refused 'nothing was changed' on_terminal 'cat a.yaml | raftgate apply -f - --prune' <<< no
        on_terminal 'raftgate apply -f a.yaml --prune 2>&1 | cat' <<< no; test $(count) != 1
        on_terminal raftgate apply -f a.yaml --prune --kind service < /dev/null
        raftgate diff -f a.yaml --prune --prefix a
        raftgate rollback 1 consumer/partner --yes; test $(count) = 2
        raftgate history --resource certificate/site
        refused 'changes nothing' raftgate get routes -m why"#;
    cluster.script(script, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash, curl and oidc-provider"]
async fn tokens_of_a_real_provider_act_as_accounts() {
    let mut cluster = Cluster::prepare_light();
    let (_provider, issuer) = provider(&cluster.path().join("keys.json"), 0, None);
    cluster.prepare_single(
        "oidc",
        &format!("[admin.oidc]\nissuer = '{issuer}'\naudience = 'raftgate'\n"),
    );
    cluster.nodes[0].start();
    cluster.wait_ready(0).await;
    let script = format!(
        r#"
        fetch() {{ curl -fs -u shop:secret {issuer}/token -d "grant_type=client_credentials&resource=$2" | cut -d'"' -f4 > $1.token; }}
        fetch short 'urn:raftgate?1'; fetch job urn:raftgate; fetch other urn:orders
        raftgate access init > admin.token 2> /dev/null
        has_no_account() {{ as job whoami 2>&1 | grep 'no account has "shop"'; }}
        soon has_no_account
        as admin account set ci --role editor --subject shop
        as job route set a --to 127.0.0.1:1
        as job history --actor ci
        refused 'another audience' as other whoami
        has_expired() {{ as short whoami 2>&1 | grep 'has expired'; }}
        soon has_expired
        refused 'is literal' as admin account set any --role viewer --subject 'sh*' --strict
        as admin account set any --role viewer --subject-pattern 'sh*'
        as job whoami 2>&1 | tr -d '\n' | grep 'name: *ci.*also matches any'
        as admin status 2>&1 | grep 'acts as the account ci, but also matches any'
        RAFTGATE_ACCOUNT=any refused 'cannot be chosen' as job whoami
        as admin account set any --selectable
        RAFTGATE_ACCOUNT=any refused 'has the role viewer' as job delete route a
        RAFTGATE_ACCOUNT=admin refused 'does not belong' as job whoami
        as admin account set ci --subject somebody-else
        as job whoami | grep 'name: *any'
        as admin account delete any
        refused 401 as job get routes"#
    );
    cluster.script(&script, &["ci/shop"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash, ip and unshare"]
async fn client_certificates_can_be_limited_to_accounts() {
    let script = r#"
        raftgate init --tls; . ./client.env
        raftgate certs client ada; raftgate certs client bob
        by() { raftgate --cert certs/client-$1.pem --key certs/client-$1-key.pem "${@:2}"; }
        raftgate serve --config node1.toml 2> node.log &
        soon raftgate get routes
        raftgate access init > admin.token 2> /dev/null
        by bob account set readers --role viewer --certificate ada
        refused 403 by ada route set a --to 127.0.0.1:1
        refused 'would become an admin' as admin account delete readers
        as admin account set nodes --role viewer --certificate node-1
        raftgate_on_node() { env -u RAFTGATE_CERT -u RAFTGATE_KEY raftgate --node-config node1.toml "$@"; }
        raftgate_on_node whoami | grep 'role: *admin'
        kill $!; wait $!
        RAFTGATE_ADMIN__TLS__CLIENTS=accounts raftgate serve --config node1.toml 2> node.log &
        soon by ada get routes
        refused 403 by ada route set a --to 127.0.0.1:1
        refused 'no account has "bob"' by bob get routes
        raftgate_on_node whoami | grep 'role: *admin'
        as admin account delete readers
        refused 'no account has "ada"' by ada get routes
        as admin whoami"#;
    let cluster = Cluster::prepare_light();
    cluster
        .expect_isolated(&[HELPERS, script].concat(), &["role:       admin"])
        .await;
}
