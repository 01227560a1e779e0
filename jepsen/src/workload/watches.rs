//! The `watch` workload, whose clients follow all revisions while the `register` clients write.
//!
//! When a stream breaks or its duration elapses, the client connects to a random member and resumes
//! after the last revision that it received. [`crate::check`] checks the streams (I10).

use std::time::Duration;

use super::{Choice, TestContext};
use crate::client::{Client, Format, WatchRequest, WriteSpec};
use crate::history::{Kind, WatchEnd};

/// The client number of the first watcher. No writer has a number in this range.
pub(super) const FIRST_WATCHER: u32 = 3_000;
/// The client number of the writer in [`conclude`].
const FINAL_WRITER: u32 = 4_000;
/// The possible stream durations. Short streams exercise resumption often, while long streams are
/// likely to be open when a fault begins.
const DURATIONS: [Duration; 3] = [
    Duration::from_millis(200),
    Duration::from_secs(1),
    Duration::from_secs(3),
];
/// The number of old revisions that a final stream requests.
const FINAL_BACKLOG: u64 = 100;
/// The time limit for a final stream to deliver a new revision.
const FINAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Follows the revisions until the test ends.
pub(super) async fn run(context: TestContext, mut client: Client, mut choice: Choice) {
    let mut after = 0;
    while !context.stopped() {
        let Some(node) = choice.one_of(&context.cluster.members()) else {
            return;
        };
        let format = if choice.percent(50) {
            Format::Events
        } else {
            Format::Lines
        };
        let duration = choice.one_of(&DURATIONS).unwrap_or_default();
        let request = WatchRequest {
            node,
            format,
            after,
            until: None,
            duration,
        };
        if let Some(watched) = client.watch(request, async {}).await {
            after = watched
                .deliveries
                .last()
                .map_or(after, |last| last.revision);
            if watched.end == WatchEnd::Gone {
                after = client
                    .poll(node)
                    .await
                    .map_or(after, |polled| polled.revision);
            }
        }
        context.pause(choice.think()).await;
    }
}

/// Opens a stream at every member of the healed cluster, and performs a write while the stream is
/// open. Returns the steps that failed.
///
/// This is needed because the watchers in [`run`] would not notice a stalled stream: they simply
/// resume at another member.
pub(crate) async fn conclude(context: &TestContext) -> anyhow::Result<Vec<String>> {
    let mut watcher = context.client()?;
    let mut writer = context.client()?;
    let mut choice = Choice::new(context.seed, FINAL_WRITER);
    let mut failures = Vec::new();
    for node in context.cluster.members() {
        let Some(latest) = writer.read(node, &[0]).await.map(|read| read.revision) else {
            failures.push(format!(
                "the read before the final watch at node {node} failed"
            ));
            continue;
        };
        let after = latest.saturating_sub(FINAL_BACKLOG);
        let request = WatchRequest {
            node,
            format: Format::Events,
            after,
            until: Some(latest + 1),
            duration: FINAL_TIMEOUT,
        };
        let write_spec = WriteSpec::blind(vec![(0, choice.value())]);
        let write = async {
            if writer.write(node, &write_spec).await.0 != Kind::Ok {
                failures.push(format!(
                    "the write during the final watch at node {node} failed"
                ));
            }
        };
        watcher.watch(request, write).await;
    }
    Ok(failures)
}
