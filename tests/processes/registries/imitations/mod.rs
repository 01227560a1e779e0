//! Mocks of servers that are not available as packages, based on their source code.

mod consul;
mod nacos;

use axum::Router;

use super::scenario::Scenario;

/// Serves `router` at the address of a registry member until the test ends.
async fn serve(scenario: &Scenario, member: usize, port: u16, router: Router) {
    let listener = tokio::net::TcpListener::bind((scenario.registry.hosts[member].as_str(), port))
        .await
        .unwrap();
    tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
}

async fn wait_for_port(scenario: &Scenario, port: u16) {
    scenario
        .wait_until(|weights| weights.keys().eq([&format!("127.0.0.1:{port}")]))
        .await;
}
