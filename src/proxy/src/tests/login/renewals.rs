//! Tests the renewal of sessions, and the token for the backend.

use raftgate_model::Kind::{Route, Service};

use super::site::{BROWSER, Site, cookies, form, jar, opaque};
use crate::tests::clock::{pass, pass_until, passing};
use crate::tests::gateway::{Backend, OK, block_until, service, status};
use crate::tests::notation::{body, check};

const RENEWAL: &str = "renewal: {interval: 1s}";
const FORWARDING: &str = "{renewal: {}, forwardAccessToken: true}";

/// Repeats a request until it causes a call to the provider, and returns that response.
fn visit_until_renewal(site: &Site, cookie: &str) -> String {
    let (before, mut response) = (site.calls("/token"), String::new());
    pass_until("a renewal", || {
        response = site.visit(cookie);
        site.calls("/token") > before
    });
    response
}

#[test]
fn a_renewal_replaces_the_claims_and_the_refresh_token() {
    let mut site = Site::start("{}");
    site.configure("staff", RENEWAL, "access: {allow: [{groups: [staff]}]}");
    let cookie = site.session("groups: [staff]");
    site.renew_with("groups: [staff, ops]", "refresh_token: second-refresh");
    let response = visit_until_renewal(&site, &cookie);
    check(&response, "200 | cache-control: no-store");
    let fields = form(&body(&site.request_for("/token")));
    assert_eq!(
        [&fields["grant_type"], &fields["refresh_token"]],
        ["refresh_token", "first-refresh"]
    );
    let forwarded = site.application.seen().pop().unwrap().bytes;
    check(
        &forwarded,
        "x-consumer-groups: staff,ops | -cookie | -authorization",
    );

    site.renew_with("groups: [ops]", "{}");
    let response = visit_until_renewal(&site, &jar(&response));
    check(&response, "403");
    assert_eq!(
        form(&body(&site.request_for("/token")))["refresh_token"],
        "second-refresh"
    );

    // Without an ID token, UserInfo describes the user.
    site.renew_with("{}", "id_token: null");
    site.set_response("/user", 200, r#"{"sub": "ada", "groups": ["staff"]}"#);
    check(&visit_until_renewal(&site, &jar(&response)), "200");
    assert_eq!(
        form(&body(&site.request_for("/token")))["refresh_token"],
        "second-refresh"
    );
}

#[test]
fn a_policy_without_the_new_fields_keeps_no_token() {
    let site = Site::start("{}");
    assert!(!site.session("{}").contains(';'));
}

#[test]
fn a_session_ends_if_the_provider_refuses_it_or_names_another_user() {
    let site = Site::start(RENEWAL);
    let [disabled, replaced] = [site.session("{}"), site.session("{}")];
    site.set_response("/token", 400, r#"{"error": "invalid_grant"}"#);
    check(&visit_until_renewal(&site, &disabled), "401 | -set-cookie");
    assert_eq!(site.gateway.metrics.failing_logins(), []);
    // An outage does not bring the session back.
    site.set_response("/token", 503, "");
    site.gateway
        .expect(&format!("GET / | {BROWSER} | Cookie: {disabled}"), "302");
    site.renew_with("sub: eve", "{}");
    check(&visit_until_renewal(&site, &replaced), "401");
    assert!(
        site.gateway.metrics.failing_logins()[0]
            .1
            .contains("another user")
    );
}

#[test]
fn a_session_without_its_own_refresh_token_ends_at_its_renewal() {
    let mut site = Site::start(RENEWAL);
    site.set_response("/user", 403, "{}");
    let [own, other] = [site.session("{}"), site.session("sub: ada2")];
    let mixed = format!(
        "{}; {}",
        own.split_once("; ").unwrap().0,
        other.split_once("; ").unwrap().1
    );
    site.tokens = "{}".to_owned();
    let tokenless = site.session("{}");
    assert!(
        site.gateway.metrics.failing_logins()[0]
            .1
            .contains("no refresh token")
    );
    for cookie in [mixed, tokenless] {
        pass_until("the end", || status(&site.visit(&cookie)) == 401);
    }
    assert_eq!(site.calls("/token"), 3);
}

#[test]
fn parallel_and_late_requests_share_one_call() {
    let mut site = Site::start("{}");
    site.configure("staff", FORWARDING, "{}");
    site.tokens = "{refresh_token: first-refresh, expires_in: 1}".to_owned();
    let cookie = site.session("{}");
    site.renew_with("{}", "expires_in: 300");
    pass(1_000);
    std::thread::scope(|scope| {
        for _ in 0..20 {
            scope.spawn(|| {
                block_until("the new cookies", || {
                    let response = site.visit(&cookie);
                    check(&response, "200");
                    !cookies(&response).is_empty()
                });
            });
        }
    });
    assert_eq!(site.calls("/token"), 2);
}

#[test]
fn a_renewal_neither_extends_a_session_nor_undoes_a_logout() {
    let mut site = Site::start(RENEWAL);
    let cookie = site.session("{}");
    site.renew_with("{}", "{}");
    let response = visit_until_renewal(&site, &cookie);
    assert!(!response.contains("Max-Age=28800"), "{response}");
    let renewed = jar(&response);
    site.configure(
        "staff",
        &format!("{{{RENEWAL}, sessionLifetime: 1s}}"),
        "{}",
    );
    check(&site.visit(&renewed), "401");
    site.configure("staff", RENEWAL, "{}");
    check(&site.visit(&renewed), "200");
    site.gateway.log_out("staff", Some("ada"));
    check(&site.visit(&renewed), "401");
    check(&site.visit(&cookie), "401");
}

#[test]
fn an_outage_extends_a_session_for_a_bounded_time() {
    let mut site = Site::start(RENEWAL);
    let cookie = site.session("{}");
    site.set_response("/token", 503, "");
    check(&visit_until_renewal(&site, &cookie), "200 | -set-cookie");
    assert!(
        site.gateway.metrics.failing_logins()[0]
            .1
            .contains("not available")
    );
    site.configure("staff", "renewal: {interval: 1s, outageGrace: 0s}", "{}");
    check(&site.visit(&cookie), r#"503 | "*cannot be renewed*""#);
    site.renew_with("{}", "{}");
    site.configure("staff", "renewal: {interval: 1s, outageGrace: 1s}", "{}");
    check(&visit_until_renewal(&site, &cookie), "200");
}

#[test]
fn a_backend_gets_only_a_current_token() {
    let mut site = Site::start(FORWARDING);
    site.tokens = "{refresh_token: first-refresh, expires_in: 300}".to_owned();
    let request = format!(
        "GET / | Host: localhost | Authorization: Bearer own | Cookie: {}",
        site.session("{}")
    );
    site.gateway.expect(&request, "200");
    let forwarded = site.application.seen().pop().unwrap().bytes;
    check(&forwarded, "authorization: Bearer access | -cookie");
    assert!(!forwarded.contains("own"), "{forwarded}");

    site.tokens = "{refresh_token: first-refresh, expires_in: '1'}".to_owned();
    let cookie = site.session("{}");
    site.set_response("/token", 503, "");
    check(&visit_until_renewal(&site, &cookie), "503");
    site.renew_with("{}", "expires_in: 300");
    check(&visit_until_renewal(&site, &cookie), "200");
    check(
        &site.application.seen().pop().unwrap().bytes,
        "authorization: Bearer renewed",
    );
}

#[test]
fn large_tokens_are_split_and_their_parts_deleted_later() {
    let mut site = Site::start("{renewal: {interval: 1s}, forwardAccessToken: true}");
    let token = opaque(9000);
    site.tokens = format!("{{access_token: {token}, refresh_token: r, expires_in: 300}}");
    let cookie = site.session("{}");
    let sizes = Vec::from_iter(cookie.split("; ").map(str::len));
    assert!(
        sizes.len() == 4 && sizes.iter().all(|it| *it < 4096),
        "{sizes:?}"
    );
    site.renew_with("{}", &format!("{{access_token: {token}, expires_in: 300}}"));
    check(
        &site.forwarded(&cookie),
        &format!("authorization: Bearer {token} | -cookie"),
    );

    site.renew_with("{}", "expires_in: 300");
    let set = cookies(&visit_until_renewal(&site, &cookie));
    assert_eq!(
        Vec::from_iter(set.iter().map(|it| it.ends_with('='))),
        [true, true, false, false]
    );
    site.tokens = format!("access_token: {}", opaque(14_000));
    check(&site.log_in("{}"), r#"403 | "*tokens exceed*""#);
}

#[test]
fn no_other_backend_gets_the_token() {
    let mut site = Site::start(FORWARDING);
    let mirror = Backend::responding(OK);
    site.gateway
        .put(&[(Service, "copy", service(&[mirror.address]))]);
    let filter = "{type: RequestMirror, requestMirror: {backendRef: {name: copy}}}";
    let route = format!(
        "{{policies: [staff], rules: [{{filters: [{filter}], backendRefs: [{{name: s}}]}}]}}"
    );
    site.gateway.put_yaml(Route, "wiki", &route);
    let cookie = site.session("{}");
    check(&site.forwarded(&cookie), "authorization: Bearer access");
    block_until("the copy", || !mirror.seen().is_empty());
    check(&mirror.seen()[0].bytes, "-authorization | -cookie");
    site.gateway.expect(
        &format!("GET /open | Host: localhost | Cookie: {cookie}"),
        "200",
    );
    check(
        &site.application.seen().pop().unwrap().bytes,
        "-authorization | -cookie",
    );
}

#[test]
fn the_cache_stores_no_cookie_of_a_renewal() {
    let mut site = Site::start("{}");
    let public = "HTTP/1.1 200 OK\r\nCache-Control: public, max-age=600\r\nCDN-Cache-Control: \
                  max-age=600\r\nContent-Length: 0\r\n\r\n";
    let backend = Backend::responding(public);
    site.gateway
        .put(&[(Service, "s", service(&[backend.address]))]);
    site.configure("staff", FORWARDING, "cache: {}");
    site.set_response("/user", 403, "{}");
    let other = site.session("sub: bob");
    site.tokens = "{refresh_token: r, expires_in: 1}".to_owned();
    let cookie = site.session("{}");
    site.renew_with("{}", "expires_in: 300");
    check(
        &visit_until_renewal(&site, &cookie),
        "200 | cache-control: no-store | -cdn-cache-control",
    );
    check(
        &site.visit(&other),
        "200 | cache-status: *hit* | -set-cookie | cache-control: public*",
    );
}

#[test]
fn a_slow_response_does_not_bring_back_a_session_after_its_logout() {
    let site = Site::start(RENEWAL);
    let cookie = site.session("{}");
    site.renew_with("{}", "{}");
    let late = jar(&visit_until_renewal(&site, &cookie));
    let mark = jar(&site.gateway.expect(
        &format!("GET /.raftgate/logout | Host: localhost | Cookie: {cookie}"),
        "200",
    ));
    check(&site.visit(&format!("{mark}; {late}")), "401");
    check(
        &site.forwarded(&format!("{mark}; {}", site.session("{}"))),
        "-cookie",
    );
}

#[test]
fn a_token_without_a_stated_lifetime_ends_with_its_own_expiry() {
    let mut site = Site::start(FORWARDING);
    let end = raftgate_base::clock::now().0 / 1000 + 60;
    site.tokens = format!(
        "{{refresh_token: r, access_token: {}}}",
        site.token(None, &format!("exp: {end}"))
    );
    let cookie = site.session("{}");
    pass(60_000);
    site.set_response("/token", 400, r#"{"error": "temporarily_unavailable"}"#);
    check(&visit_until_renewal(&site, &cookie), "503");
    site.set_response("/token", 403, "<html>");
    check(&visit_until_renewal(&site, &cookie), "503");
}

fn sent_token(site: &Site) -> String {
    form(&body(&site.request_for("/token")))["refresh_token"].clone()
}

#[test]
fn claims_outlast_a_failure_of_user_info_for_a_bounded_time() {
    let mut site = Site::start(RENEWAL);
    site.set_response(
        "/user",
        200,
        r#"{"sub": "ada", "email": "ada@example.com", "groups": ["staff"]}"#,
    );
    let mut cookie = site.session("email: null");
    site.set_response("/user", 429, "{}");
    site.renew_with("email: null", "{}");
    for (grace, groups) in [
        ("1m", "x-consumer-groups: staff"),
        ("1s", "-x-consumer-groups"),
    ] {
        site.configure(
            "staff",
            &format!("renewal: {{interval: 1s, outageGrace: {grace}}}"),
            "{}",
        );
        cookie = jar(&visit_until_renewal(&site, &cookie));
        check(&site.application.seen().pop().unwrap().bytes, groups);
    }
    site.gateway.log_out("staff", Some("ada@example.com"));
    check(&site.visit(&cookie), "401");
}

#[test]
fn a_spent_token_is_not_sent_again_if_the_browser_or_the_provider_is_late() {
    let site = Site::start(RENEWAL);
    let first = site.session("{}");
    site.renew_with("{}", "refresh_token: second");
    let stalled = site.responses.lock().unwrap();
    check(
        &passing(|| visit_until_renewal(&site, &first)),
        "200 | -set-cookie",
    );
    drop(stalled);
    let mut second = String::new();
    block_until("the late result", || {
        second = jar(&site.visit(&first));
        !second.is_empty()
    });
    site.renew_with("{}", "refresh_token: third");
    pass(10_000);
    check(&visit_until_renewal(&site, &second), "200");
    assert_eq!(sent_token(&site), "second");
    check(&visit_until_renewal(&site, &first), "200");
    assert_eq!(sent_token(&site), "third");
}

#[test]
fn tokens_are_compressed() {
    let mut site = Site::start(FORWARDING);
    site.tokens = format!("{{refresh_token: {}}}", "r".repeat(2000));
    let cookies = site.session("{}");
    assert!(cookies.len() < 1000, "{}", cookies.len());
    check(&site.forwarded(&cookies), "authorization: Bearer access");
}

#[test]
fn tokens_of_2800_bytes_fit_into_4_kib_of_headers() {
    let mut site = Site::start("{renewal: {}, forwardAccessToken: true, providerLogout: true}");
    let id_claims = format!("picture: {}", opaque(900));
    for access in [
        opaque(2000),
        site.token(None, &format!("padding: {}", opaque(1300))),
    ] {
        site.tokens = format!(
            "{{access_token: {access}, refresh_token: {}}}",
            opaque(2800 - access.len())
        );
        let response = site.log_in(&id_claims);
        assert!(response.len() < 3900, "{}", response.len());
        check(
            &site.forwarded(&jar(&response)),
            &format!("authorization: Bearer {access}"),
        );
    }
}

#[test]
fn a_token_that_dex_has_replaced_is_explained() {
    let site = Site::start(RENEWAL);
    let cookie = site.session("{}");
    site.set_response("/token", 400,
        r#"{"error": "invalid_request", "error_description": "has already been claimed by another client."}"#);
    check(&visit_until_renewal(&site, &cookie), "401");
    assert!(
        site.gateway.metrics.failing_logins()[0]
            .1
            .contains("remove `renewal`")
    );
}
