//! The client for Nacos 2 and 3, which uses one gRPC connection for all services.
//!
//! Messages are JSON wrapped in an envelope. When a service changes, the server pushes the
//! service's complete instance list. A push can be lost, so subscriptions are renewed every minute.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::uri::PathAndQuery;
use http::{Request, StatusCode};
use http_body_util::Full;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use raftgate_base::pb::nacos::Payload;
use raftgate_model::spec::{Instance, InstanceStatus, Nacos};
use raftgate_upstream::{Connector, HttpClient};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

use super::{Access, Found, NAMES, Retry, grpc_client, grpc_error, without_brackets};

/// The offset of the gRPC port from the configured port.
const GRPC_PORT_OFFSET: u16 = 1_000;
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The login timeout. It is long because the server hashes the password.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);
const SUBSCRIBE_INTERVAL: Duration = Duration::from_secs(60);
/// The polling interval for the service list. The list must be polled because Nacos offers no
/// subscription for it.
const LIST_INTERVAL: Duration = Duration::from_secs(10);
/// The number of names per page of the service list.
const PAGE_NAMES: usize = 500;
/// The time that the server may take to register a new connection.
const SETUP_TIMEOUT: Duration = Duration::from_secs(3);
const SETUP_RETRY: Duration = Duration::from_millis(50);
/// The factor that converts Nacos's fractional weights to integers.
const WEIGHT_FACTOR: f64 = 100.0;
/// The error code that the server returns until it has registered the connection.
const UNREGISTERED: i64 = 301;
const BAD_REQUEST: i64 = 400;
const FORBIDDEN: i64 = 403;
/// The minimum time between logins triggered by refused requests.
const RELOGIN_INTERVAL: Duration = Duration::from_secs(60);
/// The login paths for version 3 and for earlier versions.
const LOGIN_PATHS: [&str; 2] = ["/nacos/v3/auth/user/login", "/nacos/v1/auth/login"];

pub(super) async fn follow(nacos: Nacos, mut access: Access) {
    let connector = access.connector(&nacos.servers);
    let mut retry = Retry::default();
    loop {
        // Use the same server for both login paths and for gRPC, even if the first path fails.
        let pinned = connector.pinned();
        let server = pinned.server();
        let Err(error) = follow_once(&nacos, &pinned, &mut access, &mut retry).await else {
            return;
        };
        connector.avoid(server);
        let error = grpc_error(
            server,
            error,
            "use the Nacos HTTP port, usually 8848; gRPC is at that port + 1000",
        );
        let wanted = access.services.borrow().clone();
        for service in wanted {
            access.report(&service, Err(error.clone())).await;
        }
        retry.wait(&access).await;
    }
}

/// A connection that is registered with the server.
struct Session<'a> {
    nacos: &'a Nacos,
    connector: &'a Connector,
    grpc: Grpc<Channel>,
    token: Option<Token>,
    /// The earliest time at which a refused request triggers another login.
    relogin_at: Instant,
    /// The services whose subscription was accepted.
    subscribed: BTreeSet<String>,
    /// The services whose subscription was refused. They are retried with each health check.
    refused: BTreeSet<String>,
}

/// An error response to one request. The connection remains usable.
struct Refusal {
    code: Option<i64>,
    message: String,
}

impl Refusal {
    /// Returns true if another server might accept the request.
    fn is_server_error(&self) -> bool {
        !matches!(self.code, Some(BAD_REQUEST | FORBIDDEN))
    }
}

struct Token {
    text: String,
    renew_at: Instant,
}

/// Follows the services over one connection, until it fails or the source stops.
async fn follow_once(
    nacos: &Nacos,
    connector: &Connector,
    access: &mut Access,
    retry: &mut Retry,
) -> Result<(), String> {
    let token = log_in(nacos, connector, access).await?;
    let grpc = grpc_client(connector.clone(), GRPC_PORT_OFFSET);
    let mut session = Session {
        nacos,
        connector,
        grpc: grpc.clone(),
        token,
        relogin_at: Instant::now(),
        subscribed: BTreeSet::new(),
        refused: BTreeSet::new(),
    };
    session.call("ServerCheckRequest", json!({})).await?;
    let (mut replies, mut pushes, _stream) = open_stream(nacos, grpc).await?;
    let mut health = tokio::time::interval_at(Instant::now() + HEALTH_INTERVAL, HEALTH_INTERVAL);
    health.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut subscribe_again = Instant::now() + SUBSCRIBE_INTERVAL;
    let mut list_again = Instant::now();
    loop {
        let mut wanted = access.services.borrow_and_update().clone();
        let mut wake = subscribe_again;
        if wanted.remove(NAMES) {
            if list_again <= Instant::now() {
                let names = match session.names(access).await? {
                    Err(refusal) if refusal.is_server_error() && wanted.is_empty() => {
                        return Err(refusal.message);
                    }
                    names => names.map(Found::from).map_err(|refusal| refusal.message),
                };
                access.report(NAMES, names).await;
                list_again = Instant::now() + LIST_INTERVAL;
            }
            wake = wake.min(list_again);
        }
        let renews = subscribe_again <= Instant::now();
        if renews {
            subscribe_again = Instant::now() + SUBSCRIBE_INTERVAL;
        }
        session
            .update_subscriptions(access, &wanted, renews)
            .await?;
        retry.reset();
        tokio::select! {
            push = pushes.recv() => {
                let push = push.ok_or("Nacos ended the connection")?;
                session.handle_push(access, push, &mut replies).await?;
            }
            changed = access.services.changed() => if changed.is_err() {
                return Ok(());
            },
            _ = health.tick() => {
                session.call("HealthCheckRequest", json!({"module": "internal"})).await?;
                session.refused.clear();
                if session.token.as_ref().is_some_and(|token| token.renew_at <= Instant::now()) {
                    session.token = log_in(nacos, connector, access).await?;
                }
            }
            () = tokio::time::sleep_until(wake) => {}
        }
    }
}

/// Opens the stream on which the server pushes requests. The response headers may only arrive with
/// the first push.
async fn open_stream(
    nacos: &Nacos,
    mut grpc: Grpc<Channel>,
) -> Result<(mpsc::Sender<Payload>, mpsc::Receiver<Payload>, JoinSet<()>), String> {
    let (replies, outgoing) = mpsc::channel(64);
    let (incoming, pushes) = mpsc::channel(64);
    let labels = json!({"source": "sdk", "module": "naming", "AppName": "raftgate"});
    let setup = json!({
        "clientVersion": concat!("raftgate:v", env!("CARGO_PKG_VERSION")), "tenant": nacos.namespace, "labels": labels,
        "abilities": {}, "abilityTable": {}, "module": "internal",
    });
    replies
        .send(Payload::new("ConnectionSetupRequest", &setup, None))
        .await
        .map_err(|error| error.to_string())?;
    let mut task = JoinSet::new();
    task.spawn(async move {
        let path = PathAndQuery::from_static("/BiRequestStream/requestBiStream");
        if grpc.ready().await.is_err() {
            return;
        }
        let request = tonic::Request::new(ReceiverStream::new(outgoing));
        let Ok(stream) = grpc
            .streaming(request, path, ProstCodec::<Payload, Payload>::default())
            .await
        else {
            return;
        };
        let mut stream = stream.into_inner();
        while let Ok(Some(push)) = stream.message().await {
            if incoming.send(push).await.is_err() {
                return;
            }
        }
    });
    Ok((replies, pushes, task))
}

impl Session<'_> {
    /// Sends a request to the server and returns its JSON response.
    async fn call(&mut self, name: &str, body: Value) -> Result<Value, String> {
        let payload = Payload::new(
            name,
            &body,
            self.token.as_ref().map(|token| token.text.as_str()),
        );
        let path = PathAndQuery::from_static("/Request/request");
        let call = async {
            self.grpc.ready().await.map_err(|error| error.to_string())?;
            let codec = ProstCodec::<Payload, Payload>::default();
            let response = self
                .grpc
                .unary(tonic::Request::new(payload), path, codec)
                .await;
            response.map_err(|status| status.message().to_owned())
        };
        let response = timeout(CALL_TIMEOUT, call)
            .await
            .map_err(|_| "Nacos does not respond".to_owned())??;
        response
            .into_inner()
            .json()
            .ok_or_else(|| format!("Nacos responded to {name} with no JSON"))
    }

    /// Updates the subscriptions to match `wanted`, and renews the existing ones if `renews` is
    /// true.
    async fn update_subscriptions(
        &mut self,
        access: &Access,
        wanted: &BTreeSet<String>,
        renews: bool,
    ) -> Result<(), String> {
        self.refused.retain(|service| wanted.contains(service));
        for service in &self.subscribed - wanted {
            self.subscribed.remove(&service);
            // One subscription covers both forms of a name, with and without its group.
            if !wanted
                .iter()
                .any(|other| self.name(other) == self.name(&service))
            {
                // A refusal is harmless, because pushes for unwanted services are ignored.
                let _ = self.subscribe(access, &service, false).await?;
            }
        }
        let mut server_error = None;
        for service in wanted {
            if self.refused.contains(service) || (self.subscribed.contains(service) && !renews) {
                continue;
            }
            match self.subscribe(access, service, true).await? {
                Ok(response) => {
                    self.subscribed.insert(service.clone());
                    access.report(service, read(&response["serviceInfo"])).await;
                }
                Err(refusal) => {
                    self.subscribed.remove(service);
                    self.refused.insert(service.clone());
                    if refusal.is_server_error() {
                        server_error = Some(refusal.message.clone());
                    }
                    access.report(service, Err(refusal.message)).await;
                }
            }
        }
        // If the server fails for every service, switch to the next server.
        server_error
            .filter(|_| self.subscribed.is_empty())
            .map_or(Ok(()), Err)
    }

    /// Starts or ends the subscription to a service.
    async fn subscribe(
        &mut self,
        access: &Access,
        service: &str,
        subscribes: bool,
    ) -> Result<Result<Value, Refusal>, String> {
        let (group, name) = self.name(service);
        let request = json!({
            "namespace": self.nacos.namespace, "serviceName": name, "groupName": group,
                "subscribe": subscribes, "clusters": "",
            "module": "naming",
        });
        self.request(access, "SubscribeServiceRequest", request)
            .await
    }

    /// Sends a request that the server may refuse. The outer error means that the connection
    /// failed.
    async fn request(
        &mut self,
        access: &Access,
        name: &str,
        request: Value,
    ) -> Result<Result<Value, Refusal>, String> {
        let deadline = Instant::now() + SETUP_TIMEOUT;
        loop {
            let response = self.call(name, request.clone()).await?;
            if response["resultCode"] == 200 {
                return Ok(Ok(response));
            }
            let code = response["errorCode"].as_i64();
            let reason = response["message"].as_str().unwrap_or("no reason given");
            let message = format!("Nacos refuses the request: {reason}");
            match code {
                // The server registers a new connection asynchronously.
                Some(UNREGISTERED) if Instant::now() < deadline => {
                    tokio::time::sleep(SETUP_RETRY).await
                }
                Some(UNREGISTERED) => return Err(message),
                // An invalid token produces the same error code as a missing permission.
                Some(FORBIDDEN) if self.token.is_some() && self.relogin_at <= Instant::now() => {
                    self.token = log_in(self.nacos, self.connector, access).await?;
                    self.relogin_at = Instant::now() + RELOGIN_INTERVAL;
                }
                Some(FORBIDDEN) => {
                    let message = format!(
                        "{message}; check `username` and `password`, and the user's permissions"
                    );
                    return Ok(Err(Refusal { code, message }));
                }
                _ => return Ok(Err(Refusal { code, message })),
            }
        }
    }

    /// Returns the names of all services in the group.
    async fn names(&mut self, access: &Access) -> Result<Result<Vec<Instance>, Refusal>, String> {
        let mut names = Vec::new();
        for page in 1.. {
            let request = json!({
                "namespace": self.nacos.namespace, "groupName": self.nacos.group, "pageNo": page,
                    "pageSize": PAGE_NAMES,
                "selector": "", "module": "naming",
            });
            let response = match self.request(access, "ServiceListRequest", request).await? {
                Ok(response) => response,
                Err(refusal) => return Ok(Err(refusal)),
            };
            let found = response["serviceNames"]
                .as_array()
                .ok_or("the Nacos response has no list of services")?;
            names.extend(
                found
                    .iter()
                    .filter_map(Value::as_str)
                    .map(|name| Instance::new(name, None)),
            );
            if found.len() < PAGE_NAMES {
                break;
            }
        }
        Ok(Ok(names))
    }

    /// Splits `group@@service` into group and name. A plain name belongs to the configured group.
    fn name<'s>(&'s self, service: &'s str) -> (&'s str, &'s str) {
        service
            .split_once("@@")
            .unwrap_or((&self.nacos.group, service))
    }

    /// Acknowledges and handles a request pushed by the server.
    async fn handle_push(
        &mut self,
        access: &Access,
        push: Payload,
        replies: &mut mpsc::Sender<Payload>,
    ) -> Result<(), String> {
        let name = push.name().to_owned();
        let body = push.json().unwrap_or_default();
        if name == "ConnectResetRequest" {
            return Err("Nacos requested a reconnection".to_owned());
        }
        let Some(kind) = name.strip_suffix("Request") else {
            return Ok(());
        };
        let reply = json!({"resultCode": 200, "errorCode": 0, "success": true, "requestId": body["requestId"]});
        let reply = Payload::new(&format!("{kind}Response"), &reply, None);
        replies
            .send(reply)
            .await
            .map_err(|_| "Nacos ended the connection".to_owned())?;
        if name == "NotifySubscriberRequest" {
            let info = &body["serviceInfo"];
            let wanted = access.services.borrow().clone();
            let field_of = |field: &str| {
                info[field]
                    .as_str()
                    .or_else(|| body[field].as_str())
                    .unwrap_or_default()
                    .to_owned()
            };
            let pushed_name = field_of("name");
            let (group, pushed_name) = match pushed_name.split_once("@@") {
                Some((group, name)) => (group.to_owned(), name.to_owned()),
                None => (field_of("groupName"), pushed_name),
            };
            // The service may be requested both with and without its group.
            for service in &wanted {
                if self.name(service) == (group.as_str(), pushed_name.as_str()) {
                    access.report(service, read(info)).await;
                }
            }
        }
        Ok(())
    }
}

/// A service as Nacos lists it.
///
/// While a service's protection threshold is in effect, Nacos marks every instance as healthy. All
/// instances are then used, because there is no way to tell which ones have recovered.
#[derive(Debug, Deserialize)]
struct ServiceInfo {
    hosts: Option<Vec<Value>>,
}

#[derive(Debug, Deserialize)]
struct Host {
    ip: String,
    port: u16,
    #[serde(default = "one")]
    weight: f64,
    #[serde(default = "yes")]
    healthy: bool,
    #[serde(default = "yes")]
    enabled: bool,
    #[serde(default)]
    metadata: Option<BTreeMap<String, Option<String>>>,
}

fn one() -> f64 {
    1.0
}

fn yes() -> bool {
    true
}

impl Host {
    fn instance(self) -> Instance {
        let status = match self.healthy {
            _ if self.weight <= 0.0 => InstanceStatus::Draining,
            true => InstanceStatus::Ready,
            false => InstanceStatus::Unready,
        };
        let metadata = self
            .metadata
            .into_iter()
            .flatten()
            .filter_map(|(key, value)| Some((key, value?)));
        Instance {
            status,
            weight: ((self.weight * WEIGHT_FACTOR).round() as u32).clamp(1, 1_000_000),
            metadata: metadata.collect(),
            ..Instance::new(
                without_brackets(&self.ip),
                Some(self.port).filter(|port| *port > 0),
            )
        }
    }
}

fn read(info: &Value) -> Result<Found, String> {
    let info = ServiceInfo::deserialize(info)
        .map_err(|error| format!("Nacos returned the service in an unknown format: {error}"))?;
    let mut found = Found::default();
    for host in info
        .hosts
        .ok_or("the Nacos response has no list of instances")?
    {
        match Host::deserialize(host) {
            Ok(host) if host.enabled => found.instances.push(host.instance()),
            Ok(_) => {}
            Err(error) => found.problem = Some(format!("a malformed instance is skipped: {error}")),
        }
    }
    // A completely unrecognized format must not be mistaken for an empty service.
    match found.problem {
        Some(problem) if found.instances.is_empty() => Err(problem),
        _ => Ok(found),
    }
}

/// Logs in and returns the token, or `None` if no user is configured.
async fn log_in(
    nacos: &Nacos,
    connector: &Connector,
    access: &Access,
) -> Result<Option<Token>, String> {
    let Some((username, password)) = &nacos.login else {
        return Ok(None);
    };
    let encoded = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let form = format!(
        "username={}&password={}",
        encoded(username),
        encoded(&access.open("password", password)?)
    );
    let client = HttpClient::new(connector);
    let mut error = String::new();
    for path in LOGIN_PATHS {
        let request = Request::post(path).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let request = request
            .body(Full::new(Bytes::from(form.clone())))
            .map_err(|error| error.to_string())?;
        match client.send(request, LOGIN_TIMEOUT).await {
            Ok(response) => {
                let body: Value = serde_json::from_slice(response.body())
                    .map_err(|error| format!("Nacos' login: {error}"))?;
                // Version 3 may wrap the response in `data`.
                let body = if body["data"].is_object() {
                    &body["data"]
                } else {
                    &body
                };
                let text = body["accessToken"]
                    .as_str()
                    .ok_or("the Nacos login response contains no token")?
                    .to_owned();
                let ttl = Duration::from_secs(body["tokenTtl"].as_u64().unwrap_or(600));
                return Ok(Some(Token {
                    text,
                    renew_at: Instant::now() + ttl.mul_f64(0.9),
                }));
            }
            Err(failure) => {
                error = failure.message;
                if failure.status != Some(StatusCode::NOT_FOUND) {
                    break;
                }
            }
        }
    }
    Err(format!("the login failed: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_are_parsed() {
        let info = json!({"name": "s", "hosts": [
            {"ip": "10.0.0.1", "port": 80, "weight": 1.0, "healthy": true, "enabled": true, "metadata": {"a": "b"}},
            {"ip": "10.0.0.2", "port": 80, "weight": 0.5, "healthy": false, "enabled": true},
            {"ip": "10.0.0.3", "port": 80, "weight": 0.0},
            {"ip": "10.0.0.4", "port": 80, "enabled": false}]});
        let found = read(&info).unwrap().instances;
        let found: Vec<_> = found
            .iter()
            .map(|found| (found.weight, found.status))
            .collect();
        assert_eq!(
            found,
            [
                (100, InstanceStatus::Ready),
                (50, InstanceStatus::Unready),
                (1, InstanceStatus::Draining)
            ]
        );
        assert!(read(&json!({"name": "s"})).is_err() && read(&Value::Null).is_err());
    }

    #[test]
    fn one_malformed_instance_does_not_affect_the_others() {
        let info = json!({"hosts": [
            {"ip": "[::1]", "port": 80, "weight": 0.29, "metadata": {"a": null}},
            {"ip": "a", "port": 0},
            {"ip": "b", "port": -1}]});
        let found = read(&info).unwrap();
        let instances: Vec<_> = found
            .instances
            .iter()
            .map(|found| format!("{} {}", found.id(), found.weight))
            .collect();
        assert_eq!(instances, ["[::1]:80 29", "a 100"]);
        assert!(found.problem.unwrap().contains("malformed"));
        assert!(read(&json!({"hosts": [{"port": 80}]})).is_err());
    }
}
