//! What is checked once all files were read, and before anything of them takes effect.
//!
//! - Routes of Kubernetes that match the same requests: the same one must get them here as there. That is so if one of them is stored and is
//!   the older one there, or if both are new and the older one is the first by name.
//! - `--gateway` with a name that no route has: with `--prune`, routes would be removed for a misspelt name.

use std::sync::Mutex;

use anyhow::bail;
use humantime::format_rfc3339_seconds;
use serde_json::Value;

use crate::ctl::client::{CallError, Client};
use crate::ctl::documents::Files;
use crate::ctl::kubernetes::{Created, Rivalry};
use crate::ctl::print::{check_strict, warning};
use crate::ctl::reading::lock;
use crate::ctl::stored::find;

/// Refuses what would send requests elsewhere than the files say, and warns of what already does.
pub(super) async fn check(
    client: &Client,
    is_pruning: bool,
    is_strict: bool,
    files: &Mutex<Files>,
) -> anyhow::Result<()> {
    let (not_met, gateways, everywhere, (mut rivalries, is_cut)) = {
        let files = lock(files);
        let kubernetes = files.kubernetes();
        let everywhere = kubernetes.gateway_everywhere();
        (
            kubernetes.gateways_not_met(),
            kubernetes.gateway_options(),
            everywhere,
            kubernetes.rivalries(),
        )
    };
    // The oldest first: in this order they have to be applied.
    rivalries.sort_by(|one, other| {
        (one.first.at, one.first.origin()).cmp(&(other.first.at, other.first.origin()))
    });
    // The caller prints the warnings of the files.
    let mut warning_count = lock(files).warnings().count();
    let mut warning = |text: &str| {
        warning_count += 1;
        warning(text);
    };
    if !not_met.is_empty() {
        let text = format!("--gateway: no route names {}", not_met.join(" or "));
        if is_pruning {
            bail!("{text}; with --prune, routes that were applied for it would be removed");
        }
        warning(&text);
    }
    if let Some(gateway) = everywhere {
        serves_everywhere(client, &gateway)
            .await
            .iter()
            .for_each(|text| warning(text));
    }
    let mut errors = Vec::new();
    for rivalry in &rivalries {
        match judge(client, rivalry).await? {
            Verdict::Same => {}
            Verdict::Stored => warning(&already(rivalry)),
            Verdict::Other => errors.push(refusal(rivalry, &gateways)),
        }
    }
    if is_cut {
        warning(
            "the files have so many routes that not all were compared by their creationTimestamp",
        );
    }
    if !errors.is_empty() {
        bail!(errors.join("\n"));
    }
    check_strict(is_strict, warning_count)
}

/// A warning that the routes of `gateway` serve on several listeners: those of another Gateway, applied earlier or later, meet them there.
pub(super) async fn serves_everywhere(client: &Client, gateway: &str) -> Option<String> {
    // A node of an earlier version does not name its listeners.
    let table = client.get("/v1/table").await.ok()?;
    let names: Vec<&str> = table["listeners"]
        .as_array()?
        .iter()
        .filter_map(Value::as_str)
        .collect();
    (names.len() > 1).then(|| {
        let names = names.join(", ");
        format!(
            "routes of Gateway {gateway} have no sectionName, so they serve on all listeners ({names}); --gateway {gateway}=LISTENER,... \
             limits them"
        )
    })
}

/// Which of two routes gets the requests.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// The same as in Kubernetes; or both are stored, and nothing changes.
    Same,
    /// The one that is stored, and in Kubernetes the other one.
    Stored,
    /// Both are new, and the one that comes second in Kubernetes would get them.
    Other,
}

async fn judge(client: &Client, Rivalry { first, second }: &Rivalry) -> Result<Verdict, CallError> {
    let is_stored = async |route: &Created| {
        let plural = if route.kind == "GRPCRoute" {
            "grpcroutes"
        } else {
            "routes"
        };
        Ok::<_, CallError>(find(client, plural, &route.name).await?.is_some())
    };
    if is_stored(first).await? {
        return Ok(Verdict::Same);
    }
    Ok(match is_stored(second).await? {
        true => Verdict::Stored,
        false if first.name < second.name => Verdict::Same,
        false => Verdict::Other,
    })
}

/// `HTTPRoute shop/orders (created 2023-05-01T00:00:00Z)`
fn shown(route: &Created) -> String {
    let (namespace, name) = route.origin();
    format!(
        "{} {namespace}/{name} (created {})",
        route.kind,
        format_rfc3339_seconds(route.at)
    )
}

fn already(Rivalry { first, second }: &Rivalry) -> String {
    format!(
        "{} and {} match the same requests: in Kubernetes the first one gets them, here the second one, because it is stored already",
        shown(first),
        shown(second)
    )
}

/// `gateways` are the `--gateway` options of the call, without which the route would serve elsewhere.
fn refusal(Rivalry { first, second }: &Rivalry, gateways: &str) -> String {
    let (namespace, name) = first.origin();
    let kind = first.kind.to_ascii_lowercase();
    format!(
        "{} and {} match the same requests: in Kubernetes the first one gets them, here the second one would, because both would be created \
         at the same time and its name comes first. Apply the first one by itself before the others: `kubectl get {kind} {name} -n \
         {namespace} -o yaml | raftgate apply -f -{gateways}`",
        shown(first),
        shown(second)
    )
}
