//! Turns Secrets into certificates, and ConfigMaps or Secrets into bundles of CAs.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use raftgate_identity::secrets::SecretLocation;
use raftgate_model::managed::SECRET_LABEL;
use raftgate_model::spec::{Chain, Secret, check_bundle};
use raftgate_model::{Kind, Name, ResourceKey};
use serde_json::{Value, json};

use super::objects::Reference;
use super::reader::{Checked, Fault, Reader};
use crate::server::{Id, Object, ObjectKind};

/// The result of reading a Secret. If it has become invalid, there is both the stored certificate and
/// a problem.
pub(super) struct Sealing {
    pub(super) spec: Option<Value>,
    pub(super) problem: Option<String>,
}

/// The specs of certificates, with the version of their Secret. Checking a key takes milliseconds,
/// and encrypting it again would make a revision.
#[derive(Default)]
pub(super) struct Sealed {
    current: BTreeMap<Id, (String, Sealing)>,
    /// The entries of the previous pass that this pass has not needed yet.
    previous: BTreeMap<Id, (String, Sealing)>,
}

impl Sealed {
    pub(super) fn start_pass(&mut self) {
        self.previous = std::mem::take(&mut self.current);
    }

    /// Describes the first Secret that is in use, but not valid.
    pub(super) fn problem(&self) -> Option<String> {
        let mut all = self.current.iter();
        all.find_map(|(id, (_, sealing))| Some(format!("{id}: {}", sealing.problem.as_ref()?)))
    }

    /// Plans the certificate in the Secret that `from` refers to. Also returns the problem of a
    /// Secret whose previous certificate is kept.
    pub(super) fn certificate(
        &mut self,
        reader: &Reader<'_>,
        from: &Id,
        to: &Reference,
        reason: &'static str,
    ) -> Checked<(Name, Checked)> {
        let secret = reader.resolve(from, to, ObjectKind::Secret, reason, reason)?;
        let key = reader.key(Kind::Certificate, &secret.id, "")?;
        let version = &secret.metadata.resource_version;
        let (_, sealing) = self.current.entry(secret.id.clone()).or_insert_with(|| {
            let known = self
                .previous
                .remove(&secret.id)
                .filter(|(known, _)| known == version);
            known.unwrap_or_else(|| (version.clone(), seal(reader, secret, &key)))
        });
        let planned = sealing
            .spec
            .as_ref()
            .map(|spec| reader.plan_valid(&key, spec))
            .transpose()?;
        let problem = sealing.problem.as_ref();
        match (
            planned,
            problem.map(|problem| Fault::new(reason, format!("{}: {problem}", secret.id))),
        ) {
            (None, Some(fault)) => Err(fault),
            (_, fault) => Ok((key.name, fault.map_or(Ok(()), Err))),
        }
    }
}

/// Returns the entries of a Secret that are text.
pub(super) fn entries(secret: &Object) -> BTreeMap<String, String> {
    let data: BTreeMap<String, String> = secret.spec();
    let decode = |(name, text)| Some((name, String::from_utf8(STANDARD.decode(text).ok()?).ok()?));
    data.into_iter().filter_map(decode).collect()
}

/// Returns the spec of the certificate in a Secret. A broken renewal keeps the stored one.
pub(super) fn seal(reader: &Reader<'_>, secret: &Object, key: &ResourceKey) -> Sealing {
    let stored = reader.state.get(key);
    let stored: Option<Value> = stored.and_then(|stored| serde_json::from_slice(&stored.spec).ok());
    let (spec, problem) = match (seal_new(reader, secret, key, stored.as_ref()), stored) {
        (Ok(spec), _) => (Some(spec), None),
        (Err(problem), None) => (None, Some(problem)),
        (Err(problem), stored) => (
            stored,
            Some(format!("{problem}; the previous certificate stays in use")),
        ),
    };
    Sealing { spec, problem }
}

fn seal_new(
    reader: &Reader<'_>,
    secret: &Object,
    key: &ResourceKey,
    stored: Option<&Value>,
) -> Result<Value, String> {
    let mut entries = entries(secret);
    let mut file = |name: &str| {
        entries
            .remove(name)
            .ok_or_else(|| format!("{name} is missing, or is not text"))
    };
    let certificate = file("tls.crt")?;
    let private_key = file("tls.key")?;
    let chain = Chain::admit(&certificate).map_err(|error| format!("tls.crt: {error}"))?;
    if let Some(flaw) = chain.flaw() {
        return Err(format!("tls.crt: {flaw}"));
    }
    let now = i64::try_from(raftgate_base::clock::now().0 / 1000).unwrap_or(i64::MAX);
    let previous = stored.and_then(|it| Chain::read(it["certificate"].as_str()?).ok());
    if chain.not_after < now && previous.is_some_and(|it| it.not_after >= now) {
        return Err("tls.crt: the certificate has expired".to_owned());
    }
    chain
        .with_key(private_key.as_bytes())
        .map_err(|error| format!("tls.key: {error}"))?;
    let stored_key = match stored.map(|it| Secret::parse(&it["privateKey"])) {
        Some(Ok(Secret::Sealed(sealed))) => Some(sealed),
        _ => None,
    };
    let location = SecretLocation {
        kind: key.kind,
        name: &key.name,
        field: "privateKey",
    };
    match reader
        .settings
        .keyring
        .seal(location, &private_key, stored_key.as_ref())
    {
        Ok(sealed) => {
            let spec = json!({"certificate": certificate, "privateKey": sealed.document(),
                "managedBy": reader.owner(secret)});
            super::validated(key.kind, spec).map_err(|error| error.to_string())
        }
        // A leader that lacks the key must not remove a certificate that other nodes serve.
        Err(error) => stored
            .filter(|it| it["certificate"] == certificate)
            .cloned()
            .ok_or_else(|| error.to_string()),
    }
}

/// Joins the valid CAs that `from` refers to. Also returns the first fault, whose reason is
/// `if_other_kind` if the target is neither a ConfigMap nor a Secret.
pub(super) fn authorities(
    reader: &Reader<'_>,
    from: &Id,
    references: &[Reference],
    if_other_kind: &'static str,
) -> (Option<String>, Checked) {
    const INVALID: &str = "InvalidCACertificateRef";
    let bundle = |to: &Reference| {
        let resolve = |kind| reader.resolve(from, to, kind, if_other_kind, INVALID);
        let (map, mut entries) = if to.is(ObjectKind::Secret, ObjectKind::ConfigMap) {
            let secret = resolve(ObjectKind::Secret).or_else(|mut fault| {
                if fault.reason == INVALID {
                    fault.message += &format!(
                        " and it lacks the label {SECRET_LABEL}=true, which needs the chart's \
                         value `policies.enabled`"
                    );
                }
                resolve(ObjectKind::LabelledSecret).map_err(|_| fault)
            })?;
            (secret, entries(secret))
        } else {
            let map = resolve(ObjectKind::ConfigMap)?;
            (map, map.spec())
        };
        let text = entries.remove("ca.crt").unwrap_or_default();
        check_bundle(&text)
            .map_err(|problem| Fault::new(INVALID, format!("{}: ca.crt {problem}", map.id)))?;
        Ok(text)
    };
    let bundles: Vec<Checked<String>> = references.iter().map(bundle).collect();
    let valid = bundles
        .iter()
        .flatten()
        .cloned()
        .reduce(|all, next| format!("{all}\n{next}"));
    (valid, bundles.into_iter().try_for_each(|it| it.map(drop)))
}
