//! Validates policies and consumers as the admin API does, and seals or hashes their secrets.
//!
//! A script or a password takes too long for the controller's thread, so it becomes a [`Job`], and the
//! stored version stays meanwhile. The result records a keyed digest of its input, so that a new
//! leader does not check it again.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use raftgate_admission::{self as admission, Sealer};
use raftgate_identity::secrets::SecretLocation;
use raftgate_model::ResourceKey;
use raftgate_model::limits::DOCUMENT_BYTES_MAX;
use raftgate_model::schema::{Protection, walk};
use raftgate_model::secret_text::HIDDEN;
use raftgate_model::spec::canonical;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::own_objects::is_guard;
use super::reader::{Checked, Fault, Reader, digest};
use crate::server::{Id, Object};

const WARNINGS_MAX: usize = 3;

/// The stored form of a spec, and its warnings.
pub(crate) type AdmittedSpec = Checked<(Bytes, Vec<String>)>;

/// The admission of one spec. It has no `Debug`, because it contains secrets.
pub(crate) struct Job {
    sealer: Sealer,
    key: ResourceKey,
    spec: Value,
    secrets: Vec<String>,
    /// The keyed digest of the spec, if the result should record it.
    recorded: Option<String>,
}

#[derive(Default)]
pub(super) struct Admissions {
    /// The last result for each object, with the digest of its input.
    results: BTreeMap<Id, (String, AdmittedSpec)>,
    /// The waiting jobs by their namespace and object, with their digests.
    waiting: BTreeMap<(String, Id), (String, Job)>,
    running: Option<(Id, String)>,
    /// The namespace of the last job. Namespaces take turns, so that none can delay the others for long.
    last_namespace: String,
}

fn place(id: &Id) -> (String, Id) {
    (id.namespace.clone(), id.clone())
}

impl Job {
    /// Validates the spec. A script's example can quote a secret, so the messages are cleaned.
    pub(crate) fn run(self) -> AdmittedSpec {
        let cleaned = |text: String| {
            let secrets = self.secrets.iter().filter(|it| it.len() >= 4);
            secrets.fold(text, |text, secret| text.replace(secret, HIDDEN))
        };
        let document = admission::document(&self.sealer, &self.key, &self.spec, "/spec").map_err(
            |errors| {
                let messages = errors
                    .iter()
                    .map(|it| format!("{}: {}", it.path, it.message));
                Fault::new("Invalid", cleaned(Vec::from_iter(messages).join("; ")))
            },
        )?;
        // The remarks about removed credentials describe a change, not the object.
        let warnings = document
            .warnings
            .into_iter()
            .filter(|it| !it.ends_with(" is removed"));
        let warnings = Vec::from_iter(warnings.take(WARNINGS_MAX).map(cleaned));
        let mut stored: Value =
            serde_json::from_slice(&document.bytes).map_err(Fault::unsupported)?;
        if let Some(digest) = &self.recorded {
            stored["managedBy"]["checked"] = json!({"digest": digest, "warnings": warnings});
        }
        let bytes = canonical(&stored)
            .ok()
            .filter(|it| it.len() <= DOCUMENT_BYTES_MAX);
        let too_large = || {
            Fault::new(
                "Invalid",
                format!("the spec exceeds {DOCUMENT_BYTES_MAX} bytes"),
            )
        };
        Ok((bytes.ok_or_else(too_large)?, warnings))
    }
}

/// Returns a stored spec with its warnings, if it is the result for the input with this digest.
fn recorded(stored: &Bytes, digest: &str) -> Option<(Bytes, Vec<String>)> {
    let spec: Value = serde_json::from_slice(stored).ok()?;
    let checked = Some(&spec["managedBy"]["checked"]).filter(|it| it["digest"] == digest)?;
    Some((stored.clone(), Vec::deserialize(&checked["warnings"]).ok()?))
}

impl Admissions {
    /// Plans an object's resource, and returns its warnings. Returns `None` while it is being checked.
    pub(super) fn plan(
        &mut self,
        reader: &Reader<'_>,
        object: &Object,
        key: ResourceKey,
        mut spec: Value,
        secrets: Vec<String>,
    ) -> Option<Checked<Vec<String>>> {
        let (id, keyring) = (&object.id, &reader.settings.keyring);
        spec["managedBy"] = reader.owner(object);
        // See `unread`.
        if is_guard(object) && spec["enabled"] != false && !object.targets().is_empty() {
            spec["managedBy"]["targets"] = object.spec::<Value>()["targetRefs"].take();
        }
        let text = spec.to_string();
        let location = SecretLocation {
            kind: key.kind,
            name: &key.name,
            field: "managedBy",
        };
        // Anybody who reads the resource could test guesses of a password against a plain digest.
        let keyed = keyring.seal(location, &text, None).ok().map(|it| it.digest);
        let input = keyed.clone().unwrap_or_else(|| digest(&text));
        let stored = reader.state.get(&key).map(|it| &it.spec);
        // A leader without a usable key must not break a policy that the other nodes serve.
        if let Some(stored) = stored.filter(|_| {
            keyed.is_none()
                && !secrets.is_empty()
                && walk::secrets(key.kind, &spec)
                    .iter()
                    .any(|secret| secret.protection == Protection::Sealed)
        }) {
            reader.plan_stored(&key, stored.clone());
            return None;
        }
        self.waiting.remove(&place(id));
        if self
            .results
            .get(id)
            .is_none_or(|(known, _)| *known != input)
        {
            let mut passwords = spec["passwords"].as_array().into_iter().flatten();
            let is_slow =
                !spec["script"].is_null() || passwords.any(|it| !it["password"].is_null());
            let job = Job {
                sealer: Sealer::new(Arc::clone(keyring), reader.state.clone()),
                key: key.clone(),
                spec,
                secrets,
                recorded: keyed.filter(|_| is_slow),
            };
            let result = match stored.and_then(|it| recorded(it, &input)) {
                Some(known) => Ok(known),
                None if !is_slow => job.run(),
                None => {
                    if self
                        .running
                        .as_ref()
                        .is_none_or(|it| (&it.0, &it.1) != (id, &input))
                    {
                        self.waiting.insert(place(id), (input, job));
                    }
                    stored
                        .into_iter()
                        .for_each(|it| reader.plan_stored(&key, it.clone()));
                    return None;
                }
            };
            self.results.insert(id.clone(), (input, result));
        }
        let (_, result) = self.results.get(id)?;
        Some(result.clone().and_then(|(spec, warnings)| {
            reader.check_writable(key.kind, &spec)?;
            reader.plan_stored(&key, spec);
            Ok(warnings)
        }))
    }

    pub(super) fn forget(&mut self, id: &Id) {
        self.results.remove(id);
        self.waiting.remove(&place(id));
    }

    /// Returns the next job, unless one is running.
    pub(super) fn start(&mut self) -> Option<Job> {
        let mut places = self.waiting.keys().filter(|_| self.running.is_none());
        let later = places
            .clone()
            .find(|(namespace, _)| *namespace > self.last_namespace);
        let next = later.or(places.next())?.clone();
        let (input, job) = self.waiting.remove(&next)?;
        (self.last_namespace, self.running) = (next.0, Some((next.1, input)));
        Some(job)
    }

    /// Stores the result of the running job, and returns its object.
    pub(super) fn finish(&mut self, result: AdmittedSpec) -> Option<Id> {
        let (id, input) = self.running.take()?;
        self.results.insert(id.clone(), (input, result));
        Some(id)
    }
}
