//! Lists the console's files for embedding. The scripts lose their comments, which are a sixth of the download.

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
        let mut text = fs::read_to_string(&path)?;
        if path.extension().is_some_and(|extension| extension == "js") {
            text = without_comments(&text);
        }
        writeln!(entries, "({name:?}, {text:?}.as_bytes()),")?;
    }
    let list = Path::new(&env::var("OUT_DIR")?).join("console_files.rs");
    Ok(fs::write(list, format!("&[{entries}]"))?)
}

/// Empties the lines that have only a comment, so that the line numbers in a browser's errors stay right.
fn without_comments(script: &str) -> String {
    let mut is_in_block = false;
    let mut rest = String::new();
    for line in script.lines() {
        let text = line.trim();
        is_in_block |= text == "/**";
        let is_one_line = text.starts_with("/**") && text.find("*/") == Some(text.len() - 2);
        if !(is_in_block || is_one_line || text.starts_with("//")) {
            rest += line;
        }
        is_in_block &= text != "*/";
        rest.push('\n');
    }
    rest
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
