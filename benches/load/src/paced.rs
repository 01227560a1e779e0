//! Sends requests at a fixed rate, and prints the latency of each in microseconds.
//!
//! Latency counts from the time at which a request was due, so a proxy that stalls is charged for
//! every request that it delays.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};

use crate::content_length;

const REQUESTS_PER_SECOND: u32 = 2_000;
const CONNECTIONS: u32 = 32;

pub(crate) fn run(port: u16, path: &str, seconds: u32) -> anyhow::Result<()> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    let connect = |_| TcpStream::connect((Ipv4Addr::LOCALHOST, port));
    let streams: Vec<_> = (0..CONNECTIONS).map(connect).collect::<Result<_, _>>()?;
    let start = Instant::now() + Duration::from_millis(50);
    let client = |(first, mut stream): (u32, TcpStream)| {
        let request = request.clone();
        thread::spawn(move || {
            stream.set_read_timeout(Some(Duration::from_secs(10)))?;
            let numbers = (first..seconds * REQUESTS_PER_SECOND).step_by(CONNECTIONS as usize);
            let latencies = numbers.map(|number| {
                let due = start + Duration::from_secs(number.into()) / REQUESTS_PER_SECOND;
                thread::sleep(due.saturating_duration_since(Instant::now()));
                exchange(&mut stream, &request).map(|()| due.elapsed())
            });
            latencies.collect::<anyhow::Result<Vec<_>>>()
        })
    };
    let clients: Vec<_> = (0..).zip(streams).map(client).collect();
    let results: Vec<_> = clients.into_iter().map(thread::JoinHandle::join).collect();
    let mut output = std::io::stdout().lock();
    for result in results {
        for latency in result.map_err(|_| anyhow!("a client panicked"))?? {
            writeln!(output, "{}", latency.as_micros())?;
        }
    }
    Ok(())
}

fn exchange(stream: &mut TcpStream, request: &str) -> anyhow::Result<()> {
    stream.write_all(request.as_bytes())?;
    let (mut buffer, mut length) = ([0; 4096], 0);
    loop {
        let count = stream.read(&mut buffer[length..])?;
        ensure!(count > 0, "the response is incomplete");
        length += count;
        let mut headers = [httparse::EMPTY_HEADER; 32];
        let mut response = httparse::Response::new(&mut headers);
        if let httparse::Status::Complete(start) = response.parse(&buffer[..length])?
            && length >= start + content_length(response.headers)?
        {
            ensure!(response.code == Some(200), "status {:?}", response.code);
            return Ok(());
        }
    }
}
