//! Prints the status of the service registries, below the output of `get discovery`.

use raftgate_api::{Registries, Registry};
use raftgate_model::kinds::columns::joined;

use crate::client::Client;
use crate::observe::printable;
use crate::output::print::{WARN, out, styled, table};

/// Prints the leader's view of all registries, or only of `wanted` if it is given.
pub(crate) async fn print_registries(client: &Client, wanted: Option<&str>) -> anyhow::Result<()> {
    let Registries {
        node_id,
        mut registries,
    } = client.get("/v1/registries").await?;
    let Some(node_id) = node_id else {
        out(styled(
            WARN,
            "No leader: no node is following the registries. After 30 s, each node will start \
             following them independently",
        ));
        return Ok(());
    };
    registries.retain(|registry| wanted.is_none_or(|name| registry.name == name));
    if registries.is_empty() {
        return Ok(());
    }
    out(format!("\nRegistries as node {node_id} sees them:"));
    let rows: Vec<_> = registries.iter().map(row).collect();
    table(
        &[
            "NAME",
            "LAST RESPONSE",
            "SERVICES",
            "INSTANCES",
            "READY",
            "HELD",
        ],
        &rows,
    );
    for registry in &registries {
        let name = &registry.name;
        if registry.route_count > 0 {
            let routes = joined(&registry.routes);
            out(format!("{name}: {} routes: {routes}", registry.route_count));
        }
        for note in &registry.notes {
            out(format!("{name}: {}", printable(note)));
        }
        for problem in &registry.problems {
            let problem = printable(problem);
            out(format!("{} {problem}", styled(WARN, format!("{name}:"))));
        }
    }
    Ok(())
}

fn row(registry: &Registry) -> Vec<String> {
    let last_response = match &registry.answered_at {
        Some(time) => time,
        None if registry.services == 0 => "- (no service uses it)",
        None => "never",
    };
    vec![
        registry.name.clone(),
        last_response.to_owned(),
        registry.services.to_string(),
        registry.instances.to_string(),
        registry.ready.to_string(),
        registry.held.to_string(),
    ]
}
