//! Follows the requests that wait during a restart. It warns before they run out of time, and counts those that do.

use std::convert::Infallible;
use std::time::Duration;

use raftgate_api::EndpointWaits;
use tokio::time::sleep;

use super::reading::{Reader, Reading};
use crate::client::CallError;
use crate::output::print::warning;

const INTERVAL: Duration = Duration::from_millis(500);
/// The time between the warning and the first failure.
const NOTICE_SECONDS: f64 = 15.0;

/// The waits during the restart of one endpoint, or of all together.
pub(super) struct WaitWatch<'a> {
    reader: Reader<'a>,
    start: Reading,
    sums: EndpointWaits,
    has_warned: bool,
    /// Whether requests have waited on a node that does not count the results.
    is_incomplete: bool,
}

impl<'a> WaitWatch<'a> {
    pub(super) async fn begin(reader: Reader<'a>) -> Result<WaitWatch<'a>, CallError> {
        Ok(WaitWatch {
            reader,
            start: reader.read().await?,
            sums: EndpointWaits::default(),
            has_warned: false,
            is_incomplete: false,
        })
    }

    /// Reads the nodes until it is cancelled. The next reading makes up for one that fails.
    pub(super) async fn follow(&mut self) -> Infallible {
        loop {
            sleep(INTERVAL).await;
            let Ok(reading) = self.reader.read().await else {
                continue;
            };
            self.count(&reading);
            let times = reading
                .nodes
                .iter()
                .filter_map(|view| view.waits?.seconds_left);
            let least = times.min_by(f64::total_cmp);
            if let Some(seconds) =
                least.filter(|seconds| *seconds <= NOTICE_SECONDS && !self.has_warned)
            {
                self.has_warned = true;
                warning(&format!(
                    "waiting requests begin to fail in {seconds:.0}s, unless an endpoint is back by then; --max-wait \
                     gives them more time, up to their rule's timeout"
                ));
            }
        }
    }

    /// Takes a last reading from all nodes.
    pub(super) async fn complete(&mut self) -> anyhow::Result<()> {
        let reading = self.reader.read_all().await?;
        self.count(&reading);
        Ok(())
    }

    fn count(&mut self, reading: &Reading) {
        self.start.complete_from(reading);
        let increase = |counter: fn(EndpointWaits) -> u64| -> u64 {
            let pairs = reading.since(&self.start);
            let counts = pairs.map(|views| views.map(|view| view.waits.map_or(0, counter)));
            // A counter that has fallen belongs to a new process.
            counts
                .map(|[old, new]| new.checked_sub(old).unwrap_or(new))
                .sum()
        };
        // A node that restarts or is missing must not take its counts with it.
        self.sums.failed = increase(|waits| waits.failed).max(self.sums.failed);
        self.sums.abandoned = increase(|waits| waits.abandoned).max(self.sums.abandoned);
        let mut views = reading.nodes.iter();
        self.is_incomplete |= views.any(|view| view.waiting > 0 && view.waits.is_none());
    }

    pub(super) fn failed(&self) -> u64 {
        self.sums.failed
    }

    /// Prints the warnings, and describes the failed requests if there are any.
    pub(super) fn end(self) -> Option<String> {
        let EndpointWaits {
            failed, abandoned, ..
        } = self.sums;
        // A client may leave for reasons of its own.
        if abandoned > 0 {
            warning(&format!(
                "the clients of {abandoned} of the waiting requests have left"
            ));
        }
        if self.is_incomplete {
            warning(
                "requests have waited on a node that is too old to report whether they have failed",
            );
        }
        (failed > 0).then(|| {
            format!(
                "{failed} of the waiting requests failed; use a faster command, or a longer --max-wait if \
                 the rule's timeout allows that"
            )
        })
    }
}
