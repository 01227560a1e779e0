//! Tests of learners that talk to one voter, and of slow ones.

use super::network::{Link, set_link};
use super::*;

impl Cluster {
    /// Starts a node that joins through any voter, and returns its ID once it knows the leader.
    pub(super) async fn add_learner(&mut self, label: u64) -> NodeId {
        self.start_learner(label).await;
        self.joined(label).await
    }

    pub(super) async fn start_learner(&mut self, label: u64) {
        let is_raised = |running: &Running| running.node.state().is_current();
        until("the level is raised", || {
            self.running.values().any(is_raised)
        })
        .await;
        let join = self
            .members
            .values()
            .cloned()
            .collect::<Vec<_>>()
            .join(", ");
        self.start_as(
            label,
            None,
            BTreeMap::new(),
            Some(join),
            &self.new_address(),
        )
        .await;
    }

    pub(super) async fn joined(&self, label: u64) -> NodeId {
        let node = self.node(label);
        until("the learner has a voter and a leader", || {
            node.has_leader() && node.shared().core.member_reports.voter().is_some()
        })
        .await;
        node.node_id()
    }
}

#[tokio::test(start_paused = true)]
async fn a_learner_talks_to_one_voter_and_switches_if_that_one_fails() {
    let mut cluster = Cluster::start(3).await;
    cluster.add_learner(4).await;
    cluster.add_learner(5).await;
    let revision = put_at(&cluster.node(4), "orders", "first").await;
    let attached_to = |cluster: &Cluster| {
        let has_learner = |running: &Running| {
            running
                .node
                .shared()
                .core
                .member_reports
                .attached()
                .contains(&4)
        };
        let voters = cluster.running.iter().filter(|(_, it)| has_learner(it));
        voters.map(|(id, _)| *id).collect::<Vec<_>>()
    };
    until("one voter has the learner", || {
        attached_to(&cluster).len() == 1
    })
    .await;
    let shows_all = |node: Node| {
        let members = node.status().members;
        members.len() == 5
            && members
                .iter()
                .all(|it| it.reachable && it.revision == Some(revision))
    };
    until("every voter knows every member", || {
        (1..=3).all(|id| shows_all(cluster.node(id)))
    })
    .await;
    let learner = cluster.node(4);
    assert!(
        learner
            .shared()
            .core
            .member_reports
            .report(5)
            .is_none_or(|it| it.revision < revision)
    );
    learner.refresh_status().await;
    assert!(shows_all(learner.clone()), "{:?}", learner.status());

    let first = attached_to(&cluster)[0];
    cluster.stop_node(first).await;
    cluster.stop_node(5).await;
    until("the learner knows which members are gone", || {
        let status = learner.status();
        let silent = status.members.iter().filter(|it| !it.reachable);
        status.quorum && silent.map(|it| it.id).eq([first, 5])
    })
    .await;
    assert!(!attached_to(&cluster).is_empty());
    cluster.stop().await;
}

impl Cluster {
    /// Starts a learner that receives this many bytes per second from node 1.
    async fn start_slow_learner(&mut self, label: u64, bytes_per_second: u32) {
        let link = Link {
            bytes_per_second,
            ..Link::default()
        };
        set_link(1, label, link);
        self.start_learner(label).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_learner_does_not_keep_the_log_from_being_purged() {
    let mut cluster = Cluster::start_with_short_log(1).await;
    cluster.start_slow_learner(2, 300_000).await;
    cluster.joined(2).await;
    let (leader, learner) = (cluster.node(1), cluster.node(2));
    let large = "x".repeat(30_000);
    let mut revision = Revision(0);
    while leader.status().purged_index <= learner.status().last_log_index {
        assert!(revision.0 < 300, "not purged: {:?}", leader.status());
        revision = put_at(&leader, "large", &format!("{}{large}", revision.0)).await;
        sleep(Duration::from_millis(10)).await;
    }
    until("the learner gets a snapshot", || {
        cluster.running[&2].metrics.raft_snapshots_installed.get() > 0
    })
    .await;

    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: sends six large snapshots"]
async fn snapshots_go_to_four_learners_at_a_time() {
    let mut cluster = Cluster::start(1).await;
    let leader = cluster.node(1);
    let large = "x".repeat(900_000);
    let mut number = 0;
    while leader.status().purged_index < 30 {
        number += 1;
        assert!(number < 300, "not purged: {:?}", leader.status());
        put_at(
            &leader,
            &format!("large-{}", number % 20),
            &format!("{number}{large}"),
        )
        .await;
    }
    for label in 2..8 {
        cluster.start_slow_learner(label, 3_000_000).await;
    }
    let beyond = |bytes| {
        let has_more = |label: &u64| {
            let files = std::fs::read_dir(cluster.data_dir(*label).join("snapshots")).unwrap();
            files
                .flatten()
                .any(|file| file.metadata().is_ok_and(|it| it.len() > bytes))
        };
        (2..8).filter(has_more).count()
    };
    // A transfer ends once the rest of its 18 MB or more is in buffers, which hold less than half.
    until("one learner has half of the snapshot", || {
        let (begun, has_half) = (beyond(0), beyond(9_000_000) > 0);
        assert!(has_half || begun <= 4, "{begun} transfers");
        has_half
    })
    .await;
    until("a fifth learner gets its turn", || beyond(0) > 4).await;

    cluster.stop().await;
}
