//! Measures the memory used by a connection that is idle after one request.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::targets::Target;

/// The number of connections that are opened concurrently.
const CONCURRENCY: usize = 100;

/// Opens `count` connections to each target in turn.
pub(super) async fn measure(targets: &[Arc<Target>], count: usize) {
    println!(
        "{:<9} {:>11} {:>12} {:>12} {:>18}",
        "target", "connections", "MiB before", "MiB then", "KiB a connection"
    );
    for target in targets {
        // Warm up first, so that one-time allocations are not counted.
        drop(open(target, CONCURRENCY).await);
        tokio::time::sleep(Duration::from_secs(1)).await;
        let before = target.memory();
        let held = open(target, count).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        let after = target.memory();
        println!(
            "{:<9} {:>11} {:>12.1} {:>12.1} {:>18.2}",
            target.name,
            held.len(),
            before as f64 / 1024.0,
            after as f64 / 1024.0,
            after.saturating_sub(before) as f64 / held.len() as f64
        );
    }
}

/// Opens `count` connections and completes one request on each.
async fn open(target: &Target, count: usize) -> Vec<TcpStream> {
    let mut tasks = JoinSet::new();
    for share in 0..CONCURRENCY {
        let address = target.address;
        let mine = count / CONCURRENCY + usize::from(share < count % CONCURRENCY);
        tasks.spawn(async move {
            let mut held = Vec::new();
            for _ in 0..mine {
                let mut stream = TcpStream::connect(address)
                    .await
                    .expect("a connection; see ulimit -n");
                stream
                    .write_all(b"GET / HTTP/1.1\r\nHost: bench.example.com\r\n\r\n")
                    .await
                    .unwrap();
                let mut response = [0; 4096];
                let mut length = 0;
                // The body is a single letter repeated to fill 1 KiB.
                while length < 1024 || !response[..length].ends_with(b"xxxx") {
                    let read = stream.read(&mut response[length..]).await.unwrap();
                    assert!(read > 0, "the target closed");
                    length += read;
                }
                held.push(stream);
            }
            held
        });
    }
    tasks.join_all().await.into_iter().flatten().collect()
}
