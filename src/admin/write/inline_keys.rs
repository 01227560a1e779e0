//! Keeps secrets out of the inline keys of token issuers, which are stored and shown in plain text.
//! The check runs on writes rather than in the parser, because stored resources must always load.

use serde_json::Value;

use super::content::at;
use crate::model::spec::FieldError;

/// Refuses a shared secret among the inline keys of a policy, and returns warnings about private
/// keys. Those are not refused, because earlier versions verified tokens with them.
pub(super) fn check_inline_keys(policy: &Value) -> Result<Vec<String>, Vec<FieldError>> {
    fn entries(list: &Value) -> impl Iterator<Item = (usize, &Value)> {
        list.as_array().into_iter().flatten().enumerate()
    }
    let mut warnings = Vec::new();
    for (issuer_index, issuer) in entries(&policy["authentication"]["jwt"]) {
        for (index, key) in entries(&issuer["keys"]["keys"]) {
            let pointer = format!("/authentication/jwt/{issuer_index}/keys/keys/{index}");
            if key["k"].is_string() {
                let message = "is a shared secret, which would be stored unencrypted here: put the \
                               value of `k` in `secret`, with `secretEncoding: Base64`";
                return Err(vec![at(pointer, message)]);
            }
            if key["d"].is_string() {
                warnings.push(format!(
                    "{pointer}: is a private key, which everyone with read access can see: list \
                     only the public key"
                ));
            }
        }
    }
    Ok(warnings)
}
