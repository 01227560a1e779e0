//! Checks that run after all files have been read and before any change takes effect.
//!
//! - If two Kubernetes routes match the same requests, the same route must win here as in
//!   Kubernetes. This is the case if the older route is already stored, or if both are new and the
//!   older route sorts first by name.
//! - Every `--gateway` must be referenced by a route. Otherwise a misspelt name combined with
//!   `--prune` would delete routes.

use anyhow::bail;

use parking_lot::Mutex;
use raftgate_api::Table;
use raftgate_model::Kind;
use raftgate_model::Timestamp;

use crate::client::{CallError, Client};
use crate::configure::stored::find;
use crate::input::documents::Files;
use crate::input::kubernetes::{Conflict, Created};
use crate::output::print::{check_strict, warning};

/// Rejects changes that would route requests differently than the files specify, and warns about
/// stored routes that already have this problem.
pub(super) async fn check(
    client: &Client,
    is_pruning: bool,
    is_strict: bool,
    files: &Mutex<Files>,
) -> anyhow::Result<()> {
    let (unused_gateways, gateways, everywhere, (mut conflicts, is_truncated)) = {
        let files = files.lock();
        let kubernetes = files.kubernetes();
        let everywhere = kubernetes.gateway_everywhere();
        (
            kubernetes.unreferenced_gateways(),
            kubernetes.gateway_options(),
            everywhere,
            kubernetes.route_conflicts(),
        )
    };
    // Sort oldest first, which is the order in which the routes must be applied.
    conflicts.sort_by(|one, other| {
        (one.first.at, one.first.origin()).cmp(&(other.first.at, other.first.origin()))
    });
    // These warnings are only counted here, because the caller prints them.
    let mut warning_count = files.lock().warnings().count();
    let mut warning = |text: &str| {
        warning_count += 1;
        warning(text);
    };
    if !unused_gateways.is_empty() {
        let text = format!(
            "--gateway: no route refers to {}",
            unused_gateways.join(" or ")
        );
        if is_pruning {
            bail!("{text}; --prune would delete the routes previously applied for that Gateway");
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
    for conflict in &conflicts {
        match compare_winners(client, conflict).await? {
            ConflictResult::Same => {}
            ConflictResult::Stored => warning(&stored_route_warning(conflict)),
            ConflictResult::Other => errors.push(conflict_error(conflict, &gateways)),
        }
    }
    if is_truncated {
        warning("the files contain too many routes to compare all of them by creationTimestamp");
    }
    if !errors.is_empty() {
        bail!(errors.join("\n"));
    }
    check_strict(is_strict, warning_count)
}

/// Returns a warning if the routes of `gateway` would be served on multiple listeners, where they
/// could conflict with another Gateway's routes.
pub(super) async fn serves_everywhere(client: &Client, gateway: &str) -> Option<String> {
    let Table { listeners, .. } = client.get("/v1/table").await.ok()?;
    (listeners.len() > 1).then(|| {
        let names = listeners.join(", ");
        format!(
            "routes of Gateway {gateway} have no sectionName, so they are served on all listeners \
             ({names}); restrict them with --gateway {gateway}=LISTENER,..."
        )
    })
}

/// The outcome of a conflict between two routes, compared with Kubernetes.
#[derive(Debug, PartialEq, Eq)]
enum ConflictResult {
    /// The same route wins as in Kubernetes, or both are already stored and nothing changes.
    Same,
    /// The stored route wins, although the other route wins in Kubernetes.
    Stored,
    /// Both routes are new, and the route that loses in Kubernetes would win.
    Other,
}

async fn compare_winners(
    client: &Client,
    Conflict { first, second }: &Conflict,
) -> Result<ConflictResult, CallError> {
    let is_stored = async |route: &Created| {
        let plural = route.kind.parse().unwrap_or(Kind::Route).plural();
        Ok::<_, CallError>(find(client, plural, &route.name).await?.is_some())
    };
    if is_stored(first).await? {
        return Ok(ConflictResult::Same);
    }
    Ok(match is_stored(second).await? {
        true => ConflictResult::Stored,
        false if first.name < second.name => ConflictResult::Same,
        false => ConflictResult::Other,
    })
}

/// Formats a route as `HTTPRoute shop/orders (created 2023-05-01T00:00:00Z)`.
fn describe(route: &Created) -> String {
    let (namespace, name) = route.origin();
    format!(
        "{} {namespace}/{name} (created {})",
        route.kind,
        Timestamp::of(route.at).rfc3339()
    )
}

fn stored_route_warning(Conflict { first, second }: &Conflict) -> String {
    format!(
        "{} and {} match the same requests: the first wins in Kubernetes, but the second wins \
         here because it is already stored",
        describe(first),
        describe(second)
    )
}

/// Builds the error for a conflict that the wrong route would win. The suggested command repeats
/// the `--gateway` options in `gateways`, so that the route is served on the same listeners.
fn conflict_error(Conflict { first, second }: &Conflict, gateways: &str) -> String {
    let (namespace, name) = first.origin();
    let kind = first.kind.to_ascii_lowercase();
    format!(
        "{} and {} match the same requests: the first wins in Kubernetes, but the second would \
         win here because both would be created at the same time and its name sorts first. Apply \
         the first route separately before the others: `kubectl get {kind} {name} -n {namespace} \
         -o yaml | raftgate apply -f -{gateways}`",
        describe(first),
        describe(second)
    )
}
