//! Tests a browser's way through a login, by docs/guides/login.md.

mod logouts;
mod renewals;
mod sessions;
mod site;

use aws_lc_rs::signature::Ed25519KeyPair;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use self::site::{Attempt, BROWSER, Site, cookies, form, jar};
use super::gateway::{Backend, Gateway, OK, block_until};
use super::notation::{body, check, values};
use crate::tests::clock::pass;

const ATTRIBUTES: &str = "Path=/; Secure; HttpOnly; SameSite=Lax";
const USER_HEADER: &str = "claimHeaders: {X-User: email}";

#[test]
fn a_browser_logs_in_and_returns_to_its_url() {
    let site = Site::start(USER_HEADER);
    let expected = format!(
        "302 | location: {}/start?realm=1&* | cache-control: no-store
        set-cookie: __Host-*; Max-Age=600; {ATTRIBUTES}",
        site.issuer
    );
    let redirect = site
        .gateway
        .expect(&format!("GET /page?a=1 | {BROWSER}"), &expected);
    let attempt = Attempt::of(&redirect);
    let callback = "http://localhost/.raftgate/callback";
    for (name, value) in [
        ("response_type", "code"),
        ("client_id", "wiki"),
        ("redirect_uri", callback),
        ("scope", "openid email profile"),
        ("code_challenge_method", "S256"),
    ] {
        assert_eq!(attempt.parameters[name], value);
    }
    assert_ne!(attempt.parameters["state"], attempt.parameters["nonce"]);
    assert_eq!(site.application.seen(), []);

    site.issue(&attempt, "groups: [staff, ops]");
    let response = site.call_back(&attempt, &format!("code=a%26b&iss={}", site.issuer));
    check(
        &response,
        "302 | location: http://localhost/page?a=1 | cache-control: no-store",
    );
    let (name, _) = attempt.cookie.split_once('=').unwrap();
    let set = values(&response, "set-cookie");
    assert_eq!(set[0], format!("{name}=; Max-Age=0; {ATTRIBUTES}"));
    assert!(set[1].starts_with("__Host-"));
    assert!(set[1].ends_with(&format!("; Max-Age=28800; {ATTRIBUTES}")));

    let request = site.request_for("/token");
    check(
        &request,
        "POST /token | content-type: application/x-www-form-urlencoded | -authorization",
    );
    let fields = form(&body(&request));
    for (name, value) in [
        ("grant_type", "authorization_code"),
        ("code", "a&b"),
        ("client_id", "wiki"),
        ("redirect_uri", callback),
    ] {
        assert_eq!(fields[name], value);
    }
    let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(&fields["code_verifier"]));
    assert_eq!(attempt.parameters["code_challenge"], challenge);
    assert!(!redirect.contains(&fields["code_verifier"]));

    let forwarded = site.forwarded(&cookies(&response)[1]);
    check(
        &forwarded,
        "x-user: ada@example.com | x-consumer-groups: *staff* | -cookie",
    );
}

#[test]
pub(super) fn only_navigations_are_redirected() {
    let site = Site::start("scopes: [groups, openid]");
    for (request, expected) in [
        ("GET / | Accept: text/html, */*", "302"),
        ("GET / | Sec-Fetch-Mode: navigate", "302"),
        (
            "GET / | Accept: text/html | Sec-Fetch-Mode: cors",
            "401 | -set-cookie",
        ),
        (
            "GET / | Accept: text/html | Sec-Fetch-Mode: same-origin",
            "302",
        ),
        ("GET / | Accept: */* | Sec-Fetch-Mode: same-origin", "401"),
        ("GET / | Accept: application/json", "401"),
        ("GET /", "401"),
        ("POST / | Accept: text/html", "401"),
        ("GET /open | Accept: text/html", "200"),
    ] {
        site.gateway
            .expect(&format!("{request} | Host: localhost"), expected);
    }
    assert_eq!(site.begin("/").parameters["scope"], "openid groups");
}

#[test]
fn a_login_needs_https() {
    let site = Site::start("{}");
    let request = "GET / | Host: wiki.example | Accept: text/html";
    site.gateway.expect(request, r#"500 | "*needs HTTPS*""#);
    let secure = format!("{request} | X-Forwarded-Proto: https");
    let attempt = Attempt::of(&site.gateway.expect(&secure, "302"));
    let callback = "https://wiki.example/.raftgate/callback";
    assert_eq!(attempt.parameters["redirect_uri"], callback);
}

#[test]
pub(super) fn the_paths_are_reserved_only_if_a_policy_has_a_login() {
    let gateway = Gateway::to(&Backend::responding(OK));
    gateway.expect("GET /.raftgate/callback", r#""ok""#);
    gateway.expect("GET /.raftgate/logout", r#""ok""#);
}

#[test]
pub(super) fn the_client_secret_is_sent_as_the_provider_supports() {
    let mut site = Site::start("clientSecret: 'a:b'");
    site.session("{}");
    let request = site.request_for("/token");
    let credentials = STANDARD.encode("wiki:a%3Ab");
    check(&request, &format!("authorization: Basic {credentials}"));
    assert!(!request.contains("client_secret"));

    let methods = vec!["client_secret_post".to_owned()];
    site.endpoints.token_endpoint_auth_methods_supported = Some(methods);
    site.configure("staff", "clientSecret: other", "{}");
    site.session("{}");
    let request = site.request_for("/token");
    check(&request, "-authorization");
    assert_eq!(form(&body(&request))["client_secret"], "other");

    site.endpoints.token_endpoint_auth_methods_supported = None;
    site.configure(
        "staff",
        "{clientSecret: third, clientAuthentication: client_secret_post}",
        "{}",
    );
    site.session("{}");
    assert_eq!(
        form(&body(&site.request_for("/token")))["client_secret"],
        "third"
    );
}

#[test]
pub(super) fn a_callback_must_match_an_attempt_of_this_browser_and_host() {
    let site = Site::start("{}");
    let attempt = site.begin("/");
    let other = site.begin("/");
    site.issue(&attempt, "{}");
    let state = &attempt.parameters["state"];
    let (name, _) = attempt.cookie.split_once('=').unwrap();
    let (_, other_value) = other.cookie.split_once('=').unwrap();
    for (query, host, cookie) in [
        ("state=other", "localhost", &*attempt.cookie),
        ("", "localhost", &attempt.cookie),
        (&format!("state={state}"), "localhost", "a=b"),
        (&format!("state={state}"), "localhost", &other.cookie),
        (
            &format!("state={state}"),
            "localhost",
            &format!("{name}={other_value}"),
        ),
        (
            &format!("state={state}"),
            "other.localhost",
            &attempt.cookie,
        ),
    ] {
        let request =
            format!("GET /.raftgate/callback?code=c&{query} | Host: {host} | Cookie: {cookie}");
        site.gateway.expect(&request, "400 | -set-cookie");
    }
    check(&site.request_for("/token"), "nothing");
    check(&site.call_back(&other, "code=c"), r#"403 | "*nonce*""#);
    check(&site.call_back(&attempt, "code=c"), "302");
}

#[test]
pub(super) fn an_attempt_ends_after_ten_minutes() {
    let site = Site::start("{}");
    let table = site.gateway.live.load();
    let key = table.login_key().unwrap();
    for (minutes, expected) in [(5, "302"), (11, "400")] {
        let mut attempt = site.begin("/");
        site.issue(&attempt, "{}");
        // Tests share the clock, so this one makes the cookie older instead.
        let (name, value) = attempt.cookie.split_once('=').unwrap();
        let context = format!("{name} localhost");
        let plain = key.open(context.as_bytes(), value.as_bytes()).unwrap();
        let mut content: Value = serde_json::from_slice(&plain).unwrap();
        content["end"] = (content["end"].as_u64().unwrap() - minutes * 60_000).into();
        let value = key.seal(context.as_bytes(), content.to_string().into_bytes());
        attempt.cookie = format!("{name}={}", value.unwrap());
        check(&site.call_back(&attempt, "code=c"), expected);
    }
}

#[test]
pub(super) fn a_browser_keeps_its_newest_attempts() {
    let site = Site::start("{}");
    for (target, kept) in [("/".to_owned(), 16), (format!("/{}", "a".repeat(1500)), 2)] {
        let mut jar = vec![site.session("{}")];
        let mut attempts = Vec::new();
        for _ in 0..20 {
            // On another host the session is not valid, but it must not be evicted.
            let cookie = jar.join("; ");
            let request =
                format!("GET {target} | Host: a.localhost | Accept: text/html | Cookie: {cookie}");
            let mut set = cookies(&site.gateway.expect(&request, "302"));
            attempts.extend(set.pop());
            jar.retain(|cookie| !set.iter().any(|deletion| cookie.starts_with(deletion)));
            jar.extend(attempts.last().cloned());
        }
        assert_eq!(jar[1..], attempts[20 - kept..]);
    }
}

#[test]
fn the_user_returns_to_this_host_and_a_long_url_is_shortened() {
    let site = Site::start("{}");
    let longest = format!("/a?{}", "b".repeat(2045));
    for (target, location) in [
        ("//other.example/a", "/*other.example/a"),
        (&longest, &longest),
        (&format!("{longest}b"), "/a"),
        (&"/a".repeat(1025), "/"),
    ] {
        let attempt = site.begin(target);
        site.issue(&attempt, "{}");
        let response = site.call_back(&attempt, "code=c");
        check(&response, &format!("location: http://localhost{location}"));
    }
}

#[test]
pub(super) fn a_token_must_be_for_this_login() {
    let mut site = Site::start(USER_HEADER);
    for (changes, cause) in [
        ("nonce: other", "nonce"),
        ("nonce: null", "nonce"),
        ("iss: https://other.example", "another issuer"),
        ("aud: other", "another audience"),
        ("{aud: [wiki, other], azp: other}", "another client"),
        ("exp: 1", "expired"),
        ("sub: null", "no subject"),
        ("sub: ''", "no subject"),
        ("email_verified: false", "allowUnverifiedEmail"),
    ] {
        check(
            &site.log_in(changes),
            &format!(r#"403 | -set-cookie | "*{cause}*""#),
        );
    }
    site.session("{aud: [wiki, other], azp: wiki, email_verified: true}");
    site.key = Ed25519KeyPair::generate().unwrap();
    check(&site.log_in("{}"), "403 | -set-cookie");
}

#[test]
pub(super) fn a_refusal_gives_403_and_an_outage_503() {
    let site = Site::start("{}");
    let attempt = site.begin("/");
    site.issue(&attempt, "{}");
    for (query, cause) in [
        ("code=c&iss=https://other.example", "another issuer"),
        ("error=access_denied", "access_denied"),
        ("error=call+555", "unknown error"),
    ] {
        check(
            &site.call_back(&attempt, query),
            &format!(r#"403 | "*{cause}*""#),
        );
    }
    check(&site.request_for("/token"), "nothing");
    for (status, body, expected) in [
        (
            400,
            r#"{"error": "invalid_grant"}"#,
            r#"403 | "*invalid_grant*""#,
        ),
        (
            401,
            r#"{"error": "invalid_client"}"#,
            r#"403 | "*ID and secret*""#,
        ),
        (200, "{}", r#"403 | "*no ID token*""#),
        (200, "<html>", "503"),
        (429, "{}", "503"),
        (500, "{}", "503"),
    ] {
        site.set_response("/token", status, body);
        check(&site.call_back(&attempt, "code=c"), expected);
    }
}

#[test]
pub(super) fn userinfo_adds_the_claims_that_the_token_lacks() {
    let site = Site::start("claimHeaders: {X-User: email, X-Team: team}");
    site.session("{team: a, groups: [], preferred_username: ada}");
    check(&site.request_for("/user"), "nothing");

    site.set_response(
        "/user",
        200,
        r#"{"sub": "ada", "team": "b", "email": "eve@example.com"}"#,
    );
    let forwarded = site.forwarded(&site.session("{}"));
    check(&forwarded, "x-team: b | x-user: ada@example.com");
    check(
        &site.request_for("/user"),
        "GET /user | authorization: Bearer access",
    );

    site.set_response("/user", 403, "{}");
    check(
        &site.forwarded(&site.session("{}")),
        "-x-team | x-user: ada@example.com",
    );
    site.set_response("/user", 503, "{}");
    check(&site.log_in("{}"), "503");
    site.session("team: a");
    site.set_response("/user", 200, r#"{"sub": "eve"}"#);
    check(&site.log_in("{}"), r#"403 | "*another user*""#);
    let unverified = r#"{"sub": "ada", "email": "boss@example.com", "email_verified": false}"#;
    site.set_response("/user", 200, unverified);
    check(&site.log_in("{email: null, email_verified: true}"), "403");
}

#[test]
pub(super) fn the_provider_gets_further_parameters() {
    let site = Site::start("parameters: {prompt: select_account consent, hd: 'a&b'}");
    let parameters = site.begin("/").parameters;
    assert_eq!(
        [&parameters["prompt"], &parameters["hd"]],
        ["select_account consent", "a&b"]
    );
}

#[test]
fn a_finished_login_leads_to_the_application() {
    let site = Site::start("{}");
    let [attempt, mut other_tab] = [site.begin("/wiki/a?b"), site.begin("/c")];
    site.issue(&attempt, "{}");
    let session = jar(&site.call_back(&attempt, "code=c"));
    let back = format!("GET /.raftgate/callback?code=c&state=old | {BROWSER} | Cookie: {session}");
    site.gateway
        .expect(&back, "302 | location: http://localhost/wiki/a");
    other_tab.cookie = format!("{session}; {}", other_tab.cookie);
    check(
        &site.call_back(&other_tab, "error=temporarily_unavailable"),
        "302 | location: http://localhost/c",
    );
    assert_eq!(site.calls("/token"), 1);
}

#[test]
pub(super) fn a_domain_needs_an_address_that_the_provider_has_verified() {
    let mut site = Site::start("{}");
    let earlier = site.session("email: eve@other.example");
    site.configure("staff", "emailDomains: [Example.com]", "{}");
    check(&site.visit(&earlier), "401");
    for (claims, user_info, expected) in [
        ("email_verified: true", "", "302"),
        ("{email_verified: true, email: ada@EXAMPLE.com}", "", "302"),
        (
            "{}",
            r#", "email": "ada@example.com", "email_verified": true"#,
            "302",
        ),
        (
            "{}",
            r#", "email": "ada@other.example", "email_verified": true"#,
            "403",
        ),
        ("{}", "", r#"403 | "*does not state*""#),
        ("email_verified: false", "", "403"),
        ("{email_verified: true, email: null}", "", "403"),
        (
            "{email_verified: true, email: ada@sub.example.com}",
            "",
            r#"403 | "*domain*""#,
        ),
        (
            "{email_verified: true, email: ada@example.com.other.example}",
            "",
            "403",
        ),
        (
            "{email_verified: true, email: ada@other.example@example.com}",
            "",
            "403",
        ),
    ] {
        site.set_response("/user", 200, &format!(r#"{{"sub": "ada"{user_info}}}"#));
        check(&site.log_in(claims), expected);
    }
}

#[test]
pub(super) fn an_issuer_for_all_tenants_admits_only_the_listed_ones() {
    let mut site = Site::start("{}");
    let [own, other] = ["1", "2"].map(|it| format!("{}-aaaa-aaaa-aaaa-aaaaaaaaaaaa", it.repeat(8)));
    let base = site.issuer.clone();
    let settings = format!("{{issuer: {base}/organizations/v2.0, tenants: [{own}]}}");
    site.configure("staff", &settings, "{}");
    for (issuer, tenant, expected) in [
        (&*own, &*own, "302"),
        (&other, &other, r#"403 | "*`tenants`*""#),
        (&other, &own, r#"403 | "*another issuer*""#),
        ("organizations", "null", "403"),
    ] {
        check(
            &site.log_in(&format!("{{iss: {base}/{issuer}/v2.0, tid: {tenant}}}")),
            expected,
        );
    }
}

#[test]
pub(super) fn a_login_waits_for_keys_that_arrive_slowly() {
    let mut site = Site::start("{}");
    let attempt = site.begin("/");
    site.key = Ed25519KeyPair::generate().unwrap();
    site.issue(&attempt, "{}");
    let table = site.gateway.live.load();
    let source = &table.logins().next().unwrap().1.tokens.keys;
    site.gateway.issuer_keys.retain(|_| false);
    std::thread::scope(|scope| {
        let response = scope.spawn(|| site.call_back(&attempt, "code=c"));
        block_until("the request for keys", || {
            site.gateway.issuer_keys.take_asked().contains(source)
        });
        pass(1500);
        site.provide_keys();
        check(&response.join().unwrap(), "302");
    });
}

#[test]
pub(super) fn an_unsupported_algorithm_is_named() {
    let site = Site::start("{}");
    let attempt = site.begin("/");
    let header = URL_SAFE_NO_PAD.encode(r#"{"alg":"ES512"}"#);
    site.set_response(
        "/token",
        200,
        &format!(r#"{{"id_token": "{header}.e30.e30"}}"#),
    );
    check(
        &site.call_back(&attempt, "code=c"),
        r#"403 | "*ES512 is not supported*""#,
    );
}
