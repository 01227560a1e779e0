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
    let [login, old] = [policy, stored].map(|it| &it["authentication"]["oidc"]);
    if login["clientSecret"].is_object() && old.is_object() && login["issuer"] != old["issuer"] {
        let message = "cannot keep the stored secret when `issuer` changes, because the new \
                       provider would receive it; provide the secret as text";
        return Err(vec![at("/authentication/oidc/clientSecret", message)]);
    }
    let is_shared = |key: &Value| key["k"].is_string();
    let mut warnings = Vec::new();
    for (index, issuer) in issuers(policy).enumerate() {
        let pointer = format!("/authentication/jwt/{index}");
        if changes_encoding(issuer, stored) {
            let message = "cannot keep the stored secret when `secretEncoding` changes, because \
                           the secret has to be checked again; provide the secret as text";
            return Err(vec![at(format!("{pointer}/secret"), message)]);
        }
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

/// Returns true if `issuer` keeps a secret that `stored` has only with another encoding.
fn changes_encoding(issuer: &Value, stored: &Value) -> bool {
    let is_base64 = |issuer: &Value| issuer["secretEncoding"] == "Base64";
    let digest = &issuer["secret"]["secretDigest"];
    let same_secret = issuers(stored).filter(|old| old["secret"]["secretDigest"] == *digest);
    let encodings: Vec<bool> = same_secret.map(is_base64).collect();
    digest.is_string() && !encodings.is_empty() && !encodings.contains(&is_base64(issuer))
}
