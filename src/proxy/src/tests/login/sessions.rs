//! Tests what a session allows, and how it ends.

use raftgate_base::time;
use raftgate_model::Kind::{Policy, Route};

use super::site::{Attempt, BROWSER, Site, cookies, jar};
use super::{ATTRIBUTES, USER_HEADER};
use crate::tests::clock::pass;
use crate::tests::gateway::block_until;
use crate::tests::notation::check;

/// A policy's section that passes the session's claims to the application.
const SHOW_CLAIMS: &str = r#"script: {source: 'function envoy_on_request(h)
    h:headers():add("x-claims", json.encode(h:caller().claims)) end'}"#;

#[test]
fn a_session_covers_one_host_and_one_policy() {
    let mut site = Site::start("{}");
    let cookie = site.session("{}");
    check(&site.visit(&cookie), "200");
    let (name, value) = cookie.split_once('=').unwrap();
    let letter = if value.starts_with('A') { 'B' } else { 'A' };
    let forged = format!("{name}={letter}{}", &value[1..]);
    check(&site.visit(&forged), "401");
    site.gateway
        .expect(&format!("GET / | {BROWSER} | Cookie: {forged}"), "302");
    site.gateway.expect(
        &format!("GET / | Host: other.localhost | Cookie: {cookie}"),
        "401",
    );

    site.configure("admins", "{}", "{}");
    let route = "{policies: [admins], rules: [{backendRefs: [{name: s}]}]}";
    site.gateway.put_yaml(Route, "wiki", route);
    let second = site.session("{}");
    let (second_name, _) = second.split_once('=').unwrap();
    assert_ne!(name, second_name);
    check(&site.visit(&format!("{second_name}={value}")), "401");
    check(&site.visit(&format!("{cookie}; {second}")), "200");
}

#[test]
fn changing_the_client_the_kept_claims_or_the_key_ends_a_session() {
    let mut site = Site::start("{}");
    let cookie = site.session("{}");
    let other_issuer = format!("issuer: {}/other", site.issuer);
    for (settings, expected) in [
        (&*other_issuer, "401"),
        ("clientId: other", "401"),
        ("claims: [team]", "401"),
        ("groups: [staff]", "401"),
        ("allowUnverifiedEmail: true", "401"),
        ("{scopes: [], clientSecret: new}", "200"),
    ] {
        site.configure("staff", settings, "{}");
        check(&site.visit(&cookie), expected);
    }
    site.gateway.set_login_key("the second key");
    check(&site.visit(&cookie), "401");
}

#[test]
fn a_session_ends_with_the_shorter_of_its_own_and_the_current_lifetime() {
    let mut site = Site::start("{}");
    let long = site.session("{}");
    site.configure("staff", "sessionLifetime: 1s", "{}");
    let short = site.session("{}");
    site.configure("staff", "sessionLifetime: 1h", "{}");
    check(&site.visit(&short), "200");
    pass(1_000);
    check(&site.visit(&short), "401");
    check(&site.visit(&long), "200");
    site.configure("staff", "sessionLifetime: 1s", "{}");
    check(&site.visit(&long), "401");
}

#[test]
fn no_backend_gets_the_cookie_or_a_forged_identity() {
    let site = Site::start(USER_HEADER);
    let cookie = site.session("{}");
    for (path, user) in [("/", "x-user: ada@example.com"), ("/open", "-x-user")] {
        let request = format!(
            "GET {path} | Host: localhost | Cookie: a=1; {cookie}; b=2
            X-User: root | X_User: root | X-Consumer-Groups: root"
        );
        site.gateway.expect(&request, "200");
        let forwarded = site.application.seen().pop().unwrap().bytes;
        check(&forwarded, &format!("{user} | cookie: a=1; b=2"));
        assert!(!forwarded.contains("root"), "{forwarded}");
    }
}

#[test]
fn another_origin_can_only_read() {
    let site = Site::start("{}");
    let cookie = site.session("{}");
    let websocket = "GET / | Connection: upgrade | Upgrade: websocket | Sec-WebSocket-Version: 13
        Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA== | Origin: http://other.localhost";
    for (request, expected) in [
        ("GET / | Sec-Fetch-Site: cross-site", "200"),
        ("POST /", "200"),
        ("POST / | Origin: http://localhost", "200"),
        ("POST / | Sec-Fetch-Site: same-origin | Origin: null", "200"),
        ("POST / | Sec-Fetch-Site: none", "200"),
        ("POST / | Sec-Fetch-Site: same-site", "403"),
        ("POST / | Origin: null", "403"),
        ("DELETE / | Origin: http://localhost:81", "403"),
        (websocket, "403"),
    ] {
        let request = format!("{request} | Host: localhost | Cookie: {cookie}");
        site.gateway.expect(&request, expected);
    }
}

#[test]
fn access_rules_use_the_groups_and_claims() {
    let mut site = Site::start("{}");
    let access = "access: {allow: [{groups: [staff]}, {claims: {team: [blue]}}]}";
    site.configure("staff", "groupsClaim: roles", access);
    for (claims, expected) in [
        ("roles: [guests, staff]", "200"),
        ("team: blue", "200"),
        ("{roles: [guests], groups: [staff], team: red}", "403"),
    ] {
        let cookie = site.session(claims);
        site.gateway
            .expect(&format!("GET / | {BROWSER} | Cookie: {cookie}"), expected);
    }
}

#[test]
fn a_session_keeps_only_the_listed_claims_and_groups() {
    let mut site = Site::start("{}");
    let groups = Vec::from_iter((0..300).map(|number| format!("department-{number}")));
    let claims = format!("{{groups: {groups:?}, team: blue, phone: '555'}}");
    check(
        &site.forwarded(&site.session(&claims)),
        "-x-consumer-groups",
    );
    site.configure("staff", "claims: [team]", "{}");
    let long = format!("team: {}", "a".repeat(3000));
    check(&site.log_in(&long), r#"403 | "*exceed a cookie*""#);
    site.configure(
        "staff",
        "{groups: [department-7], claims: [team]}",
        SHOW_CLAIMS,
    );
    check(
        &site.forwarded(&site.session(&claims)),
        r#"x-consumer-groups: department-7
        x-claims: {"email":"ada@example.com","groups":["department-7"],"sub":"ada","team":"blue"}"#,
    );
}

#[test]
fn an_unverified_address_is_used_only_if_that_is_allowed() {
    let mut site = Site::start("{}");
    site.configure("staff", "{}", SHOW_CLAIMS);
    let cookie = site.session("email_verified: false");
    check(&site.forwarded(&cookie), r#"x-claims: {"sub":"ada"}"#);
    let settings = format!("{{{USER_HEADER}, allowUnverifiedEmail: true}}");
    site.configure("staff", &settings, "{}");
    let cookie = site.session("email_verified: false");
    check(&site.forwarded(&cookie), "x-user: ada@example.com");
}

#[test]
fn a_browser_logs_out() {
    let site = Site::start("{}");
    let own = [site.session("{}"), site.begin("/").cookie];
    let request = format!(
        "GET /.raftgate/logout | Host: localhost | Cookie: a=1; {}",
        own.join("; ")
    );
    let expected = format!(
        r#"200 | "*logged out*" | cache-control: no-store | set-cookie: *=; Max-Age=0; {ATTRIBUTES}"#
    );
    let deletions = own
        .each_ref()
        .map(|cookie| cookie.split_inclusive('=').next().unwrap());
    assert_eq!(
        cookies(&site.gateway.expect(&request, &expected)),
        deletions
    );

    for (method, rest, expected) in [
        ("GET", "?rd=/bye", "303 | location: /bye"),
        ("GET", "?rd=//other.example", "400"),
        ("GET", "?rd=/%5Cother.example", "400"),
        ("GET", "?rd=/%09/other.example", "400"),
        ("GET", "?rd=https://other.example", "400"),
        ("GET", " | Sec-Fetch-Site: cross-site", "403"),
        ("POST", " | Sec-Fetch-Site: same-origin", "200"),
        ("POST", " | Origin: http://localhost", "200"),
        ("POST", &format!(" | Cookie: {}", own[0]), "200"),
        ("POST", "", r#"400 | "*back-channel*""#),
        ("GET", "?logout_token=a", r#"400 | "*back-channel*""#),
    ] {
        let request = format!("{method} /.raftgate/logout{rest} | Host: localhost");
        site.gateway.expect(&request, expected);
    }
}

#[test]
fn an_admin_ends_the_earlier_sessions_of_one_user_or_of_all() {
    let mut site = Site::start("{}");
    site.set_response("/user", 403, "{}");
    let bob = site.session("{sub: bob, email: bob@example.com}");
    for (claims, subject) in [
        ("{}", "ada"),
        ("{}", "ADA@example.com"),
        ("email_verified: false", "ada@example.com"),
        ("preferred_username: Countess", "countess"),
    ] {
        let ada = site.session(claims);
        site.gateway.log_out("another-policy", Some(subject));
        check(&site.visit(&ada), "200");
        site.gateway.log_out("staff", Some(subject));
        check(&site.visit(&ada), "401");
        check(&site.visit(&bob), "200");
    }
    let latest = site.session("{}");
    site.gateway.log_out("staff", None);
    check(&site.visit(&bob), "401");
    check(&site.visit(&latest), "401");
    check(&site.visit(&site.session("{}")), "200");
}

#[test]
fn groups_that_exceed_a_cookie_shrink_to_those_that_policies_name() {
    let mut site = Site::start("{}");
    let groups = Vec::from_iter((0..300).map(|number| format!("Department {number}")));
    let claims = format!("groups: {groups:?}");
    site.configure(
        "staff",
        "{}",
        "access: {allow: [{groups: [Department 7, other]}]}",
    );
    let cookie = site.session(&claims);
    check(&site.forwarded(&cookie), "x-consumer-groups: Department 7");

    // A policy that names too many of them locks no user out.
    let all = Vec::from_iter(groups.chunks(50).map(|it| format!("{{groups: {it:?}}}")));
    site.gateway.put_yaml(
        Policy,
        "greedy",
        &format!("access: {{allow: [{}]}}", all.join(", ")),
    );
    check(
        &site.forwarded(&site.session(&claims)),
        "x-consumer-groups: Department 7",
    );

    // The session has dropped a group that now matters, so a login replaces it.
    site.configure("staff", "{}", "access: {allow: [{groups: [Department 8]}]}");
    check(&site.visit(&cookie), "403");
    site.gateway
        .expect(&format!("GET / | {BROWSER} | Cookie: {cookie}"), "302");
    site.configure("staff", "{}", "access: {allow: [{groups: [other]}]}");
    let response = site
        .gateway
        .expect(&format!("GET / | {BROWSER} | Cookie: {cookie}"), "302");
    site.issue(&Attempt::of(&response), &claims);
    let cookie = jar(&site.call_back(&Attempt::of(&response), "code=c"));
    site.gateway
        .expect(&format!("GET / | {BROWSER} | Cookie: {cookie}"), "403");
}

#[test]
fn only_admins_see_why_a_user_is_not_allowed() {
    for (claims, cause) in [
        (
            "groups: [/staff]",
            r#"expects staff in the claim `groups`, but the token has ["/staff"]"#,
        ),
        (
            "{}",
            "lacks it; only the access token has realm_access; the ID token has sub, email",
        ),
    ] {
        let mut site = Site::start("{}");
        site.configure("staff", "{}", "access: {allow: [{groups: [staff]}]}");
        site.tokens = format!(
            "access_token: {}",
            site.token(None, "realm_access: {roles: [staff]}")
        );
        site.gateway
            .records
            .kept
            .set_budget(1 << 20, raftgate_model::Timestamp(0));
        let response = site.visit(&site.session(claims));
        check(&response, "403");
        assert!(!response.contains("groups"), "{response}");
        let recent = || {
            site.gateway
                .records
                .error_groups(&Default::default(), time::now())
        };
        block_until("the record", || {
            recent().iter().any(|group| !group.examples.is_empty())
        });
        let detail = &recent()[0].examples[0].detail;
        assert!(detail.ends_with(cause), "{detail}");
    }
}

#[test]
fn a_login_for_one_place_keeps_its_own_paths() {
    let mut site = Site::start("{}");
    site.configure("staff", "{}", "{appliesTo: {paths: [/admin]}}");
    site.gateway
        .expect(&format!("GET /home | {BROWSER}"), "200");
    let attempt = site.begin("/admin");
    site.issue(&attempt, "{}");
    let cookie = super::site::jar(&site.call_back(&attempt, "code=c"));
    for path in ["/admin", "/.raftgate/logout"] {
        site.gateway
            .expect(&format!("GET {path} | {BROWSER} | Cookie: {cookie}"), "200");
    }
}
