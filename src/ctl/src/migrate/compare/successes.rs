//! Checks that the old gateway repeats the successes in its log. Two gateways that refuse everything prove nothing.

use std::collections::BTreeMap;

use anyhow::bail;
use itertools::Itertools as _;

use super::plan::{Purpose, Request};
use super::response::Response;

/// The old gateway's best response to each logged success, with any host and any headers.
#[derive(Default)]
pub(super) struct Successes(BTreeMap<String, Replay>);

/// The results of a request, best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Replay {
    Repeated,
    Refused,
    Redirected,
    Failed,
    NotFound,
}

impl Successes {
    pub(super) fn note(&mut self, request: &Request, source: Purpose, old: &Response) {
        if !source.has_succeeded {
            return;
        }
        let replay = match old.code() {
            _ if old.is_blank() && source.is_host_guessed => Replay::NotFound,
            _ if old.is_refusal() => Replay::Refused,
            Some(..300) => Replay::Repeated,
            Some(300..400) => Replay::Redirected,
            Some(404 | 421) => Replay::NotFound,
            _ => Replay::Failed,
        };
        let host = if source.is_host_guessed {
            ""
        } else {
            &request.host
        };
        let best = self
            .0
            .entry(format!("{} {host}{}", request.method, request.target))
            .or_insert(replay);
        *best = replay.min(*best);
    }

    /// Returns the requests that no longer succeed.
    pub(super) fn missed(&self) -> Vec<String> {
        let missed = self
            .0
            .iter()
            .filter(|(_, replay)| **replay != Replay::Repeated);
        missed.map(|(request, _)| request.clone()).collect()
    }

    /// Fails unless most successes were repeated.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        let failures = self
            .0
            .values()
            .filter(|replay| **replay != Replay::Repeated)
            .sorted();
        let all = self.0.len();
        let repeated = all - failures.len();
        let usual = failures
            .dedup_with_count()
            .max()
            .filter(|_| 2 * repeated <= all);
        let reason = match usual.map(|(_, replay)| replay) {
            None | Some(Replay::Repeated) => return Ok(()),
            Some(Replay::Refused) => "it refuses them; pass a credential with --header",
            Some(Replay::Redirected) => {
                "it redirects them; check --host, and use https:// in --old and --new if clients do"
            }
            Some(Replay::Failed) => "they fail; check --old, --host, --keep-query and the backends",
            Some(Replay::NotFound) => {
                "it does not find them; check --old, and name their host with --host"
            }
        };
        bail!("the old gateway repeats only {repeated} of {all} logged successes, because {reason}")
    }
}
