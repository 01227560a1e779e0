//! Tests with distant nodes and slow name servers.

use std::net::SocketAddr;

use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;

use super::*;

/// Copies bytes, and delays each by `delay`.
async fn delay_bytes(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, delay: Duration) {
    let (queue, mut queued) = mpsc::channel(1024);
    let read = async move {
        let mut buffer = vec![0; 65_536];
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            let part = (Instant::now() + delay, buffer[..count].to_vec());
            let _ = queue.send(part).await;
        }
    };
    let write = async move {
        while let Some((due, bytes)) = queued.recv().await {
            tokio::time::sleep_until(due).await;
            let _ = to.write_all(&bytes).await;
        }
    };
    tokio::join!(read, write);
}

async fn distant_link(listener: TcpListener, target: SocketAddr, round_trip: Duration) {
    let mut links = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        let Ok(server) = TcpStream::connect(target).await else {
            continue;
        };
        let _ = client.set_nodelay(true).and(server.set_nodelay(true));
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        links.spawn(delay_bytes(from_client, to_server, round_trip / 2));
        links.spawn(delay_bytes(from_server, to_client, round_trip / 2));
    }
}

/// Starts three nodes and their links, without waiting for a leader.
async fn distant_cluster(round_trip: Duration) -> (Cluster, JoinSet<()>) {
    let mut cluster = Cluster::prepare(3).await;
    cluster.settings = RaftSettings {
        heartbeat: Duration::from_millis(100),
        election_timeout_min: Duration::from_secs(1),
        election_timeout_max: Duration::from_secs(2),
    };
    let mut links = JoinSet::new();
    for (id, address) in cluster.members.clone() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = listener.local_addr().unwrap();
        links.spawn(distant_link(bind(&address).await, target, round_trip));
        let members = cluster.members.clone();
        cluster
            .start_as(id, Some(id), members, None, listener)
            .await;
    }
    (cluster, links)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_waits_for_the_first_level_of_a_distant_cluster() {
    let (cluster, _links) = distant_cluster(Duration::from_millis(350)).await;
    let command = Command {
        proposed_at: Timestamp::default(),
        actor: "test".to_owned(),
        body: CommandBody::Discard(crate::model::UploadId([7; 16])),
    };
    let outcome = cluster
        .node(1)
        .propose(command, Instant::now() + 3 * SOON)
        .await;
    assert!(
        matches!(outcome, Ok(Outcome::Applied { .. })),
        "{outcome:?}"
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_round_trip_above_the_heartbeat_keeps_the_leader() {
    let (cluster, _links) = distant_cluster(Duration::from_millis(130)).await;
    let leader = cluster.leader().await;
    put_at(&cluster.node(leader), "orders", "far").await;
    let term = cluster.node(leader).status().term;
    // Only heartbeats extend the lease of an idle leader. This is three leases.
    let end = Instant::now() + Duration::from_secs(6);
    while Instant::now() < end {
        assert_eq!(cluster.node(leader).leading_term(), Some(term));
        sleep(Duration::from_millis(50)).await;
    }
    let next = MemberChange::Lead(leader % 3 + 1);
    let node = cluster.node(leader);
    node.change_member(next, Instant::now() + SOON)
        .await
        .unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_names_do_not_prevent_forming_or_joining() {
    let mut cluster = Cluster::prepare(3).await;
    cluster.resolution = Some(Duration::from_millis(1200));
    let named = |address: &String| address.replace("127.0.0.1", "localhost");
    let members: BTreeMap<_, _> = (cluster.members.iter())
        .map(|(id, address)| (*id, named(address)))
        .collect();
    for (id, address) in cluster.members.clone() {
        let listener = bind(&address).await;
        cluster
            .start_as(id, Some(id), members.clone(), None, listener)
            .await;
    }
    cluster.leader().await;
    let address = reserve_port().to_string();
    cluster.advertised.insert(4, named(&address));
    let join = Some(members[&1].clone());
    cluster
        .start_as(4, None, BTreeMap::new(), join, bind(&address).await)
        .await;
    cluster.joined(4).await;
    put_once_at(&cluster.node(4), "orders", "named").await;
    cluster.all_at(Revision(1)).await;
    cluster.stop().await;
}
