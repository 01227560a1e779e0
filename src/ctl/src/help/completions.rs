//! Shell completion. The script runs this program on each Tab press, and the program fetches
//! resource names from a node.

use std::time::Duration;

use clap::{Args as _, FromArgMatches as _};
use clap_complete::env::Shells;
use clap_complete::{ArgValueCandidates, CompleteEnv, CompletionCandidate, Shell};
use raftgate_api::Resource;
use raftgate_model::Kind;

use crate::arguments::{Arguments, Connection, kind};
use crate::client::Client;
use crate::configure::get::each_page;
use crate::output::print::out;

/// The environment variable that the script sets to the shell's name.
const VARIABLE: &str = "_RAFTGATE_COMPLETE";
const PROGRAM: &str = "raftgate";
/// The maximum time that a completion waits for resource names.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Prints the completion script for `shell`.
pub fn print_completions(shell: Shell) {
    let mut script = Vec::new();
    if let Some(shell) = Shells::builtins().completer(&shell.to_string()) {
        // Writing to memory cannot fail.
        let _ = shell.write_registration(VARIABLE, PROGRAM, PROGRAM, PROGRAM, &mut script);
    }
    out(String::from_utf8_lossy(&script).trim_end());
}

/// Prints the candidates and exits if the completion script started this process.
pub fn complete() {
    CompleteEnv::with_factory(|| with_candidates(Arguments::definition(), ""))
        .var(VARIABLE)
        .complete();
}

/// Adds completion candidates to `command` and its subcommands. `top` is the name of the top-level
/// command that `command` belongs to.
fn with_candidates(command: clap::Command, top: &str) -> clap::Command {
    let command = command.mut_args(|argument| {
        let names_of =
            |plural: &'static str| ArgValueCandidates::new(move || names(kind(plural).ok()));
        let candidates = match (top, argument.get_id().as_str()) {
            ("get", "kind") => ArgValueCandidates::new(|| {
                kinds().chain([CompletionCandidate::new("all")]).collect()
            }),
            (_, "kind") | ("describe", "path") => ArgValueCandidates::new(|| kinds().collect()),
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
    Kind::ALL
        .into_iter()
        .map(|kind| CompletionCandidate::new(kind.as_str().to_ascii_lowercase()))
}

/// Returns the words of the line that is being completed.
fn typed() -> Vec<String> {
    std::env::args_os()
        .map(|word| word.to_string_lossy().into_owned())
        .skip_while(|word| word != "--")
        .skip(1)
        .collect()
}

/// Creates a client from the command-line options and the environment.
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

/// Returns the resource names that a node lists before the timeout. Errors are ignored, because
/// printing them would garble the command line.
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
        let pages = each_page(&client, kind?, true, |items: &[Resource]| {
            names.extend(
                items
                    .iter()
                    .map(|item| CompletionCandidate::new(&item.name)),
            );
            Ok(())
        });
        tokio::time::timeout(TIMEOUT, pages).await.ok()
    };
    runtime.block_on(fetch);
    names
}
