//! Tests of learners that talk to one voter, and of slow ones.

use tokio::net::TcpStream;

use super::*;
use crate::model::limits::SCALE_LEVEL;

impl Cluster {
    /// Starts a node that joins through any voter, and returns its ID once it knows the leader.
    pub(super) async fn add_learner(&mut self, label: u64) -> NodeId {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        self.start_learner(label, listener).await;
        self.joined(label).await
    }

    pub(super) async fn start_learner(&mut self, label: u64, listener: TcpListener) {
        let is_raised = |running: &Running| running.node.state().feature_level() >= SCALE_LEVEL;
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
        self.start_as(label, None, BTreeMap::new(), Some(join), listener)
            .await;
    }

    pub(super) async fn joined(&self, label: u64) -> NodeId {
        let node = self.node(label);
        until("the learner has a voter and a leader", || {
            node.has_leader() && node.shared().member_reports.voter().is_some()
        })
        .await;
        node.node_id()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_talks_to_one_voter_and_switches_if_that_one_fails() {
    let mut cluster = Cluster::start(3).await;
    cluster.add_learner(4).await;
    cluster.add_learner(5).await;
    let revision = put_at(&cluster.node(4), "orders", "first").await;
    let attached_to = |cluster: &Cluster| {
        let has_learner =
            |running: &Running| running.node.shared().member_reports.attached().contains(&4);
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
    /// Starts a learner behind a link, and returns the future that operates the link. It forwards
    /// about 3 MB per second to the learner.
    async fn start_slow_learner(&mut self, label: u64) -> impl Future<Output = ()> + use<> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let link = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let advertised = link.local_addr().unwrap().to_string();
        self.advertised.insert(label, advertised);
        let target = listener.local_addr().unwrap();
        self.start_learner(label, listener).await;
        slow_link(link, target)
    }
}

async fn slow_link(listener: TcpListener, target: std::net::SocketAddr) {
    let mut links = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        links.spawn(async move {
            let (mut from_client, mut to_client) = client.into_split();
            let (mut from_server, mut to_server) = TcpStream::connect(target).await?.into_split();
            let slowly = async {
                let mut buffer = vec![0; 65_536];
                while let count @ 1.. = from_client.read(&mut buffer).await? {
                    to_server.write_all(&buffer[..count]).await?;
                    // This limits the rate, and waits for no event.
                    sleep(Duration::from_secs(count as u64) / 3_000_000).await;
                }
                to_server.shutdown().await
            };
            tokio::try_join!(slowly, tokio::io::copy(&mut from_server, &mut to_client))
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_learner_does_not_keep_the_log_from_being_purged() {
    let mut cluster = Cluster::start(1).await;
    let link = tokio::spawn(cluster.start_slow_learner(2).await);
    cluster.joined(2).await;
    let (leader, learner) = (cluster.node(1), cluster.node(2));
    let large = "x".repeat(900_000);
    let mut revision = Revision(0);
    while leader.status().purged_index <= learner.status().last_log_index {
        assert!(revision.0 < 300, "not purged: {:?}", leader.status());
        revision = put_at(&leader, "large", &format!("{}{large}", revision.0)).await;
    }
    until("the learner gets a snapshot", || {
        cluster.running[&2].metrics.raft_snapshots_installed.get() > 0
    })
    .await;
    link.abort();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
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
    let mut links = Vec::new();
    for label in 2..8 {
        links.push(cluster.start_slow_learner(label).await);
    }
    let mut links = JoinSet::from_iter(links);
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
    links.abort_all();
    cluster.stop().await;
}
