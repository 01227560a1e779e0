//! Relays HTTP/2 with nothing but h2, which shows the least that this library costs.
//!
//! It has no routes, added headers, limits, timeouts or backpressure. Like the gateway, it collects its writes.

use std::future::poll_fn;
use std::io;
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::try_join;
use h2::client::SendRequest;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::{Request, Response};
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};
use tokio::net::{TcpListener, TcpStream};

const WINDOW_BYTES: u32 = 1 << 20;

pub(crate) async fn run(port: u16, backend: u16) -> anyhow::Result<()> {
    let socket = Socket::new(TcpStream::connect((Ipv4Addr::LOCALHOST, backend)).await?)?;
    let (sender, connection) = h2::client::Builder::new()
        .initial_connection_window_size(WINDOW_BYTES)
        .handshake(socket.clone())
        .await?;
    tokio::spawn(socket.drive(connection));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
    loop {
        let socket = Socket::new(listener.accept().await?.0)?;
        tokio::spawn(socket.clone().drive(serve(socket, sender.clone())));
    }
}

async fn serve(socket: Socket, sender: SendRequest<Bytes>) -> Result<(), h2::Error> {
    let mut requests = h2::server::Builder::new()
        .initial_connection_window_size(WINDOW_BYTES)
        .handshake(socket)
        .await?;
    while let Some((request, reply)) = requests.accept().await.transpose()? {
        // An error resets the stream, which fails the benchmark.
        tokio::spawn(relay(request, reply, sender.clone()));
    }
    Ok(())
}

async fn relay(
    request: Request<RecvStream>,
    mut reply: SendResponse<Bytes>,
    mut sender: SendRequest<Bytes>,
) -> Result<(), h2::Error> {
    let (head, body) = request.into_parts();
    let (response, upload) =
        sender.send_request(Request::from_parts(head, ()), body.is_end_stream())?;
    let responding = async {
        let (head, body) = response.await?.into_parts();
        let download = reply.send_response(Response::from_parts(head, ()), body.is_end_stream())?;
        copy(body, download).await
    };
    try_join(copy(body, upload), responding).await.map(drop)
}

async fn copy(mut from: RecvStream, mut to: SendStream<Bytes>) -> Result<(), h2::Error> {
    while !from.is_end_stream() {
        let Some(bytes) = from.data().await.transpose()? else {
            return to.send_trailers(from.trailers().await?.unwrap_or_default());
        };
        from.flow_control().release_capacity(bytes.len())?;
        to.send_data(bytes, from.is_end_stream())?;
    }
    Ok(())
}

/// A socket that ignores h2's flush after each frame.
#[derive(Clone)]
struct Socket(Arc<Mutex<BufWriter<TcpStream>>>);

impl Socket {
    fn new(stream: TcpStream) -> io::Result<Socket> {
        stream.set_nodelay(true)?;
        Ok(Socket(Arc::new(Mutex::new(BufWriter::with_capacity(
            64 * 1024,
            stream,
        )))))
    }

    fn lock(&self) -> Pin<MutexGuard<'_, BufWriter<TcpStream>>> {
        Pin::new(self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Flushes after each poll of the connection.
    async fn drive(
        self,
        connection: impl Future<Output = Result<(), h2::Error>>,
    ) -> anyhow::Result<()> {
        let mut connection = std::pin::pin!(connection);
        poll_fn(|cx| {
            let ended = connection.as_mut().poll(cx)?;
            std::task::ready!(self.lock().as_mut().poll_flush(cx))?;
            ended.map(Ok)
        })
        .await
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.lock().as_mut().poll_read(cx, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.lock().as_mut().poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.lock().as_mut().poll_shutdown(cx)
    }
}
