//! Tells the user what a slow call is waiting for.

use std::sync::atomic::Ordering;
use std::time::Duration;

use itertools::Itertools;
use raftgate_api::Readiness;
use reqwest::Method;
use tokio::time::{Instant, sleep};

use super::Client;
use crate::output::print::note;

/// The time for which a call may run without a message.
pub(crate) const QUIET_TIME: Duration = Duration::from_secs(2);
/// The time from which consecutive calls add up to one wait.
const SLOW_CALL: Duration = Duration::from_millis(250);
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_millis(500);

impl Client {
    /// Awaits a call to `server`, and prints one line if it is slow.
    pub(super) async fn explaining<T>(
        &self,
        server: &str,
        path: &str,
        call: impl Future<Output = T>,
    ) -> T {
        // These calls show their own progress.
        if path.contains("ready=true") || path.contains("/probes") {
            return call.await;
        }
        let started = Instant::now();
        let earlier = Duration::from_millis(self.slow_millis.swap(0, Ordering::Relaxed));
        let explanation = async {
            sleep(QUIET_TIME.checked_sub(earlier).unwrap_or(QUIET_TIME)).await;
            let awaited = self.awaited(server, path).await;
            if std::mem::replace(&mut *self.explained.lock(), awaited.clone()) != awaited {
                note(format!("waiting for {awaited}"));
            }
            std::future::pending().await
        };
        let result = tokio::select! {
            result = Box::pin(call) => result,
            never = Box::pin(explanation) => never,
        };
        if started.elapsed() >= SLOW_CALL {
            let millis =
                u64::try_from((earlier + started.elapsed()).as_millis()).unwrap_or(u64::MAX);
            self.slow_millis.store(millis, Ordering::Relaxed);
        }
        result
    }

    async fn awaited(&self, server: &str, path: &str) -> String {
        let request = self.request(&Method::GET, server, "/readyz/control", DIAGNOSIS_TIMEOUT);
        let readiness = async {
            request
                .timeout(DIAGNOSIS_TIMEOUT)
                .send()
                .await?
                .json::<Readiness>()
                .await
        };
        match readiness.await {
            Err(_) => format!("{server}, which does not respond"),
            Ok(Readiness { reasons, .. }) if !reasons.is_empty() => {
                let mut titles = reasons.iter().filter_map(|reason| reason.split(':').next());
                format!(
                    "{server}, which is not ready: {}",
                    titles.join("; ").replace(char::is_control, " ")
                )
            }
            Ok(_) if path.starts_with("/v1/domains/") => {
                "all nodes to serve the certificate".to_owned()
            }
            Ok(_) if path.contains("wait=live") => {
                "the cluster to store the change, and for all nodes to serve it".to_owned()
            }
            Ok(_) => format!("{server} and a majority of the voters to complete the call"),
        }
    }
}
