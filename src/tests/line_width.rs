//! Tests the width of Rust sources. rustfmt silently skips a statement that has an overlong line.

use std::fs;

use raftgate_testing::files_below;
use regex::{Captures, Regex};

const COLUMNS_MAX: usize = 120;

/// Returns the numbers of the lines that are too long. Raw strings and the rows of tables in comments
/// do not count, because they cannot be broken.
fn long_lines(source: &str) -> Vec<usize> {
    let unbreakable = r###"(?sm)\bb?r##".*?"##|\bb?r#".*?"#|[\s(]r"[^"]*"|^ *//[/!] \|[^\n]*"###;
    let line_ends = |found: &Captures<'_>| "\n".repeat(found[0].matches('\n').count());
    let pattern = Regex::new(unbreakable).unwrap();
    let breakable = pattern.replace_all(source, line_ends);
    let lines = (1..).zip(breakable.lines());
    let long = lines.filter(|(_, line)| line.chars().count() > COLUMNS_MAX);
    long.map(|(number, _)| number).collect()
}

#[test]
fn no_line_is_too_long() {
    let files = ["src", "tests", "jepsen/src", "benches"]
        .into_iter()
        .flat_map(files_below);
    let sources = Vec::from_iter(files.filter(|path| path.extension() == Some("rs".as_ref())));
    assert!(sources.len() > 1_000, "{} files", sources.len());
    let mut found = Vec::new();
    for path in sources {
        let source = fs::read_to_string(&path).unwrap();
        if source.lines().any(|line| line.len() > COLUMNS_MAX) {
            let numbers = long_lines(&source).into_iter();
            found.extend(numbers.map(|number| format!("{}:{number}", path.display())));
        }
    }
    assert!(
        found.is_empty(),
        "break these lines at {COLUMNS_MAX} columns: {found:#?}"
    );
}

#[test]
fn only_raw_strings_and_tables_may_be_longer() {
    let text = "x".repeat(COLUMNS_MAX);
    let source = format!(
        "f(\"{text}\");\nf({}#\"a\n{text}x\"#);\n//! | {text} |\n// {text}\n",
        'r'
    );
    assert_eq!(long_lines(&source), [1, 5]);
}
