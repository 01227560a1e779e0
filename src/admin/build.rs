//! Lists the console's files, which are embedded as they are.

use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

const CONSOLE: &str = "src/console/web";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed={CONSOLE}");
    let mut paths = web_files(Path::new(CONSOLE))?;
    paths.sort();
    let mut entries = String::new();
    for path in paths {
        let name = path.strip_prefix(CONSOLE)?;
        let source = format!("concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/\", {path:?})");
        writeln!(entries, "({name:?}, include_bytes!({source})),")?;
    }
    let list = Path::new(&env::var("OUT_DIR")?).join("console_files.rs");
    Ok(fs::write(list, format!("&[{entries}]"))?)
}

fn web_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("html" | "css" | "js" | "svg") => paths.push(path),
            _ if path.is_dir() => paths.extend(web_files(&path)?),
            _ => {}
        }
    }
    Ok(paths)
}
