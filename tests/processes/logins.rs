//! Tests logins and logouts on three nodes.

use axum::Router;
use futures_util::future::join_all;
use http::HeaderMap;
use raftgate_testing::wait::until;
use reqwest::{Client, Method, Response, Url};
use serde_json::{Value, json};

use crate::certificates::builder;
use crate::harness::{Backend, Cluster, Provider, WAIT_TIMEOUT, eventually, route};

struct Site {
    cluster: Cluster,
    provider: Provider,
    browser: Client,
    _backend: Backend,
}

/// Returns the cookies that a response sets, as the value of `Cookie`.
pub(crate) fn cookies(response: &Response) -> String {
    let all = response.headers().get_all("set-cookie").iter();
    let pairs = all.map(|it| it.to_str().unwrap().split(';').next().unwrap());
    Vec::from_iter(pairs.filter(|it| !it.ends_with('='))).join("; ")
}

/// Starts a login at one node, and returns the response to its callback at another.
pub(crate) async fn log_in(
    request: impl Fn(usize, &str) -> reqwest::RequestBuilder,
    user: &str,
) -> Response {
    let start = request(0, "/")
        .header("accept", "text/html")
        .send()
        .await
        .unwrap();
    assert_eq!(start.status(), 302);
    let location = Url::parse(start.headers()["location"].to_str().unwrap()).unwrap();
    let parameter = |name| {
        location
            .query_pairs()
            .find(|(own, _)| own == name)
            .unwrap()
            .1
    };
    let path = format!(
        "/.raftgate/callback?state={}&code={user}.{}",
        parameter("state"),
        parameter("nonce")
    );
    request(1, &path)
        .header("cookie", cookies(&start))
        .send()
        .await
        .unwrap()
}

impl Site {
    /// Starts a site whose backend names the user in a response that it allows caches to share.
    async fn start() -> Site {
        Site::on(Cluster::start().await).await
    }

    async fn on(cluster: Cluster) -> Site {
        let provider = Provider::start().await;
        let greet = |headers: HeaderMap| async move {
            let name = headers["x-user"].to_str().unwrap().to_owned();
            (
                [
                    ("cache-control", "s-maxage=60"),
                    ("vary", "Cookie, Authorization"),
                ],
                name,
            )
        };
        let backend = Backend::serve("127.0.0.1:0", Router::new().fallback(greet)).await;
        let headers = json!({"X-User": "sub"});
        let login =
            json!({"issuer": provider.issuer(), "clientId": "wiki", "claimHeaders": headers});
        let tokens =
            json!({"issuer": provider.issuer(), "audiences": ["wiki"], "claimHeaders": headers});
        let policy = json!({"listeners": ["*"], "authentication": {"oidc": login, "jwt": [tokens]}, "cache": {}});
        cluster.put(0, "/v1/services/s", &backend.service()).await;
        cluster.put(0, "/v1/routes/r", &route("/", "s")).await;
        cluster
            .put(0, "/v1/policies/staff?wait=live", &policy)
            .await;
        let browser = builder(&Default::default()).redirect(reqwest::redirect::Policy::none());
        Site {
            cluster,
            provider,
            browser: browser.build().unwrap(),
            _backend: backend,
        }
    }

    async fn accept_providers_logouts(&self) {
        let issuer = self.provider.issuer();
        let headers = json!({"X-User": "sub"});
        let login = json!({"issuer": issuer, "clientId": "wiki", "claimHeaders": headers, "backChannelLogout": true});
        let policy = json!({"listeners": ["*"], "authentication": {"oidc": login}});
        self.cluster
            .put(0, "/v1/policies/staff?wait=live", &policy)
            .await;
    }

    /// Sends a provider's logout to the third node.
    async fn log_out(&self, user: &str) -> reqwest::StatusCode {
        let events = json!({"http://schemas.openid.net/event/backchannel-logout": {}});
        let token = self.provider.sign(
            "logout+jwt",
            json!({"sub": user, "iat": 1000, "events": events}),
        );
        let request = self.request(2, Method::POST, "/.raftgate/logout");
        request
            .body(format!("logout_token={token}"))
            .send()
            .await
            .unwrap()
            .status()
    }

    async fn await_end(&self, session: &str) {
        let has_ended = async || (self.pages("cookie", session).await == ["401"; 3]).then_some(());
        eventually("the session has ended", has_ended).await;
    }

    fn request(&self, node: usize, method: Method, path: &str) -> reqwest::RequestBuilder {
        self.browser
            .request(method, self.cluster.nodes[node].proxy(path))
            .header("host", "localhost")
    }

    async fn await_log(&self, node: usize, text: &str) {
        until(text, || self.cluster.nodes[node].log().contains(text)).await;
    }

    async fn log_in(&self, user: &str) -> Response {
        log_in(|node, path| self.request(node, Method::GET, path), user).await
    }

    /// Returns the page that each node serves for a credential, or its status.
    async fn pages(&self, header: &str, value: &str) -> Vec<String> {
        let mut pages = Vec::new();
        for node in 0..3 {
            let response = self
                .request(node, Method::GET, "/")
                .header(header, value)
                .send()
                .await
                .unwrap();
            pages.push(match response.status().as_u16() {
                200 => response.text().await.unwrap(),
                other => other.to_string(),
            });
        }
        pages
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_logout_by_any_name_ends_only_that_users_sessions() {
    let site = Site::start().await;
    let other = cookies(&site.log_in("bob").await);
    for subject in ["id-ada", "ada", "Ada@example.com"] {
        let session = cookies(&site.log_in("ada").await);
        assert_eq!(site.pages("cookie", &session).await, ["id-ada"; 3]);
        let (code, text) = site
            .cluster
            .command(2, &format!("logout staff --subject {subject} --wait"))
            .await;
        assert!(
            code == Some(0) && text.contains("confirmed") && text.contains("`preferred_username`"),
            "{text}"
        );
        assert_eq!(
            site.pages("cookie", &session).await,
            ["401"; 3],
            "{subject}"
        );
        assert_eq!(site.pages("cookie", &other).await, ["id-bob"; 3]);
    }
    // The address that a logout may use does not grant access.
    let access = json!({"listeners": ["*"], "access": {"allow": [{"claims": {"email": "bob@example.com"}}]}});
    site.cluster
        .put(0, "/v1/policies/only-bob?wait=live", &access)
        .await;
    assert_eq!(site.pages("cookie", &other).await, ["403"; 3]);
    let bearer = |is_verified| {
        let claims =
            json!({"sub": "bob", "email": "bob@example.com", "email_verified": is_verified});
        format!("Bearer {}", site.provider.sign("JWT", claims))
    };
    assert_eq!(site.pages("authorization", &bearer(true)).await, ["bob"; 3]);
    assert_eq!(
        site.pages("authorization", &bearer(false)).await,
        ["403"; 3]
    );
    let access = json!({"listeners": ["*"],
        "access": {"allow": [{"claims": {"email": "bob@example.com", "email_verified": "false"}}]}});
    site.cluster
        .put(0, "/v1/policies/only-bob?wait=live", &access)
        .await;
    assert_eq!(
        site.pages("authorization", &bearer(false)).await,
        ["bob"; 3]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_providers_logout_is_an_error_and_its_token_grants_nothing() {
    let site = Site::start().await;
    let event = json!({"sub": "id-ada", "events": {"http://schemas.openid.net/event/backchannel-logout": {}}});
    let user = |name: &str| json!({"sub": name});
    for (media_type, claims, expected) in [
        ("JWT", user("id-ada"), "id-ada"),
        ("at+jwt", user("id-bob"), "id-bob"),
        ("logout+jwt", user("id-ada"), "401"),
        ("application/Logout+JWT", user("id-ada"), "401"),
        ("JWT", event.clone(), "401"),
    ] {
        let bearer = format!("Bearer {}", site.provider.sign(media_type, claims));
        assert_eq!(
            site.pages("authorization", &bearer).await,
            [expected; 3],
            "{media_type}"
        );
    }
    let logout = || site.request(0, Method::POST, "/.raftgate/logout");
    let form = format!("logout_token={}", site.provider.sign("logout+jwt", event));
    assert_eq!(logout().body(form).send().await.unwrap().status(), 400);
    site.await_log(0, "no policy has `backChannelLogout`").await;
    let from_page = logout()
        .header("origin", "http://localhost")
        .send()
        .await
        .unwrap();
    assert_eq!(from_page.status(), 200);

    let broad = json!({"authentication": {"jwt": [{"issuer": site.provider.issuer(), "audiences": ["account"]}]}});
    let (_, written): (_, Value) = site
        .cluster
        .call(0, Method::PUT, "/v1/policies/broad", &broad)
        .await
        .unwrap();
    assert!(
        written["errors"].to_string().contains("Keycloak"),
        "{written}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_provider_causes_no_session_and_a_refusal_is_logged() {
    let site = Site::start().await;
    site.provider.fail_user_info_once(503);
    assert_eq!(site.log_in("ada").await.status(), 302);
    // Only UserInfo has the groups that this policy needs.
    let access = json!({"access": {"allow": [{"groups": ["staff"]}]}});
    site.cluster
        .put(0, "/v1/policies/members?wait=live", &access)
        .await;
    for status in [429, 408, 302, 503] {
        site.provider.fail_user_info_once(status);
        let response = site.log_in("ada").await;
        assert_eq!(
            (response.status().as_u16(), cookies(&response)),
            (503, String::new()),
            "{status}"
        );
    }
    assert_eq!(site.log_in("ada").await.status(), 302);
    site.provider.fail_user_info_once(401);
    assert_eq!(site.log_in("ada").await.status(), 302);
    site.await_log(1, "UserInfo cannot be used").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn a_providers_logout_waits_for_a_quorum_and_is_written_once() {
    let mut site = Site::start().await;
    site.accept_providers_logouts().await;
    let ada = cookies(&site.log_in("ada").await);
    let bob = cookies(&site.log_in("bob").await);
    assert_eq!(site.log_out("id-ada").await, 200);
    site.await_end(&ada).await;
    assert_eq!(site.pages("cookie", &bob).await, ["id-bob"; 3]);

    site.cluster.nodes[0].kill();
    site.cluster.nodes[1].kill();
    assert_eq!(site.log_out("id-ada").await, 200);
    assert_eq!(site.log_out("id-bob").await, 400);
    site.await_log(2, "waits for a quorum").await;
    let (_, text) = site.cluster.command(2, "status").await;
    assert!(
        text.contains("The login of policy staff has failed"),
        "{text}"
    );
    for node in [0, 1] {
        site.cluster.nodes[node].start();
    }
    for node in [0, 1] {
        site.cluster.wait_ready(node).await;
    }
    site.await_end(&bob).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_providers_logout_outlasts_a_stop_without_a_quorum() {
    let mut site = Site::start().await;
    site.accept_providers_logouts().await;
    let ada = cookies(&site.log_in("ada").await);
    // This makes the third node fetch the provider's keys.
    assert_eq!(site.log_out("id-bob").await, 200);
    site.cluster.nodes[..2]
        .iter_mut()
        .for_each(|node| node.kill());
    assert_eq!(site.log_out("id-ada").await, 400);
    site.cluster.nodes[2].stop();
    site.cluster.nodes.iter_mut().for_each(|node| node.start());
    for node in 0..3 {
        site.cluster.wait_agreement(&[node], 4).await;
        site.cluster.wait_ready(node).await;
    }
    site.await_end(&ada).await;
    let file = site.cluster.nodes[2].data_dir().join("logouts.json");
    until("the saved logouts are removed", || !file.exists()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_providers_logout_that_reaches_the_old_process_of_a_restart_is_written() {
    let mut site = Site::start().await;
    site.accept_providers_logouts().await;
    let ada = cookies(&site.log_in("ada").await);
    assert_eq!(site.log_out("id-bob").await, 200);
    // This keeps the logout in the old process, wherever it arrives in the restart.
    site.cluster.nodes[..2]
        .iter_mut()
        .for_each(|node| node.kill());
    let _ending = crate::restarts::Ending(site.cluster.nodes[2].config_file());
    let logout = async {
        site.await_log(2, "log closed").await;
        site.log_out("id-ada").await
    };
    let (_, status) = tokio::join!(crate::restarts::restart(&site.cluster.nodes[2]), logout);
    assert_eq!(status, 400);
    for node in [0, 1] {
        site.cluster.nodes[node].start();
    }
    for node in [0, 1] {
        site.cluster.wait_ready(node).await;
    }
    site.await_end(&ada).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: .ci/run runs it"]
async fn logins_and_logouts_work_across_the_groups_of_a_trial() {
    let site = Site::on(Cluster::start_steady(crate::harness::Load::Cluster).await).await;
    let mark = json!({"set": [{"name": "x-tried", "value": "yes"}]});
    let mut policy = site.cluster.get(0, "/v1/policies/staff").await.unwrap()["spec"].take();
    policy["responseHeaderModifier"] = mark;
    // A slow machine may not complete enough logins for a verdict.
    let path = "/v1/policies/staff?trial=15s&ifQuiet=promote";
    let started = site.cluster.call(0, Method::PUT, path, &policy).await;
    let id = started.unwrap().1["trial"]["id"].take();
    let path = format!("/v1/trials/{}", id.as_str().unwrap());

    // The start, the callback and the page of each login are drawn independently.
    let mut tried_pages = 0;
    let mut number = 0;
    let trial = loop {
        number += 1;
        let user = format!("user{number}");
        let callback = site.log_in(&user).await;
        assert_eq!(callback.status(), 302);
        let session = cookies(&callback);
        for node in 0..3 {
            let page = site.request(node, Method::GET, "/");
            let page = page.header("cookie", &session).send().await.unwrap();
            tried_pages += usize::from(page.headers().contains_key("x-tried"));
            assert_eq!(page.text().await.unwrap(), format!("id-{user}"));
        }
        let trial = site.cluster.get(0, &path).await.unwrap();
        let redirects = |group: &str| trial["groups"][group]["redirects"].as_u64();
        if trial["state"] != "running" || redirects("trial").min(redirects("control")) > Some(30) {
            break trial;
        }
    };
    assert!(trial["state"] != "aborted" && tried_pages > 0, "{trial}");

    let session = cookies(&site.log_in("ada").await);
    let logout = "logout staff --subject ada --wait";
    assert_eq!(site.cluster.command(2, logout).await.0, Some(0));
    for _ in 0..10 {
        assert_eq!(site.pages("cookie", &session).await, ["401"; 3]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_share_a_renewal_and_a_browsers_logout() {
    let mut site = Site::start().await;
    let ephemeral = site.cluster.prepare_ephemeral("");
    site.cluster.nodes[ephemeral].start();
    site.cluster.wait_ready(ephemeral).await;
    let backend = Backend::endless().await;
    site.cluster
        .put(0, "/v1/services/s", &backend.service())
        .await;
    let login = json!({"issuer": site.provider.issuer(), "clientId": "wiki", "renewal": {"interval": "1s"}});
    site.cluster
        .put(
            0,
            "/v1/policies/staff?wait=live",
            &json!({"listeners": ["*"], "authentication": {"oidc": login}}),
        )
        .await;
    let get = async |site: &Site, node, path, cookie: &str| {
        site.request(node, Method::GET, path)
            .header("cookie", cookie)
            .send()
            .await
            .unwrap()
    };

    let leaving = cookies(&site.log_in("bob").await);
    let streams = join_all((0..4).map(|node| get(&site, node, "/", &leaving))).await;
    get(&site, ephemeral, "/.raftgate/logout", &leaving).await;
    for stream in streams {
        assert!(
            tokio::time::timeout(WAIT_TIMEOUT, stream.text())
                .await
                .unwrap()
                .is_err()
        );
    }

    // The provider accepts each refresh token once. The voters die one by one.
    let mut cookie = cookies(&site.log_in("ada").await);
    for first in 0..4 {
        cookie = eventually("a renewal", async || {
            let responses = join_all(
                (first..4)
                    .cycle()
                    .take(20)
                    .map(|node| get(&site, node, "/", &cookie)),
            )
            .await;
            assert!(
                responses.iter().all(|response| response.status() == 200),
                "{responses:?}"
            );
            Some(cookies(&get(&site, ephemeral, "/", &cookie).await)).filter(|new| !new.is_empty())
        })
        .await;
        site.cluster.nodes[first].kill();
    }
}
