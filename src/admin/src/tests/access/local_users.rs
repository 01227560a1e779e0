//! Tests the calls of another local user.

use axum::Extension;
use raftgate_identity::tls::client_config;
use raftgate_identity::tls::pki::Pki;
use raftgate_raft::local_user::Stranger;
use tokio::net::TcpListener;

use super::*;

/// Serves `api` as if every client were `stranger`, and returns the base URL.
async fn serve_to(api: &Api, stranger: Stranger) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let router = api.router.clone().layer(Extension(stranger));
    let never = std::future::pending();
    tokio::spawn(crate::serve(listener, None, router, dismissed(), never));
    url
}

async fn call(url: &str, call: &str, token: Option<&str>) -> (u16, String) {
    let (method, path) = call.split_once(' ').unwrap();
    let tls = client_config(&Pki::new().client(None)).unwrap();
    let builder = reqwest::Client::builder().tls_backend_preconfigured(tls);
    let client = builder.no_proxy().build().unwrap();
    let mut request = client.request(method.parse().unwrap(), format!("{url}{path}"));
    if let Some(token) = token {
        request = request.bearer_auth(token);
    }
    let response = request.send().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

#[tokio::test]
async fn an_open_api_gives_another_user_only_health_checks_and_metrics() {
    let api = Api::open();
    for stranger in [Stranger::User(1234), Stranger::Unknown] {
        let url = serve_to(&api, stranger).await;
        for refused in [
            "GET /v1/backup",
            "GET /v1/routes",
            "GET /v1/whoami",
            "DELETE /v1/routes/a",
            "POST /v1/access",
        ] {
            for token in [None, Some("invented")] {
                let (status, text) = call(&url, refused, token).await;
                assert_eq!(status, 401, "{refused}: {text}");
                assert!(text.contains(&stranger.to_string()), "{text}");
                assert!(text.contains("raftgate access init"), "{text}");
            }
        }
        for open in ["GET /livez", "GET /readyz", "GET /metrics"] {
            assert_eq!(call(&url, open, None).await.0, 200, "{open}");
        }
    }
}

#[tokio::test]
async fn a_token_admits_another_user() {
    let teams = Teams::new().await;
    let url = serve_to(&teams.api, Stranger::User(1234)).await;
    let (status, text) = call(&url, "GET /v1/routes", Some(&teams.admin)).await;
    assert_eq!(status, 200, "{text}");
}
