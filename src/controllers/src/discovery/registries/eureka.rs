//! The client for Netflix Eureka, which polls one list for all services.
//!
//! The server keeps that list compressed in a cache. Its deltas are not used, because their checksum
//! only counts statuses, and so misses a replaced instance.

use std::collections::BTreeMap;
use std::io::{BufReader, Read as _};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flate2::read::GzDecoder;
use http::header::{ACCEPT, ACCEPT_ENCODING, AUTHORIZATION};
use http::{Request, StatusCode};
use raftgate_model::spec::{Eureka, Instance, InstanceStatus};
use raftgate_upstream::HttpClient;
use serde_json::Value;

use super::{Access, Found, MESSAGE_BYTES_MAX, NAMES, Retry, without_brackets};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(10);

/// The result for each application, by its name in lower case, and for [`NAMES`].
type Applications = BTreeMap<String, Result<Found, String>>;

pub(super) async fn follow(eureka: &Eureka, mut access: Access) {
    let connector = access.connector(&eureka.servers);
    let client = HttpClient::new(&connector);
    let mut retry = Retry::default();
    let mut last_body = None;
    let mut listed = Ok(Applications::new());
    while access
        .services
        .wait_for(|wanted| !wanted.is_empty())
        .await
        .is_ok()
    {
        let mut body = Err(String::new());
        for _ in &eureka.servers.addresses {
            body = fetch(eureka, &access, &client).await;
            if body.is_ok() {
                break;
            }
        }
        let server = connector.server();
        if last_body.as_ref() != Some(&body) {
            listed = body.clone().and_then(|body| {
                read(&body, eureka.prefers_ip, eureka.uses_vip).ok_or_else(|| {
                    format!("{server} has no list of applications at {}", eureka.path)
                })
            });
            last_body = Some(body);
        }
        let wanted = access.services.borrow().clone();
        for service in wanted {
            let result = match &listed {
                Ok(all) => all
                    .get(&service.to_lowercase())
                    .cloned()
                    .unwrap_or(Ok(Found::default())),
                Err(error) => Err(error.clone()),
            };
            access.report(&service, result).await;
        }
        // A server without applications may have restarted, while its peers still have them.
        if matches!(last_body, Some(Ok(_))) && !listed.as_ref().is_ok_and(|all| all.len() > 1) {
            connector.avoid(server);
        }
        if listed.is_ok() {
            retry.reset();
            // A newly wanted service does not wait for the next poll.
            let _ = tokio::time::timeout(POLL_INTERVAL, access.services.changed()).await;
        } else {
            retry.wait(&access).await;
        }
    }
}

async fn fetch(eureka: &Eureka, access: &Access, client: &HttpClient<'_>) -> Result<Bytes, String> {
    let mut request = Request::get(eureka.path.clone())
        .header(ACCEPT, "application/json")
        .header(ACCEPT_ENCODING, "gzip");
    if let Some((username, password)) = &eureka.login {
        let pair = format!("{username}:{}", access.open("password", password)?);
        request = request.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(pair)));
    }
    let request = request
        .body(Default::default())
        .map_err(|error| error.to_string())?;
    let response = client
        .send(request, TIMEOUT)
        .await
        .map_err(|error| match error.status {
            Some(StatusCode::UNAUTHORIZED) => error.message + "; check `username` and `password`",
            Some(StatusCode::NOT_FOUND) => error.message + "; check the path in `addresses`",
            _ => error.message,
        })?;
    Ok(response.into_body())
}

/// Returns the elements of a list. Old servers write a single element without brackets.
fn list(value: &Value) -> &[Value] {
    match value {
        Value::Array(all) => all,
        Value::Null => &[],
        one => std::slice::from_ref(one),
    }
}

/// Returns a scalar as text, because servers differ in which ones they quote.
fn text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

fn read(body: &[u8], prefers_ip: bool, uses_vip: bool) -> Option<Applications> {
    let document: Value = if body.starts_with(&[0x1f, 0x8b]) {
        serde_json::from_reader(BufReader::new(
            GzDecoder::new(body).take(MESSAGE_BYTES_MAX as u64),
        ))
        .ok()?
    } else {
        serde_json::from_slice(body).ok()?
    };
    let mut all = Applications::new();
    let mut names = Vec::new();
    let mut services: BTreeMap<String, Vec<&Value>> = BTreeMap::new();
    for application in list(
        &document
            .get("applications")
            .filter(|value| value.is_object())?["application"],
    ) {
        let name = application["name"].as_str()?.to_lowercase();
        services.extend((!uses_vip).then(|| {
            (
                name.clone(),
                list(&application["instance"]).iter().collect(),
            )
        }));
        for entry in list(&application["instance"]) {
            let addresses = entry["vipAddress"].as_str().unwrap_or(&name).to_lowercase();
            for vip in addresses
                .split(',')
                .map(str::trim)
                .filter(|vip| !vip.is_empty())
            {
                if uses_vip {
                    services.entry(vip.to_owned()).or_default().push(entry);
                }
                // A service with the other name would silently have no instances.
                if vip != name {
                    let problem = format!(
                        "application {name} has the vipAddress {vip}; `useVipAddress` chooses \
                         which one names a service"
                    );
                    all.insert(
                        if uses_vip { &name } else { vip }.to_owned(),
                        Ok(Found {
                            problem: Some(problem),
                            ..Found::default()
                        }),
                    );
                }
            }
        }
    }
    for (name, entries) in services {
        let mut found = Found::default();
        for entry in &entries {
            match instances(entry, prefers_ip) {
                Some(instances) => found.instances.extend(instances),
                None => {
                    found.problem = Some("an instance without a host or a port is skipped".into())
                }
            }
        }
        let secure = found
            .instances
            .iter()
            .filter(|instance| instance.scheme.as_deref() == Some(Instance::TLS))
            .count();
        let is_secure = secure > 0 && secure == entries.len();
        names.push(Instance {
            scheme: is_secure.then(|| Instance::TLS.to_owned()),
            ..Instance::new(&name, None)
        });
        all.insert(
            name,
            match found.problem {
                Some(problem) if found.instances.is_empty() => Err(problem),
                _ => Ok(found),
            },
        );
    }
    all.insert(NAMES.to_owned(), Ok(names.into()));
    Some(all)
}

/// Returns an instance for each enabled port.
fn instances(entry: &Value, prefers_ip: bool) -> Option<Vec<Instance>> {
    let host = entry[if prefers_ip { "ipAddr" } else { "hostName" }]
        .as_str()
        .filter(|host| !host.is_empty())?;
    let overridden = entry["overriddenStatus"]
        .as_str()
        .or(entry["overriddenstatus"].as_str());
    // As in the server, an override cannot bring up an instance that reports itself as down.
    let status = match (entry["status"].as_str(), overridden) {
        (Some("UP"), None | Some("UNKNOWN" | "UP")) => InstanceStatus::Ready,
        (Some("OUT_OF_SERVICE"), _) | (Some("UP"), Some("OUT_OF_SERVICE")) => {
            InstanceStatus::Draining
        }
        _ => InstanceStatus::Unready,
    };
    let zone = entry
        .pointer("/dataCenterInfo/metadata/availability-zone")
        .map(|zone| ("zone".to_owned(), text(zone)));
    let own = entry["metadata"]
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(key, _)| *key != "@class");
    let metadata = BTreeMap::from_iter(
        zone.into_iter()
            .chain(own.map(|(key, value)| (key.clone(), text(value)))),
    );
    let weight = metadata
        .get("weight")
        .and_then(|weight| weight.parse().ok())
        .unwrap_or(1_u32)
        .min(1_000_000);
    let ports = [("securePort", Instance::TLS), ("port", Instance::CLEARTEXT)]
        .into_iter()
        .filter_map(|(field, scheme)| {
            let port = text(&entry[field]["$"])
                .parse()
                .ok()
                .filter(|port| *port > 0 && text(&entry[field]["@enabled"]) == "true")?;
            Some(Instance {
                status,
                weight,
                metadata: metadata.clone(),
                scheme: Some(scheme.to_owned()),
                ..Instance::new(without_brackets(host), Some(port))
            })
        });
    let mut ports = Vec::from_iter(ports);
    // Spring registers an HTTPS port as both kinds.
    ports.dedup_by_key(|instance| instance.port);
    (!ports.is_empty()).then_some(ports)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_service_is_an_application_or_a_virtual_address() {
        let instance = serde_json::json!({"hostName": "h", "vipAddress": "Shop, b", "status": "UP",
            "port": {"$": 1, "@enabled": true}});
        let body = serde_json::json!({"applications": {"application": {"name": "ORDERS",
            "instance": instance}}})
        .to_string();
        for (uses_vip, names) in [(false, ["orders", "shop"]), (true, ["shop", "orders"])] {
            let all = super::read(body.as_bytes(), false, uses_vip).unwrap();
            let found = names.map(|name| all[name].clone().unwrap());
            assert_eq!(
                found.map(|found| (found.instances.len(), found.problem.is_some())),
                [(1, false), (0, true)]
            );
        }
    }
}
