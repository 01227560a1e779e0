//! The keys of issuers, as all workers of a node share them. Whoever fetches them is not here.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant, SystemTime};

use jsonwebtoken::{Algorithm, DecodingKey};
use serde_json::Value;
use tokio::sync::watch;

use super::tokens::library_algorithm;
use crate::model::spec::{Jwk, KeyMaterial, KeySource};

/// Keys of one issuer that are kept at most.
const KEYS_MAX: usize = 100;
/// How long keys are good without news from their issuer.
pub const KEPT: Duration = Duration::from_secs(24 * 3600);
/// Between two fetches for the sake of unknown keys.
const ASKED_EVERY: Duration = Duration::from_secs(10);
/// How long a request waits for keys that are fetched for it.
const PATIENCE: Duration = Duration::from_secs(1);

/// The keys of all issuers.
#[derive(Debug, Default)]
pub struct IssuerKeys {
    sets: RwLock<HashMap<KeySource, Arc<KeySet>>>,
    /// Sources whose keys requests wait for.
    asked: Mutex<BTreeSet<KeySource>>,
    /// When each was asked for last, because there were no keys, or because others were needed.
    asked_at: Mutex<HashMap<(KeySource, bool), Instant>>,
    asking: watch::Sender<()>,
    changes: watch::Sender<()>,
}

/// The keys of one issuer.
#[derive(Debug)]
pub struct KeySet {
    keys: Vec<IssuerKey>,
    /// When they were fetched.
    pub fetched_at: SystemTime,
}

/// A key, and the signatures that it can verify.
#[derive(Debug)]
pub(super) struct IssuerKey {
    id: Option<String>,
    pub(super) key: DecodingKey,
    pub(super) algorithms: Vec<Algorithm>,
}

impl KeySet {
    /// Reads a JWKS (RFC 7517 5). Keys that this version has no use for are passed over, as the standard asks.
    ///
    /// # Errors
    ///
    /// It is none, or has no key that can verify a token.
    pub fn parse(text: &[u8], fetched_at: SystemTime) -> Result<KeySet, String> {
        let document: Value = serde_json::from_slice(text)
            .map_err(|error| format!("the JWKS is not JSON: {error}"))?;
        let listed = document
            .get("keys")
            .and_then(Value::as_array)
            .ok_or("the JWKS has no list `keys`")?;
        let keys: Vec<IssuerKey> = listed
            .iter()
            .filter_map(issuer_key)
            .take(KEYS_MAX)
            .collect();
        match keys.is_empty() {
            true => Err(format!(
                "of {} keys in the JWKS none can verify a token",
                listed.len()
            )),
            false => Ok(KeySet { keys, fetched_at }),
        }
    }

    /// The keys that a token with this `kid` may be signed with; without one all that suit.
    pub(super) fn find(
        &self,
        id: Option<&str>,
        algorithm: Algorithm,
    ) -> impl Iterator<Item = &IssuerKey> {
        let is_meant = move |key: &&IssuerKey| id.is_none_or(|id| key.id.as_deref() == Some(id));
        self.keys
            .iter()
            .filter(is_meant)
            .filter(move |key| key.algorithms.contains(&algorithm))
    }
}

fn issuer_key(document: &Value) -> Option<IssuerKey> {
    let jwk = Jwk::read(document).ok()?;
    let key = match &jwk.material {
        KeyMaterial::Rsa { modulus, exponent } => {
            DecodingKey::from_rsa_raw_components(modulus, exponent)
        }
        KeyMaterial::EllipticCurve(point) => DecodingKey::from_ec_der(point),
        KeyMaterial::Ed25519(point) => DecodingKey::from_ed_der(point),
    };
    Some(IssuerKey {
        id: jwk.id,
        key,
        algorithms: jwk.algorithms.into_iter().map(library_algorithm).collect(),
    })
}

impl IssuerKeys {
    /// The keys of a source, unless they are too old.
    pub fn get(&self, source: &KeySource) -> Option<Arc<KeySet>> {
        let present = self
            .sets
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .get(source)
            .cloned();
        if let (None, KeySource::Inline(text)) = (&present, source) {
            // Checked when it was written.
            let set = KeySet::parse(text.as_bytes(), SystemTime::now()).ok()?;
            self.set(source.clone(), set);
            return self.get(source);
        }
        let is_good = |set: &Arc<KeySet>| {
            matches!(source, KeySource::Inline(_))
                || set.fetched_at.elapsed().is_ok_and(|age| age < KEPT)
        };
        present.filter(is_good)
    }

    /// Keys were fetched.
    pub fn set(&self, source: KeySource, set: KeySet) {
        self.sets
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(source, Arc::new(set));
        self.changes.send_replace(());
    }

    /// Forgets the keys that nobody needs any more.
    pub fn retain(&self, is_wanted: impl Fn(&KeySource) -> bool) {
        self.sets
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|source, _| is_wanted(source));
        self.asked_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|(source, _), _| is_wanted(source));
    }

    /// Tells when keys are asked for.
    pub fn asking(&self) -> watch::Receiver<()> {
        self.asking.subscribe()
    }

    /// The sources that were asked for since the last call.
    pub fn take_asked(&self) -> BTreeSet<KeySource> {
        std::mem::take(&mut *self.asked.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn ask(&self, reason: (KeySource, bool)) {
        self.asked
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(reason.0.clone());
        self.asked_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(reason, Instant::now());
        self.asking.send_replace(());
    }

    /// Has the keys of a source fetched again, and waits for them for a moment. `known` are those that do not suffice.
    pub(super) async fn newer(
        &self,
        source: &KeySource,
        known: Option<&Arc<KeySet>>,
    ) -> Option<Arc<KeySet>> {
        source.url()?;
        let mut changes = self.changes.subscribe();
        let reason = (source.clone(), known.is_some());
        let last = self
            .asked_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&reason)
            .map(Instant::elapsed);
        match last {
            // Somebody else has just asked.
            Some(since) if since < PATIENCE => {}
            // Whoever makes up keys causes no more than this.
            Some(since) if known.is_some() && since < ASKED_EVERY => return None,
            _ => self.ask(reason),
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
        tokio::time::timeout(PATIENCE, wait).await.ok().flatten()
    }
}
