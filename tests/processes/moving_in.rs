//! Tests `compare`, and the options that ports from other gateways need.

use std::fs;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::extract::Request;
use http::StatusCode;
use serde_json::json;

use crate::harness::{Backend, Cluster};

#[tokio::test(flavor = "multi_thread")]
async fn compare_finds_an_opened_path_and_sends_nothing_unsafe() {
    let cluster = Cluster::start().await;
    let seen = Arc::new(Mutex::new(String::new()));
    let record = Arc::clone(&seen);
    let page = async move |request: Request| {
        *record.lock().unwrap() += &format!("{request:?}\n");
        format!(
            "{} {} {:?}",
            request.uri(),
            fastrand::u64(..),
            request.headers().get("x-key")
        )
    };
    let backend = Backend::serve("127.0.0.1:0", Router::new().fallback(page)).await;
    let guarded = Backend::serve(
        "127.0.0.1:0",
        Router::new().fallback(async || StatusCode::UNAUTHORIZED),
    )
    .await;
    let run = async |words: String, status| {
        let (code, text) = cluster.command(0, &words).await;
        assert_eq!(code, Some(status), "{words}: {text}");
        text
    };
    run(
        format!(
            "route set api --path /api --strip-prefix --wait --to {}",
            backend.address
        ),
        0,
    )
    .await;
    let log = tempfile::NamedTempFile::new().unwrap();
    let file = log.path().display();
    fs::write(
        &log,
        "DELETE /api/1\nhttp://a:LOGGED@b.invalid/api/it's?key=LOGGED\n",
    )
    .unwrap();
    let compare = |old: &dyn ToString, flags: &str| {
        format!(
            "compare --rate 999 --log {file} --old {} --new {} {flags}",
            old.to_string(),
            cluster.nodes[0].proxy("")
        )
    };

    assert!(
        run(compare(&guarded.address, "--dry-run"), 0)
            .await
            .contains(r"/api/it'\''s'")
    );
    assert_eq!(*seen.lock().unwrap(), "");
    assert!(
        run(compare(&cluster.nodes[1].proxy(""), ""), 0)
            .await
            .contains("no differences")
    );
    let text = run(compare(&guarded.address, ""), 4).await;
    assert!(
        text.contains("OPENED") && text.contains("401 -> 200  Route api"),
        "{text}"
    );
    assert!(
        run(compare(&backend.address, ""), 4)
            .await
            .contains("mergeSlashes")
    );
    let text = run(compare(&backend.address, "--no-probes -H x-key:GIVEN"), 3).await;
    assert!(
        text.contains("/api/it's -> /it's") && !text.contains("GIVEN"),
        "{text}"
    );
    let arrived = ["DELETE", "LOGGED", "GIVEN"].map(|word| seen.lock().unwrap().contains(word));
    assert_eq!(arrived, [false, false, true]);
    assert!(
        run(compare(&backend.address, "--exclude /"), 1)
            .await
            .contains("nothing was compared")
    );
    assert!(
        run(compare(&"127.0.0.1:0", ""), 1)
            .await
            .contains("unreachable")
    );
    run(
        "route set api --strip-prefix=false --wait --yes".to_owned(),
        0,
    )
    .await;
    run(compare(&backend.address, "--no-probes"), 0).await;

    cluster
        .put(
            0,
            "/v1/policies/ok",
            &json!({"respond": {"statusCode": 200}}),
        )
        .await;
    let route =
        json!({"policies": ["ok"], "rules": [{"matches": [{"path": {"value": "/api/health"}}]}]});
    cluster.put(0, "/v1/routes/ok?wait=live", &route).await;
    let (_, text) = cluster.command(0, "explain http://a/api/HEALTH").await;
    assert!(text.contains("`respond.hidesNothing`"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn compare_passes_only_after_it_has_compared_and_the_differences_are_accepted() {
    let cluster = Cluster::start_single("").await;
    let backend = Backend::serve("127.0.0.1:0", Router::new().fallback(async || "page")).await;
    let page = async |request: Request| match (
        request.headers()["host"].to_str().unwrap(),
        request.uri().path(),
    ) {
        ("a.test", "/a/secret") => (StatusCode::UNAUTHORIZED, ""),
        ("a.test", "/a" | "/a/" | "/a/x" | "/%61")
        | ("b.test", "/b" | "/b/" | "/b/x" | "/%62" | "/forgotten" | "/later") => {
            (StatusCode::OK, "page")
        }
        _ => (StatusCode::NOT_FOUND, ""),
    };
    let old = Backend::serve("127.0.0.1:0", Router::new().fallback(page)).await;
    for name in ["a", "b"] {
        cluster
            .command(
                0,
                &format!(
                    "route set {name} --host {name}.test --path /{name} --wait --to {}",
                    backend.address
                ),
            )
            .await;
    }
    let directory = tempfile::tempdir().unwrap();
    let [log, accepted] = ["log", "accepted"].map(|name| directory.path().join(name));
    let run = async |paths: &str, flags: &str, status, part: &str| {
        let lines = paths
            .split(' ')
            .map(|path| format!("::1 - - [] \"GET {path} HTTP/1.1\" 200 4\n"));
        fs::write(&log, String::from_iter(lines)).unwrap();
        let flags = flags.replace("FILE", accepted.to_str().unwrap());
        let words = format!(
            "compare --rate 999 --log {} --old {} --new {} {flags}",
            log.display(),
            old.address,
            cluster.nodes[0].proxy("")
        );
        let (code, text) = cluster.command(0, &words).await;
        assert!(
            code == Some(status) && text.contains(part),
            "{paths} {flags}: {code:?} {text}"
        );
        assert_eq!(text.contains("no differences"), part == "no differences");
    };
    run("/a /b", "", 0, "no differences").await;
    run("/a /b /forgotten", "", 4, "200 -> 404  no route").await;
    run("/a /b /c", "", 0, "does not repeat: GET /c").await;
    run("/a /b", "--no-probes", 1, "only 0 of 2 logged successes").await;
    run(
        "/a/secret",
        "--accepted FILE --accept",
        1,
        "pass a credential",
    )
    .await;
    run("/a", "--accepted FILE", 1, "--accept creates it").await;
    run(
        "/forgotten",
        "--accepted FILE --accept",
        0,
        "no new differences",
    )
    .await;
    run(
        "/forgotten",
        "--accepted FILE",
        0,
        "the headers that backends get",
    )
    .await;
    run("/forgotten /later", "--accepted FILE", 4, "BROKEN     1").await;
    run("/a /b /a/secret", "--accepted FILE --accept", 4, "OPENED").await;
    run(
        "/a /b /a/secret",
        "--accepted FILE",
        4,
        "did not occur: BROKEN",
    )
    .await;
    fs::write(
        &accepted,
        fs::read_to_string(&accepted)
            .unwrap()
            .replace("# OPENED", "OPENED"),
    )
    .unwrap();
    run("/a /b /a/secret", "--accepted FILE", 0, "1 with accepted").await;
    fs::write(&accepted, "server {").unwrap();
    run(
        "/a",
        "--accepted FILE --accept",
        1,
        "line 1 is not a difference",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compare_says_if_it_has_read_only_the_start_of_a_body() {
    let cluster = Cluster::start_single("").await;
    let gateway = |last: u8| {
        let page = async move |request: Request| {
            let mut body = vec![0; request.uri().path()[1..].parse().unwrap()];
            body.push(last);
            body
        };
        Backend::serve("127.0.0.1:0", Router::new().fallback(page))
    };
    let (old, new) = (gateway(0xfe).await, gateway(0xff).await);
    let log = tempfile::NamedTempFile::new().unwrap();
    let words = format!(
        "compare --no-probes --log {} --old {} --new {}",
        log.path().display(),
        old.address,
        new.address
    );
    for (path, status, is_cut) in [("/100", 3, false), ("/5000000", 0, true)] {
        fs::write(&log, path).unwrap();
        let (code, text) = cluster.command(0, &words).await;
        assert_eq!(
            (code, text.contains("bodies over 4 MiB")),
            (Some(status), is_cut),
            "{text}"
        );
    }
}
