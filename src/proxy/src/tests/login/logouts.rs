//! Tests the logouts that involve the provider.

use raftgate_model::Kind::Service;
use raftgate_table::policy::unverified_claims;

use super::site::{Attempt, BROWSER, Site, cookies, form, jar, opaque};
use crate::tests::gateway::{field, service};
use crate::tests::notation::{body, check};
use crate::tests::revocations::{assert_open, assert_revoked, streaming, websocket};

const EVENT: &str = "iat: 1000, events: {'http://schemas.openid.net/event/backchannel-logout': {}}";

fn parameters(redirect: &str) -> std::collections::BTreeMap<String, String> {
    form(
        field(redirect, "location")
            .unwrap()
            .split_once('?')
            .unwrap()
            .1,
    )
}

#[test]
fn a_logout_revokes_the_token_and_returns_from_the_provider() {
    let site = Site::start("providerLogout: true");
    site.set_response("/revoke", 200, "");
    for (query, last) in [
        ("", r#"200 | "*logged out*""#),
        ("?rd=/bye%3Fa", "303 | location: /bye?a"),
    ] {
        let request = format!(
            "GET /.raftgate/logout{query} | Host: localhost | Cookie: {}",
            site.session("{}")
        );
        let response = site
            .gateway
            .expect(&request, &format!("303 | location: {}/end?*", site.issuer));
        assert_eq!(
            cookies(&response)
                .iter()
                .filter(|it| it.ends_with('='))
                .count(),
            2
        );
        assert_eq!(
            form(&body(&site.request_for("/revoke")))["token"],
            "first-refresh"
        );
        let sent = parameters(&response);
        assert_eq!(sent["client_id"], "wiki");
        assert_eq!(
            sent["post_logout_redirect_uri"],
            "http://localhost/.raftgate/callback"
        );
        let back = format!(
            "GET /.raftgate/callback?state={} | Sec-Fetch-Site: cross-site",
            sent["state"]
        );
        site.gateway.expect(&back, last);
    }
    // This state has the path //other.example.
    site.gateway.expect(
        "GET /.raftgate/callback?state=logout.Ly9vdGhlci5leGFtcGxl",
        "400",
    );
    assert_eq!(site.gateway.metrics.failing_logins(), []);

    site.set_response(
        "/revoke",
        400,
        r#"{"error": "bad", "error_description": "not first-refresh"}"#,
    );
    let request = format!(
        "GET /.raftgate/logout | Host: localhost | Cookie: {}",
        site.session("{}")
    );
    site.gateway.expect(&request, "303");
    let (_, cause) = &site.gateway.metrics.failing_logins()[0];
    assert!(cause.ends_with("bad (not [hidden])"), "{cause}");
}

#[test]
fn a_refused_user_can_log_in_as_another_one() {
    let mut site = Site::start("{}");
    site.set_response("/revoke", 200, "");
    let access = "access: {allow: [{groups: [staff]}]}";
    let link = |page: &str| {
        Some(
            page.split_once("href=\"")?
                .1
                .split_once('"')?
                .0
                .replace("&amp;", "&"),
        )
    };
    site.configure("staff", "{}", access);
    let request = format!("GET /a?b=%22 | {BROWSER} | Cookie: {}", site.session("{}"));
    assert_eq!(link(&site.gateway.expect(&request, "403")), None);

    site.configure("staff", "providerLogout: true", access);
    let switch = format!(
        "GET {} | {BROWSER}",
        link(&site.gateway.expect(&request, "403")).unwrap()
    );
    let state = &parameters(&site.gateway.expect(&switch, "303"))["state"];
    site.gateway.expect(
        &format!("GET /.raftgate/callback?state={state}"),
        "303 | location: /a?b=%22",
    );

    // Google has no endpoint for a logout.
    site.endpoints.end_session_endpoint = None;
    site.configure(
        "staff",
        "{providerLogout: true, emailDomains: [other.example], parameters: {prompt: consent}}",
        "{}",
    );
    let switch = format!("GET {} | {BROWSER}", link(&site.log_in("{}")).unwrap());
    let attempt = Attempt::of(&site.gateway.expect(&switch, "302"));
    assert_eq!(attempt.parameters["prompt"], "select_account consent");
}

/// Sends a logout token with these claims, and commits what reaches the queue. Returns the response and
/// the number of writes.
fn send_logout(site: &mut Site, claims: &str) -> (String, usize) {
    let form = format!("logout_token={}", site.token(None, claims));
    let request = format!(
        "POST /.raftgate/logout HTTP/1.1\r\nHost: localhost\r\nConnection: \
         close\r\nContent-Length: {}\r\n\r\n{form}",
        form.len()
    );
    site.gateway.with_logouts_written(request)
}

#[test]
fn a_provider_ends_one_session_or_all_of_a_user() {
    let mut site = Site::start("backChannelLogout: true");
    site.set_response("/user", 403, "{}");
    let sessions = [
        "sid: laptop",
        "sid: phone",
        "{sub: bob, preferred_username: ada}",
    ]
    .map(|it| site.session(it));
    for (claims, writes, statuses) in [
        ("sid: laptop", 1, ["401", "200", "200"]),
        ("sid: laptop", 0, ["401", "200", "200"]),
        ("sub: ada", 1, ["401", "401", "200"]),
    ] {
        let (response, written) = send_logout(&mut site, &format!("{{{claims}, {EVENT}}}"));
        check(&response, "200 | cache-control: no-store");
        assert_eq!(written, writes, "{claims}");
        for (cookie, expected) in sessions.iter().zip(statuses) {
            check(&site.visit(cookie), expected);
        }
    }
    // A token with a `sid` also ends the sessions that have none, and each token counts.
    for token in ["one", "two"] {
        let session = site.session("sub: eve");
        send_logout(
            &mut site,
            &format!("{{sub: eve, sid: tablet, jti: {token}, {EVENT}}}"),
        );
        check(&site.visit(&session), "401");
    }
    // A repeated token does not end a later session.
    let later = site.session("{}");
    assert_eq!(send_logout(&mut site, &format!("{{{EVENT}}}")).1, 0);
    check(&site.visit(&later), "200");
}

#[test]
fn only_a_verified_logout_is_written() {
    let mut site = Site::start("backChannelLogout: true");
    let events = EVENT.split_once(", ").unwrap().1;
    for (claims, cause) in [
        ("iat: 1000".to_owned(), "reports no logout"),
        (events.to_owned(), "no iat"),
        (format!("iat: 9999999999, {events}"), "in the future"),
        (format!("{EVENT}, nonce: n"), "nonce"),
        (format!("{EVENT}, sub: null"), "neither sid nor sub"),
        (format!("{EVENT}, exp: 1"), "expired"),
        (format!("{EVENT}, aud: other"), "no policy has"),
        (
            format!("{EVENT}, iss: https://other.example"),
            "no policy has",
        ),
        (
            format!("{EVENT}, padding: {}", "a".repeat(13_000)),
            "16 KiB",
        ),
    ] {
        let (response, written) = send_logout(&mut site, &format!("{{{claims}}}"));
        check(&response, &format!(r#"400 | "*{cause}*""#));
        assert_eq!(written, 0, "{claims}");
    }
    let valid = format!("{{{EVENT}}}");
    site.key = aws_lc_rs::signature::Ed25519KeyPair::generate().unwrap();
    check(&send_logout(&mut site, &valid).0, r#"400 | "*signature*""#);
    site.configure("staff", "{}", "{}");
    check(
        &send_logout(&mut site, &valid).0,
        r#"400 | "*backChannelLogout*""#,
    );
}

fn log_out(site: &Site, cookie: &str) -> String {
    site.gateway.expect(
        &format!("GET /.raftgate/logout?rd=/bye | Host: localhost | Cookie: {cookie}"),
        "303",
    )
}

#[test]
fn the_provider_gets_an_id_token_even_if_the_session_is_unreadable() {
    let mut site = Site::start("providerLogout: true");
    site.set_response("/revoke", 200, "");
    let small = site.session("jti: kept");
    let large = site.session(&format!("picture: {}", opaque(3000)));
    site.configure(
        "staff",
        "{providerLogout: true, claimHeaders: {X-Name: name}}",
        "{}",
    );
    site.renew_with("jti: new", "{}");
    for (cookie, id) in [(small, "kept"), (large, "new")] {
        check(&site.visit(&cookie), "401");
        let response = log_out(&site, &cookie);
        let sent = parameters(&response);
        assert_eq!(
            unverified_claims(&sent["id_token_hint"]).unwrap()["jti"],
            id
        );
        // Cognito returns to this URL as it is.
        assert_eq!(sent["logout_uri"], "http://localhost/.raftgate/callback");
        site.gateway.expect(
            &format!("GET /.raftgate/callback | Cookie: {}", jar(&response)),
            "303 | location: /bye",
        );
    }
    site.gateway
        .expect("GET /.raftgate/callback", r#"200 | "*logged out*""#);
}

#[test]
fn a_provider_without_sessions_gets_a_revocation_only_on_request() {
    let mut site = Site::start("{}");
    site.set_response("/revoke", 200, "");
    site.endpoints.end_session_endpoint = None;
    for (setting, calls) in [("", 0), ("revokeRefreshToken: true", 1)] {
        site.configure(
            "staff",
            &format!("{{providerLogout: true, {setting}}}"),
            "{}",
        );
        log_out(&site, &site.session("{}"));
        assert_eq!(site.calls("/revoke"), calls);
    }
}

#[test]
fn only_a_recent_logout_needs_no_expiry_and_each_refusal_is_counted() {
    let mut site = Site::start("backChannelLogout: true");
    for (age, status) in [(600, "400"), (5, "200")] {
        let event = EVENT.replace(
            "1000",
            &(raftgate_base::clock::now().seconds() - age).to_string(),
        );
        check(
            &send_logout(&mut site, &format!("{{exp: null, {event}}}")).0,
            status,
        );
        assert!(
            site.gateway
                .has_metric("raftgate_provider_logouts_refused_total 1")
        );
    }
}

#[test]
fn each_kind_of_logout_closes_the_websockets_of_its_sessions() {
    let mut site = Site::start("backChannelLogout: true");
    site.set_response("/user", 403, "{}");
    site.gateway
        .put(&[(Service, "s", service(&[streaming().address]))]);
    let sessions =
        ["sid: phone", "sid: laptop", "sid: tablet", "sub: bob"].map(|claims| site.session(claims));
    let [mut staying, ending @ ..] = sessions
        .each_ref()
        .map(|cookie| websocket(&site.gateway, &format!("Cookie: {cookie}")));
    log_out(&site, &sessions[1]);
    send_logout(&mut site, &format!("{{sid: tablet, {EVENT}}}"));
    site.gateway.log_out("staff", Some("bob"));
    ending.into_iter().for_each(assert_revoked);
    assert_open(&mut staying);
}

#[test]
fn a_long_logout_is_a_form() {
    let site = Site::start("providerLogout: true");
    site.set_response("/revoke", 200, "");
    let claims = format!("picture: {}", "a".repeat(1300));
    let cookie = site.session(&claims);
    site.renew_with(&claims, "{}");
    let page = site.gateway.expect(
        &format!("GET /.raftgate/logout | Host: localhost | Cookie: {cookie}"),
        "200 | cache-control: no-store",
    );
    assert!(
        page.contains(r#"name="id_token_hint" value="ey"#)
            && page.contains(r#"value="http://localhost/.raftgate/callback""#),
        "{page}"
    );
}
