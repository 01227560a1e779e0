//! One attempt to obtain a certificate, or one query for its renewal window.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use instant_acme::{
    AccountBuilder, CertificateIdentifier, ExternalAccountKey, Identifier, NewAccount, NewOrder,
};
use zeroize::Zeroizing;

use super::failure::{Failure, with_fresh_nonce};
use super::http::Sender;
use super::order::OpenOrder;
use super::{Context, dns, now, timing};
use crate::model::acme::{Account, HOUR, Issued, Order, Schedule, Stored as _};
use crate::model::spec::{AccountBinding, Chain};
use crate::model::{Digest, Timestamp, pem};
use crate::table::acme::Issuer;
use crate::tls::acme::new_key;

const KEY_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of interrupted attempts after which an order is abandoned, because the CA may have
/// lost it without saying so.
const INTERRUPTIONS_PER_ORDER: u32 = 5;

/// The work on one certificate. While it runs, only the job writes that certificate's documents.
pub(super) struct Job {
    pub(super) context: Rc<Context>,
    pub(super) issuer: Arc<Issuer>,
    pub(super) id: String,
    pub(super) hosts: Vec<String>,
    pub(super) schedule: Schedule,
    /// Whether `schedule.orders` ends with an order that has not been sent to the CA yet.
    pub(super) has_reservation: bool,
    sender: Sender,
}

impl Job {
    pub(super) fn new(
        context: Rc<Context>,
        issuer: Arc<Issuer>,
        id: String,
        hosts: Vec<String>,
        schedule: Schedule,
    ) -> Job {
        Job {
            sender: Sender::new(&issuer, &issuer.spec.tls, &context.live),
            context,
            issuer,
            id,
            hosts,
            schedule,
            has_reservation: false,
        }
    }

    /// Places or continues an order, and records the result.
    pub(super) async fn obtain(mut self) {
        let mut result = self.attempt().await;
        if result.as_ref().is_err_and(Failure::has_lost_account) {
            result = self.attempt().await;
        }
        if let Err(failure) = &mut result {
            // Without a time to wait for, a limit gets the long back-off.
            failure.is_refusal |= failure.is("rateLimited") && self.sender.retry_after() < now();
        }
        if self.has_reservation {
            self.schedule.orders.pop();
        }
        let order = Order::read(&self.context.status(), &self.id);
        let is_over = result
            .as_ref()
            .err()
            .is_none_or(|failure| failure.is_refusal)
            || self
                .schedule
                .interruptions
                .is_multiple_of(INTERRUPTIONS_PER_ORDER);
        let hosts = self.hosts.join(",");
        let mut changes = Vec::from_iter(is_over.then(|| Order::remove(&self.id)));
        let label = match result {
            Ok((issued, expires_at)) => {
                tracing::info!(issuer = %self.issuer.name, hosts, "a certificate was issued");
                timing::succeed(&mut self.schedule, expires_at, issued.issued_at);
                changes.push(issued.put(&self.id));
                "issued"
            }
            Err(failure) => {
                tracing::warn!(issuer = %self.issuer.name, hosts, error = failure.message, "cannot obtain a certificate");
                timing::fail(
                    &mut self.schedule,
                    &failure,
                    self.sender.retry_after(),
                    now(),
                );
                if failure.is_refusal {
                    "refused"
                } else {
                    "interrupted"
                }
            }
        };
        self.context
            .metrics
            .acme_attempts
            .with_label_values(&[label])
            .inc();
        changes.push(self.schedule.put(&self.id));
        // If this write fails, the order is still in the log, and the next attempt continues it.
        if self.context.write(changes).await.is_ok()
            && let Some(order) = order.filter(|_| is_over)
        {
            dns::clean_up(&self, &order.challenges).await;
        }
    }

    async fn attempt(&mut self) -> Result<(Issued, Timestamp), Failure> {
        let account = with_fresh_nonce(async || self.account().await).await?;
        let mut order = match self.resume(&account).await? {
            Some(order) => order,
            None => {
                self.has_reservation = false;
                let placed = self.place(&account).await;
                if placed.as_ref().is_err_and(Failure::has_lost_account) {
                    self.forget(&account).await?;
                }
                placed?
            }
        };
        let chain = order.finish(self).await?;
        let expires_at = self.verify(&chain, &order.key)?;
        let issued = Issued {
            server: self.issuer.spec.server.clone(),
            hosts: self.hosts.clone(),
            private_key: self.context.seal(&Issued::key(&self.id), &order.key)?,
            chain,
            issued_at: now(),
        };
        Ok((issued, expires_at))
    }

    /// Returns the order in the log, unless the CA no longer has it.
    async fn resume(&self, account: &instant_acme::Account) -> Result<Option<OpenOrder>, Failure> {
        let Some(stored) = Order::read(&self.context.status(), &self.id) else {
            return Ok(None);
        };
        let Some(key) = self
            .context
            .open(&Order::key(&self.id), &stored.private_key)
        else {
            return Ok(None);
        };
        match with_fresh_nonce(async || Ok(account.order(stored.url.clone()).await?)).await {
            Ok(remote) => Ok(Some(OpenOrder::new(remote, stored, key))),
            Err(failure) if failure.is_refusal => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Places a new order and writes it to the log.
    async fn place(&self, account: &instant_acme::Account) -> Result<OpenOrder, Failure> {
        let key = new_key().map_err(Failure::interrupted)?;
        let private_key = self.context.seal(&Order::key(&self.id), &key)?;
        let identifiers: Vec<_> = self.hosts.iter().cloned().map(Identifier::Dns).collect();
        let new_order = async |replaces: Option<CertificateIdentifier<'static>>| {
            let mut order = NewOrder::new(&identifiers);
            if let Some(profile) = &self.issuer.spec.profile {
                order = order.profile(profile);
            }
            if let Some(replaces) = replaces {
                order = order.replaces(replaces);
            }
            with_fresh_nonce(async || Ok(account.new_order(&order).await?)).await
        };
        let replaces = self
            .present_certificate()
            .filter(|_| self.schedule.window.is_some());
        let remote = match new_order(replaces.clone()).await {
            // An order that a former leader could not record may have replaced it already.
            Err(it)
                if replaces.is_some()
                    && (it.is_refusal || it.is("serverInternal"))
                    && self.sender.retry_after() < now() =>
            {
                new_order(None).await?
            }
            result => result?,
        };
        let stored = Order {
            url: remote.url().to_owned(),
            private_key,
            challenges: Vec::new(),
        };
        // A new leader may continue the order immediately.
        let schedule = Schedule {
            next_attempt: Timestamp::default(),
            ..self.schedule.clone()
        };
        self.context
            .write(vec![stored.put(&self.id), schedule.put(&self.id)])
            .await?;
        Ok(OpenOrder::new(remote, stored, key))
    }

    /// Checks that a chain can replace the one in use, and returns its expiry.
    fn verify(&self, chain: &str, key: &str) -> Result<Timestamp, Failure> {
        let unusable = |reason: &dyn std::fmt::Display| {
            Failure::refused(format!("the CA issued an unusable certificate: {reason}"))
        };
        let chain = Chain::admit(chain).map_err(|error| unusable(&error))?;
        chain
            .with_key(key.as_bytes())
            .map_err(|error| unusable(&error))?;
        let expires_at = Timestamp::of_seconds(chain.not_after);
        match self.hosts.iter().find(|host| !chain.hosts.contains(host)) {
            Some(host) => Err(unusable(&format!("it lacks {host}"))),
            None if expires_at <= now() => Err(unusable(&"it has expired by the leader's clock")),
            None => Ok(expires_at),
        }
    }

    fn present_certificate(&self) -> Option<CertificateIdentifier<'static>> {
        let issued = Issued::read(&self.context.status(), &self.id)?;
        let chain = pem::certificates(issued.chain.as_bytes()).ok()?;
        let identifier = CertificateIdentifier::try_from(chain.first()?);
        identifier.ok().map(CertificateIdentifier::into_owned)
    }

    /// Queries the CA for the renewal window (RFC 9773). A failure keeps the renewal time.
    pub(super) async fn check_window(mut self) {
        let query = async |certificate| {
            let account = with_fresh_nonce(async || self.account().await).await?;
            match account.renewal_info(&certificate).await {
                Err(instant_acme::Error::Unsupported(_)) => Ok(None),
                result => Ok(Some(result?)),
            }
        };
        let response: Result<_, Failure> = match self.present_certificate() {
            Some(certificate) => query(certificate).await,
            None => Ok(None),
        };
        match response {
            Ok(None) => self.schedule.check_at = None,
            Ok(Some((info, delay))) => {
                let window = [info.suggested_window.start, info.suggested_window.end];
                let window = window.map(|time| Timestamp::of_seconds(time.unix_timestamp()));
                timing::suggest(&mut self.schedule, window.into(), fastrand::f64());
                timing::check_after(
                    &mut self.schedule,
                    delay.as_secs().saturating_mul(1000),
                    now(),
                );
            }
            Err(failure) => {
                tracing::debug!(error = failure.message, "cannot query a renewal window");
                let delay = self.sender.retry_after().0.saturating_sub(now().0);
                timing::check_after(&mut self.schedule, delay.max(HOUR), now());
            }
        }
        // If this write fails, the query is repeated.
        let _ = self.context.write(vec![self.schedule.put(&self.id)]).await;
    }

    /// Returns the ID of the account, which all issuers with the same CA and binding share.
    fn account_id(&self) -> String {
        let spec = &self.issuer.spec;
        let key_id = spec.binding.as_ref().map_or("", |binding| &binding.key_id);
        Digest::of_parts([spec.server.as_bytes(), key_id.as_bytes()]).to_string()
    }

    fn builder(&self) -> AccountBuilder {
        instant_acme::Account::builder_with_http(Box::new(self.sender.clone()))
    }

    /// Returns the stored account, or creates one. An account whose key is lost is replaced.
    async fn account(&self) -> Result<instant_acme::Account, Failure> {
        let permit = self.context.registration.acquire().await;
        let id = self.account_id();
        let stored = Account::read(&self.context.status(), &id).and_then(|stored| {
            let text = self.context.open(&Account::key(&id), &stored.credentials)?;
            Some((serde_json::from_str(&text).ok()?, stored))
        });
        let contact = self
            .issuer
            .spec
            .email
            .as_ref()
            .map(|email| format!("mailto:{email}"));
        let contact = Vec::from_iter(contact.as_deref());
        let Some((credentials, mut stored)) = stored else {
            return self.register(&id, &contact).await;
        };
        drop(permit);
        let account = self.builder().from_credentials(credentials).await?;
        if stored.email != self.issuer.spec.email {
            match account.update_contacts(&contact).await {
                Ok(()) => {
                    stored.email.clone_from(&self.issuer.spec.email);
                    self.context.write(vec![stored.put(&id)]).await?;
                }
                // A renewal is more important than the contact.
                Err(error) => tracing::warn!(%error, "cannot change the email address at the CA"),
            }
        }
        Ok(account)
    }

    /// Removes an account that the CA no longer accepts, unless another job has replaced it.
    async fn forget(&self, lost: &instant_acme::Account) -> Result<(), Failure> {
        let _permit = self.context.registration.acquire().await;
        let id = self.account_id();
        let stored = Account::read(&self.context.status(), &id);
        if stored.is_some_and(|stored| stored.thumbprint == lost.key_thumbprint()) {
            self.context.write(vec![Account::remove(&id)]).await?;
        }
        Ok(())
    }

    /// Creates an account and stores it immediately, because a binding may be valid only once.
    async fn register(&self, id: &str, contact: &[&str]) -> Result<instant_acme::Account, Failure> {
        let spec = &self.issuer.spec;
        // Without a sealing key, the account would be lost. A new cluster is about to agree on one.
        let keyring = self.context.live.keyring();
        let mut added = keyring.added();
        let has_key = async { drop(added.wait_for(|()| keyring.can_seal()).await) };
        let _ = tokio::time::timeout(KEY_TIMEOUT, has_key).await;
        self.context.seal(id, "")?;
        let mut binding = None;
        if let Some(AccountBinding { key_id, key }) = &spec.binding {
            let key = self
                .context
                .secret(&self.issuer, "externalAccountBinding/key", key)?;
            let key = Zeroizing::new(AccountBinding::decode(&key).unwrap_or_default());
            binding = Some(ExternalAccountKey::new(key_id.clone(), &key));
        }
        let request = NewAccount {
            contact,
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let created = self
            .builder()
            .create(&request, spec.server.clone(), binding.as_ref());
        let (account, credentials) = created.await?;
        let text =
            Zeroizing::new(serde_json::to_string(&credentials).map_err(Failure::interrupted)?);
        let stored = Account {
            credentials: self.context.seal(&Account::key(id), &text)?,
            thumbprint: account.key_thumbprint().to_owned(),
            email: spec.email.clone(),
        };
        self.context.write(vec![stored.put(id)]).await?;
        Ok(account)
    }
}
