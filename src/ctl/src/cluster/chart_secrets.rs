//! The command `certs kubernetes`, which keeps the Secrets of the Helm chart.
//!
//! The CA's key, the voters' keys, the proxies' key and the tokens are in separate Secrets, so
//! that each pod mounts only what it needs. Every run can be repeated.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, SystemTime};
use std::{env, fs};

use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use raftgate_identity::secrets::random_bytes;
use raftgate_identity::tls::{Authority, ClientFiles, Subject, Validity};
use raftgate_model::Timestamp;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::arguments::{CA_DAYS, SecretsArguments};
use crate::output::print::{out, warning};

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The files in a Secret.
type Files = BTreeMap<String, String>;

/// The Secrets of the pod's namespace.
struct Secrets {
    http: reqwest::Client,
    url: String,
    token: String,
    namespace: String,
}

pub(crate) async fn keep(arguments: &SecretsArguments) -> anyhow::Result<()> {
    let SecretsArguments {
        name,
        cluster,
        days,
        ..
    } = arguments;
    let secrets = Secrets::of_pod().context("this command runs in a pod with a service account")?;
    let [of_ca, of_voters, of_proxies, of_tokens] =
        ["ca", "certs", "proxy-certs", "admin"].map(|it| format!("{name}-{it}"));
    if secrets.read(&of_tokens).await?.is_none() {
        let token = || random_bytes::<32>().map(|it| format!("t{}", URL_SAFE_NO_PAD.encode(it)));
        let files = [
            ("token".to_owned(), token()?),
            ("metrics-token".to_owned(), token()?),
        ];
        secrets.write(&of_tokens, None, &files.into()).await?;
    }
    let ca = match secrets.read(&of_ca).await? {
        Some(files) => files,
        None if secrets.read(&of_voters).await?.is_some() => {
            warning(&format!(
                "Secret {of_voters} is left as it is, because there is no Secret {of_ca} with its \
                 CA"
            ));
            return Ok(());
        }
        None => {
            let issued = Authority::create(CA_DAYS)?;
            let files = [
                ("ca.pem".to_owned(), issued.certificate),
                ("ca-key.pem".to_owned(), issued.key.to_string()),
            ]
            .into();
            secrets.write(&of_ca, None, &files).await?;
            files
        }
    };
    let file = |name: &str| {
        ca.get(name)
            .with_context(|| format!("Secret {of_ca} lacks {name}"))
    };
    let authority = Authority::load(file("ca.pem")?, file("ca-key.pem")?)?;
    let hosts = |id| {
        let host = format!("{name}-{id}.{name}-peers");
        [
            format!("{host}.{}.svc", secrets.namespace),
            host,
            "localhost".to_owned(),
            "127.0.0.1".to_owned(),
        ]
    };
    let hosts: Vec<_> = (1..=arguments.voters).map(hosts).collect();
    let voters = hosts
        .iter()
        .zip(1..)
        .map(|(hosts, id)| (format!("node{id}"), Subject::Node { cluster, id, hosts }));
    let proxies = vec![("proxy".to_owned(), Subject::Proxy { cluster })];
    let renew_before = Timestamp::of(SystemTime::now()).seconds() + i64::from(*days) * 86_400 / 3;
    for (secret, subjects) in [(&of_voters, voters.collect()), (&of_proxies, proxies)] {
        let stored = secrets.read(secret).await?;
        let mut files = stored.clone().unwrap_or_default();
        files
            .entry("ca.pem".to_owned())
            .or_insert(file("ca.pem")?.clone());
        for (stem, subject) in subjects {
            let validity = files
                .get(&format!("{stem}.pem"))
                .and_then(|it| Validity::of_pem(it));
            if validity.is_none_or(|it| it.ends_at < renew_before) {
                let issued = authority.issue(subject, *days)?;
                files.insert(format!("{stem}-key.pem"), issued.key.to_string());
                files.insert(format!("{stem}.pem"), issued.certificate);
            }
        }
        secrets.write(secret, stored.as_ref(), &files).await?;
    }
    Ok(())
}

impl Secrets {
    fn of_pod() -> anyhow::Result<Secrets> {
        let account = Path::new(ACCOUNT);
        let read = |name| {
            fs::read_to_string(account.join(name)).with_context(|| format!("file {ACCOUNT}/{name}"))
        };
        let namespace = read("namespace")?.trim().to_owned();
        let variable = |name| env::var(name).context(name);
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host
        };
        let files = ClientFiles {
            ca: Some(account.join("ca.crt")),
            system: false,
            identity: None,
        };
        Ok(Secrets {
            http: crate::client::builder(&files)?
                .timeout(Duration::from_secs(30))
                .build()?,
            url: format!(
                "https://{host}:{}/api/v1/namespaces/{namespace}/secrets",
                variable("KUBERNETES_SERVICE_PORT")?
            ),
            token: read("token")?.trim().to_owned(),
            namespace,
        })
    }

    /// Returns the body of the response, or `None` if a read finds nothing.
    async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> anyhow::Result<Option<Value>> {
        let mut request = self
            .http
            .request(method, format!("{}{path}", self.url))
            .bearer_auth(&self.token);
        if let Some(body) = &body {
            request = request.json(body);
        }
        let response = request.send().await?;
        match (response.status(), response.json::<Value>().await?) {
            (status, object) if status.is_success() => Ok(Some(object)),
            (StatusCode::NOT_FOUND, _) if body.is_none() => Ok(None),
            (status, error) => bail!(
                "the API server responded with {status}: {}",
                error["message"]
            ),
        }
    }

    async fn read(&self, name: &str) -> anyhow::Result<Option<Files>> {
        let secret = self.call(Method::GET, &format!("/{name}"), None).await?;
        let decode = |(file, text): (&String, &Value)| {
            Some((
                file.clone(),
                String::from_utf8(STANDARD.decode(text.as_str()?).ok()?).ok()?,
            ))
        };
        Ok(secret.map(|it| {
            it["data"]
                .as_object()
                .into_iter()
                .flatten()
                .filter_map(decode)
                .collect()
        }))
    }

    async fn write(&self, name: &str, stored: Option<&Files>, files: &Files) -> anyhow::Result<()> {
        let secret = json!({"metadata": {"name": name}, "stringData": files});
        let (method, path, verb) = match stored {
            None => (Method::POST, String::new(), "created"),
            Some(stored) if stored == files => return Ok(()),
            Some(_) => (Method::PUT, format!("/{name}"), "renewed"),
        };
        self.call(method, &path, Some(secret))
            .await
            .with_context(|| format!("Secret {name}"))?;
        out(format!("Secret {name} {verb}"));
        Ok(())
    }
}
