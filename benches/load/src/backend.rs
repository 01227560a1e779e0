//! Reads each request to its end, and responds with 1 KiB, or with 1 MiB if the path ends in `large`.

use std::net::Ipv4Addr;
use std::sync::LazyLock;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::content_length;

static SMALL: LazyLock<String> = LazyLock::new(|| response(1024));
static LARGE: LazyLock<String> = LazyLock::new(|| response(1024 * 1024));

fn response(size: usize) -> String {
    let body = "x".repeat(size);
    format!("HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: {size}\r\n\r\n{body}")
}

pub(crate) fn run(port: u16) -> anyhow::Result<()> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_io().build()?.block_on(async {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        loop {
            // An error closes the connection, and the load generator counts the failed request.
            tokio::spawn(serve(listener.accept().await?.0));
        }
    })
}

async fn serve(mut stream: TcpStream) -> anyhow::Result<()> {
    stream.set_nodelay(true)?;
    let mut buffer = Vec::with_capacity(128 * 1024);
    while stream.read_buf(&mut buffer).await? > 0 {
        let mut headers = [httparse::EMPTY_HEADER; 32];
        let mut request = httparse::Request::new(&mut headers);
        let httparse::Status::Complete(start) = request.parse(&buffer)? else {
            continue;
        };
        if buffer.len() >= start + content_length(request.headers)? {
            let is_large = request.path.is_some_and(|path| path.ends_with("large"));
            let response = if is_large { &LARGE } else { &SMALL };
            stream.write_all(response.as_bytes()).await?;
            buffer.clear();
        }
    }
    Ok(())
}
