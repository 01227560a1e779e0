//! Sends requests to an API server.

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, RETRY_AFTER, USER_AGENT};
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, Limited};
use itertools::Itertools as _;
use kube::config::{KubeConfigOptions, Kubeconfig};
use raftgate_base::hyper_client::{self, Sender};
use raftgate_config::{KubernetesConnection, Settings};
use raftgate_controllers::discovery::Options;
use raftgate_identity::secrets::SecretLocation;
use raftgate_model::spec::{ApiAccess, Secret};
use raftgate_model::{Kind, Resource};
use raftgate_table::{Live, ServiceId};
use raftgate_upstream::{Connector, ServerProtocol};
use serde_json::Value;
use tokio::time::{Instant, timeout};

const TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE_SECONDS_MAX: u64 = 300;
/// The minimum time between two readings of the credentials, which may run a program.
const RELOAD_INTERVAL: Duration = Duration::from_secs(3);
/// The size limit of a page of a list, and of an event.
pub(super) const BODY_BYTES_MAX: usize = 256 * 1024 * 1024;

type Failure = Box<dyn Error + Send + Sync>;
pub(super) type Body = UnsyncBoxBody<Bytes, Failure>;

/// The reason why a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApiError {
    #[error("the API server responded with {0}: {1}")]
    Refused(StatusCode, String),
    #[error("the API server is overloaded, and requests a pause of {} s", .0.as_secs())]
    Throttled(Duration),
    #[error("{0}")]
    Failed(String),
}

impl ApiError {
    pub(crate) fn is(&self, status: StatusCode) -> bool {
        matches!(self, ApiError::Refused(it, _) if *it == status)
    }

    /// Returns the error for a 429 that requests a pause of `seconds`.
    pub(super) fn throttled(seconds: Option<u64>) -> ApiError {
        ApiError::Throttled(Duration::from_secs(
            seconds.unwrap_or(0).clamp(1, PAUSE_SECONDS_MAX),
        ))
    }

    pub(super) fn of(error: &(dyn Error + 'static)) -> ApiError {
        let causes = std::iter::successors(Some(error), |it| (*it).source());
        let mut texts: Vec<String> = causes.map(ToString::to_string).collect();
        texts.dedup_by(|cause, outer| outer.contains(cause.as_str()));
        ApiError::Failed(texts.iter().join(": "))
    }
}

/// A request.
#[derive(Debug, Hash)]
pub(crate) struct Call {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) content_type: &'static str,
    pub(crate) body: Bytes,
}

impl Call {
    pub(super) fn get(path: String) -> Call {
        Call {
            method: Method::GET,
            path,
            content_type: "application/json",
            body: Bytes::new(),
        }
    }

    pub(crate) fn merge(path: String, patch: &Value) -> Call {
        Call {
            method: Method::PATCH,
            path,
            content_type: "application/merge-patch+json",
            body: patch.to_string().into(),
        }
    }

    /// Creates an object, or replaces the fields that an earlier call has set.
    pub(crate) fn apply(path: &str, object: &Value) -> Call {
        let path = format!("{path}?fieldManager=raftgate&force=true");
        Call {
            content_type: "application/apply-patch+yaml",
            ..Call::merge(path, object)
        }
    }

    pub(crate) fn delete(path: String, uid: &str) -> Call {
        let options = serde_json::json!({"preconditions": {"uid": uid}});
        Call {
            method: Method::DELETE,
            body: options.to_string().into(),
            ..Call::get(path)
        }
    }
}

/// A client for the API server of one `Discovery`.
pub(crate) struct Client {
    id: ServiceId,
    live: Arc<Live>,
    settings: Settings,
    transport: Transport,
}

enum Transport {
    /// The node's own credentials, which never go to an address from a resource.
    Named {
        name: String,
        loaded: tokio::sync::Mutex<Option<Loaded>>,
        /// Whether a request has failed since the credentials were read.
        is_suspect: Cell<bool>,
    },
    Direct {
        connector: Connector,
        token: Option<Secret>,
        pool: RefCell<Vec<Sender>>,
    },
}

struct Loaded {
    at: Instant,
    from: KubernetesConnection,
    client: Result<kube::Client, String>,
}

impl Client {
    pub(crate) fn new(discovery: &Resource, access: &ApiAccess, options: &Options) -> Client {
        let live = Arc::clone(&options.live);
        let id = ServiceId {
            name: discovery.key.name.clone(),
            created_revision: discovery.created_revision,
        };
        let transport = match access.clone() {
            ApiAccess::Named(name) => Transport::Named {
                name,
                loaded: None.into(),
                is_suspect: Cell::new(false),
            },
            ApiAccess::Direct(servers, token) => Transport::Direct {
                connector: Connector::new(servers, id.clone(), Arc::clone(&live)),
                token,
                pool: RefCell::default(),
            },
        };
        Client {
            id,
            live,
            settings: options.settings.clone(),
            transport,
        }
    }

    /// Sends a request, and reads the whole response.
    pub(crate) async fn fetch(&self, call: Call) -> Result<Bytes, ApiError> {
        read(self.open(call).await?).await
    }

    /// Sends a request, and returns the body of a successful response.
    pub(super) async fn open(&self, call: Call) -> Result<Body, ApiError> {
        let sent = timeout(TIMEOUT, self.send(call)).await;
        let result = match sent.unwrap_or_else(|elapsed| Err(too_slow(elapsed).into())) {
            Ok(response) if response.status().is_success() => return Ok(response.into_body()),
            Ok(response) if response.status() == StatusCode::TOO_MANY_REQUESTS => {
                let pause = response.headers().get(RETRY_AFTER);
                return Err(ApiError::throttled(
                    pause.and_then(|pause| pause.to_str().ok()?.parse().ok()),
                ));
            }
            Ok(response) => {
                let status = response.status();
                let body = read(response.into_body()).await.unwrap_or_default();
                let body: Value = serde_json::from_slice(&body).unwrap_or_default();
                ApiError::Refused(
                    status,
                    body["message"]
                        .as_str()
                        .unwrap_or("no details")
                        .chars()
                        .take(400)
                        .collect(),
                )
            }
            Err(error) => ApiError::of(&*error),
        };
        if !matches!(&result, ApiError::Refused(it, _) if it.is_client_error() && *it != StatusCode::UNAUTHORIZED)
        {
            match &self.transport {
                Transport::Named { is_suspect, .. } => is_suspect.set(true),
                Transport::Direct {
                    connector, pool, ..
                } => {
                    // The connector has already left a server that refuses connections.
                    if !pool.take().is_empty() {
                        connector.avoid(connector.server());
                    }
                }
            }
        }
        Err(result)
    }

    async fn send(&self, call: Call) -> Result<Response<Body>, Failure> {
        let request = Request::builder()
            .method(call.method)
            .uri(call.path)
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, call.content_type)
            .header(USER_AGENT, concat!("raftgate/", env!("CARGO_PKG_VERSION")));
        match &self.transport {
            Transport::Named {
                name,
                loaded,
                is_suspect,
            } => {
                let config = self.settings.get();
                let from = config
                    .local
                    .kubernetes
                    .get(name)
                    .ok_or_else(|| format!("this node's file has no [kubernetes.{name}]"))?;
                let mut loaded = loaded.lock().await;
                loaded.take_if(|it| {
                    it.from != *from || (it.at.elapsed() > RELOAD_INTERVAL && is_suspect.take())
                });
                let current = match loaded.take() {
                    Some(current) => current,
                    None => Loaded {
                        client: load(from.clone()).await,
                        at: Instant::now(),
                        from: from.clone(),
                    },
                };
                let client = loaded.insert(current).client.clone();
                drop(loaded);
                let response = client?.send(request.body(call.body.into())?).await?;
                Ok(response.map(|body| body.map_err(Failure::from).boxed_unsync()))
            }
            Transport::Direct {
                connector,
                token,
                pool,
            } => {
                let mut request = request.header(HOST, connector.server().authority());
                if let Some(Secret::Sealed(sealed)) = token {
                    let location = SecretLocation {
                        kind: Kind::Discovery,
                        name: &self.id.name,
                        field: "token",
                    };
                    let token = self.live.keyring().open(location, sealed)?;
                    request =
                        request.header(AUTHORIZATION, [b"Bearer ", token.trim_ascii()].concat());
                }
                pool.borrow_mut().retain(|it| !it.is_closed());
                let idle = pool.borrow_mut().extract_if(.., |it| it.is_ready()).next();
                let mut sender = match idle {
                    Some(sender) => sender,
                    None => {
                        let stream = connector.connect(0, ServerProtocol::Http1).await?;
                        hyper_client::open(stream).await?
                    }
                };
                let response = sender.send_request(request.body(Full::new(call.body))?);
                pool.borrow_mut().push(sender);
                Ok(response
                    .await?
                    .map(|body| body.map_err(Failure::from).boxed_unsync()))
            }
        }
    }
}

fn too_slow(_: tokio::time::error::Elapsed) -> String {
    format!(
        "the API server did not respond within {} s",
        TIMEOUT.as_secs()
    )
}

async fn read(body: Body) -> Result<Bytes, ApiError> {
    let collected = timeout(TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await;
    let collected = collected.map_err(|elapsed| ApiError::Failed(too_slow(elapsed)))?;
    Ok(collected.map_err(|error| ApiError::of(&*error))?.to_bytes())
}

/// Builds a client on another thread, because a credential plugin blocks.
async fn load(from: KubernetesConnection) -> Result<kube::Client, String> {
    let runtime = tokio::runtime::Handle::current();
    let build = move || {
        let mut config = match &from.kubeconfig {
            None => kube::Config::incluster().map_err(|error| {
                format!("`in_cluster` needs a pod with a service account: {error}")
            })?,
            Some(path) => {
                // The parser's message would quote lines, which may contain credentials.
                let file = Kubeconfig::read_from(path).map_err(|error| match error {
                    kube::config::KubeconfigError::ReadConfig(..) => error.to_string(),
                    _ => format!(
                        "{} is not a valid kubeconfig; try it with kubectl",
                        path.display()
                    ),
                })?;
                let options = KubeConfigOptions {
                    context: from.context.clone(),
                    ..KubeConfigOptions::default()
                };
                let config = runtime.block_on(kube::Config::from_custom_kubeconfig(file, &options));
                config.map_err(|error| format!("{}: {error}", path.display()))?
            }
        };
        config.connect_timeout = Some(Duration::from_secs(5));
        config.default_retry = false;
        kube::Client::try_from(config).map_err(|error| error.to_string())
    };
    tokio::task::spawn_blocking(build)
        .await
        .map_err(|error| error.to_string())?
}
