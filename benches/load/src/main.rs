//! The backend and the clients of `benches/compare.py` and `benches/writes.sh`. They are cheap, because
//! they share the machine with the programs that they measure.

mod backend;
mod grpc;
mod paced;
mod relay;
mod writes;

use anyhow::bail;

/// The gateway's allocator, so that the relay is comparable.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [mode, port] if mode == "backend" => block_on(backend::run(port.parse()?)),
        [mode, port] if mode == "http2-backend" => block_on(grpc::serve(port.parse()?)),
        [mode, port, backend] if mode == "relay" => {
            block_on(relay::run(port.parse()?, backend.parse()?))
        }
        [mode, port, path, seconds, token] if mode == "grpc" => {
            block_on(grpc::load(port.parse()?, path, seconds.parse()?, token))
        }
        [mode, port, path, seconds] if mode == "paced" => {
            paced::run(port.parse()?, path, seconds.parse()?)
        }
        [mode, clients, seconds, nodes @ ..] if mode == "routes" || mode == "etcd" => {
            writes::run(mode == "etcd", clients.parse()?, seconds.parse()?, nodes)
        }
        _ => bail!(
            "usage: raftgate-load backend|http2-backend PORT | relay PORT BACKEND_PORT | grpc \
             PORT PATH SECONDS AUTHORIZATION | paced PORT PATH SECONDS | routes|etcd CLIENTS \
             SECONDS ADDRESS..."
        ),
    }
}

fn block_on(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build()?.block_on(work)
}

/// Returns the length of a message's body. Chunked bodies are not supported.
fn content_length(headers: &[httparse::Header<'_>]) -> anyhow::Result<usize> {
    let find = |name| headers.iter().find(|it| it.name.eq_ignore_ascii_case(name));
    anyhow::ensure!(find("transfer-encoding").is_none(), "the body is chunked");
    match find("content-length") {
        Some(header) => Ok(std::str::from_utf8(header.value)?.parse()?),
        None => Ok(0),
    }
}
