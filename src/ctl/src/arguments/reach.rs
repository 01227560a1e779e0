//! Arguments that limit the reach of a change, or take a change back.

use clap::Args;
use itertools::Itertools as _;
use raftgate_model::limits::MESSAGE_BYTES_MAX;
use raftgate_model::{Kind, Name, ResourceKey, check_prefix};

use super::values::kind;

/// The part of the resources that files stand for.
#[derive(Debug, Clone, Default, Args)]
pub struct SelectionArguments {
    /// Consider only names that start with this text, and fail if the files have others; may be
    /// repeated
    #[arg(long = "prefix", value_name = "TEXT", value_delimiter = ',', value_parser = prefix)]
    pub prefixes: Vec<String>,
    /// Consider only this kind, and fail if the files have others; may be repeated
    #[arg(long = "kind", value_name = "KIND", value_delimiter = ',', value_parser = kind)]
    pub kinds: Vec<Kind>,
}

impl SelectionArguments {
    /// Returns the query parameters, which are none if everything is selected.
    pub(crate) fn query(&self) -> Vec<String> {
        let lists = [
            ("prefix", self.prefixes.iter().join(",")),
            ("kind", self.kinds.iter().join(",")),
        ];
        let given = lists.into_iter().filter(|(_, list)| !list.is_empty());
        given.map(|(name, list)| format!("{name}={list}")).collect()
    }
}

/// The flags that `rollback` and `undo` share.
#[derive(Debug, Default, Args)]
pub struct RollbackOptions {
    /// Dry run: validate and show the changes
    #[arg(long)]
    pub dry_run: bool,
    /// The prediction
    #[command(flatten)]
    pub impact: super::ImpactArguments,
    /// Wait until all nodes serve the change; a dry run has nothing to wait for
    #[arg(long)]
    pub wait: bool,
    /// Fail without changing anything if there are warnings
    #[arg(long)]
    pub strict: bool,
    /// Accept a lost guard or a risky change without a prompt
    #[arg(long, short)]
    pub yes: bool,
    /// The trial
    #[command(flatten)]
    pub trial: super::TrialArguments,
}

/// The filters of `history`.
#[derive(Debug, Default, Args)]
pub struct HistoryFilter {
    /// Show only the revisions that changed this resource, or any of this kind
    #[arg(long, value_name = "KIND[/NAME]", value_parser = kind_or_resource, conflicts_with = "asked")]
    pub resource: Option<(Kind, Option<Name>)>,
    /// Show only the revisions by this account or token
    #[arg(long, value_name = "NAME", conflicts_with = "asked")]
    pub actor: Option<String>,
}

fn prefix(text: &str) -> Result<String, String> {
    check_prefix(text).map(|()| text.to_owned())
}

fn kind_or_resource(text: &str) -> Result<(Kind, Option<Name>), String> {
    match text.contains('/') {
        true => resource(text).map(|key| (key.kind, Some(key.name))),
        false => kind(text).map(|kind| (kind, None)),
    }
}

/// Parses `KIND/NAME`.
pub fn resource(text: &str) -> Result<ResourceKey, String> {
    let parts = text.split_once('/');
    let (kind_text, name) = parts.ok_or("expected KIND/NAME, such as route/orders")?;
    let name = Name::new(name).map_err(|error| error.to_string())?;
    Ok(ResourceKey::new(kind(kind_text)?, name))
}

/// Joins the lines of a reason, such as a commit's message, and checks its length.
pub fn message(text: &str) -> Result<String, String> {
    let line = text.split_whitespace().join(" ");
    match line.len() {
        _ if line.contains(char::is_control) => Err("must not contain control characters".into()),
        ..=MESSAGE_BYTES_MAX => Ok(line),
        bytes => Err(format!(
            "has {bytes} bytes, but the limit is {MESSAGE_BYTES_MAX}"
        )),
    }
}
