//! Merges the settings from the file, the environment and the flags, in increasing order of
//! priority.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use raftgate_model::text;
use serde::de::Error as _;
use toml::{Table, Value};

use super::file::NodeFile;
use super::mistakes::{self, SECTIONS};
use super::{ConfigError, NodeConfig, service_links, validate};

/// The prefix of all configuration variables.
const PREFIX: &str = "RAFTGATE_";

/// Variables that are not configuration keys. They are read by the command-line client or by builds
/// with known bugs.
const NOT_KEYS: &[&str] = &[
    "RAFTGATE_SERVER",
    "RAFTGATE_TOKEN",
    "RAFTGATE_ACCOUNT",
    "RAFTGATE_CA",
    "RAFTGATE_CERT",
    "RAFTGATE_KEY",
    "RAFTGATE_CONFIG",
    #[cfg(feature = "known-bugs")]
    "RAFTGATE_KNOWN_BUG",
    #[cfg(feature = "known-bugs")]
    "RAFTGATE_SYNC_DELAY_MS",
];

/// The prefixes of messages about a missing key, from deserialisation and from validation.
const MISSING: [&str; 2] = ["missing field", "is missing"];

/// The hint that is added to a missing-key message if no file was given.
const NO_FILE: &str = "no configuration file was given; pass --config FILE or set RAFTGATE_CONFIG";

/// The settings given as flags of `serve`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Overrides {
    /// The value of `--node-id`.
    pub node_id: Option<u64>,
    /// The value of `--data-dir`.
    pub data_dir: Option<PathBuf>,
    /// The value of `--join`.
    pub join: Option<String>,
    /// Whether `--ephemeral` was given.
    pub ephemeral: bool,
    /// The value of `--peer-address`.
    pub peer_address: Option<SocketAddr>,
    /// The value of `--admin-address`.
    pub admin_address: Option<SocketAddr>,
    /// The value of `--address`, which applies to the first listener.
    pub listener_address: Option<SocketAddr>,
}

/// Returns the environment variables that set configuration keys.
pub(super) fn environment() -> BTreeMap<String, String> {
    std::env::vars_os()
        .filter_map(|(name, value)| {
            Some((
                name.into_string().ok()?,
                value.to_string_lossy().into_owned(),
            ))
        })
        .filter(|(name, value)| gives_key(name, value))
        .collect()
}

/// Returns true if a variable sets a configuration key, even a misspelt one. Variables that belong
/// to other programs, the command-line client or Kubernetes are excluded.
pub fn gives_key(name: &str, value: &str) -> bool {
    name.starts_with(PREFIX)
        && !NOT_KEYS.contains(&name)
        && !service_links::is_service_link(name, value)
}

/// Merges the three sources and validates the result.
pub(super) fn load(
    path: Option<&Path>,
    environment: BTreeMap<String, String>,
    overrides: Overrides,
) -> Result<NodeConfig, ConfigError> {
    merge(
        path.map_or_else(|| Ok(Table::new()), read)?,
        path,
        environment,
        overrides,
    )
}

/// Returns the single-node configuration. It uses the addresses that `raftgate init` assigns to
/// node 1, so that the generated file can replace this configuration later.
pub(super) fn standalone(overrides: Overrides) -> Result<NodeConfig, ConfigError> {
    let root = toml::toml! {
        node_id = 1
        cluster = { peer_address = "127.0.0.1:7081", initial_members = { "1" = "127.0.0.1:7081" } }
        admin = { address = "127.0.0.1:9081" }
        listener = [{ address = "127.0.0.1:8081" }]
    };
    merge(root, None, BTreeMap::new(), overrides)
}

pub(super) fn is_configuration(path: &Path) -> bool {
    let is_small = || {
        path.metadata()
            .is_ok_and(|metadata| metadata.is_file() && metadata.len() <= 1 << 20)
    };
    path.extension()
        .is_some_and(|extension| extension.eq_ignore_ascii_case("toml"))
        || (is_small() && read(path).is_ok_and(|root| !root.is_empty()))
}

/// Applies the environment and the flags to `root`, the content of the file at `path`, and
/// validates the result.
fn merge(
    mut root: Table,
    path: Option<&Path>,
    environment: BTreeMap<String, String>,
    overrides: Overrides,
) -> Result<NodeConfig, ConfigError> {
    if let Some((key, message)) = mistakes::wrong_brackets(&root) {
        return Err(ConfigError::key(key, message));
    }
    let mut origins = BTreeMap::new();
    for (variable, text) in environment {
        let path: Vec<String> = variable[PREFIX.len()..]
            .split("__")
            .map(str::to_ascii_lowercase)
            .collect();
        let key = set(&mut root, &path, variable_value(&path, &text))
            .map_err(|message| ConfigError::key(path.join("."), message));
        origins.insert(
            key.map_err(|error| with_origin(error, &variable))?,
            variable,
        );
    }
    for (path, value) in flags(overrides) {
        let path: Vec<String> = path.split('.').map(str::to_owned).collect();
        let key = set(&mut root, &path, value)
            .map_err(|message| ConfigError::key(path.join("."), message))?;
        origins.remove(&key);
    }
    resolve(root, path).map_err(|error| match error {
        ConfigError::Key {
            key,
            message,
            origin,
        } if path.is_none() && MISSING.iter().any(|word| message.starts_with(word)) => {
            ConfigError::Key {
                key,
                message: format!("{message}; {NO_FILE}"),
                origin,
            }
        }
        ConfigError::Key { ref key, .. } => match origins.get(key) {
            Some(variable) => with_origin(with_hint(error), variable),
            None => error,
        },
        _ => error,
    })
}

/// Suggests the correct variable name if a section and its key are joined by only one underscore.
fn with_hint(error: ConfigError) -> ConfigError {
    let ConfigError::Key {
        key,
        message,
        origin,
    } = error
    else {
        return error;
    };
    let parts = SECTIONS
        .iter()
        .find_map(|section| Some((section, key.strip_prefix(section)?.strip_prefix('_')?)));
    let hint = match parts {
        Some((section, rest)) if message.starts_with("unknown field") => {
            let variable = format!("{PREFIX}{section}__{rest}").to_ascii_uppercase();
            format!("a section and its key must be separated by two underscores: {variable}")
        }
        _ => message,
    };
    ConfigError::Key {
        key,
        message: hint,
        origin,
    }
}

fn with_origin(error: ConfigError, variable: &str) -> ConfigError {
    match error {
        ConfigError::Key { key, message, .. } => ConfigError::Key {
            key,
            message,
            origin: format!(" (from {variable})"),
        },
        other => other,
    }
}

fn read(path: &Path) -> Result<Table, ConfigError> {
    let unreadable = |source| ConfigError::Read {
        path: path.to_owned(),
        source,
    };
    let text = text::read(&*fs::read(path).map_err(unreadable)?).map_err(|_| {
        let message = "the file is in another encoding; save it as UTF-8";
        unreadable(io::Error::new(io::ErrorKind::InvalidData, message))
    })?;
    table_of(&text, path)
}

pub(super) fn parse(
    text: &str,
    path: &Path,
    environment: BTreeMap<String, String>,
    overrides: Overrides,
) -> Result<NodeConfig, ConfigError> {
    merge(table_of(text, path)?, Some(path), environment, overrides)
}

fn table_of(text: &str, path: &Path) -> Result<Table, ConfigError> {
    let root: Table = text.parse().map_err(|mut source: toml::de::Error| {
        // The error message quotes the offending line, which may contain a token.
        source.set_input(Some(&without_values(text)));
        if let Some(advice) = mistakes::explain_syntax(text, &source) {
            source = toml::de::Error::custom(format!("{source}{advice}"));
        }
        ConfigError::Syntax {
            path: path.to_owned(),
            source,
        }
    })?;
    let has_routers = |protocol| {
        root.get(protocol)
            .is_some_and(|section| section.get("routers").is_some())
    };
    if ["entryPoints", "providers"]
        .iter()
        .any(|key| root.contains_key(*key))
        || ["http", "tcp"].into_iter().any(has_routers)
    {
        return Err(ConfigError::Traefik(path.to_owned()));
    }
    Ok(root)
}

/// Replaces everything except keys and punctuation with `*`, preserving all offsets.
fn without_values(text: &str) -> String {
    let is_key = |key: &&str| {
        key.bytes()
            .all(|byte| byte.is_ascii_lowercase() || b" ._".contains(&byte))
    };
    let mask = |byte: u8| {
        if b" \t\r\n\"'=,[]{}".contains(&byte) {
            char::from(byte)
        } else {
            '*'
        }
    };
    let mut masked = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        let key = line
            .split_once('=')
            .map(|(key, _)| key)
            .filter(is_key)
            .unwrap_or_default();
        masked.push_str(key);
        masked.extend(line[key.len()..].bytes().map(mask));
    }
    masked
}

/// Returns the value of the variable for the key at `path`. A number or boolean remains text if
/// the key requires text, as `cluster.name` does.
fn variable_value(path: &[String], text: &str) -> Value {
    // Some clouds number their zones.
    if path == ["zone"] {
        return text.into();
    }
    let value = parse_variable(text);
    let is_scalar = value.is_integer() || value.is_float() || value.is_bool();
    let requires_text = || {
        // Every listener has the same keys, so the probe uses the first.
        let mut path = path.to_vec();
        if let [section, index, ..] = &mut path[..]
            && section == "listener"
        {
            "0".clone_into(index);
        }
        let mut probe = Table::new();
        set(&mut probe, &path, value.clone()).is_ok()
            && probe
                .try_into::<NodeFile>()
                .is_err_and(|error| error.message().ends_with(" string"))
    };
    if is_scalar && requires_text() {
        Value::String(text.to_owned())
    } else {
        value
    }
}

/// Parses numbers, booleans, quoted strings, arrays and inline tables as TOML, and anything else as
/// plain text.
fn parse_variable(text: &str) -> Value {
    let parsed = format!("value = {text}")
        .parse::<Table>()
        .ok()
        .and_then(|mut table| table.remove("value"));
    match parsed {
        Some(value) if !matches!(value, Value::Datetime(_)) => value,
        _ => Value::String(text.to_owned()),
    }
}

fn flags(overrides: Overrides) -> Vec<(&'static str, Value)> {
    let text = |address: SocketAddr| Value::String(address.to_string());
    let mut flags = Vec::new();
    if let Some(id) = overrides.node_id {
        // An id that is too large for TOML becomes -1, which validation rejects.
        flags.push(("node_id", Value::Integer(i64::try_from(id).unwrap_or(-1))));
    }
    if let Some(dir) = overrides.data_dir {
        flags.push((
            "data_dir",
            Value::String(dir.to_string_lossy().into_owned()),
        ));
    }
    flags.extend(
        overrides
            .join
            .map(|address| ("cluster.join", Value::String(address))),
    );
    if overrides.ephemeral {
        flags.push(("cluster.ephemeral", Value::Boolean(true)));
    }
    flags.extend(
        overrides
            .peer_address
            .map(|address| ("cluster.peer_address", text(address))),
    );
    flags.extend(
        overrides
            .admin_address
            .map(|address| ("admin.address", text(address))),
    );
    flags.extend(
        overrides
            .listener_address
            .map(|address| ("listener.0.address", text(address))),
    );
    flags
}

/// Sets `value` at `path`, creating tables and array elements as needed. Returns the key as it
/// appears in error messages, such as `listener[0].address`.
fn set(root: &mut Table, path: &[String], value: Value) -> Result<String, String> {
    let Some((first, rest)) = path.split_first() else {
        return Err("the key is empty".to_owned());
    };
    // `[[listener]]` is the only array of tables that a path can index into.
    if first == "listener" && !rest.is_empty() {
        return set_listener(root, rest, value);
    }
    insert(root, path, value)?;
    Ok(path.join("."))
}

/// Sets `value` at a `path` that contains no array indexes.
fn insert(root: &mut Table, path: &[String], value: Value) -> Result<(), String> {
    let Some((last, sections)) = path.split_last() else {
        return Err("the key is empty".to_owned());
    };
    let mut table = root;
    for section in sections {
        table = table
            .entry(section.as_str())
            .or_insert_with(|| Value::Table(Table::new()))
            .as_table_mut()
            .ok_or_else(|| format!("`{section}` is not a section"))?;
    }
    table.insert(last.clone(), value);
    Ok(())
}

fn set_listener(root: &mut Table, path: &[String], value: Value) -> Result<String, String> {
    let listeners = root
        .entry("listener")
        .or_insert_with(|| Value::Array(Vec::new()));
    let listeners = listeners
        .as_array_mut()
        .ok_or("`listener` is not an array of tables")?;
    let (Some(index), key @ [_, ..]) = (path.first(), path.get(1..).unwrap_or_default()) else {
        return Err("expected `listener`, a zero-based index, and a key".to_owned());
    };
    let index: usize = index
        .parse()
        .map_err(|_| format!("`{index}` is not a listener index"))?;
    if index > listeners.len() {
        return Err(format!("listener {} must be defined first", index - 1));
    }
    if index == listeners.len() {
        listeners.push(Value::Table(Table::new()));
    }
    let table = listeners[index]
        .as_table_mut()
        .ok_or("a listener is not a table")?;
    insert(table, key, value)?;
    Ok(format!("listener[{index}].{}", key.join(".")))
}

fn resolve(root: Table, own_file: Option<&Path>) -> Result<NodeConfig, ConfigError> {
    let file: NodeFile = serde_path_to_error::deserialize(Value::Table(root)).map_err(|error| {
        let path = error.path().to_string();
        let message = mistakes::explain_key(&path, error.inner().message());
        // The error for a missing key has the path of its section, so append the key's name.
        let key = match (
            message
                .strip_prefix("missing field `")
                .and_then(|rest| rest.strip_suffix('`')),
            path.as_str(),
        ) {
            (Some(missing), ".") => missing.to_owned(),
            (Some(missing), section) => format!("{section}.{missing}"),
            (None, _) => path,
        };
        ConfigError::key(key, message)
    })?;
    validate::resolve(file, own_file)
}
