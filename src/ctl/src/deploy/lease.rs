//! Keeps the marks of a running deploy. They are short, so that they soon end if the command is killed.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::ensure;
use parking_lot::Mutex;
use raftgate_api::{MarkRequest, Marks};
use raftgate_model::drain::DEPLOY;
use raftgate_model::spec::format_duration;
use reqwest::Method;
use tokio::time::{sleep, timeout};

use super::{marks, persist};
use crate::client::{CallError, Client};
use crate::output::print::warning;

/// The duration of a mark. It is below the 30 seconds for which a request waits by default.
pub(super) const DURATION: Duration = Duration::from_secs(25);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);
/// The time for ending the marks, which otherwise lapse.
const ENDING_TIME: Duration = Duration::from_secs(10);
/// The owner of every deploy's marks on endpoints, so that a deploy can continue where another has failed.
pub(super) const OWNER: &str = DEPLOY;

/// The right to deploy a service, and the mark on the endpoints that are being replaced.
pub(super) struct Lease<'a> {
    client: &'a Client,
    service: &'a str,
    /// The owner of the mark that excludes other deploys.
    id: String,
    /// The time for which the marks let requests wait, unless it is the default.
    max_wait: Option<Duration>,
    target: Mutex<Option<String>>,
    is_lost: AtomicBool,
}

impl<'a> Lease<'a> {
    pub(super) async fn acquire(
        client: &'a Client,
        service: &'a str,
        max_wait: Option<Duration>,
    ) -> anyhow::Result<Lease<'a>> {
        let id = uuid::Uuid::new_v4().to_string();
        let lease = Lease {
            client,
            service,
            id,
            max_wait,
            target: Mutex::default(),
            is_lost: AtomicBool::default(),
        };
        // The first call fails immediately, because an unreachable server is more likely mistyped than restarting.
        lease.put(DEPLOY, DURATION, false).await?;
        Ok(lease)
    }

    /// Returns the target of the current mark on endpoints.
    pub(super) fn target(&self) -> Option<String> {
        self.target.lock().clone()
    }

    /// Returns true if a mark has ended before this command ended it.
    pub(super) fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Relaxed)
    }

    fn owner_of(&self, target: &str) -> &str {
        if target == DEPLOY { &self.id } else { OWNER }
    }

    async fn put(&self, target: &str, duration: Duration, renew: bool) -> Result<Marks, CallError> {
        let owner = Some(self.owner_of(target).to_owned());
        let mark = MarkRequest {
            duration: Some(format_duration(duration)),
            owner,
            renew,
            max_wait: self.max_wait.map(format_duration),
        };
        self.client
            .change(Method::PUT, &marks::path(self.service, target), &mark)
            .await
    }

    /// Ends a mark of this deploy, or one that an earlier deploy has left.
    pub(super) async fn release(&self, target: &str) -> Result<Marks, CallError> {
        let path = format!(
            "{}?owner={}",
            marks::path(self.service, target),
            self.owner_of(target)
        );
        persist(|| self.client.remove(&path)).await
    }

    /// Takes an endpoint out of use, or all of them.
    pub(super) async fn mark(&self, target: &str) -> anyhow::Result<()> {
        ensure!(
            !self.is_lost(),
            "this deploy was not renewed in time, so another one may have begun"
        );
        let marked = persist(|| self.put(target, DURATION, false)).await;
        *self.target.lock() = Some(target.to_owned());
        Ok(marked.map(drop)?)
    }

    /// Ends the mark on endpoints.
    pub(super) async fn resume(&self) -> Result<(), CallError> {
        let target = self.target.lock().take();
        for target in target.iter() {
            self.release(target).await?;
        }
        Ok(())
    }

    /// Lets the mark on endpoints outlast this command by `duration`.
    pub(super) async fn leave_marked(&self, duration: Duration) -> Result<(), CallError> {
        if let Some(target) = self.target() {
            persist(|| self.put(&target, duration, false)).await?;
        }
        self.target.lock().take();
        Ok(())
    }

    /// Renews the marks until it is cancelled.
    pub(super) async fn keep(&self) -> Infallible {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            for target in self.target().into_iter().chain([DEPLOY.to_owned()]) {
                let renewed = persist(|| self.put(&target, DURATION, true)).await;
                let is_held = target == DEPLOY || self.target().as_ref() == Some(&target);
                if is_held
                    && matches!(renewed, Err(CallError::Refused(problem)) if problem.status == 409)
                {
                    self.is_lost.store(true, Ordering::Relaxed);
                }
            }
        }
    }

    /// Ends the marks.
    pub(super) async fn end(&self) {
        let ended = async {
            self.resume().await?;
            self.release(DEPLOY).await
        };
        if !matches!(timeout(ENDING_TIME, ended).await, Ok(Ok(_))) {
            let time = format_duration(DURATION);
            warning(&format!(
                "the deploy's marks could not be ended, so they end by themselves within {time}"
            ));
        }
    }
}
