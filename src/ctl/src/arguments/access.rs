//! Arguments of the commands that manage accounts and tokens.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use raftgate_model::access::{LIFETIME_DEFAULT, Role, parse_lifetime};
use raftgate_model::units;

use super::Output;

/// Commands under `access`.
#[derive(Debug, Subcommand)]
pub enum AccessCommand {
    /// Create the first admin account and print its token; from then on, every node requires
    /// credentials
    Init {
        /// The account's name
        #[arg(long, default_value = "admin")]
        name: String,
        /// The token's lifetime
        #[command(flatten)]
        expiry: Expiry,
    },
    /// Show the latest changes of accounts and tokens
    History {
        /// Output format
        #[arg(long, short, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
}

/// Commands under `account`.
#[derive(Debug, Subcommand)]
pub enum AccountCommand {
    /// Create an account, or change the specified parts of an existing one
    Set(Box<AccountArguments>),
    /// Show all accounts, or one
    #[command(visible_alias = "get")]
    List {
        /// Account name [default: all accounts]
        name: Option<String>,
        /// Output format
        #[arg(long, short, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Delete an account, which revokes all of its tokens
    Delete {
        /// Account name
        name: String,
    },
}

/// The flags of `account set` that describe a part of the scope.
const SCOPE_FLAGS: [&str; 5] = ["prefixes", "hostnames", "networks", "uses", "limits"];

/// Arguments of `account set`. Each list that is given replaces the stored one.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("parts").args(SCOPE_FLAGS).args(["role", "unscoped", "subjects",
    "subject_patterns", "groups", "certificates", "selectable"]).multiple(true))]
pub struct AccountArguments {
    /// Account name
    pub name: String,
    /// YAML or JSON file with the whole account, instead of the flags; `-` reads from stdin
    #[arg(
        long,
        short,
        conflicts_with = "parts",
        required_unless_present = "parts"
    )]
    pub file: Option<PathBuf>,
    /// metrics, endpoints, viewer, editor or admin; required for a new account
    #[arg(long, value_parser = Role::parse)]
    pub role: Option<Role>,
    /// Limit the account to names that start with this text; may be repeated
    #[arg(long = "prefix", value_name = "TEXT", value_delimiter = ',')]
    pub prefixes: Vec<String>,
    /// Host that its routes may match, optionally only below a path; may be repeated
    #[arg(long = "host", value_name = "HOST[/PATH]", value_delimiter = ',')]
    pub hostnames: Vec<String>,
    /// Network that contains its endpoints; may be repeated
    #[arg(long = "network", value_name = "CIDR", value_delimiter = ',')]
    pub networks: Vec<String>,
    /// Resource of others to which it may refer, or `Scripts`; may be repeated
    #[arg(long = "use", value_name = "KIND/NAME", value_delimiter = ',')]
    pub uses: Vec<String>,
    /// Limit for resources, expressions, bytes, tails or acmeHosts, such as `bytes=4MiB`; `none`
    /// removes it; may be repeated
    #[arg(long = "limit", value_name = "NAME=VALUE", value_delimiter = ',', value_parser = limit)]
    pub limits: Vec<(String, Option<u64>)>,
    /// Remove the scope, so that the role applies to all resources
    #[arg(long, conflicts_with_all = SCOPE_FLAGS)]
    pub unscoped: bool,
    /// Subject of the OpenID provider that acts as the account; may be repeated
    #[arg(long = "subject", value_name = "SUBJECT")]
    pub subjects: Vec<String>,
    /// Pattern for subjects, in which `*` matches any text without `:` and `/`; may be repeated
    #[arg(long = "subject-pattern", value_name = "PATTERN")]
    pub subject_patterns: Vec<String>,
    /// Group of the OpenID provider that acts as the account; may be repeated
    #[arg(long = "group", value_name = "GROUP")]
    pub groups: Vec<String>,
    /// Name in a client certificate that acts as the account; may be repeated
    #[arg(long = "certificate", value_name = "NAME")]
    pub certificates: Vec<String>,
    /// Whether a client with several accounts may choose this one with RAFTGATE_ACCOUNT
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub selectable: Option<bool>,
    /// Fail without changing anything if there are warnings
    #[arg(long)]
    pub strict: bool,
}

/// Commands under `token`.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token and show it once
    Create {
        /// Account name
        account: String,
        /// The token's settings
        #[command(flatten)]
        settings: TokenSettings,
    },
    /// Add a token that already exists by its hash, such as after a restore
    Register {
        /// Account name
        account: String,
        /// The 16 digits after `rgt_`
        id: String,
        /// The output of `printf %s TOKEN | sha256sum`
        sha256: String,
        /// The token's settings
        #[command(flatten)]
        settings: TokenSettings,
    },
    /// Show the tokens' IDs and expiry
    List {
        /// Account name [default: all accounts]
        account: Option<String>,
        /// Output format
        #[arg(long, short, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Revoke a token
    Revoke {
        /// The token's ID, or the whole token
        id: String,
    },
}

/// The settings of a new token.
#[derive(Debug, Args)]
pub struct TokenSettings {
    /// The token's lifetime
    #[command(flatten)]
    pub expiry: Expiry,
    /// A note, such as the place where the token is used
    #[arg(long, value_name = "TEXT")]
    pub description: Option<String>,
}

/// The lifetime of a new token.
#[derive(Debug, Args)]
pub struct Expiry {
    /// Time for which the token is valid, or `never`
    #[arg(long, value_name = "DURATION", default_value = LIFETIME_DEFAULT, value_parser = lifetime)]
    pub expires: String,
}

fn lifetime(text: &str) -> Result<String, &'static str> {
    parse_lifetime(text).map(|_| text.to_owned())
}

fn limit(text: &str) -> Result<(String, Option<u64>), &'static str> {
    let (name, value) = text
        .split_once('=')
        .ok_or("expected NAME=VALUE, such as resources=100")?;
    let number = match (name, value) {
        (_, "none") => return Ok((name.to_owned(), None)),
        ("bytes", _) => units::size(value),
        _ => value.parse().ok(),
    };
    let number = number
        .ok_or("the value must be a whole number or `none`, or for bytes a size such as 4MiB")?;
    Ok((name.to_owned(), Some(number)))
}
