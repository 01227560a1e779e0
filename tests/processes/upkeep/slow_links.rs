//! Tests the commands, with their default timeouts, on a link whose round trip is over a second.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep_until};

use super::*;

/// Copies one direction of a connection, and delays each piece.
async fn carry(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, delay: Duration) {
    let (sender, mut in_flight) = tokio::sync::mpsc::channel(4096);
    tokio::spawn(async move {
        let mut buffer = vec![0; 65_536];
        while let Ok(count @ 1..) = from.read(&mut buffer).await
            && sender
                .send((Instant::now() + delay, buffer[..count].to_vec()))
                .await
                .is_ok()
        {}
    });
    while let Some((due, bytes)) = in_flight.recv().await {
        sleep_until(due).await;
        if to.write_all(&bytes).await.is_err() {
            return;
        }
    }
}

async fn relay(listener: TcpListener, target: String, round_trip: Duration) {
    while let Ok((client, _)) = listener.accept().await {
        if let Ok(server) = TcpStream::connect(&target).await {
            let (client, server) = (client.into_split(), server.into_split());
            tokio::spawn(carry(client.0, server.1, round_trip / 2));
            tokio::spawn(carry(server.0, client.1, round_trip / 2));
        }
    }
}

async fn join_promote_and_write(round_trip: Duration) {
    let mut machines = Machines::empty();
    let mut command = "create".to_owned();
    let on = async |machines: &Machines, index: usize, command: &str| {
        let file = machines.0.nodes[index].config_file();
        raftgate(&format!("{command} --node-config {}", file.display())).await
    };
    for index in [0, 1] {
        let (host, outer) = (machines.0.host(index + 1), machines.0.host(index + 11));
        let listener = TcpListener::bind((outer.as_str(), 7081)).await.unwrap();
        tokio::spawn(relay(listener, format!("{host}:7081"), round_trip));
        let addresses =
            format!("--peer-address {host}:7081 --admin-address {host}:9081 --address {host}:8081");
        let dir = machines.0.nodes[index].dir.display();
        let said = raftgate(&format!(
            "cluster {command} --host {outer} {addresses} --dir {dir}"
        ))
        .await
        .unwrap();
        machines.0.nodes[index].start();
        let deadline = Deadline::after(round_trip * 100);
        while let Err(text) = on(&machines, index, "get routes").await {
            deadline.pause(text + &machines.0.nodes[index].log()).await;
        }
        if index == 0 {
            command = format!("join {}", invitation_in(&said));
        }
    }
    on(&machines, 0, "cluster promote 2").await.unwrap();
    for index in [0, 1] {
        on(
            &machines,
            index,
            &format!("route set r{index} --path /{index} --to 127.0.0.1:1 --wait"),
        )
        .await
        .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_votes_and_writes_with_a_round_trip_of_over_a_second() {
    join_promote_and_write(Duration::from_millis(1_100)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/long runs it"]
async fn a_node_joins_votes_and_writes_with_a_round_trip_of_three_seconds() {
    join_promote_and_write(Duration::from_secs(3)).await;
}
