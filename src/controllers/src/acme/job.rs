//! One attempt to obtain a certificate, one check of its host, or one query for its renewal window.

use std::rc::Rc;

use instant_acme::{CertificateIdentifier, Identifier, NewOrder};
use raftgate_identity::tls::acme::new_key;
use raftgate_model::Stored as _;
use raftgate_model::acme::{HOUR, Issued, Order, Pause, Progress, Schedule, ordered_hosts};
use raftgate_model::spec::Chain;
use raftgate_model::{Timestamp, pem};
use tokio::sync::OwnedSemaphorePermit;

use super::failure::{Effect, Failure, with_fresh_nonce};
use super::http::Sender;
use super::order::OpenOrder;
use super::work::{Obtained, Task, Work};
use super::{Context, account, dns, now, precheck, timing};

/// The milliseconds after its finalization in which an order may be unknown to a replica of the CA.
const REPLICATION_MAX: u64 = 600_000;

/// Work that is running.
pub(super) struct Job {
    pub(super) context: Rc<Context>,
    pub(super) work: Work,
    pub(super) sender: Sender,
    /// The permit to place an order with the account. A job that fails keeps it until it has written
    /// its result, so that the next job sees a pause.
    turn: Option<OwnedSemaphorePermit>,
}

impl Job {
    pub(super) async fn run(context: Rc<Context>, work: Work) {
        let job = Job {
            sender: context.sender(&work.issuer, &work.issuer.spec.tls),
            context,
            work,
            turn: None,
        };
        match job.work.task {
            Task::CheckWindow => job.check_window().await,
            Task::CheckDns => precheck::run(&job).await,
            Task::Resume | Task::Renew | Task::Obtain => job.obtain().await,
        }
    }

    /// Places or continues an order, and records the result.
    async fn obtain(mut self) {
        let result = self.attempt().await.map_err(|it| self.sender.complete(it));
        let status = self.context.status();
        let (issuer, hosts) = (self.work.issuer.name.to_string(), self.work.hosts.join(","));
        let attempts = &self.context.metrics.acme_attempts;
        let changes = match result {
            Ok(obtained) => {
                tracing::info!(issuer, hosts, "a certificate was issued");
                attempts.with_label_values(&["issued"]).inc();
                self.work
                    .succeed(&obtained, &status, &self.context.live.keyring())
            }
            Err(failure) => {
                let label = match failure.effect {
                    Effect::Refusal => Some("refused"),
                    Effect::Interruption | Effect::LostOrder => Some("interrupted"),
                    Effect::Wait(_) => None,
                };
                if let Some(label) = label {
                    let error = &failure.message;
                    tracing::warn!(issuer, hosts, error, "cannot obtain a certificate");
                    attempts.with_label_values(&[label]).inc();
                }
                self.work.fail(failure, &status, now())
            }
        };
        let is_over = changes.contains(&Order::remove(&self.work.id));
        // If this write fails, the order is still in the log, and the next attempt continues it.
        let is_written = self.context.write(changes).await.is_ok();
        self.turn = None;
        if is_written
            && is_over
            && let Some(order) = Order::read(&status, &self.work.id)
        {
            dns::clean_up(&self, &order.challenges).await;
        }
    }

    async fn attempt(&mut self) -> Result<Obtained, Failure> {
        let mut order = match self.work.task {
            Task::Resume => self.resume().await?,
            _ => self.place().await?,
        };
        let chain = order.finish(self).await?;
        let (starts_at, expires_at) = self.verify(&chain, &order.key)?;
        let issued = Issued {
            server: self.work.issuer.spec.server.clone(),
            hosts: self.work.hosts.clone(),
            private_key: self.context.seal(&Issued::key(&self.work.id), &order.key)?,
            chain,
            issued_at: now(),
        };
        Ok(Obtained {
            issued,
            starts_at,
            expires_at,
        })
    }

    /// Returns the order in the log.
    async fn resume(&self) -> Result<OpenOrder, Failure> {
        let lost = |reason: &str| Failure::interrupted(reason).with(Effect::LostOrder);
        let id = &self.work.id;
        let stored = Order::read(&self.context.status(), id);
        let stored = stored.ok_or_else(|| lost("the stored order is unreadable"))?;
        let key = self.context.open(&Order::key(id), &stored.private_key);
        let key = key.ok_or_else(|| lost("the key of the order cannot be decrypted"))?;
        let account = account::open(self).await?;
        let account = account.ok_or_else(|| lost("the account of the order has been replaced"))?;
        let remote = with_fresh_nonce(async || Ok(account.order(stored.url.clone()).await?)).await;
        let finalized_at = stored.progress.finalized_at;
        let is_recent = finalized_at.is_some_and(|at| at.0.abs_diff(now().0) < REPLICATION_MAX);
        match remote {
            Ok(remote) => Ok(OpenOrder::new(remote, stored, key)),
            Err(failure) if failure.effect != Effect::Refusal => Err(failure),
            Err(it) if is_recent && !it.is("unauthorized") && !it.has_lost_account() => {
                Err(it.with(Effect::Interruption))
            }
            Err(failure) => Err(failure.with(Effect::LostOrder)),
        }
    }

    /// Places a new order and writes it to the log.
    async fn place(&mut self) -> Result<OpenOrder, Failure> {
        let key_type = self.work.issuer.spec.key_type;
        let key = tokio::task::spawn_blocking(move || new_key(key_type)).await;
        let key = key
            .map_err(Failure::interrupted)?
            .map_err(Failure::interrupted)?;
        self.turn = self.context.turn(&self.work.issuer.account_id).await;
        let mut pauses = Vec::from_iter(Pause::all(&self.context.status()).map(|(_, it)| it));
        pauses.retain(|pause| pause.is_active(now()));
        if let Some(pause) = self.work.pause(&pauses) {
            return Err(Failure::interrupted(&pause.message).with(Effect::Wait(now())));
        }
        let mut account = account::open_or_create(self).await?;
        let private_key = self.context.seal(&Order::key(&self.work.id), &key)?;
        self.work.has_reservation = false;
        let mut remote = self.new_order(&account).await;
        if remote.as_ref().is_err_and(Failure::has_lost_account) {
            account::forget(self).await?;
            account = account::open_or_create(self).await?;
            remote = self.new_order(&account).await;
        }
        let remote = remote.map_err(|failure| self.with_account(failure, &account))?;
        self.turn = None;
        let stored = Order {
            url: remote.url().to_owned(),
            private_key,
            challenges: Vec::new(),
            progress: Progress::default(),
        };
        // A new leader may continue the order immediately.
        let schedule = Schedule {
            next_attempt: Timestamp::default(),
            ..self.work.schedule.clone()
        };
        let id = &self.work.id;
        self.context
            .write(vec![stored.put(id), schedule.put(id)])
            .await?;
        Ok(OpenOrder::new(remote, stored, key))
    }

    async fn new_order(
        &self,
        account: &instant_acme::Account,
    ) -> Result<instant_acme::Order, Failure> {
        let hosts = ordered_hosts(&self.work.hosts);
        let identifiers: Vec<_> = hosts.into_iter().map(Identifier::Dns).collect();
        let send = async |replaces: Option<CertificateIdentifier<'static>>| {
            let mut order = NewOrder::new(&identifiers);
            if let Some(profile) = &self.work.issuer.spec.profile {
                order = order.profile(profile);
            }
            if let Some(replaces) = replaces {
                order = order.replaces(replaces);
            }
            with_fresh_nonce(async || Ok(account.new_order(&order).await?)).await
        };
        let replaces = self.present_certificate();
        let replaces = replaces.filter(|_| self.work.schedule.window.is_some());
        match send(replaces.clone()).await {
            // An order that a former leader could not record may have replaced it already.
            Err(it)
                if replaces.is_some()
                    && (it.effect == Effect::Refusal || it.is("serverInternal"))
                    && self.sender.last().retry_after < now() =>
            {
                send(None).await
            }
            result => result,
        }
    }

    /// Adds the remedy to a failure that the account may have caused. An account is not replaced
    /// automatically, because a CAA record may name it, and the CA may have banned it on purpose.
    fn with_account(&self, mut failure: Failure, account: &instant_acme::Account) -> Failure {
        let is_internal =
            self.sender.last().status == Some(http::StatusCode::INTERNAL_SERVER_ERROR);
        if is_internal || failure.is("unauthorized") || failure.message.contains("revoked") {
            failure.message = format!(
                "{}; if the CA keeps refusing the account {}, run `raftgate certificate \
                 replace-account {}`",
                failure.message,
                Failure::interrupted(account.id()).message,
                self.work.issuer.name
            );
        }
        failure
    }

    /// Checks that a chain can replace the one in use, and returns its validity.
    fn verify(&self, chain: &str, key: &str) -> Result<(Timestamp, Timestamp), Failure> {
        let unusable = |reason: &dyn std::fmt::Display| {
            Failure::refused(format!("the CA issued an unusable certificate: {reason}"))
        };
        let chain = Chain::admit(chain).map_err(|error| unusable(&error))?;
        chain
            .with_key(key.as_bytes())
            .map_err(|error| unusable(&error))?;
        let expires_at = Timestamp::of_seconds(chain.not_after);
        let hosts = ordered_hosts(&self.work.hosts);
        match hosts.iter().find(|host| !chain.hosts.contains(host)) {
            Some(host) => Err(unusable(&format!("it lacks {host}"))),
            None if expires_at <= now() => Err(unusable(&"it has expired by the leader's clock")),
            None => Ok((Timestamp::of_seconds(chain.not_before), expires_at)),
        }
    }

    fn present_certificate(&self) -> Option<CertificateIdentifier<'static>> {
        let issued = Issued::read(&self.context.status(), &self.work.id)?;
        let chain = pem::certificates(issued.chain.as_bytes()).ok()?;
        let identifier = CertificateIdentifier::try_from(chain.first()?);
        identifier.ok().map(CertificateIdentifier::into_owned)
    }

    /// Queries the CA for the renewal window (RFC 9773). A failure keeps the renewal time.
    async fn check_window(mut self) {
        let query = async |certificate| {
            let account = account::open(&self).await?;
            let account = account.ok_or_else(|| Failure::interrupted("there is no account"))?;
            match account.renewal_info(&certificate).await {
                Err(instant_acme::Error::Unsupported(_)) => Ok(None),
                result => Ok(Some(result?)),
            }
        };
        let response: Result<_, Failure> = match self.present_certificate() {
            Some(certificate) => query(certificate).await,
            None => Ok(None),
        };
        let schedule = &mut self.work.schedule;
        match response {
            Ok(None) => schedule.check_at = None,
            Ok(Some((info, delay))) => {
                let window = [info.suggested_window.start, info.suggested_window.end];
                let window = window.map(|time| Timestamp::of_seconds(time.unix_timestamp()));
                timing::suggest(schedule, window.into(), fastrand::f64());
                timing::check_after(schedule, delay.as_secs().saturating_mul(1000), now());
            }
            Err(failure) => {
                tracing::debug!(error = failure.message, "cannot query a renewal window");
                let delay = self.sender.last().retry_after.0.saturating_sub(now().0);
                timing::check_after(schedule, delay.max(HOUR), now());
            }
        }
        // If this write fails, the query is repeated.
        let _ = self.context.write(vec![schedule.put(&self.work.id)]).await;
    }
}
