//! Repeats a write until every node finds its new endpoints ready.

use std::time::Duration;

use itertools::Itertools as _;
use raftgate_api::{PROBLEM_TYPE_PREFIX, ProbeResults};
use serde::Deserialize as _;
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::{Call, CallError, Client};
use crate::arguments::Waits;
use crate::configure::stored::segment;
use crate::deploy::{MISSING_ADVICE, MISSING_TIME, print_ready, without};
use crate::output::print::note;
use crate::output::progress::Progress;

/// The time for a call with probes, in which a connection can time out.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
const WRITES: [&str; 4] = [
    "/v1/transactions",
    "/v1/config",
    "/v1/rollback",
    "/v1/consumers/",
];

/// The settings of probes.
#[derive(Debug, Clone)]
pub(crate) struct ReadyGate {
    /// The time that endpoints have to become ready.
    pub(crate) time: Duration,
    /// The query parameters.
    pub(crate) query: Vec<String>,
}

impl ReadyGate {
    pub(crate) fn new(time: Duration, check: Option<&str>, skipped: &[u64]) -> ReadyGate {
        let check = check.map(|path| format!("check={}", segment(path)));
        ReadyGate {
            time,
            query: check.into_iter().chain(without(skipped)).collect(),
        }
    }

    pub(super) fn of(waits: &Waits) -> Option<ReadyGate> {
        Some(ReadyGate::new(
            waits.ready?,
            waits.check.as_deref(),
            &waits.closing.without_node,
        ))
    }
}

/// Returns true for a call that changes resources.
pub(super) fn applies_to(call: &Call<'_>) -> bool {
    call.key.is_some()
        && WRITES.iter().any(|path| call.path.starts_with(path))
        && !call.path.contains("dryRun=true")
}

impl Client {
    /// Returns a client whose writes wait for these probes, or for none.
    pub(crate) fn with_gate(&self, gate: Option<ReadyGate>) -> Client {
        Client {
            gate,
            ..self.clone()
        }
    }

    pub(crate) fn has_gate(&self) -> bool {
        self.gate.is_some()
    }

    pub(super) async fn write_when_ready(
        &self,
        call: &Call<'_>,
        gate: &ReadyGate,
    ) -> Result<Box<RawValue>, CallError> {
        let separator = if call.path.contains('?') { '&' } else { '?' };
        let query = gate
            .query
            .iter()
            .map(|parameter| format!("&{parameter}"))
            .join("");
        let path = format!("{}{separator}ready=true{query}", call.path);
        let call = Call {
            path: &path,
            body: call.body.clone(),
            key: call.key.clone(),
            ..*call
        };
        let started = Instant::now();
        let mut complete_at = started;
        let mut progress = Progress::default();
        // The first attempt is short, so that the user soon sees why the write waits.
        let mut timeout = Duration::ZERO;
        loop {
            let client = self.with_time_for(timeout);
            let mut problem = match client.first_response(&call).await {
                Ok((_, response)) => {
                    drop(progress);
                    let fields: Value = serde_json::from_str(response.get())?;
                    match ProbeResults::deserialize(&fields["ready"]) {
                        Ok(probes) if !probes.endpoints.is_empty() => print_ready(&probes),
                        _ => note("the change has no new endpoint to probe"),
                    }
                    return Ok(response);
                }
                Err(CallError::Refused(problem)) => problem,
                Err(error) => return Err(error),
            };
            match problem.r#type.strip_prefix(PROBLEM_TYPE_PREFIX) {
                Some("not-ready") if started.elapsed() < gate.time => complete_at = Instant::now(),
                Some("nodes-missing") if complete_at.elapsed() < MISSING_TIME => {}
                Some("nodes-missing") => {
                    MISSING_ADVICE.clone_into(&mut problem.detail);
                    return Err(CallError::Refused(problem));
                }
                _ => return Err(CallError::Refused(problem)),
            }
            progress.show(&problem.errors.iter().map(|error| &error.message).join("; "));
            timeout = gate
                .time
                .saturating_sub(started.elapsed())
                .min(PROBE_TIMEOUT);
        }
    }
}
