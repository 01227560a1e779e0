//! Checks that a node does not join a cluster from before the previous release.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use http::{HeaderMap, Response};
use prost::Message as _;
use raftgate_base::pb::peer::HelloResponse;
use tokio::net::TcpListener;

use crate::harness::{Cluster, start_and_fail};

/// Responds to every call with the greeting of version 0.6.0, and records its path.
async fn greet_as_an_old_member(listener: TcpListener, paths: Arc<Mutex<Vec<String>>>) {
    let hello = HelloResponse {
        node_id: 1,
        formed: true,
        protocol: 1,
        version: "0.6.0".to_owned(),
        ..HelloResponse::default()
    };
    let message = hello.encode_to_vec();
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    let frame = Bytes::from([&[0][..], &length, &message].concat());
    while let Ok((stream, _)) = listener.accept().await {
        let paths = Arc::clone(&paths);
        let frame = frame.clone();
        tokio::spawn(async move {
            let mut connection = h2::server::handshake(stream).await.unwrap();
            let mut requests = Vec::new();
            while let Some(Ok((request, mut responder))) = connection.accept().await {
                paths.lock().unwrap().push(request.uri().path().to_owned());
                // Dropping a request would reset its stream.
                requests.push(request);
                let response = Response::builder().header("content-type", "application/grpc");
                let mut body = responder
                    .send_response(response.body(()).unwrap(), false)
                    .unwrap();
                body.send_data(frame.clone(), false).unwrap();
                let status = ("grpc-status".parse().unwrap(), 0.into());
                body.send_trailers(HeaderMap::from_iter([status])).unwrap();
            }
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_does_not_ask_an_older_cluster_to_admit_it() {
    let mut cluster = Cluster::prepare_light();
    let listener = TcpListener::bind((&*cluster.nodes[0].host, 7081))
        .await
        .unwrap();
    let paths = Arc::default();
    tokio::spawn(greet_as_an_old_member(listener, Arc::clone(&paths)));
    let joining = cluster.prepare_joining(0);
    let file = cluster.nodes[joining].config_file();
    let config = std::fs::read_to_string(&file).unwrap();
    for id in ["node_id = 4\n", ""] {
        std::fs::write(&file, format!("{id}{config}")).unwrap();
        let (code, text) = start_and_fail(&file);
        assert!(
            code == Some(1) && text.contains("runs version 0.6.0, which is too old"),
            "{text}"
        );
    }
    let paths = paths.lock().unwrap();
    assert!(
        paths.iter().all(|path| path.ends_with("/Hello")),
        "{paths:?}"
    );
}
