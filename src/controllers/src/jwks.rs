//! Runs a background task that fetches the keys used to verify callers' tokens.
//!
//! Each node fetches the keys independently, because they are public and a partitioned node still
//! needs them. Keys are fetched when a policy first refers to the issuer, every five minutes after
//! that, and immediately if a token refers to an unknown key. If fetching fails, the last keys
//! remain valid for a day. They are cached in the data directory, so that a node can start while an
//! issuer is unreachable.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::header::LOCATION;
use http::{Request, StatusCode, Uri};
use raftgate_model::spec::{KeySource, issuer_of_tenant};
use raftgate_observe::Metrics;
use raftgate_table::policy::{IssuerKeys, KeySet, Provider};
use raftgate_table::troubles::Trouble;
use raftgate_table::{IssuerProblem, Live, Snapshot};
use raftgate_upstream::IssuerClient;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The interval between fetches, before up to 10% of jitter is added.
const INTERVAL: Duration = Duration::from_secs(300);
/// The delay before retrying a failed fetch.
const RETRY: Duration = Duration::from_secs(10);
/// The number of failed fetches in a row from which `status` reports an issuer.
const REPORTED_FAILURES: u64 = 3;
/// The interval at which the table is checked for new issuers.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REDIRECTS_MAX: usize = 3;

/// The background task that fetches the keys of token issuers.
#[derive(Debug)]
pub struct Issuers {
    /// The live table, whose policies name the issuers.
    pub live: Arc<Live>,
    /// The store that receives the fetched keys.
    pub keys: Arc<IssuerKeys>,
    /// This node's metrics.
    pub metrics: Metrics,
}

/// An issuer's keys in the cache file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Stored {
    /// The time of the fetch, in seconds since the Unix epoch.
    fetched_at: u64,
    jwks: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    provider: Option<Provider>,
    /// The issuer that the document names. Two spellings of it have one URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    issuer: Option<String>,
}

/// An issuer's JWKS and endpoints.
type Fetched = Result<(Value, Option<Provider>), String>;

type File = BTreeMap<String, Stored>;

impl Issuers {
    /// Fetches keys until the future is dropped, and caches them in `file`.
    pub async fn follow(self, file: PathBuf) {
        let mut stored = read(&file);
        let mut failures: BTreeMap<KeySource, (u64, String)> = BTreeMap::new();
        let mut due: BTreeMap<KeySource, Instant> = BTreeMap::new();
        let mut running = JoinSet::new();
        let mut asking = self.keys.asking();
        let mut followed = None;
        loop {
            let table = self.live.load();
            let trials = Vec::from_iter(table.with_trials().map(Snapshot::trial));
            let present = Some((table.revision, trials));
            if followed != present {
                followed = present;
                let wanted: BTreeSet<KeySource> = table
                    .with_trials()
                    .flat_map(Snapshot::token_issuers)
                    .filter(|source| source.url().is_some())
                    .cloned()
                    .chain(self.keys.pinned())
                    .collect();
                due.retain(|source, _| wanted.contains(source));
                self.live
                    .issuer_results()
                    .retain(|source| wanted.contains(source));
                self.keys
                    .retain(|source| wanted.contains(source) || source.url().is_none());
                for source in wanted {
                    due.entry(source.clone()).or_insert_with(|| {
                        self.load_cached(&source, &stored);
                        Instant::now()
                    });
                }
            }
            failures.retain(|source, _| due.contains_key(source));
            let lasting = failures
                .values()
                .filter(|(count, _)| *count >= REPORTED_FAILURES);
            self.live.troubles().set(
                Trouble::Issuer,
                lasting.map(|(_, reason)| reason.clone()).collect(),
            );
            for source in self.keys.take_asked() {
                if let Some(next) = due.get_mut(&source) {
                    *next = Instant::now();
                }
            }
            for (source, next) in due.iter_mut().filter(|(_, next)| **next <= Instant::now()) {
                // Schedule the next fetch now, so that a duplicate is not started while this fetch
                // is running.
                *next = Instant::now() + INTERVAL.mul_f64(1.0 + fastrand::f64() / 10.0);
                running.spawn(fetch(
                    source.clone(),
                    Arc::clone(&self.live),
                    Arc::clone(&table),
                ));
            }
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                _ = asking.changed() => {}
                Some(Ok((source, fetched, refused))) = running.join_next() => {
                    let failure = self.take(&source, fetched, &mut stored).err();
                    match (&failure, due.get_mut(&source)) {
                        (None, _) => write(&file, &stored),
                        (Some(_), Some(next)) => *next = (*next).min(Instant::now() + RETRY),
                        (Some(_), None) => {}
                    }
                    let count = failures.remove(&source).map_or(1, |(count, _)| count + 1);
                    failures.extend(failure.clone().map(|reason| (source.clone(), (count, reason))));
                    let no_keys = failure.filter(|_| self.keys.get(&source).is_none());
                    let problem = refused.map(IssuerProblem::RefusedHost);
                    let problem = problem.or(no_keys.map(IssuerProblem::NoKeys));
                    self.live.issuer_results().note(&source, problem);
                }
            }
        }
    }

    /// Loads a source's keys from the cache file's contents.
    fn load_cached(&self, source: &KeySource, stored: &File) {
        let known = stored.get(&stored_name(source));
        let is_same = |it: &&Stored| it.issuer.is_none() || it.issuer.as_deref() == issuer(source);
        let Some(known) = known.filter(is_same) else {
            return;
        };
        let fetched_at = UNIX_EPOCH + Duration::from_secs(known.fetched_at);
        if let Ok(set) = KeySet::parse(known.jwks.to_string().as_bytes(), fetched_at) {
            self.keys
                .set(source.clone(), set.with_provider(known.provider.clone()));
        }
    }

    /// Stores the result of a fetch. Returns the reason if the fetch failed or the keys are invalid.
    fn take(&self, source: &KeySource, fetched: Fetched, stored: &mut File) -> Result<(), String> {
        let url = source.url().unwrap_or_default();
        let now = SystemTime::now();
        let parsed = fetched.and_then(|(jwks, provider)| {
            Ok((
                KeySet::parse(jwks.to_string().as_bytes(), now)?,
                jwks,
                provider,
            ))
        });
        match parsed {
            Ok((set, jwks, provider)) => {
                let set = set.with_provider(provider.clone());
                let fetched_at = now
                    .duration_since(UNIX_EPOCH)
                    .map_or(0, |since| since.as_secs());
                let gauge = self
                    .metrics
                    .issuer_keys_last_success
                    .with_label_values(&[url.as_str()]);
                gauge.set(i64::try_from(fetched_at).unwrap_or(i64::MAX));
                stored.insert(
                    stored_name(source),
                    Stored {
                        fetched_at,
                        jwks,
                        provider,
                        issuer: issuer(source).map(str::to_owned),
                    },
                );
                self.keys.set(source.clone(), set);
                Ok(())
            }
            Err(reason) => {
                tracing::warn!(%url, reason, "failed to fetch the keys of a token issuer");
                Err(reason)
            }
        }
    }
}

/// Returns a source's name in the cache file. The name includes the TLS settings, so that cached
/// keys are not reused if the settings change.
fn stored_name(source: &KeySource) -> String {
    let url = source.url().unwrap_or_default();
    source
        .tls()
        .map_or_else(|| url.clone(), |tls| format!("{url} {}", tls.digest))
}

/// Returns the issuer whose discovery document names the keys.
fn issuer(source: &KeySource) -> Option<&str> {
    match source {
        KeySource::WithTls(location, _) => issuer(location),
        KeySource::Issuer(issuer) => Some(issuer),
        _ => None,
    }
}

/// Reads the cache file. A missing or invalid file counts as empty, because the keys can be fetched
/// again.
fn read(file: &Path) -> File {
    let text = std::fs::read(file).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

fn write(file: &Path, stored: &File) {
    let part = file.with_extension("part");
    let text = serde_json::to_vec(stored).unwrap_or_default();
    let written = std::fs::write(&part, text).and_then(|()| std::fs::rename(&part, file));
    if let Err(error) = written {
        tracing::warn!(file = %file.display(), %error, "failed to cache the keys of token issuers");
    }
}

/// Fetches the keys of a source in `table`, and returns a host that its policy does not allow.
async fn fetch(
    source: KeySource,
    live: Arc<Live>,
    table: Arc<Snapshot>,
) -> (KeySource, Fetched, Option<String>) {
    let issuers = table.with_trials().flat_map(Snapshot::limited_issuers);
    let hosts = issuers
        .filter(|it| *it.0 == source)
        .map(|it| it.2.clone())
        .next();
    let is_of_login = table.logins().any(|(_, login)| login.tokens.keys == source);
    drop(table);
    let client = IssuerClient {
        live: &live,
        source: &source,
        hosts: hosts.as_ref(),
    };
    let mut urls = Vec::new();
    let fetched = fetch_keys(client, &mut urls).await;
    if let (Ok((_, Some(provider))), true) = (&fetched, is_of_login) {
        let optional = [&provider.userinfo_endpoint, &provider.revocation_endpoint];
        urls.extend(
            optional
                .into_iter()
                .flatten()
                .chain([&provider.token_endpoint])
                .cloned(),
        );
    }
    let refused = urls
        .iter()
        .find_map(|url| hosts.as_ref()?.refused_host(url));
    (source, fetched, refused)
}

/// Fetches the keys and the endpoints, and adds each URL that it tries to `urls`.
async fn fetch_keys(client: IssuerClient<'_>, urls: &mut Vec<String>) -> Fetched {
    let source = client.source;
    let url = source.url().ok_or("inline keys are not fetched")?;
    let document = get(client, &url, urls).await?;
    let Some(issuer) = issuer(source) else {
        return Ok((document, None));
    };
    // Without this check, one issuer could impersonate another (OpenID Connect Discovery 4.3).
    // Entra ID's document for several tenants has a placeholder, which no token's issuer equals.
    let described = document.get("issuer").and_then(Value::as_str);
    let template = issuer_of_tenant(issuer, "{tenantid}");
    if described.is_none_or(|it| it != issuer && Some(it) != template.as_deref()) {
        return Err(format!(
            "{url} describes the issuer {}, not {issuer}",
            document.get("issuer").unwrap_or(&Value::Null)
        ));
    }
    let keys = document
        .get("jwks_uri")
        .and_then(Value::as_str)
        .ok_or_else(|| format!("{url} has no jwks_uri"))?;
    Ok((
        get(client, keys, urls).await?,
        Provider::deserialize(&document).ok(),
    ))
}

/// Fetches a JSON document, following redirects.
async fn get(client: IssuerClient<'_>, url: &str, urls: &mut Vec<String>) -> Result<Value, String> {
    let mut uri = parse_url(url)?;
    for _ in 0..=REDIRECTS_MAX {
        urls.push(uri.to_string());
        let is_accepted = |status: StatusCode| status == StatusCode::OK || status.is_redirection();
        let response = client
            .send(&uri, Request::default(), is_accepted)
            .await
            .map_err(|error| error.message)?;
        if !response.status().is_redirection() {
            return serde_json::from_slice(response.body())
                .map_err(|error| format!("{url} did not return valid JSON: {error}"));
        }
        // The location is not logged, because its query may contain a signature.
        let location = response
            .headers()
            .get(LOCATION)
            .and_then(|value| value.to_str().ok());
        let next = location.and_then(|location| resolve(&uri, location));
        uri = next.ok_or_else(|| {
            format!(
                "{url} responded with {} and no valid Location",
                response.status()
            )
        })?;
        if uri.scheme_str() != Some("https") {
            return Err(format!(
                "{url} redirects to a URL that is not https; set `jwksUrl` to the direct URL of \
                 the keys"
            ));
        }
    }
    Err(format!(
        "{url} redirects more than {REDIRECTS_MAX} times; set `jwksUrl` to the direct URL of the \
         keys"
    ))
}

fn parse_url(url: &str) -> Result<Uri, String> {
    url.parse().map_err(|_| format!("{url} is not a URL"))
}

/// Resolves a `Location` against the requested URL (RFC 3986 §5.2). Dot segments are kept.
fn resolve(base: &Uri, location: &str) -> Option<Uri> {
    let scheme = base.scheme_str()?;
    let authority = base.authority()?;
    let has_scheme = location
        .split(['/', '?', '#'])
        .next()
        .is_some_and(|first| first.contains(':'));
    let url = match location.as_bytes() {
        _ if has_scheme => location.to_owned(),
        [b'/', b'/', ..] => format!("{scheme}:{location}"),
        [b'/', ..] => format!("{scheme}://{authority}{location}"),
        [b'?', ..] => format!("{scheme}://{authority}{}{location}", base.path()),
        _ => format!(
            "{scheme}://{authority}{}/{location}",
            base.path().rsplit_once('/')?.0
        ),
    };
    url.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_are_resolved_against_the_requested_url() {
        let base = Uri::from_static("https://a.test/realm/keys?v=1");
        for (location, expected) in [
            ("http://b.test/k", "http://b.test/k"),
            ("//b.test:8443/k", "https://b.test:8443/k"),
            (
                "/k?next=https://c.test",
                "https://a.test/k?next=https://c.test",
            ),
            ("certs", "https://a.test/realm/certs"),
            ("?v=2", "https://a.test/realm/keys?v=2"),
        ] {
            assert_eq!(resolve(&base, location).unwrap().to_string(), expected);
        }
    }
}
