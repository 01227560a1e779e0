//! The backend and the paced client of `benches/compare.py`. Both are cheap, because they share a
//! core with the other load generators.

mod backend;
mod paced;

use anyhow::bail;

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [mode, port] if mode == "backend" => backend::run(port.parse()?),
        [mode, port, path, seconds] if mode == "paced" => {
            paced::run(port.parse()?, path, seconds.parse()?)
        }
        _ => bail!("usage: raftgate-load backend PORT | paced PORT PATH SECONDS"),
    }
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
