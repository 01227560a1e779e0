//! Tests that a node confirms only what it would serve after a crash.

use super::*;
use crate::Awaited;

impl Cluster {
    fn publish_everywhere(&self, revision: Revision) {
        for running in self.running.values() {
            running
                .published
                .send_modify(|table| table.revision = revision);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_confirms_a_revision_only_after_it_has_stored_the_commit() {
    let (cluster, [leader, held, other]) = Cluster::start_calm().await;
    cluster.running[&held].log.hold_syncs(true);
    let revision = put_at(&cluster.node(leader), "orders", "live").await;
    until("all nodes have applied it", || {
        cluster
            .running
            .values()
            .all(|running| running.node.state().revision() == revision)
    })
    .await;
    cluster.publish_everywhere(revision);
    let shortly = || Instant::now() + Duration::from_millis(300);
    for caller in [leader, held] {
        let members = cluster.node(caller).wait_live(revision, shortly()).await;
        let live = members
            .iter()
            .filter(|member| member.live)
            .map(|member| member.id);
        assert_eq!(BTreeSet::from_iter(live), [leader, other].into());
    }
    let awaited = Awaited {
        revision,
        ..Awaited::default()
    };
    assert!(!cluster.node(held).confirms(awaited, shortly()).await);
    cluster.running[&held].log.hold_syncs(false);
    let members = cluster
        .node(leader)
        .wait_live(revision, Instant::now() + SOON)
        .await;
    assert!(members.iter().all(|member| member.live), "{members:?}");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_member_whose_disk_fails_confirms_nothing_new() {
    let cluster = Cluster::start(1).await;
    let revision = put_at(&cluster.node(1), "orders", "live").await;
    // The entry is durable, but its commit is still waiting for the next sync.
    cluster.running[&1].log.break_disk();
    cluster.publish_everywhere(revision);
    let members = cluster
        .node(1)
        .wait_live(revision, Instant::now() + SOON)
        .await;
    assert!(!members[0].live, "{members:?}");
    cluster.stop().await;
}
