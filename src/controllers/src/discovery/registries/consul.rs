//! The Consul client, which runs a blocking health query for each service.
//!
//! The `passing` filter is not used, because it makes a service without instances indistinguishable
//! from one whose checks all fail.
//!
//! Since Consul 1.10, an agent serves blocking queries from a local view that it keeps up to date
//! via streaming. That view has no information about leaders or ACL filtering, and is cleared when
//! a token is revoked. A query without an index still goes to the servers, so this client uses such
//! a query to confirm suspicious responses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use http::header::HeaderName;
use http::{HeaderMap, Request};
use http_body_util::Full;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use raftgate_model::header_value;
use raftgate_model::spec::{Consul, Instance, InstanceStatus};
use raftgate_upstream::{Connector, HttpClient};
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::{Access, Found, NAMES, Retry, without_brackets};

/// How long a blocking query waits for a change.
const WAIT: Duration = Duration::from_secs(60);
/// The time allowed for a response in addition to [`WAIT`]. A Consul election takes up to ten
/// seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of concurrent blocking queries. An agent accepts 200 connections per client,
/// and after a restart, the old process's connections count toward that limit until they close.
const WAITING_MAX: usize = 90;
/// The maximum number of concurrent queries for the remaining services, which are polled and keep
/// no connection open.
const POLLING_MAX: usize = 8;
/// The interval between queries for a service that is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The number of responses for one service that may arrive in a burst. After that, one more
/// response is allowed every [`BURST_REFILL`].
const BURST: u32 = 5;
const BURST_REFILL: Duration = Duration::from_secs(1);

const INDEX: HeaderName = HeaderName::from_static("x-consul-index");
const TOKEN: HeaderName = HeaderName::from_static("x-consul-token");
const KNOWN_LEADER: HeaderName = HeaderName::from_static("x-consul-knownleader");
const BACKEND: HeaderName = HeaderName::from_static("x-consul-query-backend");
const DEFAULT_POLICY: HeaderName = HeaderName::from_static("x-consul-default-acl-policy");
const FILTERED: HeaderName = HeaderName::from_static("x-consul-results-filtered-by-acls");

pub(super) async fn follow(consul: Consul, access: Access) {
    let client = Arc::new(Client {
        connector: access.connector(&consul.servers),
        blocking_permits: Semaphore::new(WAITING_MAX),
        polling_permits: Semaphore::new(POLLING_MAX),
        consul,
    });
    access
        .each_service(|access, service| Arc::clone(&client).follow(access, service))
        .await;
}

struct Client {
    consul: Consul,
    connector: Connector,
    blocking_permits: Semaphore,
    polling_permits: Semaphore,
}

/// The result of one query.
struct Listing {
    index: u64,
    found: Found,
    /// True if the agent responded from its streaming view.
    is_streamed: bool,
    /// True if ACLs deny access to anything that no policy explicitly allows.
    is_denied_by_default: bool,
}

impl Client {
    async fn follow(self: Arc<Self>, access: Access, service: String) {
        let client = HttpClient::new(&self.connector);
        let mut retry = Retry::default();
        let mut limiter = QueryLimiter::new();
        let mut index = 0;
        // Consul marks filtered responses only if the request has a token. Without a token, an
        // empty list cannot be trusted until an instance has been seen.
        let mut trusts_empty = self.consul.token.is_some();
        let mut permit = None;
        loop {
            // A service keeps its permit for as long as it keeps its connection.
            permit = permit.or_else(|| self.blocking_permits.try_acquire().ok());
            let is_blocking = permit.is_some() || service == NAMES;
            let response = if is_blocking {
                self.next_listing(&client, &access, &service, index).await
            } else {
                let _poll = self.polling_permits.acquire().await;
                self.query(&HttpClient::new(&self.connector), &access, &service, 0)
                    .await
            };
            match response {
                Ok(listing)
                    if listing.found.instances.is_empty()
                        && listing.is_denied_by_default
                        && !trusts_empty =>
                {
                    let error = "Consul returned an empty list and denies access by default; set \
                                 a `token` with service:read and node:read";
                    access.report(&service, Err(error.to_owned())).await;
                    index = listing.index.max(1);
                }
                Ok(listing) => {
                    trusts_empty = true;
                    index = listing.index.max(1);
                    access.report(&service, Ok(listing.found)).await;
                    retry.reset();
                }
                Err(error) => {
                    index = 0;
                    access.report(&service, Err(error)).await;
                    retry.wait(&access).await;
                    continue;
                }
            }
            if !is_blocking {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            limiter.wait().await;
        }
    }

    /// Waits for a change after `index`. If the response is suspicious, replaces it with a direct
    /// read.
    async fn next_listing(
        &self,
        client: &HttpClient<'_>,
        access: &Access,
        service: &str,
        index: u64,
    ) -> Result<Listing, String> {
        let listing = self.query(client, access, service, index).await?;
        // The index moves backwards after a snapshot is restored or a token is revoked. Index 0 is
        // sent as 1.
        let went_back = listing.index.max(1) < index;
        let may_be_filtered =
            index > 0 && listing.is_streamed && listing.found.instances.is_empty();
        if !went_back && !may_be_filtered {
            return Ok(listing);
        }
        let mut direct = self.query(client, access, service, 0).await?;
        if !went_back && direct.found.instances.is_empty() {
            // If the index were lower than the view's index, the next query would not block.
            direct.index = direct.index.max(listing.index);
        }
        Ok(direct)
    }

    async fn query(
        &self,
        client: &HttpClient<'_>,
        access: &Access,
        service: &str,
        index: u64,
    ) -> Result<Listing, String> {
        let mut request = Request::get(self.target(service, index));
        if let Some(token) = &self.consul.token {
            let token = access.open("token", token)?;
            let mut token = header_value(&token).map_err(|_| {
                "/token contains characters that are not valid in a token".to_owned()
            })?;
            token.set_sensitive(true);
            request = request.header(TOKEN, token);
        }
        let request = request
            .body(Full::default())
            .map_err(|error| error.to_string())?;
        // Consul adds a jitter of up to one sixteenth. A query without an index does not wait.
        let wait = if index > 0 {
            WAIT + WAIT / 16
        } else {
            Duration::ZERO
        };
        let response = client
            .send(request, wait + RESPONSE_TIMEOUT)
            .await
            .map_err(|error| error.message)?;
        check_leader(response.headers(), self.consul.is_stale_allowed)?;
        read(response.headers(), response.body(), service == NAMES)
    }

    /// Builds the path and query string for `service`.
    fn target(&self, service: &str, index: u64) -> String {
        let encoded = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        let mut target = match service {
            NAMES => "/v1/catalog/services".to_owned(),
            service => format!("/v1/health/service/{}", encoded(service)),
        };
        let mut separator = '?';
        let mut add = |name: &str, value: Option<&str>| {
            target.push(separator);
            target.push_str(name);
            if let Some(value) = value {
                target.push('=');
                target.push_str(&encoded(value));
            }
            separator = '&';
        };
        if index > 0 {
            add("index", Some(&index.to_string()));
            add("wait", Some(&format!("{}s", WAIT.as_secs())));
        }
        for (name, value) in [
            ("dc", &self.consul.datacenter),
            ("ns", &self.consul.namespace),
            ("partition", &self.consul.partition),
        ] {
            if let Some(value) = value {
                add(name, Some(value));
            }
        }
        if self.consul.is_stale_allowed {
            add("stale", None);
        }
        target
    }
}

/// A rate limiter that throttles a constantly changing service to one query per second.
struct QueryLimiter {
    left: u32,
    since: Instant,
}

impl QueryLimiter {
    fn new() -> QueryLimiter {
        QueryLimiter {
            left: BURST,
            since: Instant::now(),
        }
    }

    async fn wait(&mut self) {
        let gained = (self.since.elapsed().as_secs_f64() / BURST_REFILL.as_secs_f64()) as u32;
        if gained > 0 {
            self.left = (self.left + gained).min(BURST);
            self.since = Instant::now();
        }
        if self.left == 0 {
            tokio::time::sleep_until(self.since + BURST_REFILL).await;
            self.since = Instant::now();
        } else {
            self.left -= 1;
        }
    }
}

fn is_streamed(headers: &HeaderMap) -> bool {
    headers
        .get(BACKEND)
        .is_some_and(|backend| backend == "streaming")
}

fn check_leader(headers: &HeaderMap, is_stale_allowed: bool) -> Result<(), String> {
    let has_leader = headers
        .get(KNOWN_LEADER)
        .is_none_or(|known| known != "false");
    if has_leader || is_stale_allowed || is_streamed(headers) {
        Ok(())
    } else {
        Err("Consul currently has no leader".to_owned())
    }
}

fn read(headers: &HeaderMap, body: &[u8], has_names: bool) -> Result<Listing, String> {
    let value = |name: &HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
    // A token that covers only some services always gets a filtered list of names.
    if !has_names && value(&FILTERED) == Some("true") {
        return Err(
            "the token is not allowed to read all instances; grant it service:read and node:read"
                .to_owned(),
        );
    }
    let malformed = |error| format!("not a valid Consul response: {error}");
    let found = if has_names {
        let names: BTreeMap<String, IgnoredAny> =
            serde_json::from_slice(body).map_err(malformed)?;
        names
            .into_keys()
            .map(|name| Instance::new(name, None))
            .collect::<Vec<_>>()
            .into()
    } else {
        let entries: Vec<Entry> = serde_json::from_slice(body).map_err(malformed)?;
        let total = entries.len();
        let instances: Vec<_> = entries.into_iter().filter_map(Entry::instance).collect();
        let skipped = total - instances.len();
        let problem = (skipped > 0).then(|| {
            format!("{skipped} of its {total} entries have no valid address and are skipped")
        });
        Found { instances, problem }
    };
    let index = value(&INDEX)
        .and_then(|index| index.parse().ok())
        .unwrap_or(0);
    let is_denied_by_default = value(&DEFAULT_POLICY) == Some("deny");
    Ok(Listing {
        index,
        found,
        is_streamed: is_streamed(headers),
        is_denied_by_default,
    })
}

/// An element of `/v1/health/service/...`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    node: Option<Node>,
    service: Option<Service>,
    #[serde(default)]
    checks: Option<Vec<Check>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    #[serde(default)]
    address: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Service {
    #[serde(default)]
    address: String,
    #[serde(default)]
    port: i64,
    #[serde(default)]
    tags: Option<BTreeSet<String>>,
    #[serde(default)]
    meta: Option<BTreeMap<String, String>>,
    #[serde(default)]
    weights: Option<Weights>,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Weights {
    passing: u32,
    warning: u32,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Check {
    #[serde(default)]
    status: String,
}

impl Entry {
    /// Returns `None` if the entry has no valid address. The port is optional in Consul.
    fn instance(self) -> Option<Instance> {
        let service = self.service?;
        let port = Some(u16::try_from(service.port).ok()?).filter(|port| *port > 0);
        let host = if service.address.is_empty() {
            self.node?.address
        } else {
            service.address
        };
        if host.is_empty() {
            return None;
        }
        let checks = self.checks.unwrap_or_default();
        let has = |status: &str| checks.iter().any(|check| check.status == status);
        let weights = service.weights.unwrap_or(Weights {
            passing: 1,
            warning: 1,
        });
        Some(Instance {
            weight: if has("warning") {
                weights.warning
            } else {
                weights.passing
            },
            status: if has("critical") {
                InstanceStatus::Unready
            } else {
                InstanceStatus::Ready
            },
            tags: service.tags.unwrap_or_default(),
            metadata: service.meta.unwrap_or_default(),
            ..Instance::new(without_brackets(&host), port)
        })
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn responses_are_parsed() {
        let mut headers = HeaderMap::new();
        headers.insert(INDEX, HeaderValue::from_static("42"));
        let body = r#"[
            {"Node": {"Address": "10.0.0.1"}, "Service": {"Address": "", "Port": 80, "Tags": null, "Meta": null, "Weights": {"Passing": 5, "Warning": 2}},
             "Checks": [{"Status": "passing"}, {"Status": "warning"}]},
            {"Node": {"Address": "10.0.0.2"}, "Service": {"Address": "web.internal", "Port": 81, "Tags": ["v1"], "Meta": {"a": "b"}},
             "Checks": [{"Status": "critical"}]},
            {"Node": {"Address": "10.0.0.3"}, "Service": {"Port": 0}},
            {"Node": {"Address": "10.0.0.4"}, "Service": null},
            {"Node": {"Address": "10.0.0.4"}, "Service": {"Port": -1}},
            {"Service": {"Address": "[::1]", "Port": 82, "Tags": ["staging"]}},
            {"Service": {"Address": "::1", "Port": 82, "Tags": ["production"]}}]"#;
        let listing = read(&headers, body.as_bytes(), false).unwrap();
        assert_eq!(listing.index, 42);
        let Found { instances, problem } = listing.found;
        let found: Vec<_> = instances
            .iter()
            .map(|found| format!("{} {} {:?}", found.id(), found.weight, found.status))
            .collect();
        let expected = [
            "10.0.0.1:80 2 Ready",
            "web.internal:81 1 Unready",
            "10.0.0.3 1 Ready",
            "[::1]:82 1 Ready",
            "[::1]:82 1 Ready",
        ];
        assert_eq!(found, expected);
        assert_eq!(instances[3].tags, BTreeSet::from(["staging".to_owned()]));
        assert!(problem.unwrap().starts_with("2 of its 7 entries"));
        headers.insert(FILTERED, HeaderValue::from_static("true"));
        let names = read(&headers, br#"{"consul":[],"web":["v1"]}"#, true)
            .unwrap()
            .found
            .instances;
        assert_eq!(
            names.iter().map(Instance::id).collect::<Vec<_>>(),
            ["consul", "web"]
        );
        assert!(read(&headers, b"[]", false).is_err_and(|error| error.contains("service:read")));
        headers.insert(KNOWN_LEADER, HeaderValue::from_static("false"));
        assert!(check_leader(&headers, false).is_err_and(|error| error.contains("no leader")));
        assert_eq!(check_leader(&headers, true), Ok(()));
        headers.insert(BACKEND, HeaderValue::from_static("streaming"));
        assert_eq!(check_leader(&headers, false), Ok(()));
    }
}
