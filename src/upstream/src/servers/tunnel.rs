//! Opens a connection through an HTTP proxy (RFC 9110 §9.3.6).

use std::io;

use raftgate_config::OutboundProxy;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const RESPONSE_BYTES_MAX: usize = 8 * 1024;

/// Returns a connection to `authority`, whose host the proxy resolves.
pub(super) async fn open(proxy: &OutboundProxy, authority: &str) -> io::Result<TcpStream> {
    let describe = |error: io::Error| {
        let message = format!("the proxy {}: {error}", proxy.address);
        io::Error::new(error.kind(), message)
    };
    connect(proxy, authority).await.map_err(describe)
}

async fn connect(proxy: &OutboundProxy, authority: &str) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect((proxy.address.host.as_str(), proxy.address.port)).await?;
    let login = proxy.authorization.as_ref();
    let login = login.map_or_else(String::new, |it| format!("Proxy-Authorization: {it}\r\n"));
    let request = format!("CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n{login}\r\n");
    stream.write_all(request.as_bytes()).await?;
    // A TLS server sends nothing before the client does, so this reads only the proxy's bytes.
    let mut received = Vec::new();
    loop {
        let count = stream.read_buf(&mut received).await?;
        let mut headers = [httparse::EMPTY_HEADER; 64];
        let mut response = httparse::Response::new(&mut headers);
        let parsed = response.parse(&received);
        let problem = match (parsed, response.code) {
            (Ok(status), Some(200..=299)) if status.is_complete() => return Ok(stream),
            (_, Some(code @ (401 | 407))) => {
                format!("responded with {code}; check the user and password in `acme.proxy`")
            }
            (_, Some(code @ 300..)) => format!("responded to CONNECT with {code}"),
            (Ok(_), _) if count > 0 && received.len() < RESPONSE_BYTES_MAX => continue,
            _ => "sent no HTTP response".to_owned(),
        };
        return Err(io::Error::other(problem));
    }
}
