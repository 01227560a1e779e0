//! Arguments that wait for new endpoints to be ready and for former ones to be drained, and those of `deploy`.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Arg, ArgMatches, Args, Command, FromArgMatches as _};
use raftgate_model::drain::WAITS;
use raftgate_model::spelling::suggestion;
use raftgate_model::units;

use super::{Output, TrialArguments, Verification};

/// The commands that create a revision with a write of their own.
const WRITING: [&str; 8] = [
    "apply",
    "delete",
    "route set",
    "consumer key",
    "consumer revoke",
    "certificate set",
    "rollback",
    "undo",
];
/// The commands that can only wait afterwards.
const PROMOTING: [&str; 1] = ["trial promote"];

/// The names that are replaced in the command of a `deploy`, if they are in braces.
pub(crate) const PLACEHOLDERS: [&str; 3] = ["host", "port", "address"];

/// The flags with which every change of resources can wait.
#[derive(Debug, Clone, Default, Args)]
#[command(about = None, long_about = None)]
pub struct Waits {
    /// Change nothing until every node finds the new endpoints ready, for up to this long [default: 1m]
    #[arg(long, value_name = "DURATION", num_args = 0..=1, require_equals = true, default_missing_value = "1m",
        value_parser = waiting_time)]
    pub ready: Option<Duration>,
    /// Path for which a ready endpoint returns 2xx; implies --ready
    #[arg(long, value_name = "PATH", value_parser = probe_path)]
    pub check: Option<String>,
    /// Wait until all nodes serve the change
    #[arg(long = "wait", id = "until-live")]
    pub wait: bool,
    /// Wait until the endpoints that the change takes out of use can be stopped, and end their streams
    #[arg(long)]
    pub drain: bool,
    /// The flags of the drain
    #[command(flatten)]
    pub closing: DrainFlags,
}

/// The flags of a drain.
#[derive(Debug, Clone, Default, Args)]
#[command(about = None, long_about = None)]
pub struct DrainFlags {
    /// Time that a drain gives to streams, TCP connections and requests [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = waiting_time)]
    pub grace: Option<Duration>,
    /// Cut the requests that are still open after --grace, instead of failing
    #[arg(long)]
    pub force: bool,
    /// Go on without this node, which you know to send no requests; may be repeated
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    pub without_node: Vec<u64>,
}

impl DrainFlags {
    /// Checks that each flag has an effect. `waits` tells whether the command waits for nodes without a drain.
    pub(crate) fn check(&self, drains: bool, waits: bool) -> Result<(), &'static str> {
        if !drains && (self.grace.is_some() || self.force) {
            Err("--grace and --force need --drain")
        } else if !drains && !waits && !self.without_node.is_empty() {
            Err("--without-node needs --wait, --ready or --drain")
        } else {
            Ok(())
        }
    }
}

impl Waits {
    /// The time of `--ready` without a value.
    pub(crate) const READY_TIME: Duration = Duration::from_secs(60);

    /// Adds the flags to each command that creates a revision. A command may have its own `--wait`.
    pub(super) fn added_to(command: Command, path: &str) -> Command {
        let flags = Waits::augment_args(Command::new(""));
        let is_promoting = PROMOTING.contains(&path);
        let has_wait = command.get_arguments().any(|own| own.get_id() == "wait");
        let adapt = |flag: &Arg| {
            let flag = flag.clone().help_heading("After a change of resources");
            match flag.get_id().as_str() {
                "until-live" if has_wait => flag.long("until-live").hide(true),
                "ready" | "check" => flag
                    .help_heading("Before a change of resources")
                    .hide(is_promoting),
                _ => flag,
            }
        };
        if path == "deploy" {
            return command.mut_arg("detach", |detach| detach.hide(true));
        }
        if is_promoting || WRITING.contains(&path) {
            return command.args(flags.get_arguments().map(adapt));
        }
        command.mut_subcommands(|inner| {
            let path = format!("{path} {}", inner.get_name());
            Waits::added_to(inner, path.trim_start())
        })
    }

    /// Reads the flags of the command that `matches` has, or returns the reason why they cannot be combined.
    pub(super) fn of(matches: &ArgMatches) -> Result<Waits, &'static str> {
        let levels = Vec::from_iter(std::iter::successors(matches.subcommand(), |(_, level)| {
            level.subcommand()
        }));
        let path = Vec::from_iter(levels.iter().map(|(name, _)| *name)).join(" ");
        let is_promoting = PROMOTING.contains(&&*path);
        let Some((_, own)) = levels
            .last()
            .filter(|_| is_promoting || WRITING.contains(&&*path))
        else {
            return Ok(Waits::default());
        };
        let mut waits =
            Waits::from_arg_matches(own).map_err(|_| "the flags for waiting cannot be read")?;
        waits.ready = waits
            .ready
            .or(waits.check.is_some().then_some(Waits::READY_TIME));
        let is_set = |id| matches!(own.try_get_one(id), Ok(Some(true)));
        let waits_for_nodes =
            waits.wait || is_set("wait") || waits.ready.is_some() || path == "consumer revoke";
        if is_promoting && waits.ready.is_some() {
            Err("the trial's endpoints already get requests; use --ready when you start a trial")
        } else if is_set("dry_run") && (waits.ready.is_some() || waits.drain) {
            Err("a dry run has nothing to wait for, so remove --ready, --check and --drain")
        } else if is_set("detach") && (waits.drain || waits.wait) {
            Err("--drain and --wait need the revision, so remove --detach")
        } else {
            waits.closing.check(waits.drain, waits_for_nodes)?;
            Ok(waits)
        }
    }
}

/// Arguments of `deploy`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("form").args(["to", "command"]).required(true), after_help = "Examples:
  raftgate deploy shop --to 10.0.1.6:8080
  raftgate deploy shop -- ssh {host} sudo systemctl restart shop
  raftgate deploy shop --all --max-wait 2m -- ./migrate.sh")]
pub struct DeployArguments {
    /// Service name
    pub service: String,
    /// Switch to these endpoints, undo that if it harms requests, and drain the former ones; may be repeated
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub to: Vec<String>,
    /// Switch even if requests lose a guard
    #[arg(long, short, requires = "to")]
    pub yes: bool,
    /// Run the command once for all endpoints, while requests wait
    #[arg(long, conflicts_with = "to")]
    pub all: bool,
    /// Time for which a request may wait while no endpoint is in use, up to 5m [default: 30s]
    #[arg(long, value_name = "DURATION", conflicts_with = "to", value_parser = request_wait)]
    pub max_wait: Option<Duration>,
    /// Time that an endpoint has to become ready
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = waiting_time)]
    pub ready: Duration,
    /// Path for which a ready endpoint returns 2xx [default: the active check, or else `/` without 5xx or a new 4xx]
    #[arg(long, value_name = "PATH", value_parser = probe_path)]
    pub check: Option<String>,
    /// The flags of the drain
    #[command(flatten)]
    pub closing: DrainFlags,
    /// Output format; with `json` or `yaml`, all other output goes to stderr
    #[arg(long, short, value_enum, default_value_t = Output::Table)]
    pub output: Output,
    /// Implied: a deploy always waits for all nodes, and drains
    #[arg(long = "drain", visible_alias = "wait", overrides_with = "implied")]
    pub implied: bool,
    /// Command that restarts one drained endpoint, and returns only after the old process has ended. It runs here,
    /// without a shell; {host}, {port} and {address} are replaced, and are also in RAFTGATE_ENDPOINT_HOST, _PORT and
    /// _ADDRESS
    #[arg(last = true, value_name = "COMMAND", conflicts_with = "trial")]
    pub command: Vec<OsString>,
    /// The trial
    #[command(flatten)]
    pub trial: TrialArguments,
}

impl DeployArguments {
    /// Returns the reason why these arguments cannot be combined.
    pub(super) fn conflict(&self, verification: &Verification) -> Option<String> {
        let words = self.command.iter().filter_map(|word| word.to_str());
        let names = words.flat_map(|word| {
            word.match_indices('{')
                .filter(|(at, _)| !word[..*at].ends_with(['$', '%', '{']))
                .filter_map(|(at, _)| Some(word[at + 1..].split_once('}')?.0))
        });
        for name in names {
            if PLACEHOLDERS.contains(&name) && self.all {
                return Some(format!(
                    "--all runs the command once, so it has no {{{name}}}"
                ));
            }
            let hint = suggestion(name, PLACEHOLDERS.into_iter());
            if !PLACEHOLDERS.contains(&name)
                && name.len() > 3
                && name.chars().all(char::is_alphabetic)
                && !hint.is_empty()
            {
                return Some(format!(
                    "the command has the unknown placeholder {{{name}}}{hint}"
                ));
            }
        }
        if self.trial.detach {
            return Some(
                "`deploy` needs the trial's verdict to drain, so remove --detach".to_owned(),
            );
        }
        (verification.undo_on_harm && self.to.is_empty())
            .then(|| "--undo-on-harm needs --to, because a restart creates no revision".to_owned())
    }
}

fn probe_path(text: &str) -> Result<String, &'static str> {
    text.starts_with('/')
        .then(|| text.to_owned())
        .ok_or("expected a path such as /healthz")
}

fn request_wait(text: &str) -> Result<Duration, &'static str> {
    let time = units::duration(text).filter(|time| WAITS.contains(time));
    time.ok_or("expected a duration from 1s to 5m, such as 2m")
}

pub(super) fn waiting_time(text: &str) -> Result<Duration, &'static str> {
    let time = units::duration(text).filter(|time| time.as_secs() <= 3600);
    time.ok_or("expected a duration of up to 1h, such as 30s")
}
