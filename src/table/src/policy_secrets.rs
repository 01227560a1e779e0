//! Decrypts the secrets of a policy.

use std::sync::Arc;

use crate::model::spec::{PolicyOptions, PolicySpec, Secret};
use crate::model::{Kind, Name};
use crate::secrets::{Keyring, SecretLocation};

/// Decrypts all secrets in place. If that fails for one, returns the reason. The policy must still be
/// applied, so that it refuses the requests that need the secret.
pub fn open_policy_secrets(
    name: &Name,
    settings: &mut (PolicySpec, PolicyOptions),
    keyring: &Keyring,
) -> Result<(), String> {
    let (spec, modifiers) = settings;
    let mut result = Ok(());
    let mut open = |field, pointer: String, secret: &mut Secret| {
        let Secret::Sealed(sealed) = secret else {
            return;
        };
        let location = SecretLocation {
            kind: Kind::Policy,
            name,
            field,
        };
        match keyring.open(location, sealed) {
            Ok(plain) => {
                *secret = Secret::Plain(String::from_utf8_lossy(&plain).into_owned().into())
            }
            Err(error) => result = Err(format!("{pointer}: {error}")),
        }
    };
    let issuers = spec.authentication.iter_mut().flat_map(|it| &mut it.jwt);
    for (index, issuer) in issuers.enumerate() {
        if let Some(shared) = &mut Arc::make_mut(issuer).secret {
            open(
                "authentication/jwt/secret",
                format!("/authentication/jwt/{index}/secret"),
                &mut shared.secret,
            );
        }
    }
    if let Some(secret) = modifiers
        .login
        .as_mut()
        .and_then(|it| it.client_secret.as_mut())
    {
        let field = "authentication/oidc/clientSecret";
        open(field, format!("/{field}"), secret);
    }
    for (key, secret) in modifiers
        .script
        .iter_mut()
        .flat_map(|it| &mut Arc::make_mut(it).secrets)
    {
        open("script/secrets", format!("/script/secrets/{key}"), secret);
    }
    result
}
