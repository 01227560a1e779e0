//! `route set`: makes a route with one rule without a file, or changes the named parts of one.
//!
//! The stored route is read, changed, and written back on condition that it is still at the revision that was read. If somebody else changed
//! it in between, all of that is done again, so that no change is lost.

mod change;

use anyhow::ensure;
use reqwest::Method;
use serde_json::{Value, json};

use self::change::{change_route, change_service};
use super::apply::print_written;
use super::arguments::RouteArguments;
use super::client::{CallError, Client};
use super::node_warning::in_flags;
use super::print::out;
use super::stored::find;

/// How often the route is read and written before the command gives up.
const ATTEMPTS_MAX: usize = 5;

/// The flags that fields come from.
const FLAGS: [(&str, &str); 5] = [
    ("/hostnames", "--host"),
    ("/path", "--path"),
    ("/backendRefs", "--to"),
    ("/endpoints", "--to"),
    ("gets no request", "--host, --path"),
];

/// Where a route's requests go.
enum Target<'a> {
    /// A service that has this name.
    Service(&'a str),
    /// An endpoint of the service that is named as the route is.
    Endpoint(&'a str),
}

impl Target<'_> {
    /// A service's name has no colon, an address always has one.
    fn of(text: &str) -> anyhow::Result<Target<'_>> {
        ensure!(
            !text.contains("://"),
            "--to: `{text}`: expected a service's name or host:port, not a URL"
        );
        Ok(if text.contains(':') {
            Target::Endpoint(text)
        } else {
            Target::Service(text)
        })
    }
}

/// Makes the route, or changes what `arguments` name of it; and the service too, if an address is given. All in one transaction.
pub(super) async fn set(client: &Client, arguments: &RouteArguments) -> anyhow::Result<()> {
    let target = arguments.to.as_deref().map(Target::of).transpose()?;
    let path = format!(
        "/v1/transactions{}",
        if arguments.wait { "?wait=live" } else { "" }
    );
    let mut attempt = 1;
    loop {
        let Write { body, parts } = Write::of(client, arguments, target.as_ref()).await?;
        match client.write(Method::POST, &path, Some(&body)).await {
            Err(CallError::Refused(problem)) if problem.status == 412 => {
                let name = &arguments.name;
                ensure!(
                    attempt < ATTEMPTS_MAX,
                    "route {name}: others changed it {ATTEMPTS_MAX} times while this command ran; nothing was applied"
                );
                attempt += 1;
            }
            written => {
                let written = in_flags(written, &FLAGS)?;
                parts.iter().for_each(out);
                return print_written(&written, arguments.wait);
            }
        }
    }
}

/// A transaction, and what it does to the parts of a route.
struct Write {
    body: Value,
    parts: Vec<String>,
}

impl Write {
    async fn of(
        client: &Client,
        arguments: &RouteArguments,
        target: Option<&Target<'_>>,
    ) -> anyhow::Result<Write> {
        let name = &arguments.name;
        let mut write = Write {
            body: json!({"preconditions": [], "operations": []}),
            parts: Vec::new(),
        };
        let service = match target {
            None => None,
            Some(Target::Service(service)) => Some(*service),
            Some(Target::Endpoint(address)) => {
                let stored = find(client, "services", name).await?;
                let spec = change_service(
                    stored.as_ref().map(|service| &service["spec"]),
                    name,
                    address,
                    &mut write.parts,
                );
                write.put("Service", name, stored.as_ref(), &spec);
                Some(name.as_str())
            }
        };
        let stored = find(client, "routes", name).await?;
        let spec = change_route(
            stored.as_ref().map(|route| &route["spec"]),
            arguments,
            service,
            &mut write.parts,
        )?;
        write.put("Route", name, stored.as_ref(), &spec);
        Ok(write)
    }

    /// Puts `spec` in the place of what is `stored`, and of nothing else.
    fn put(&mut self, kind: &str, name: &str, stored: Option<&Value>, spec: &Value) {
        let revision = stored.map_or(json!(0), |resource| resource["revision"].clone());
        let add = |list: &mut Value, item: Value| {
            list.as_array_mut()
                .into_iter()
                .for_each(|list| list.push(item.clone()))
        };
        add(
            &mut self.body["preconditions"],
            json!({"kind": kind, "name": name, "revision": revision}),
        );
        add(
            &mut self.body["operations"],
            json!({"op": "put", "kind": kind, "name": name, "spec": spec}),
        );
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::{Arc, Mutex};

    use http::StatusCode;

    use super::*;
    use crate::ctl::apply::tests::{client, serve_all, whole};

    /// A route that others change before each of the first `others` writes.
    async fn contested(others: u64) -> (anyhow::Result<()>, Vec<Value>) {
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
                Some(match present <= others {
                    true => (StatusCode::PRECONDITION_FAILED, json!({"title": "A precondition failed"})),
                    false => (StatusCode::OK, json!({"revision": 99, "results": []})),
                })
            }
        })
        .await;
        let arguments = RouteArguments {
            name: "orders".to_owned(),
            hosts: Vec::new(),
            any_host: false,
            path: None,
            to: Some("py".to_owned()),
            wait: false,
        };
        let set = set(&client(&[&address]), &arguments).await;
        let written = written.lock().unwrap().clone();
        (set, written)
    }

    #[tokio::test]
    async fn a_change_of_somebody_else_is_kept() {
        let (set, writes) = contested(2).await;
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
        let (set, writes) = contested(u64::MAX).await;
        assert!(
            set.unwrap_err()
                .to_string()
                .contains("others changed it 5 times")
                && writes.len() == ATTEMPTS_MAX
        );
    }
}
