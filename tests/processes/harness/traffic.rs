//! Sends background traffic through a node while a test runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use raftgate_identity::tls::ClientFiles;
use reqwest::{Client, Method, RequestBuilder, StatusCode};
use tokio::task::JoinHandle;

use super::eventually;
use crate::certificates::builder;

/// A task that sends requests in a loop over keep-alive connections until it is stopped.
pub(crate) struct Traffic {
    stop: Arc<AtomicBool>,
    pub(crate) good: Arc<AtomicU64>,
    task: JoinHandle<Vec<String>>,
}

impl Traffic {
    /// Starts sending GET requests to `url`. `check` validates each response's status, revision
    /// header and body.
    pub(crate) fn start(
        url: String,
        check: impl Fn(StatusCode, Option<u64>, &str) -> Result<(), String> + Send + 'static,
    ) -> Traffic {
        Traffic::start_paced(url, Duration::from_millis(5), check)
    }

    /// Works like `start`, with the given pause after each request.
    pub(crate) fn start_paced(
        url: String,
        pause: Duration,
        check: impl Fn(StatusCode, Option<u64>, &str) -> Result<(), String> + Send + 'static,
    ) -> Traffic {
        Traffic::start_with(Method::GET, url, pause, check)
    }

    /// Works like `start`, with the given `Host` header.
    pub(crate) fn start_for_host(
        host: &'static str,
        url: String,
        check: impl Fn(StatusCode, Option<u64>, &str) -> Result<(), String> + Send + 'static,
    ) -> Traffic {
        let request = move |client: &Client| client.get(&url).header("host", host);
        Traffic::repeat(request, Duration::from_millis(5), check)
    }

    /// Works like `start_paced`, with the given method.
    pub(crate) fn start_with(
        method: Method,
        url: String,
        pause: Duration,
        check: impl Fn(StatusCode, Option<u64>, &str) -> Result<(), String> + Send + 'static,
    ) -> Traffic {
        Traffic::repeat(
            move |client| client.request(method.clone(), &url),
            pause,
            check,
        )
    }

    pub(crate) fn repeat(
        request: impl Fn(&Client) -> RequestBuilder + Send + 'static,
        pause: Duration,
        check: impl Fn(StatusCode, Option<u64>, &str) -> Result<(), String> + Send + 'static,
    ) -> Traffic {
        let stop = Arc::new(AtomicBool::new(false));
        let good = Arc::new(AtomicU64::new(0));
        let stopped = Arc::clone(&stop);
        let counted = Arc::clone(&good);
        let task = tokio::spawn(async move {
            let client = builder(&ClientFiles::default())
                .timeout(Duration::from_secs(10))
                .build()
                .unwrap();
            let mut failures = Vec::new();
            while !stopped.load(Ordering::Relaxed) {
                match one_request(request(&client))
                    .await
                    .and_then(|(status, revision, body)| check(status, revision, &body))
                {
                    Ok(()) => _ = counted.fetch_add(1, Ordering::Relaxed),
                    Err(failure) => failures.push(failure),
                }
                tokio::time::sleep(pause).await;
            }
            failures
        });
        Traffic { stop, good, task }
    }

    /// Stops the traffic, and returns the number of good responses and a list of the failures.
    pub(crate) async fn finish(self) -> (u64, Vec<String>) {
        self.stop.store(true, Ordering::Relaxed);
        let failures = self.task.await.unwrap();
        (self.good.load(Ordering::Relaxed), failures)
    }
}

/// Waits until each task in `traffic` has received more than `count` additional good responses.
pub(crate) async fn wait_for_responses(traffic: &[Traffic], count: u64) {
    let counts = || {
        traffic
            .iter()
            .map(|traffic| traffic.good.load(Ordering::Relaxed))
            .collect::<Vec<_>>()
    };
    let before = counts();
    eventually("enough good responses at every node", || async {
        counts()
            .iter()
            .zip(&before)
            .all(|(now, before)| now - before > count)
            .then_some(())
    })
    .await;
}

async fn one_request(request: RequestBuilder) -> Result<(StatusCode, Option<u64>, String), String> {
    let response = request.send().await.map_err(|error| format!("{error:?}"))?;
    let status = response.status();
    let revision = response
        .headers()
        .get("raftgate-revision")
        .and_then(|value| value.to_str().ok()?.parse().ok());
    let body = response
        .text()
        .await
        .map_err(|error| format!("body: {error:?}"))?;
    Ok((status, revision, body))
}

/// Returns a check that accepts only a 200 response with the `expected` body.
pub(crate) fn expect_body(
    expected: &'static str,
) -> impl Fn(StatusCode, Option<u64>, &str) -> Result<(), String> + Send + 'static {
    move |status, _, body| {
        if status == StatusCode::OK && body == expected {
            Ok(())
        } else {
            Err(format!("{status} {body:?}"))
        }
    }
}
