//! A gRPC server and its client. The methods `Unary` and `Stream` echo their messages.

use std::cell::Cell;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::ensure;
use futures_util::future::try_join_all;
use http_body_util::{BodyExt as _, Full};
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status};
use tower::service_fn;

type Codec = tonic_prost::ProstCodec<String, String>;

const CONNECTIONS: usize = 8;
const CALLS_PER_CONNECTION: usize = 8;
const MESSAGE_BYTES: usize = 100;
const WARM_UP: Duration = Duration::from_millis(300);

pub(crate) async fn serve(port: u16) -> anyhow::Result<()> {
    let address = (Ipv4Addr::LOCALHOST, port).into();
    // At the end of a load, a proxy resets all its streams at once. By default, 20 resets close the connection.
    Ok(Server::builder()
        .http2_max_pending_accept_reset_streams(Some(usize::MAX))
        .serve(address, service_fn(respond))
        .await?)
}

/// Handles a call. Any other request gets 300 bytes once it has ended.
async fn respond(request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
    let mut grpc = tonic::server::Grpc::new(Codec::default());
    Ok(match request.uri().path().rsplit('/').next() {
        Some("Unary") => grpc.unary(service_fn(echo), request).await,
        Some("Stream") => grpc.streaming(service_fn(echo), request).await,
        _ => {
            request.collect().await?;
            http::Response::new(Body::new(Full::new(bytes::Bytes::from_static(
                &[b'x'; 300],
            ))))
        }
    })
}

fn echo<T>(request: Request<T>) -> std::future::Ready<Result<Response<T>, Status>> {
    std::future::ready(Ok(Response::new(request.into_inner())))
}

/// Counts echoes, and reports the start, the end and the result as h2load does.
#[expect(clippy::print_stdout, reason = "the benchmark reads these lines")]
pub(crate) async fn load(port: u16, path: &str, seconds: u64, token: &str) -> anyhow::Result<()> {
    let count = Cell::new(0);
    let mut callers = Vec::new();
    for _ in 0..CONNECTIONS {
        let channel = Channel::from_shared(format!("http://127.0.0.1:{port}"))?
            .connect()
            .await?;
        callers
            .extend((0..CALLS_PER_CONNECTION).map(|_| call(channel.clone(), path, token, &count)));
    }
    let measuring = async {
        sleep(WARM_UP).await;
        println!("Main benchmark duration starts");
        count.set(0);
        sleep(Duration::from_secs(seconds)).await;
        println!(
            "Main benchmark duration ends: {} succeeded, 0 failed",
            count.get()
        );
    };
    tokio::select! {
        () = measuring => Ok(()),
        failed = try_join_all(callers) => failed.map(drop),
    }
}

/// Sends one message at a time, until one fails.
async fn call(channel: Channel, path: &str, token: &str, count: &Cell<u64>) -> anyhow::Result<()> {
    let mut grpc = tonic::client::Grpc::new(channel);
    let message = "x".repeat(MESSAGE_BYTES);
    let check = |echo: Option<String>| {
        ensure!(echo.as_ref() == Some(&message), "the echo is {echo:?}");
        count.set(count.get() + 1);
        Ok(())
    };
    if path.ends_with("Unary") {
        loop {
            grpc.ready().await?;
            let request = with_token(message.clone(), token)?;
            let response = grpc.unary(request, path.parse()?, Codec::default()).await?;
            check(Some(response.into_inner()))?;
        }
    }
    let (sender, messages) = tokio::sync::mpsc::channel(1);
    // A proxy may delay the response headers until the first message.
    sender.send(message.clone()).await?;
    grpc.ready().await?;
    let request = with_token(ReceiverStream::new(messages), token)?;
    let mut echoes = grpc
        .streaming(request, path.parse()?, Codec::default())
        .await?;
    loop {
        check(echoes.get_mut().message().await?)?;
        sender.send(message.clone()).await?;
    }
}

fn with_token<T>(body: T, token: &str) -> anyhow::Result<Request<T>> {
    let mut request = Request::new(body);
    request
        .metadata_mut()
        .insert("authorization", token.parse()?);
    Ok(request)
}
