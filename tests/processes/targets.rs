//! Tests request targets as curl sends them.

use axum::Router;
use http::Uri;

use crate::harness::{Backend, Cluster, route};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs bash and curl"]
async fn unescaped_characters_reach_the_backend_escaped_over_both_protocols() {
    let cluster = Cluster::start_single("").await;
    let backend = Backend::serve(
        "127.0.0.1:0",
        Router::new().fallback(async |uri: Uri| format!("{uri}\n")),
    )
    .await;
    cluster
        .put(0, "/v1/services/echo", &backend.service())
        .await;
    cluster.put(0, "/v1/routes/echo", &route("/", "echo")).await;
    let printable: String = ('!'..='~').filter(|character| *character != '#').collect();
    let escaped = printable
        .replace('"', "%22")
        .replace('<', "%3C")
        .replace('>', "%3E");
    // curl uses Huffman coding only if it shortens the value.
    let letters = "a".repeat(200);
    for (target, expected) in [
        (
            r#"/query?query=up{job="a"}"#.to_owned(),
            "/query?query=up{job=%22a%22}".to_owned(),
        ),
        (
            "/<`\">?<`\">".to_owned(),
            "/%3C%60%22%3E?%3C`%22%3E".to_owned(),
        ),
        (
            format!("/<{letters}>`?{printable}"),
            format!("/%3C{letters}%3E%60?{escaped}"),
        ),
        ("/?é".to_owned(), "/?%C3%A9".to_owned()),
        (
            format!("/{letters}?\"é€\""),
            format!("/{letters}?%22%C3%A9%E2%82%AC%22"),
        ),
    ] {
        cluster.write("target", &target);
        // The long header needs a CONTINUATION frame.
        let script = r#"for protocol in --http1.1 --http2-prior-knowledge; do for length in 1 20000; do
            curl -gsS $protocol -H "x-long: $(printf %${length}s | tr ' ' X)" "$PROXY$(cat target)"; done; done"#;
        cluster
            .expect(script, 0, &[&format!("{expected}\n").repeat(4)])
            .await;
    }
}
