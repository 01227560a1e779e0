//! Takes an order from its challenges to its certificate. Each step depends only on the order's
//! status at the CA, so a new leader can start at any of them.

use std::collections::BTreeSet;
use std::time::Duration;

use instant_acme::{
    AuthorizationState, AuthorizationStatus, ChallengeStatus, ChallengeType, Identifier,
    OrderStatus,
};
use raftgate_identity::tls::acme::signing_request;
use raftgate_model::Stored as _;
use raftgate_model::acme::{Challenge, Order, ordered_hosts};
use raftgate_model::spec::ChallengeKind;
use tokio::time::sleep;
use zeroize::Zeroizing;

use super::failure::{Effect, Failure, with_fresh_nonce};
use super::job::Job;
use super::{dns, now, timing};

/// The time that members get to publish the challenges. A slower one must not block the order.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(5);
/// The milliseconds that a job waits for one step of the CA before it frees its slot.
const WAIT_MAX: u64 = 5_000;
/// The shortest delay of an order that has freed its slot, in milliseconds.
const RESUME_DELAY_MIN: u64 = 3_000;

/// An order at the CA, and its document in the log.
pub(super) struct OpenOrder {
    remote: instant_acme::Order,
    stored: Order,
    pub(super) key: Zeroizing<String>,
    /// The URLs of the challenges whose validation has been requested.
    answered: BTreeSet<String>,
}

impl OpenOrder {
    pub(super) fn new(
        remote: instant_acme::Order,
        stored: Order,
        key: Zeroizing<String>,
    ) -> OpenOrder {
        OpenOrder {
            remote,
            stored,
            key,
            answered: BTreeSet::new(),
        }
    }

    /// Returns the issued chain.
    pub(super) async fn finish(&mut self, job: &Job) -> Result<String, Failure> {
        if self.stored.progress.answered_at.is_none() && self.status() == OrderStatus::Pending {
            self.publish(job).await?;
            with_fresh_nonce(async || self.answer().await).await?;
            self.stored.progress.answered_at = Some(now());
            self.store(job).await?;
        }
        loop {
            if self.status() == OrderStatus::Ready {
                self.finalize(job).await?;
            }
            match self.status() {
                OrderStatus::Invalid => return Err(self.refusal().await),
                OrderStatus::Valid => return self.download().await,
                OrderStatus::Pending | OrderStatus::Ready | OrderStatus::Processing => {}
            }
            self.wait(job).await?;
            let refreshed = with_fresh_nonce(async || Ok(self.remote.refresh().await.map(drop)?));
            // The next attempt finds out whether the order is lost.
            refreshed
                .await
                .map_err(|it| it.with(Effect::Interruption))?;
        }
    }

    fn status(&mut self) -> OrderStatus {
        self.remote.state().status
    }

    async fn store(&self, job: &Job) -> Result<(), Failure> {
        Ok(job
            .context
            .write(vec![self.stored.put(&job.work.id)])
            .await?)
    }

    /// Sleeps until the next query, or ends the job if that is far away (RFC 8555 §7.4).
    async fn wait(&mut self, job: &Job) -> Result<(), Failure> {
        let progress = &mut self.stored.progress;
        let since = match progress.finalized_at.or(progress.answered_at) {
            Some(since) => since,
            // An older version has left the order.
            None => {
                progress.answered_at = Some(now());
                self.store(job).await?;
                now()
            }
        };
        let age = now().0.abs_diff(since.0);
        let asked = job.sender.last().delay;
        let delay = timing::poll_delay(age, asked);
        if age + delay <= WAIT_MAX {
            sleep(Duration::from_millis(delay)).await;
            return Ok(());
        }
        Err(Failure {
            effect: Effect::Wait(now().plus_millis(delay.max(RESUME_DELAY_MIN))),
            retry_after: now().plus_millis(asked.unwrap_or(0)),
            ..Failure::interrupted("the CA has not finished the order yet")
        })
    }

    /// Asks for the certificate. The log has this step first, so that no failure discards the key.
    async fn finalize(&mut self, job: &Job) -> Result<(), Failure> {
        let hosts = ordered_hosts(&job.work.hosts);
        let request = signing_request(&self.key, &hosts).map_err(Failure::refused)?;
        let progress = &mut self.stored.progress;
        progress.answered_at.get_or_insert_with(now);
        progress.finalized_at.get_or_insert_with(now);
        progress.expires_at = job.sender.last().order_expiry;
        self.store(job).await?;
        match with_fresh_nonce(async || Ok(self.remote.finalize_csr(&request).await?)).await {
            // A former leader's request was still in flight.
            Err(failure) if failure.is("orderNotReady") => Ok(()),
            // The order was still not finalized after the earlier attempts.
            Err(it) if it.effect == Effect::Interruption && job.work.is_exhausted() => {
                Err(it.with(Effect::LostOrder))
            }
            result => result,
        }
    }

    /// Returns the chain. It exists, so no failure is a reason for another order.
    async fn download(&mut self) -> Result<String, Failure> {
        let chain = with_fresh_nonce(async || Ok(self.remote.certificate().await?)).await;
        let chain = chain.map_err(|failure| failure.with(Effect::Interruption))?;
        let chain = chain.filter(|text| text.contains("-----END CERTIFICATE-----"));
        chain.ok_or_else(|| Failure::interrupted("the CA sent no certificate"))
    }

    /// Chooses the challenges, and waits until the CA can find their responses.
    async fn publish(&mut self, job: &Job) -> Result<(), Failure> {
        let challenges = with_fresh_nonce(async || self.pending_challenges(job).await).await?;
        let known = self.stored.challenges.len();
        for challenge in &challenges {
            if !self.stored.challenges.contains(challenge) {
                self.stored.challenges.push(challenge.clone());
            }
        }
        if self.stored.challenges.len() > known {
            self.store(job).await?;
        }
        job.context.leader.wait_status_live(PUBLISH_TIMEOUT).await;
        dns::present(job, &challenges).await
    }

    async fn pending_challenges(&mut self, job: &Job) -> Result<Vec<Challenge>, Failure> {
        let kinds = &job.work.issuer.spec.challenges;
        let kinds = kinds
            .iter()
            .cycle()
            .skip(job.work.schedule.challenge % kinds.len())
            .take(kinds.len());
        let mut challenges = Vec::new();
        let mut authorizations = self.remote.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let host = host_of(&authorization, &job.work.hosts)?;
            let is_offered = |kind: &&ChallengeKind| {
                let mut offered = authorization.challenges.iter();
                offered.any(|challenge| challenge.r#type == type_of(**kind))
            };
            let lacks_challenge =
                || Failure::refused(format!("the CA offers none of `challenges` for {host}"));
            let kind = *kinds.clone().find(is_offered).ok_or_else(lacks_challenge)?;
            let challenge = authorization
                .challenge(type_of(kind))
                .ok_or_else(lacks_challenge)?;
            challenges.push(Challenge {
                kind,
                token: challenge.token.clone(),
                key_authorization: challenge.key_authorization().as_str().to_owned(),
                host,
            });
        }
        Ok(challenges)
    }

    /// Tells the CA to validate the published challenges.
    async fn answer(&mut self) -> Result<(), Failure> {
        let mut authorizations = self.remote.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            let is_published = |offered: &&instant_acme::Challenge| {
                let mut published = self.stored.challenges.iter();
                published.any(|it| it.token == offered.token && type_of(it.kind) == offered.r#type)
            };
            let waiting = authorization
                .challenges
                .iter()
                .rfind(is_published)
                .filter(|it| {
                    authorization.status == AuthorizationStatus::Pending
                        && it.status == ChallengeStatus::Pending
                        && !self.answered.contains(&it.url)
                });
            let Some(kind) = waiting.map(|it| it.r#type.clone()) else {
                continue;
            };
            if let Some(mut challenge) = authorization.challenge(kind) {
                match challenge.set_ready().await.map_err(Failure::from) {
                    // A former leader has started the validation. The order shows its result.
                    Err(failure) if failure.is("malformed") => {}
                    result => result?,
                }
                self.answered.insert(challenge.url.clone());
            }
        }
        Ok(())
    }

    /// Returns the reason why the order is invalid. A challenge has a better one than the order.
    async fn refusal(&mut self) -> Failure {
        let of_challenge = with_fresh_nonce(async || {
            let mut authorizations = self.remote.authorizations();
            while let Some(authorization) = authorizations.next().await {
                let authorization = authorization?;
                if let Some(problem) = authorization
                    .challenges
                    .iter()
                    .find_map(|it| it.error.as_ref())
                {
                    let message = Failure::from(problem).message;
                    return Ok(Some(format!("{}: {message}", authorization.identifier())));
                }
            }
            Ok(None)
        });
        let message = of_challenge.await.ok().flatten().or_else(|| {
            let problem = self.remote.state().error.as_ref();
            problem.map(|problem| Failure::from(problem).message)
        });
        Failure::refused(
            message
                .as_deref()
                .unwrap_or("the CA has cancelled the order"),
        )
    }
}

fn type_of(kind: ChallengeKind) -> ChallengeType {
    match kind {
        ChallengeKind::TlsAlpn => ChallengeType::TlsAlpn01,
        ChallengeKind::Http => ChallengeType::Http01,
        ChallengeKind::Dns => ChallengeType::Dns01,
    }
}

/// Returns the host of an authorization. A CA must not make the cluster prove control over a host
/// that is not among the `ordered` ones.
fn host_of(authorization: &AuthorizationState, ordered: &[String]) -> Result<String, Failure> {
    let identifier = authorization.identifier();
    let mut hosts = ordered.iter().map(|host| host.trim_start_matches("*."));
    let found = match identifier.identifier {
        Identifier::Dns(name) => hosts.find(|host| host.eq_ignore_ascii_case(name)),
        _ => None,
    };
    let foreign = || {
        Failure::refused(format!(
            "the CA wants to validate {identifier}, which was not ordered"
        ))
    };
    found.map(str::to_owned).ok_or_else(foreign)
}
