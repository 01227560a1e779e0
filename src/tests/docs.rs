//! Tests that the manual in `docs/` covers the configuration keys, API calls, fields, metrics and
//! commands in the code. The manual's examples must parse, and its links must resolve.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use clap::CommandFactory as _;
use itertools::Itertools as _;
use raftgate_config::{Applied, Key};
use raftgate_ctl::arguments::Arguments;
use raftgate_model::Kind;
use raftgate_model::schema::respell::respelled;
use raftgate_model::schema::walk::secrets;
use raftgate_testing::{files_below, in_repository, manual_pages};
use serde_json::Value;

fn read(path: &str) -> String {
    fs::read_to_string(in_repository(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the paths of the repository's Markdown pages.
fn pages() -> Vec<PathBuf> {
    let folders = [
        "",
        "benches",
        "jepsen",
        "tests",
        "tests/scenarios/http3",
        "tests/scenarios/kubernetes",
        "tests/scenarios/stress",
    ]
    .map(in_repository);
    let files = folders
        .iter()
        .flat_map(|folder| fs::read_dir(folder).unwrap())
        .map(|entry| entry.unwrap().path());
    let pages: Vec<PathBuf> = files
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        .chain(manual_pages())
        .collect();
    assert!(pages.len() > 15, "{pages:?}");
    pages
}

/// Returns the string literals in each list that starts with `begin` in a source text.
fn names_after<'t>(text: &'t str, begin: &str) -> impl Iterator<Item = &'t str> {
    let lists = text
        .split(begin)
        .skip(1)
        .filter_map(|rest| rest.split_once(']'));
    lists.flat_map(|(list, _)| list.split('"').skip(1).step_by(2))
}

/// Returns the first line number and the text of each code block in `language`.
fn blocks(page: &str, language: &str) -> Vec<(usize, String)> {
    let mut blocks = Vec::new();
    let mut open = None;
    for (line, number) in page.lines().zip(1..) {
        let fence = line.trim_start().strip_prefix("```");
        match (&mut open, fence) {
            (None, Some(found)) => open = Some((number, found == language, String::new())),
            (Some(_), Some(_)) => {
                blocks.extend(
                    open.take()
                        .filter(|(_, matches_language, _)| *matches_language)
                        .map(|(number, _, text)| (number, text)),
                );
            }
            (Some((_, _, text)), None) => text.extend([line, "\n"]),
            (None, None) => {}
        }
    }
    blocks
}

/// Returns the link anchor for a heading.
fn anchor(heading: &str) -> String {
    let kept = heading
        .trim()
        .chars()
        .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| {
        if c == ' ' {
            '-'
        } else {
            c.to_ascii_lowercase()
        }
    })
    .collect()
}

/// Returns true if a link in the file `from` leads to an existing file and heading.
fn resolves(from: &Path, link: &str) -> bool {
    let (path, heading) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() {
        from.to_owned()
    } else {
        from.with_file_name(path)
    };
    let has_heading = |text: String| {
        let mut headings = text.lines().filter(|line| line.starts_with('#'));
        headings.any(|line| anchor(line.trim_start_matches('#')) == heading)
    };
    target.exists() && (heading.is_empty() || fs::read_to_string(target).is_ok_and(has_heading))
}

#[test]
fn links_resolve() {
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        let links = text
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split_once(')'));
        for (link, _) in links {
            assert!(
                !(page.starts_with(in_repository("docs")) && link.starts_with("../../")),
                "{page:?}: {link} is outside the book"
            );
            assert!(
                link.contains("://") || resolves(&page, link),
                "{page:?}: {link}"
            );
        }
    }
}

#[test]
fn messages_alerts_and_the_console_name_existing_pages() {
    let pattern = regex::Regex::new(r"docs/[a-z0-9/-]+\.md(#[a-z0-9_-]+)?").unwrap();
    let mut count = 0;
    for file in ["src", "cluster", "proto"]
        .into_iter()
        .flat_map(files_below)
    {
        let text = fs::read_to_string(&file).unwrap_or_default();
        for link in pattern.find_iter(&text).map(|found| found.as_str()) {
            assert!(
                resolves(&in_repository("README.md"), link),
                "{file:?}: {link}"
            );
            count += 1;
        }
    }
    assert!(count > 50, "{count} links");
}

#[test]
fn the_guide_for_contributors_names_existing_paths() {
    // The guide omits the folders `src`, and may start a path anywhere.
    let short = |path: &str| {
        format!("/{}/", path.trim_end_matches(".rs"))
            .replace("/src/", "/")
            .replace("/src/", "/")
    };
    let root = in_repository("");
    let folders = ["src", "tests", "cluster", "docs", "jepsen", ".ci"];
    let files = folders.into_iter().flat_map(files_below);
    let files = Vec::from_iter(
        files.map(|file| short(file.strip_prefix(&root).unwrap().to_str().unwrap())),
    );
    let guide = read("CONTRIBUTING.md");
    let prose = guide.split("```").step_by(2);
    let words = prose.flat_map(|text| text.split('`').skip(1).step_by(2));
    let paths =
        words.filter(|word| !word.contains(' ') && (word.contains('/') || word.ends_with(".rs")));
    let mut missing = Vec::from_iter(paths.filter(|path| {
        let known = short(
            path.trim_end_matches(|letter: char| letter.is_ascii_uppercase())
                .trim_end_matches('/'),
        );
        !files.iter().any(|file| file.contains(&known))
    }));
    // These are outputs, and the name of a package.
    missing.retain(|path| !path.starts_with("target/") && *path != "charts/raftgate");
    assert_eq!(missing, [""; 0]);
}

#[test]
fn the_table_of_contents_has_every_page() {
    let contents = read("docs/SUMMARY.md");
    for page in manual_pages() {
        let path = page.strip_prefix(in_repository("docs")).unwrap().display();
        assert!(
            page.ends_with("SUMMARY.md") || contents.contains(&format!("]({path})")),
            "{path}"
        );
    }
}

#[test]
fn every_configuration_key_has_its_line() {
    let page = read("docs/reference/node.md");
    let mut keys = BTreeSet::new();
    for file in [
        "src/config/src/file.rs",
        "src/config/src/upkeep.rs",
        "src/config/src/buffers.rs",
        "src/config/src/docker.rs",
        "src/config/src/tracing.rs",
        "src/config/src/listener_tls.rs",
    ] {
        let source = syn::parse_file(&read(file)).unwrap();
        let fields = source.items.iter().filter_map(|item| {
            if let syn::Item::Struct(item) = item {
                Some(&item.fields)
            } else {
                None
            }
        });
        keys.extend(
            fields
                .flatten()
                .filter_map(|field| field.ident.as_ref())
                .map(ToString::to_string),
        );
    }
    assert!(keys.len() > 50, "{keys:?}");
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let words: BTreeSet<&str> = page.split(|c| !is_word(c)).collect();
    let missing: Vec<_> = keys
        .iter()
        .filter(|key| !words.contains(key.as_str()))
        .collect();
    assert!(
        missing.is_empty(),
        "not in docs/reference/node.md: {missing:?}"
    );
    let rows = page
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split_once('`'))
        .map(|(name, _)| name);
    for name in rows {
        let last = name.split(['.', '[']).next_back().unwrap_or(name);
        assert!(
            keys.contains(last),
            "docs/reference/node.md documents the key {name}, which is not in the code"
        );
    }
}

#[test]
fn every_metric_has_its_line() {
    let page = read("docs/reference/metrics.md");
    let source = read("src/observe/src/metrics.rs");
    let mut help = String::new();
    let mut count = 0;
    for line in source.lines().map(str::trim) {
        if let Some(more) = line.strip_prefix("/// ") {
            help = format!("{help} {more}");
            continue;
        }
        if let Some((name, _)) = line
            .split_once("= \"raftgate_")
            .and_then(|(_, rest)| rest.split_once('"'))
        {
            count += 1;
            let row = page
                .lines()
                .find(|row| row.starts_with(&format!("| `raftgate_{name}` |")));
            let text = help.trim();
            assert!(
                row.is_some_and(|row| row.ends_with(&format!("| {text} |"))),
                "docs/reference/metrics.md, raftgate_{name}: {text}"
            );
        }
        help.clear();
    }
    assert!(count > 50, "{count} metrics");
}

#[test]
fn every_command_and_option_is_explained() {
    fn visit(command: &clap::Command, path: &str, page: &str) {
        for argument in command
            .get_arguments()
            .filter(|argument| !argument.is_hide_set())
        {
            let Some(name) = argument
                .get_long()
                .filter(|name| !matches!(*name, "help" | "version"))
            else {
                continue;
            };
            assert!(
                page.contains(&format!("--{name}")),
                "docs/reference/cli.md: {path} --{name}"
            );
        }
        for command in command
            .get_subcommands()
            .filter(|command| command.get_name() != "help")
        {
            let name = command.get_name();
            assert!(
                page.contains(&format!("`{name}")) || page.contains(&format!("{path}{name}")),
                "docs/reference/cli.md: {path}{name}"
            );
            visit(command, &format!("{path}{name} "), page);
        }
    }
    visit(&Arguments::command(), "", &read("docs/reference/cli.md"));
}

#[test]
fn every_call_of_the_admin_api_has_its_line() {
    let page = read("docs/reference/admin-api.md");
    let calls = raftgate_admin::descriptions();
    assert!(calls.len() > 15, "{calls:?}");
    for call in calls.iter().filter(|call| call.path != "/v1/note") {
        let path = match raftgate_model::Kind::from_plural(call.tag) {
            Some(kind) => call.path.replace(kind.plural(), "{kind}"),
            None => call.path.clone(),
        };
        let shown = format!("`{} {path}`", call.method);
        assert!(
            page.contains(&shown),
            "docs/reference/admin-api.md: {shown}"
        );
        for name in call.parameters.iter().map(|parameter| parameter.name) {
            assert!(
                page.contains(name),
                "docs/reference/admin-api.md: {name} of {shown}"
            );
        }
    }
    for header in names_after(&read("src/admin/src/protocol/headers.rs"), "from_static(")
        .filter(|name| name.contains('-'))
    {
        assert!(
            page.to_ascii_lowercase().contains(header),
            "docs/reference/admin-api.md: {header}"
        );
    }
}

/// Returns the table of the steps that apply each key of the node's file.
fn table_of_keys() -> String {
    let row = |step, is_included: fn(Applied) -> bool| {
        let keys = Key::all().filter(|key| is_included(key.applied));
        let names = keys.map(|key| format!("`{}`", key.name)).sorted().dedup();
        format!("| {step} | {} |\n", { names }.join(", "))
    };
    [
        "\n\n| applied by | keys and sections |\n|---|---|\n",
        &row("a reload", |step| matches!(step, Applied::Reload)),
        &row("a restart", |step| matches!(step, Applied::Restart)),
        &row("a stop and a start", |step| {
            matches!(step, Applied::Stop(_))
        }),
        "\n",
    ]
    .concat()
}

/// After adding a kind or a key, run this test with `RECORD=1`.
#[test]
fn the_lists_of_kinds_and_keys_are_current() {
    let list = |names: &[&str]| {
        let (last, others) = names.split_last().unwrap();
        format!("`{}` or `{last}`", others.join("`, `"))
    };
    let lists = [
        ("kinds", list(&Kind::ALL.map(|it| it.as_str()))),
        ("plurals", list(&Kind::ALL.map(|it| it.plural()))),
        ("keys", table_of_keys()),
    ];
    let mut count = 0;
    for page in pages() {
        for (name, list) in &lists {
            let text = fs::read_to_string(&page).unwrap();
            let Some((before, rest)) = text.split_once(&format!("<!-- {name} -->")) else {
                continue;
            };
            let (found, after) = rest.split_once(&format!("<!-- /{name} -->")).unwrap();
            count += 1;
            if found != list {
                assert!(
                    std::env::var_os("RECORD").is_some(),
                    "{page:?} is outdated: run with RECORD=1"
                );
                fs::write(
                    &page,
                    format!("{before}<!-- {name} -->{list}<!-- /{name} -->{after}"),
                )
                .unwrap();
            }
        }
    }
    assert!(count >= 4);
}

#[test]
fn the_manual_has_one_spelling_of_each_word() {
    let others = [
        "host name",
        "user name",
        "look-up",
        "behavior",
        "optimiz",
        "normaliz",
        "recogniz",
    ];
    let percentages = (0..10).map(|digit| format!("{digit} %"));
    let others = Vec::from_iter(others.map(str::to_owned).into_iter().chain(percentages));
    for page in &manual_pages() {
        let text = fs::read_to_string(page).unwrap().to_lowercase();
        let prose = String::from_iter(text.split('`').step_by(2));
        assert_eq!(
            others.iter().find(|it| prose.contains(*it)),
            None,
            "{page:?}"
        );
    }
}

#[test]
fn examples_parse() {
    let mut resources = 0;
    let mut configurations = 0;
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        for (line, block) in blocks(&text, "toml") {
            configurations += 1;
            block
                .parse::<toml::Table>()
                .unwrap_or_else(|error| panic!("{}:{line}: {error}", page.display()));
        }
        for (line, block) in blocks(&text, "yaml") {
            for document in block.split("\n---\n") {
                let value: Value = serde_norway::from_str(document)
                    .unwrap_or_else(|error| panic!("{}:{line}: {error}", page.display()));
                let Some(kind) = value.get("kind").and_then(Value::as_str) else {
                    continue;
                };
                resources += 1;
                let kind = kind.parse::<Kind>().unwrap();
                // The page omits a certificate's text.
                let is_elided = kind == Kind::Certificate && document.contains("...");
                // `apply` replaces the references to secrets with their text.
                let mut spec = value["spec"].clone();
                for found in secrets(kind, &spec) {
                    let secret = spec.pointer_mut(&found.pointer).unwrap();
                    if secret.get("fromEnv").or(secret.get("fromFile")).is_some() {
                        *secret = "x".repeat(32).into();
                    }
                }
                let spec = respelled(kind.info().spec(), &spec).unwrap_or(spec);
                let errors = (kind.info().validate)(&spec).err();
                let errors = errors.filter(|_| !is_elided);
                assert!(errors.is_none(), "{}:{line}: {errors:?}", page.display());
            }
        }
    }
    assert!(
        resources >= 6 && configurations >= 3,
        "{resources} resources, {configurations} configurations"
    );
}
