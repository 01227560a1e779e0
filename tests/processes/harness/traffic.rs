//! Requests through a node while a test runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use raftgate::tls::ClientFiles;
use reqwest::{Method, RequestBuilder, StatusCode};
use tokio::task::JoinHandle;

use super::eventually;
use crate::certificates::builder;

/// GETs in a loop, on connections that are kept alive, until it is stopped.
pub(crate) struct Traffic {
    stop: Arc<AtomicBool>,
    pub(crate) good: Arc<AtomicU64>,
    task: JoinHandle<Vec<String>>,
}

impl Traffic {
    /// Sends to `url`; `judge` says what is wrong with an answer (status, revision header, body).
    pub(crate) fn start(
        url: String,
        judge: impl Fn(StatusCode, Option<u64>, &str) -> Result<(), String> + Send + 'static,
    ) -> Traffic {
        Traffic::start_paced(url, Duration::from_millis(5), judge)
    }

    /// The same with this pause after each request.
    pub(crate) fn start_paced(
        url: String,
        pause: Duration,
        judge: impl Fn(StatusCode, Option<u64>, &str) -> Result<(), String> + Send + 'static,
    ) -> Traffic {
        Traffic::start_with(Method::GET, url, pause, judge)
    }

    /// Starts requests with another method than GET.
    pub(crate) fn start_with(
        method: Method,
        url: String,
        pause: Duration,
        judge: impl Fn(StatusCode, Option<u64>, &str) -> Result<(), String> + Send + 'static,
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
                match one_request(client.request(method.clone(), &url))
                    .await
                    .and_then(|(status, revision, body)| judge(status, revision, &body))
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

    /// Good answers and failures.
    pub(crate) async fn finish(self) -> (u64, Vec<String>) {
        self.stop.store(true, Ordering::Relaxed);
        let failures = self.task.await.unwrap();
        (self.good.load(Ordering::Relaxed), failures)
    }
}

/// Waits until each of `traffic` has had more than `answers` further good answers.
pub(crate) async fn wait_for_answers(traffic: &[Traffic], answers: u64) {
    let counts = || {
        traffic
            .iter()
            .map(|traffic| traffic.good.load(Ordering::Relaxed))
            .collect::<Vec<_>>()
    };
    let before = counts();
    eventually("enough good answers at every node", || async {
        counts()
            .iter()
            .zip(&before)
            .all(|(now, before)| now - before > answers)
            .then_some(())
    })
    .await;
}

async fn one_request(request: RequestBuilder) -> Result<(StatusCode, Option<u64>, String), String> {
    let answer = request.send().await.map_err(|error| format!("{error:?}"))?;
    let status = answer.status();
    let revision = answer
        .headers()
        .get("raftgate-revision")
        .and_then(|value| value.to_str().ok()?.parse().ok());
    let body = answer
        .text()
        .await
        .map_err(|error| format!("body: {error:?}"))?;
    Ok((status, revision, body))
}

/// Only a 200 with this body is good.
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
