//! Reads each request to its end, and responds as the last segment of its path says.

use std::net::Ipv4Addr;
use std::sync::LazyLock;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::content_length;

/// The headers of a typical application.
const HEADERS: &str = "Server: shop\r\nDate: Fri, 01 Jan 2027 12:00:00 GMT\r\nETag: \
                       \"6b38a2c0-1000\"\r\nLast-Modified: Thu, 31 Dec 2026 09:30:00 \
                       GMT\r\nCache-Control: private, max-age=0\r\nVary: \
                       Origin\r\nX-Content-Type-Options: nosniff\r\nX-Runtime: \
                       0.012\r\nContent-Security-Policy: default-src 'self'; img-src 'self' \
                       data:; frame-ancestors 'none'\r\n";

static PLAIN: LazyLock<String> = LazyLock::new(|| response(1024, ""));
static LARGE: LazyLock<String> = LazyLock::new(|| response(1024 * 1024, ""));
static RECEIPT: LazyLock<String> = LazyLock::new(|| response(300, HEADERS));
static PAGE: LazyLock<String> = LazyLock::new(|| response(4096, HEADERS));
static ASSET: LazyLock<String> = LazyLock::new(|| response(256 * 1024, HEADERS));

fn response(size: usize, headers: &str) -> String {
    let body = "x".repeat(size);
    format!(
        "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: \
         {size}\r\n{headers}\r\n{body}"
    )
}

pub(crate) async fn run(port: u16) -> anyhow::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
    loop {
        // An error closes the connection, and the load generator counts the failed request.
        tokio::spawn(serve(listener.accept().await?.0));
    }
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
            let path = request.path.and_then(|target| target.split('?').next());
            let response = match path.and_then(|path| path.rsplit('/').next()) {
                Some("large") => &LARGE,
                Some("receipt") => &RECEIPT,
                Some("page") => &PAGE,
                Some("asset") => &ASSET,
                _ => &PLAIN,
            };
            stream.write_all(response.as_bytes()).await?;
            buffer.clear();
        }
    }
    Ok(())
}
