//! Translates the plaintext clients of other tests to HTTP/3, with one QUIC connection for each of theirs.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use http::{HeaderMap, Request, Response, StatusCode};
use quinn::SendStream;
use raftgate_upstream::wire::poll_room;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};

use super::client::{Client, Event, Fields, Receiver, frame, headers, value};
use crate::connection::http3::frames::DATA;

const CANCELLED: u32 = 0x10c;
const OF_CONNECTIONS: [&str; 5] = [
    "connection",
    "keep-alive",
    "proxy-connection",
    "transfer-encoding",
    "upgrade",
];

pub(crate) async fn relay(mut plain: TcpStream, gateway: SocketAddr) -> io::Result<()> {
    plain.set_nodelay(true)?;
    let client = Client::connect(gateway).await;
    let mut first = [0; 3];
    plain.peek(&mut first).await?;
    if first == *b"PRI" {
        return of_http2(plain, client).await.map_err(io::Error::other);
    }
    let (reader, mut writer) = plain.split();
    let mut reader = BufReader::new(reader);
    while of_http1(&mut reader, &mut writer, &client).await? {}
    Ok(())
}

/// The sending side of a request, which is reset unless it was completed.
struct Upload(SendStream, bool);

impl Upload {
    fn finish(&mut self) {
        self.1 = true;
        self.0.finish().ok();
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if !self.1 {
            self.0.reset(CANCELLED.into()).ok();
        }
    }
}

async fn line(reader: &mut BufReader<ReadHalf<'_>>) -> io::Result<String> {
    let mut line = String::new();
    reader.read_line(&mut line).await?;
    line.strip_suffix("\r\n")
        .map(str::to_owned)
        .ok_or(io::ErrorKind::UnexpectedEof.into())
}

async fn fields(reader: &mut BufReader<ReadHalf<'_>>) -> io::Result<Fields> {
    let mut fields = Vec::new();
    while let Some((name, value)) = line(reader).await?.split_once(':') {
        fields.push((name.to_ascii_lowercase(), value.trim().to_owned()));
    }
    Ok(fields)
}

/// Relays one exchange. Returns true if another one may follow.
async fn of_http1(
    reader: &mut BufReader<ReadHalf<'_>>,
    writer: &mut WriteHalf<'_>,
    client: &Client,
) -> io::Result<bool> {
    let start = line(reader).await?;
    let (method, target) = start.trim_end_matches(" HTTP/1.1").split_once(' ').unwrap();
    let regular = fields(reader).await?;
    let mut sent = vec![(":method", method), (":scheme", "https"), (":path", target)];
    sent.extend(value(&regular, "host").map(|host| (":authority", host)));
    if method == "CONNECT" {
        sent = vec![(":method", method), (":authority", target)];
    }
    let kept = regular
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()));
    sent.extend(kept.filter(|(name, _)| *name != "host" && !OF_CONNECTIONS.contains(name)));
    let (sending, receiver) = client.begin(&headers(&sent)).await?;
    let uploading = async {
        upload(reader, Upload(sending, false), &regular).await?;
        // A client that closes its connection cancels the request.
        match reader.fill_buf().await?.is_empty() {
            true => Err(io::ErrorKind::UnexpectedEof.into()),
            false => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        downloaded = download(receiver, writer, method == "HEAD") => downloaded?,
        failed = uploading => return failed,
    }
    Ok(value(&regular, "connection") != Some("close"))
}

async fn upload(
    reader: &mut BufReader<ReadHalf<'_>>,
    mut upload: Upload,
    head: &Fields,
) -> io::Result<()> {
    let mut copy = async |reader: &mut BufReader<ReadHalf<'_>>, mut left: usize| {
        while left > 0 {
            let mut part = vec![0; left.min(65_536)];
            let count = reader.read(&mut part).await?;
            if count == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
            }
            left -= count;
            upload.0.write_all(&frame(DATA, &part[..count])).await.ok();
        }
        Ok(())
    };
    if value(head, "transfer-encoding").is_none() {
        copy(
            reader,
            value(head, "content-length").map_or(0, |it| it.parse().unwrap()),
        )
        .await?;
    } else {
        while let length @ 1.. =
            usize::from_str_radix(&line(reader).await?, 16).map_err(io::Error::other)?
        {
            copy(reader, length).await?;
            line(reader).await?;
        }
        if let trailers @ [_, ..] = &fields(reader).await?[..] {
            upload.0.write_all(&headers(trailers)).await.ok();
        }
    }
    upload.finish();
    Ok(())
}

async fn download(
    mut receiver: Receiver,
    writer: &mut WriteHalf<'_>,
    is_head: bool,
) -> io::Result<()> {
    let lines = |fields: &[(String, String)]| {
        String::from_iter(
            fields
                .iter()
                .map(|(name, value)| format!("{name}: {value}\r\n")),
        )
    };
    let (mut is_chunked, mut trailers) = (false, String::new());
    loop {
        let bytes = match receiver.next().await? {
            Event::Headers(fields) if fields[0].0 == ":status" => {
                let status: StatusCode = fields[0].1.parse().unwrap();
                let has_body = !is_head && !matches!(status.as_u16(), ..200 | 204 | 304);
                let lacks_length = has_body && value(&fields, "content-length").is_none();
                is_chunked = lacks_length && !receiver.has_ended();
                let framing = match (is_chunked, lacks_length) {
                    (true, _) => "transfer-encoding: chunked\r\n",
                    (false, true) => "content-length: 0\r\n",
                    (false, false) => "",
                };
                format!("HTTP/1.1 {status}\r\n{}{framing}\r\n", lines(&fields[1..])).into_bytes()
            }
            Event::Headers(fields) => {
                trailers = lines(&fields);
                continue;
            }
            Event::Data(bytes) if is_chunked => {
                [format!("{:x}\r\n", bytes.len()).as_bytes(), &bytes, b"\r\n"].concat()
            }
            Event::Data(bytes) => bytes.into(),
            Event::End if is_chunked => {
                return writer
                    .write_all(format!("0\r\n{trailers}\r\n").as_bytes())
                    .await;
            }
            Event::End => return Ok(()),
            other => panic!("{other:?}"),
        };
        writer.write_all(&bytes).await?;
    }
}

async fn of_http2(plain: TcpStream, client: Client) -> Result<(), h2::Error> {
    let client = Arc::new(client);
    let mut requests = h2::server::handshake(plain).await?;
    while let Some((request, reply)) = requests.accept().await.transpose()? {
        let (sending, receiver) = client.begin(&head_of(&request)).await.unwrap();
        tokio::spawn(upload_stream(request.into_body(), Upload(sending, false)));
        tokio::spawn(download_stream(receiver, reply));
    }
    client.quic.close(0x100_u32.into(), b"");
    Ok(())
}

fn pairs(map: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    map.iter()
        .map(|(name, value)| (name.as_str(), value.to_str().unwrap()))
}

fn map_of(fields: &[(String, String)]) -> HeaderMap {
    let parsed = fields
        .iter()
        .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
    parsed.collect()
}

fn head_of(request: &Request<RecvStream>) -> Vec<u8> {
    let uri = request.uri();
    let mut fields = vec![(":method", request.method().as_str()), (":scheme", "https")];
    fields.extend(uri.authority().map(|it| (":authority", it.as_str())));
    fields.extend(uri.path_and_query().map(|it| (":path", it.as_str())));
    fields.extend(pairs(request.headers()));
    headers(&fields)
}

async fn upload_stream(mut body: RecvStream, mut upload: Upload) -> Option<()> {
    while let Some(bytes) = body.data().await.transpose().ok()? {
        upload.0.write_all(&frame(DATA, &bytes)).await.ok()?;
        body.flow_control().release_capacity(bytes.len()).ok()?;
    }
    if let Some(trailers) = body.trailers().await.ok()? {
        upload
            .0
            .write_all(&headers(&Vec::from_iter(pairs(&trailers))))
            .await
            .ok()?;
    }
    upload.finish();
    Some(())
}

async fn download_stream(mut receiver: Receiver, mut reply: SendResponse<Bytes>) -> Option<()> {
    let response = loop {
        let event = tokio::select! {
            event = receiver.next() => event.ok()?,
            _ = std::future::poll_fn(|cx| reply.poll_reset(cx)) => return None,
        };
        let Event::Headers(fields) = event else {
            panic!("{event:?}")
        };
        let mut response = Response::new(());
        (*response.status_mut(), *response.headers_mut()) =
            (fields[0].1.parse().unwrap(), map_of(&fields[1..]));
        match response.status().is_informational() {
            true => reply.send_informational(response).ok()?,
            false => break response,
        }
    };
    let is_whole = receiver.has_ended();
    let mut sending = reply
        .send_response(response, is_whole)
        .ok()
        .filter(|_| !is_whole)?;
    loop {
        let event = tokio::select! {
            event = receiver.next() => event,
            _ = std::future::poll_fn(|cx| sending.poll_reset(cx)) => return None,
        };
        match event {
            Ok(Event::Data(bytes)) => {
                sending.reserve_capacity(1);
                std::future::poll_fn(|cx| poll_room(&mut sending, cx))
                    .await
                    .ok()?;
                sending.send_data(bytes, false).ok()?;
            }
            Ok(Event::Headers(trailers)) => return sending.send_trailers(map_of(&trailers)).ok(),
            Ok(_) => return sending.send_data(Bytes::new(), true).ok(),
            Err(_) => {
                sending.send_reset(Reason::INTERNAL_ERROR);
                return None;
            }
        }
    }
}
