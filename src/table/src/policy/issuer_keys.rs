//! A cache of token issuers' keys, shared by all workers of a node. Fetching is done elsewhere.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use jsonwebtoken::{Algorithm, DecodingKey};
use parking_lot::{Mutex, RwLock};
use raftgate_base::time;
use raftgate_model::Digest;
use raftgate_model::spec::{Jwk, KeyMaterial, KeySource};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::watch;

use super::tokens::library_algorithm;

/// The maximum number of keys kept per issuer.
const KEYS_MAX: usize = 100;
/// How long fetched keys stay valid without a refresh.
pub const KEPT: Duration = Duration::from_secs(24 * 3600);
/// The minimum interval between fetches triggered by unknown keys.
const REFETCH_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum time that a request waits for keys to be fetched.
pub(super) const FETCH_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for a login, which a failure would send back to its start.
pub(super) const LOGIN_FETCH_TIMEOUT: Duration = Duration::from_secs(6);

/// The keys of all issuers.
#[derive(Debug, Default)]
pub struct IssuerKeys {
    sets: RwLock<HashMap<KeySource, Arc<KeySet>, foldhash::quality::RandomState>>,
    /// The sources that requests are waiting for.
    requested: Mutex<BTreeSet<KeySource>>,
    /// The time of the last refresh request, keyed by source and by whether the source already had
    /// keys.
    requested_at: Mutex<HashMap<(KeySource, bool), Instant>>,
    /// The sources that are needed although no policy names them.
    pinned: Mutex<Vec<KeySource>>,
    asking: watch::Sender<()>,
    changes: watch::Sender<()>,
}

/// The keys of one issuer.
#[derive(Debug)]
pub struct KeySet {
    keys: Vec<IssuerKey>,
    provider: Option<Arc<Provider>>,
    /// The digest of the JWKS.
    pub(super) digest: Digest,
    /// The time at which the keys were fetched.
    pub fetched_at: SystemTime,
}

/// The fields of an issuer's discovery document that a login needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provider {
    /// The URL to which browsers are sent.
    pub authorization_endpoint: String,
    /// The URL at which a code is redeemed.
    pub token_endpoint: String,
    /// The URL of the claims that the ID token lacks.
    pub userinfo_endpoint: Option<String>,
    /// The URL at which a browser logs out.
    pub end_session_endpoint: Option<String>,
    /// The URL at which a token is revoked (RFC 7009).
    pub revocation_endpoint: Option<String>,
    /// The ways in which a client can present its secret.
    pub token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

/// A public key and the algorithms that it can verify.
#[derive(Debug)]
pub(super) struct IssuerKey {
    id: Option<String>,
    pub(super) key: DecodingKey,
    pub(super) algorithms: Vec<Algorithm>,
}

impl KeySet {
    /// Parses a JWKS (RFC 7517 §5). Unsupported keys are skipped, as the standard recommends.
    ///
    /// # Errors
    ///
    /// Fails if the text is not a JWKS or has no key that can verify a token.
    pub fn parse(text: &[u8], fetched_at: SystemTime) -> Result<KeySet, String> {
        let document: Value = serde_json::from_slice(text)
            .map_err(|error| format!("the JWKS is not JSON: {error}"))?;
        let listed = document
            .get("keys")
            .and_then(Value::as_array)
            .ok_or("the JWKS has no `keys` list")?;
        let keys: Vec<IssuerKey> = listed
            .iter()
            .filter_map(issuer_key)
            .take(KEYS_MAX)
            .collect();
        match keys.is_empty() {
            true => Err(format!(
                "none of the {} keys in the JWKS can verify a token; supported are RSA, P-256, \
                 P-384 and Ed25519",
                listed.len()
            )),
            false => Ok(KeySet {
                keys,
                provider: None,
                digest: Digest::of_parts([text]),
                fetched_at,
            }),
        }
    }

    /// Adds the issuer's endpoints.
    #[must_use]
    pub fn with_provider(self, provider: Option<Provider>) -> KeySet {
        KeySet {
            provider: provider.map(Arc::new),
            ..self
        }
    }

    /// Returns the keys that support `algorithm` and, if the token has a `kid`, have that id.
    pub(super) fn find(
        &self,
        id: Option<&str>,
        algorithm: Algorithm,
    ) -> impl Iterator<Item = &IssuerKey> {
        let has_id = move |key: &&IssuerKey| id.is_none_or(|id| key.id.as_deref() == Some(id));
        self.keys
            .iter()
            .filter(has_id)
            .filter(move |key| key.algorithms.contains(&algorithm))
    }
}

pub(super) fn decoding_key(material: &KeyMaterial) -> DecodingKey {
    match material {
        KeyMaterial::Rsa { modulus, exponent } => {
            DecodingKey::from_rsa_raw_components(modulus, exponent)
        }
        KeyMaterial::EllipticCurve(point) => DecodingKey::from_ec_der(point),
        KeyMaterial::Ed25519(point) => DecodingKey::from_ed_der(point),
    }
}

fn issuer_key(document: &Value) -> Option<IssuerKey> {
    let jwk = Jwk::read(document).ok()?;
    let key = decoding_key(&jwk.material);
    Some(IssuerKey {
        id: jwk.id,
        key,
        algorithms: jwk.algorithms.into_iter().map(library_algorithm).collect(),
    })
}

impl IssuerKeys {
    /// Returns the keys of a source, unless they have expired.
    pub fn get(&self, source: &KeySource) -> Option<Arc<KeySet>> {
        let present = self.sets.read().get(source).cloned();
        if let (None, KeySource::Inline(text)) = (&present, source) {
            // Inline keys were validated when the policy was written.
            let set = KeySet::parse(text.as_bytes(), time::wall()).ok()?;
            self.set(source.clone(), set);
            return self.get(source);
        }
        // A clock that is set back must not end the keys.
        let is_fresh = |set: &Arc<KeySet>| {
            matches!(source, KeySource::Inline(_))
                || time::wall()
                    .duration_since(set.fetched_at)
                    .unwrap_or_default()
                    < KEPT
        };
        present.filter(is_fresh)
    }

    /// Returns the endpoints of an issuer, after a short wait if they have not been fetched yet.
    pub(super) async fn provider(&self, source: &KeySource) -> Option<Arc<Provider>> {
        match self.get(source) {
            Some(set) if set.provider.is_some() => set.provider.clone(),
            known => self
                .newer(source, known.as_ref(), LOGIN_FETCH_TIMEOUT)
                .await?
                .provider
                .clone(),
        }
    }

    /// Stores fetched keys and wakes the requests that are waiting for them.
    pub fn set(&self, source: KeySource, set: KeySet) {
        self.sets.write().insert(source, Arc::new(set));
        self.changes.send_replace(());
    }

    /// Removes the keys of sources that are no longer in use.
    pub fn retain(&self, is_wanted: impl Fn(&KeySource) -> bool) {
        self.sets.write().retain(|source, _| is_wanted(source));
        self.requested_at
            .lock()
            .retain(|(source, _), _| is_wanted(source));
    }

    /// Adds a source whose keys are needed although no policy names it. Call this before fetching
    /// starts.
    pub fn pin(&self, source: KeySource) {
        let mut pinned = self.pinned.lock();
        pinned.push(source);
    }

    /// Returns the sources that were passed to [`IssuerKeys::pin`].
    pub fn pinned(&self) -> Vec<KeySource> {
        let pinned = self.pinned.lock();
        pinned.clone()
    }

    /// Returns a receiver that is notified when a request needs keys to be fetched.
    pub fn asking(&self) -> watch::Receiver<()> {
        self.asking.subscribe()
    }

    /// Returns the sources that requests have needed since the last call.
    pub fn take_asked(&self) -> BTreeSet<KeySource> {
        std::mem::take(&mut *self.requested.lock())
    }

    fn request_fetch(&self, reason: (KeySource, bool)) {
        self.requested.lock().insert(reason.0.clone());
        self.requested_at.lock().insert(reason, time::now());
        self.asking.send_replace(());
    }

    /// Requests a refresh of a source's keys and briefly waits for it. `known` is the key set that
    /// proved insufficient.
    pub(super) async fn newer(
        &self,
        source: &KeySource,
        known: Option<&Arc<KeySet>>,
        timeout: Duration,
    ) -> Option<Arc<KeySet>> {
        source.url()?;
        let mut changes = self.changes.subscribe();
        let reason = (source.clone(), known.is_some());
        let last = self
            .requested_at
            .lock()
            .get(&reason)
            .copied()
            .map(time::since);
        match last {
            // Another request has just triggered a fetch.
            Some(since) if since < FETCH_TIMEOUT => {}
            Some(since) if known.is_some() && since < timeout => {}
            // Limit the number of fetches that a client can trigger with made-up key ids.
            Some(since) if known.is_some() && since < REFETCH_INTERVAL => return None,
            _ => self.request_fetch(reason),
        }
        let is_new = |found: &Arc<KeySet>| known.is_none_or(|known| !Arc::ptr_eq(known, found));
        let wait = async {
            loop {
                if let Some(found) = self.get(source).filter(is_new) {
                    return Some(found);
                }
                changes.changed().await.ok()?;
            }
        };
        tokio::time::timeout(timeout, wait).await.ok().flatten()
    }
}
