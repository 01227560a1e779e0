//! Completion in shells. The script calls this program for each Tab, which asks a node for the names of resources.

use std::time::Duration;

use clap::{Args as _, FromArgMatches as _};
use clap_complete::env::Shells;
use clap_complete::{ArgValueCandidates, CompleteEnv, CompletionCandidate, Shell};

use super::arguments::{Arguments, Connection, KINDS, Kind, kind};
use super::client::Client;
use super::print::{out, text};
use super::show::each_page;

/// Set by the script to the shell's name.
const VARIABLE: &str = "_RAFTGATE_COMPLETE";
const PROGRAM: &str = "raftgate";
/// How long a Tab waits for names.
const PATIENCE: Duration = Duration::from_secs(2);

/// Prints the completion script for `shell`.
pub fn print_completions(shell: Shell) {
    let mut script = Vec::new();
    if let Some(shell) = Shells::builtins().completer(&shell.to_string()) {
        // Writing to memory does not fail.
        let _ = shell.write_registration(VARIABLE, PROGRAM, PROGRAM, PROGRAM, &mut script);
    }
    out(String::from_utf8_lossy(&script).trim_end());
}

/// If the script has called this process, prints the candidates and ends it.
pub fn complete() {
    CompleteEnv::with_factory(|| with_candidates(Arguments::definition(), ""))
        .var(VARIABLE)
        .complete();
}

/// `top` is the name of the command of the first level that `command` is, or is below.
fn with_candidates(command: clap::Command, top: &str) -> clap::Command {
    let command = command.mut_args(|argument| {
        let names_of =
            |plural: &'static str| ArgValueCandidates::new(move || names(kind(plural).ok()));
        let candidates = match (top, argument.get_id().as_str()) {
            ("get", "kind") => ArgValueCandidates::new(|| {
                kinds().chain([CompletionCandidate::new("all")]).collect()
            }),
            (_, "kind") => ArgValueCandidates::new(|| kinds().collect()),
            ("get" | "delete", "name" | "names") => {
                ArgValueCandidates::new(|| names(typed().iter().find_map(|word| kind(word).ok())))
            }
            ("route", "name") => names_of("routes"),
            ("certificate", "name") => names_of("certificates"),
            (_, "service" | "to") => names_of("services"),
            (_, "consumer") => names_of("consumers"),
            _ => return argument,
        };
        argument.add(candidates)
    });
    command.mut_subcommands(|command| {
        let top = if top.is_empty() {
            command.get_name()
        } else {
            top
        }
        .to_owned();
        with_candidates(command, &top)
    })
}

fn kinds() -> impl Iterator<Item = CompletionCandidate> {
    KINDS
        .into_iter()
        .map(|kind| CompletionCandidate::new(kind.name.to_ascii_lowercase()))
}

/// The words of the line that is being completed.
fn typed() -> Vec<String> {
    std::env::args_os()
        .map(|word| word.to_string_lossy().into_owned())
        .skip_while(|word| word != "--")
        .skip(1)
        .collect()
}

/// The node that the line or the environment names.
fn client() -> Option<Client> {
    let options = Connection::augment_args(clap::Command::new(PROGRAM)).no_binary_name(true);
    let is_option = |word: &str| {
        word == "-s"
            || word.strip_prefix("--").is_some_and(|long| {
                options
                    .get_arguments()
                    .any(|known| known.get_long() == Some(long))
            })
    };
    let words = typed()
        .windows(2)
        .filter(|pair| is_option(&pair[0]))
        .flatten()
        .cloned()
        .collect::<Vec<_>>();
    Client::new(&Connection::from_arg_matches(&options.try_get_matches_from(words).ok()?).ok()?)
        .ok()
}

/// The names that a node lists in time. Errors would only garble the line that is being typed.
fn names(kind: Option<Kind>) -> Vec<CompletionCandidate> {
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    else {
        return Vec::new();
    };
    let mut names = Vec::new();
    let fetch = async {
        let client = client()?;
        let pages = each_page(&client, kind?, true, |items| {
            names.extend(
                items
                    .iter()
                    .map(|item| CompletionCandidate::new(text(item, "name"))),
            );
            Ok(())
        });
        tokio::time::timeout(PATIENCE, pages).await.ok()
    };
    runtime.block_on(fetch);
    names
}
