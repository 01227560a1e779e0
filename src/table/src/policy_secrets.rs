//! Decrypts the secrets of policies, services and consumers.

use std::sync::Arc;

use raftgate_identity::secrets::{Keyring, SecretLocation};
use raftgate_model::spec::{PolicySpec, Secret, ServiceSpec, SigningKey, VerifyingKey};
use raftgate_model::{Kind, Name};

/// Decrypts all secrets in place. If that fails for one, returns the reason. The policy must still be
/// applied, so that it refuses the requests that need the secret.
pub fn open_policy_secrets(
    name: &Name,
    spec: &mut PolicySpec,
    keyring: &Keyring,
) -> Result<(), String> {
    let mut result = Ok(());
    let mut open = |field, pointer: String, secret: &mut Secret| {
        if let Err(error) = open(
            keyring,
            SecretLocation {
                kind: Kind::Policy,
                name,
                field,
            },
            secret,
        ) {
            result = Err(format!("{pointer}: {error}"));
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
    if let Some(secret) = spec.login.as_mut().and_then(|it| it.client_secret.as_mut()) {
        let field = "authentication/oidc/clientSecret";
        open(field, format!("/{field}"), secret);
    }
    if let Some(provider) = &mut spec.tokens.introspection {
        let field = "authentication/introspection/clientSecret";
        open(field, format!("/{field}"), &mut provider.client_secret);
    }
    for (key, secret) in spec
        .script
        .iter_mut()
        .flat_map(|it| &mut Arc::make_mut(it).secrets)
    {
        open("script/secrets", format!("/script/secrets/{key}"), secret);
    }
    result
}

/// Works like [`open_policy_secrets`] for the credentials of a service.
pub(crate) fn open_credentials(
    name: &Name,
    spec: &mut ServiceSpec,
    keyring: &Keyring,
) -> Result<(), String> {
    let field = "credentials/headers";
    let mut headers = spec
        .credentials
        .iter_mut()
        .flat_map(|credentials| &mut credentials.headers);
    headers.try_for_each(|(header, secret)| {
        open(
            keyring,
            SecretLocation {
                kind: Kind::Service,
                name,
                field,
            },
            secret,
        )
        .map_err(|error| format!("/{field}/{header}: {error}"))
    })
}

/// Works like [`open_policy_secrets`] for the signing keys of a consumer.
pub(crate) fn open_signing_keys(
    name: &Name,
    keys: &mut [SigningKey],
    keyring: &Keyring,
) -> Result<(), String> {
    let mut result = Ok(());
    for (index, key) in keys.iter_mut().enumerate() {
        let location = SecretLocation {
            kind: Kind::Consumer,
            name,
            field: "signingKeys/secret",
        };
        if let VerifyingKey::Secret(shared) = &mut key.key
            && let Err(error) = open(keyring, location, &mut shared.secret)
        {
            result = Err(format!("/signingKeys/{index}/secret: {error}"));
        }
    }
    result
}

fn open(
    keyring: &Keyring,
    location: SecretLocation<'_>,
    secret: &mut Secret,
) -> Result<(), String> {
    if let Secret::Sealed(sealed) = secret {
        let plain = keyring
            .open(location, sealed)
            .map_err(|error| error.to_string())?;
        *secret = Secret::Plain(String::from_utf8_lossy(&plain).into_owned().into());
    }
    Ok(())
}
