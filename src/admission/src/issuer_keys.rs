//! Checks the keys and secrets of token issuers. These checks run on writes rather than in the
//! parser, because stored resources must always load.

use raftgate_model::spec::FieldError;
use serde_json::Value;

use crate::at;

fn entries(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn issuers(policy: &Value) -> impl Iterator<Item = &Value> {
    entries(&policy["authentication"]["jwt"])
}

fn inline_keys(issuer: &Value) -> impl Iterator<Item = &Value> {
    entries(&issuer["keys"]["keys"])
}

/// Checks the issuers of a valid `policy` that replaces `stored`, and returns the warnings.
pub(crate) fn check_issuer_keys(
    policy: &Value,
    stored: &Value,
) -> Result<Vec<String>, Vec<FieldError>> {
    for (method, address) in [("oidc", "issuer"), ("introspection", "url")] {
        let [new, old] = [policy, stored].map(|spec| &spec["authentication"][method]);
        if new["clientSecret"].is_object() && old.is_object() && new[address] != old[address] {
            let message = format!(
                "cannot keep the stored secret when `{address}` changes, because the new provider would receive it; \
                 provide the secret as text"
            );
            return Err(vec![at(
                format!("/authentication/{method}/clientSecret"),
                message,
            )]);
        }
    }
    let is_shared = |key: &Value| key["k"].is_string();
    let mut warnings = Vec::new();
    for (index, issuer) in issuers(policy).enumerate() {
        let pointer = format!("/authentication/jwt/{index}");
        check_encoding(issuer, issuers(stored), &pointer)?;
        for (index, key) in inline_keys(issuer).enumerate() {
            let pointer = format!("{pointer}/keys/keys/{index}");
            if is_shared(key) {
                let message = "is a shared secret, which is not encrypted here: put the value of \
                               `k` in `secret`, with `secretEncoding: Base64`";
                // Next to public keys it is only a warning, because the policy works.
                if inline_keys(issuer).all(is_shared) {
                    return Err(vec![at(pointer, message)]);
                }
                warnings.push(format!("{pointer}: {message}"));
            } else if key["d"].is_string() {
                warnings.push(format!(
                    "{pointer}: is a private key, which everyone with read access can see: list \
                     only the public key"
                ));
            }
        }
    }
    Ok(warnings)
}

/// Checks the signing keys of a valid `consumer` that replaces `stored`.
pub(crate) fn check_signing_keys(consumer: &Value, stored: &Value) -> Result<(), Vec<FieldError>> {
    entries(&consumer["signingKeys"])
        .enumerate()
        .try_for_each(|(index, key)| {
            check_encoding(
                key,
                entries(&stored["signingKeys"]),
                &format!("/signingKeys/{index}"),
            )
        })
}

/// Refuses an `entry` that keeps a secret which the `stored` entries have only with another encoding.
fn check_encoding<'a>(
    entry: &Value,
    stored: impl Iterator<Item = &'a Value>,
    pointer: &str,
) -> Result<(), Vec<FieldError>> {
    let is_base64 = |entry: &Value| entry["secretEncoding"] == "Base64";
    let digest = &entry["secret"]["secretDigest"];
    let same_secret = stored.filter(|old| old["secret"]["secretDigest"] == *digest);
    let encodings: Vec<bool> = same_secret.map(is_base64).collect();
    if digest.is_string() && !encodings.is_empty() && !encodings.contains(&is_base64(entry)) {
        let message = "cannot keep the stored secret when `secretEncoding` changes, because \
                       the secret has to be checked again; provide the secret as text";
        return Err(vec![at(format!("{pointer}/secret"), message)]);
    }
    Ok(())
}
