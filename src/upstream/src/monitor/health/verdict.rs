//! Turns the results of an endpoint's active checks into a verdict.

use std::time::SystemTime;

use raftgate_base::time;
use raftgate_model::spec::ActiveCheck;

use super::EndpointHealth;

/// The state of the active checks.
#[derive(Debug, Default)]
pub(super) struct CheckState {
    pub(super) verdict: Option<CheckResult>,
    /// The number of consecutive checks that contradict the verdict.
    contrary: u32,
}

#[derive(Debug)]
pub(super) enum CheckResult {
    /// No check has succeeded yet. The endpoint still gets requests if no other endpoint is
    /// available.
    Unchecked(SystemTime),
    Healthy,
    Unhealthy(SystemTime, String),
}

impl EndpointHealth {
    /// Excludes the endpoint until it passes a check, unless checks have already given a verdict.
    pub(crate) fn await_check(&self) {
        let mut details = self.lock();
        details
            .check
            .verdict
            .get_or_insert_with(|| CheckResult::Unchecked(time::wall()));
        self.publish(&details);
    }

    /// Records the result of an active check. If the verdict changed, returns whether the endpoint
    /// is now healthy.
    pub(crate) fn note_check(
        &self,
        check: &ActiveCheck,
        result: Result<(), String>,
    ) -> Option<bool> {
        let mut details = self.lock();
        let state = &mut details.check;
        let (is_contrary, needed) = match (&state.verdict, &result) {
            (None | Some(CheckResult::Unchecked(_)), Ok(())) => (true, 1),
            (None | Some(CheckResult::Unchecked(_)), Err(_)) => (true, check.unhealthy_after),
            (Some(CheckResult::Healthy), Ok(())) | (Some(CheckResult::Unhealthy(..)), Err(_)) => {
                (false, 0)
            }
            (Some(CheckResult::Healthy), Err(_)) => (true, check.unhealthy_after),
            (Some(CheckResult::Unhealthy(..)), Ok(())) => (true, check.healthy_after),
        };
        state.contrary = if is_contrary { state.contrary + 1 } else { 0 };
        if let (Some(CheckResult::Unhealthy(_, known)), Err(reason)) = (&mut state.verdict, &result)
        {
            known.clone_from(reason);
        }
        if !is_contrary || state.contrary < needed {
            return None;
        }
        let is_healthy = result.is_ok();
        let is_change = state.verdict.is_some() || !is_healthy;
        state.contrary = 0;
        state.verdict = Some(match result {
            Ok(()) => CheckResult::Healthy,
            Err(reason) => CheckResult::Unhealthy(time::wall(), reason),
        });
        self.publish(&details);
        is_change.then_some(is_healthy)
    }

    /// Returns true if active checks have found the endpoint healthy.
    pub(crate) fn is_checked_healthy(&self) -> bool {
        matches!(self.lock().check.verdict, Some(CheckResult::Healthy))
    }

    /// Discards the verdict, because the endpoint no longer has active checks.
    pub(crate) fn forget_checks(&self) {
        let mut details = self.lock();
        details.check = CheckState::default();
        self.publish(&details);
    }
}
