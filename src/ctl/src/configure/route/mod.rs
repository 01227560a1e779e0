//! The `route set` command, which creates or edits a single-rule route without a file.
//!
//! The command reads the route, edits it, and writes it back only if its revision has not changed.
//! After a concurrent change, the command starts over, so no update is lost.

mod change;
mod shares;

use std::net::{IpAddr, SocketAddr};

use anyhow::ensure;
use raftgate_api::{Transaction, Users};
use raftgate_model::Name;
use reqwest::Method;
use serde_json::Value;

use self::change::{change_route, change_service};
use self::shares::Share;
use crate::arguments::{ImpactArguments, RouteArguments};
use crate::changes::impact::{Checked, Confirms};
use crate::client::{CallError, Client, with_query};
use crate::configure::apply::print_awaited;
use crate::configure::stored::{add_if_unchanged, find, put};
use crate::output::node_warning::in_flags;
use crate::output::print::out;
use crate::output::prompt::confirm_warnings;

/// The maximum number of read-modify-write attempts.
const ATTEMPTS_MAX: usize = 5;

/// Maps fields in a node's errors and warnings to the flags that set them.
const FLAGS: [(&str, &str); 5] = [
    ("/hostnames", "--host"),
    ("/path", "--path"),
    ("/backendRefs", "--to"),
    ("/endpoints", "--to"),
    ("gets no request", "--host, --path"),
];

/// The destination given with `--to`.
enum Target<'a> {
    /// The name of a service.
    Service(&'a str),
    /// The address of the only endpoint of a service named after the route.
    Endpoint(&'a str),
}

impl<'a> Target<'a> {
    /// Parses `--to`. An address always contains a colon, and a service name never does.
    ///
    /// # Errors
    ///
    /// Returns an error if `text` is a port or a host alone, and no service has that name.
    async fn of(client: &Client, text: &'a str) -> anyhow::Result<Target<'a>> {
        if let Some(address) = completed_address(text) {
            let is_service =
                Name::new(text).is_ok() && find(client, "services", text).await?.is_some();
            ensure!(
                is_service,
                "--to: no service is named {text:?}; an address needs a host and a port, as in \
                 --to {address}"
            );
        }
        Ok(if text.contains(':') {
            Target::Endpoint(text)
        } else {
            Target::Service(text)
        })
    }
}

/// Returns the complete address if `text` is only a port, an IP address or `localhost`.
fn completed_address(text: &str) -> Option<String> {
    let port = text.strip_prefix(':').unwrap_or(text);
    if let Ok(port) = port.parse::<u16>() {
        return Some(format!("127.0.0.1:{port}"));
    }
    match text.parse::<IpAddr>() {
        Ok(ip) => Some(SocketAddr::new(ip, 80).to_string()),
        Err(_) => (text == "localhost").then(|| format!("{text}:80")),
    }
}

/// Creates or edits the route. If an address is given, also writes the route's service in the same
/// transaction.
pub(crate) async fn set(client: &Client, arguments: &RouteArguments) -> anyhow::Result<()> {
    let waits = arguments.wait && !arguments.dry_run;
    arguments.impact.check(arguments.dry_run)?;
    arguments.trial.check(waits)?;
    let shares = shares::parse(&arguments.to)?;
    // A mistyped name would send a share of the live requests nowhere.
    for Share { service, .. } in &shares {
        let exists = find(client, "services", service).await?.is_some();
        ensure!(
            exists,
            "--to: no service is named {service:?}; create it first"
        );
    }
    let is_split = !shares.is_empty();
    let target = match arguments.to.first().filter(|_| !is_split) {
        Some(text) => Some(Target::of(client, text).await?),
        None => None,
    };
    let flags = [(waits, "wait=live"), (arguments.dry_run, "dryRun=true")];
    let path = with_query(
        "/v1/transactions",
        &flags,
        &[arguments.impact.query(), arguments.trial.query()].concat(),
    );
    let mut attempt = 1;
    loop {
        let Write { body, parts, risks } = Write::of(client, arguments, target.as_ref()).await?;
        confirm_warnings(&risks, arguments.dry_run || arguments.yes)?;
        let dry_run = async |impact: ImpactArguments| {
            let path = with_query(
                "/v1/transactions",
                &[(true, "dryRun=true")],
                &impact.query(),
            );
            client.write(Method::POST, &path, &body).await
        };
        let checked = if arguments.dry_run {
            Checked::default()
        } else {
            Checked::before_write(arguments.yes, Confirms::Risks, dry_run).await?
        };
        let writer = checked.client(client);
        match writer.write(Method::POST, &path, &body).await {
            Err(CallError::Refused(problem)) if problem.status == 412 => {
                let name = &arguments.name;
                ensure!(
                    attempt < ATTEMPTS_MAX,
                    "route {name} was changed concurrently on all {ATTEMPTS_MAX} attempts; \
                     nothing was applied"
                );
                attempt += 1;
            }
            written => {
                let mut written = in_flags(written, &FLAGS)?;
                if let Some(trial) = written.trial.take() {
                    return arguments
                        .trial
                        .follow(client, checked, written, trial)
                        .await;
                }
                checked.after_write(client, &mut written).await;
                parts.iter().for_each(out);
                print_awaited(client, &written, waits)?;
                return arguments.impact.report(&written);
            }
        }
    }
}

/// A transaction, and the lines that describe its changes.
struct Write {
    body: Transaction,
    parts: Vec<String>,
    /// The effects beyond the route.
    risks: Vec<String>,
}

impl Write {
    async fn of(
        client: &Client,
        arguments: &RouteArguments,
        target: Option<&Target<'_>>,
    ) -> anyhow::Result<Write> {
        let name = &arguments.name;
        let mut write = Write {
            body: Transaction::default(),
            parts: Vec::new(),
            risks: Vec::new(),
        };
        let service = match target {
            None => None,
            Some(Target::Service(service)) => Some(*service),
            Some(Target::Endpoint(address)) => {
                let stored = find(client, "services", name).await?;
                let spec = change_service(
                    stored.as_ref().map(|service| &service.spec),
                    name,
                    address,
                    &mut write.parts,
                );
                if let Some(stored) = stored.as_ref().filter(|stored| stored.spec != spec) {
                    write.risks = risks_of_replacing(client, name, &stored.spec).await?;
                }
                add_if_unchanged(&mut write.body, put("Service", name, spec), stored.as_ref());
                Some(name.as_str())
            }
        };
        let stored = find(client, "routes", name).await?;
        let spec = change_route(
            stored.as_ref().map(|route| &route.spec),
            arguments,
            service,
            &mut write.parts,
        )?;
        add_if_unchanged(&mut write.body, put("Route", name, spec), stored.as_ref());
        Ok(write)
    }
}

/// Returns the reasons to think twice before the endpoints of service `name` are replaced.
async fn risks_of_replacing(
    client: &Client,
    name: &str,
    spec: &Value,
) -> anyhow::Result<Vec<String>> {
    let count = spec["endpoints"].as_array().map_or(0, Vec::len);
    let mut risks = Vec::from_iter((count > 1).then(|| {
        format!(
            "this replaces all {count} endpoints of Service {name}; to keep them, use --to {name}"
        )
    }));
    let Users { items: users } = client.get(&format!("/v1/services/{name}/users")).await?;
    let others: Vec<_> = users
        .iter()
        .filter(|user| **user != format!("Route {name:?}"))
        .collect();
    let verb = if others.len() > 1 {
        "and others use"
    } else {
        "uses"
    };
    risks.extend(others.first().map(|user| {
        format!(
            "this changes Service {name}, which {user} {verb} too; to keep it, give the route \
             another name"
        )
    }));
    Ok(risks)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::{Arc, Mutex};

    use http::StatusCode;
    use serde_json::{Value, json};

    use super::*;
    use crate::configure::apply::tests::{client, serve_all, whole};

    /// Runs `route set` against a server that reports a concurrent change for the first `conflicts`
    /// writes.
    async fn set_with_conflicts(conflicts: u64) -> (anyhow::Result<()>, Vec<Value>) {
        let revision = Arc::new(AtomicU64::new(1));
        let written = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&revision);
        let writes = Arc::clone(&written);
        let address = serve_all(move |target, body| {
            let revision = Arc::clone(&seen);
            let writes = Arc::clone(&writes);
            async move {
                if target.starts_with("GET /v1/routes/") {
                    let revision = revision.load(Ordering::SeqCst);
                    let rule = json!({"timeouts": {"request": format!("{revision}s")}, "backendRefs": [{"name": "a"}]});
                    return Some((StatusCode::OK, json!({"revision": revision, "spec": {"rules": [rule]}})));
                }
                let body = whole(body).await?;
                writes.lock().unwrap().push(serde_json::from_slice(&body).unwrap());
                let present = revision.fetch_add(1, Ordering::SeqCst);
                Some(match present <= conflicts {
                    true => (StatusCode::PRECONDITION_FAILED, json!({"title": "A precondition failed"})),
                    false => (StatusCode::OK, json!({"revision": 99, "results": []})),
                })
            }
        })
        .await;
        let arguments = RouteArguments {
            strip_prefix: None,
            dry_run: false,
            impact: Default::default(),
            name: "orders".to_owned(),
            hosts: Vec::new(),
            any_host: false,
            path: None,
            to: vec!["py".to_owned()],
            wait: false,
            yes: true,
            trial: Default::default(),
        };
        let set = set(&client(&[&address]), &arguments).await;
        let written = written.lock().unwrap().clone();
        (set, written)
    }

    #[tokio::test]
    async fn a_concurrent_change_is_preserved() {
        let (set, writes) = set_with_conflicts(2).await;
        set.unwrap();
        assert_eq!(writes.len(), 3);
        assert_eq!(
            writes[2]["preconditions"],
            json!([{"kind": "Route", "name": "orders", "revision": 3}])
        );
        let rule = json!({"timeouts": {"request": "3s"}, "backendRefs": [{"name": "py"}]});
        assert_eq!(
            writes[2]["operations"],
            json!([{"op": "put", "kind": "Route", "name": "orders", "spec": {"rules": [rule]}}])
        );
        let (set, writes) = set_with_conflicts(u64::MAX).await;
        assert!(
            set.unwrap_err()
                .to_string()
                .contains("was changed concurrently on all 5 attempts")
                && writes.len() == ATTEMPTS_MAX
        );
    }
}
