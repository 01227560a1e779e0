//! Creates, opens and forgets the account at a CA.

use std::time::Duration;

use instant_acme::{AccountBuilder, ExternalAccountKey, NewAccount};
use raftgate_model::Stored as _;
use raftgate_model::acme::AcmeAccount;
use raftgate_model::spec::AccountBinding;
use zeroize::Zeroizing;

use super::failure::{Failure, with_fresh_nonce};
use super::job::Job;

const KEY_TIMEOUT: Duration = Duration::from_secs(5);

fn builder(job: &Job) -> AccountBuilder {
    instant_acme::Account::builder_with_http(Box::new(job.sender.clone()))
}

/// Returns the stored account, unless there is none or its key is lost.
pub(super) async fn open(job: &Job) -> Result<Option<instant_acme::Account>, Failure> {
    let id = &job.work.issuer.account_id;
    let credentials = AcmeAccount::read(&job.context.status(), id).and_then(|stored| {
        let text = job
            .context
            .open(&AcmeAccount::key(id), &stored.credentials)?;
        serde_json::from_str(&text).ok()
    });
    match credentials {
        Some(credentials) => Ok(Some(builder(job).from_credentials(credentials).await?)),
        None => Ok(None),
    }
}

/// Returns an account with the issuer's contact. The caller must have the account's turn.
pub(super) async fn open_or_create(job: &Job) -> Result<instant_acme::Account, Failure> {
    let (id, email) = (&job.work.issuer.account_id, &job.work.issuer.spec.email);
    let contact = email.as_ref().map(|email| format!("mailto:{email}"));
    let contact = Vec::from_iter(contact.as_deref());
    let Some(account) = open(job).await? else {
        return with_fresh_nonce(async || create(job, &contact).await).await;
    };
    let stored = || AcmeAccount::read(&job.context.status(), id);
    if stored().is_some_and(|stored| stored.email != *email) {
        match (account.update_contacts(&contact).await, stored()) {
            (Ok(()), Some(mut stored)) => {
                stored.email.clone_from(email);
                job.context.write(vec![stored.put(id)]).await?;
            }
            // A client has replaced the account in the meantime.
            (Ok(()), None) => {}
            // A renewal is more important than the contact.
            (Err(error), _) => tracing::warn!(%error, "cannot change the email address at the CA"),
        }
    }
    Ok(account)
}

/// Removes an account that the CA no longer knows. The caller must have the account's turn.
pub(super) async fn forget(job: &Job) -> Result<(), Failure> {
    let removal = AcmeAccount::remove(&job.work.issuer.account_id);
    Ok(job.context.write(vec![removal]).await?)
}

/// Creates an account and stores it immediately, because a binding may be valid only once.
async fn create(job: &Job, contact: &[&str]) -> Result<instant_acme::Account, Failure> {
    let (context, issuer) = (&job.context, &job.work.issuer);
    let id = &issuer.account_id;
    // Without a sealing key, the account would be lost. A new cluster is about to agree on one.
    let keyring = context.live.keyring();
    let mut added = keyring.added();
    let has_key = async { drop(added.wait_for(|()| keyring.can_seal()).await) };
    let _ = tokio::time::timeout(KEY_TIMEOUT, has_key).await;
    context.seal(id, "")?;
    let mut binding = None;
    if let Some(AccountBinding { key_id, key }) = &issuer.spec.binding {
        let key = context.secret(issuer, "externalAccountBinding/key", key)?;
        let key = Zeroizing::new(AccountBinding::decode(&key).unwrap_or_default());
        binding = Some(ExternalAccountKey::new(key_id.clone(), &key));
    }
    let request = NewAccount {
        contact,
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let created = builder(job).create(&request, issuer.spec.server.clone(), binding.as_ref());
    let (account, credentials) = created.await?;
    let text = Zeroizing::new(serde_json::to_string(&credentials).map_err(Failure::interrupted)?);
    let stored = AcmeAccount {
        credentials: context.seal(&AcmeAccount::key(id), &text)?,
        thumbprint: account.key_thumbprint().to_owned(),
        email: issuer.spec.email.clone(),
    };
    context.write(vec![stored.put(id)]).await?;
    Ok(account)
}
