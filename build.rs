//! Lists the console's files, which are embedded as they are, and finds the commit.

use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

const CONSOLE: &str = "src/admin/console/web";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rustc-env=BUILD_COMMIT={}", commit());
    list_console_files()
}

/// Returns `BUILD_COMMIT`, or the commit of the sources, or `unknown` outside a repository.
fn commit() -> String {
    // Other profiles keep their commit until the sources change, so that a commit costs no build.
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release")
        && env::var("OPT_LEVEL").is_ok_and(|level| level != "0");
    let history = is_release.then_some(".git/logs/HEAD");
    let paths = ["src", ".cargo", "Cargo.toml", "Cargo.lock"]
        .into_iter()
        .chain(history);
    for path in paths.filter(|path| Path::new(path).exists()) {
        println!("cargo:rerun-if-changed={path}");
    }
    println!("cargo:rerun-if-env-changed=BUILD_COMMIT");
    let described = || {
        let arguments = "--git-dir=.git describe --always --abbrev=8 --exclude=* --dirty=-modified";
        let output = Command::new("git").args(arguments.split(' ')).output();
        String::from_utf8(output.ok()?.stdout).ok()
    };
    let found = env::var("BUILD_COMMIT").ok().or_else(described);
    let word = found.as_deref().and_then(|it| it.split_whitespace().next());
    word.unwrap_or("unknown").to_owned()
}

fn list_console_files() -> Result<(), Box<dyn Error>> {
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
