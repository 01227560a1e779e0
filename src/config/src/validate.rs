//! Validates the parsed configuration: fills in defaults, checks ranges and rejects conflicting
//! keys.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::thread;
use std::time::Duration;

use ipnet::IpNet;
use raftgate_model::hostname::to_ascii;
use raftgate_model::limits::EPHEMERAL_TIMEOUT;
use raftgate_model::spec::http3_obstacle;
use raftgate_model::spec::{canonical_network, hostname_or_wildcard};
use raftgate_observe::logging::DEFAULT_FILTER;

use super::addresses::{check_address_conflicts, check_exposure, has_ipv6, use_ipv4_wildcards};
use super::file::{
    AccessLogFile, ClusterFile, EscapedSlashesChoice, ListenerFile, NodeFile, PeerTlsFile,
    SecretsFile, StorageFailureChoice,
};
use super::local::{self, ConsoleLogin, LocalConfig};
use super::upkeep;
use super::{
    AccessLogConfig, AuditLogConfig, ClusterConfig, ConfigError, EscapedSlashes, ListenerConfig,
    NodeConfig, OnStorageFailure, PeerTlsConfig, SecretsConfig,
};
use super::{acme, kubernetes, listener_resources, listener_roles, listener_tls};

/// The maximum duration that any key accepts.
const SPAN_MAX: Duration = Duration::from_secs(86_400);

/// The maximum number of previous sealing keys.
const PREVIOUS_KEYS_MAX: usize = 16;

pub(super) type Checked<T> = Result<T, ConfigError>;

/// Runs every check that does not need other nodes. `own_file` is the configuration file.
pub(super) fn resolve(mut file: NodeFile, own_file: Option<&Path>) -> Checked<NodeConfig> {
    if file.node_id == Some(0) {
        return Err(ConfigError::key("node_id", "must be at least 1"));
    }
    let workers = file.workers.unwrap_or_else(|| {
        thread::available_parallelism()
            .map_or(1, usize::from)
            .min(1024)
    });
    within("workers", workers, 1, 1024)?;
    let cold_start_wait = span(
        "cold_start_wait",
        file.cold_start_wait.map(|s| s.0),
        Duration::from_secs(1),
        Duration::ZERO,
    )?;
    let resources = file.listener_resources.as_ref();
    let console_login = file
        .admin
        .oidc
        .as_mut()
        .and_then(|oidc| oidc.console.take());
    let mut config = NodeConfig {
        acme: acme::resolve(file.acme)?,
        renewal: upkeep::renewal(&file.cluster)?,
        local: LocalConfig {
            kubernetes: kubernetes::resolve(file.kubernetes)?,
            console_login: console_login.map(ConsoleLogin::of),
            request_memory: local::request_memory(&file.requests)?,
            docker: file
                .docker
                .map(|docker| docker.resolve(file.cluster.ephemeral))
                .transpose()?,
            buffers: super::buffers::resolve(file.buffers)?,
            cache_memory: local::cache_memory(&file.cache)?,
            zone: file.zone.filter(|zone| !zone.is_empty()),
            backup: file
                .backup
                .map(|backup| upkeep::backup(backup, &file.data_dir, file.cluster.ephemeral))
                .transpose()?,
            ..LocalConfig::default()
        },
        listener_resources: resources.map(listener_resources::resolve).transpose()?,
        node_id: file.node_id,
        data_dir: file.data_dir,
        cluster: cluster(file.cluster, file.node_id)?,
        admin: super::admin::resolve(file.admin)?,
        listeners: listeners(file.listener, resources.is_some())?,
        insecure: file.insecure,
        shapes: file.shapes.unwrap_or(true),
        workers,
        cold_start_wait,
        shutdown_delay: span(
            "shutdown_delay",
            file.shutdown_delay.map(|s| s.0),
            Duration::ZERO,
            Duration::ZERO,
        )?,
        access_log: access_log(file.access_log)?,
        audit_log: AuditLogConfig {
            path: file.audit_log.path,
        },
        tracing: file.tracing.map(super::tracing::resolve).transpose()?,
        secrets: secrets(file.secrets)?,
        on_storage_failure: match file.on_storage_failure {
            Some(StorageFailureChoice::Exit) => OnStorageFailure::Exit,
            Some(StorageFailureChoice::Serve) | None => OnStorageFailure::Serve,
        },
        log: file.log.unwrap_or_else(|| DEFAULT_FILTER.to_owned()),
    };
    if !has_ipv6() {
        use_ipv4_wildcards(&mut config);
    }
    check_exposure(&config)?;
    check_address_conflicts(&config)?;
    local::add_files(&mut config, file.files, own_file)?;
    Ok(config)
}

fn access_log(file: AccessLogFile) -> Checked<AccessLogConfig> {
    if file.format.is_some() && file.path.is_none() {
        let message =
            "is missing; `access_log.format` applies only to a file, or to \"-\" for stdout";
        return Err(ConfigError::key("access_log.path", message));
    }
    Ok(AccessLogConfig {
        path: file.path,
        format: file.format.unwrap_or_default(),
    })
}

/// Validates the `secrets` section. The key files themselves are read when the node starts.
fn secrets(file: SecretsFile) -> Checked<SecretsConfig> {
    let SecretsFile {
        key_file,
        previous_key_files,
    } = file;
    if key_file.is_none() && !previous_key_files.is_empty() {
        let message = "only decrypts existing secrets, so `secrets.key_file` must also be set to \
                       encrypt new ones";
        return Err(ConfigError::key("secrets.previous_key_files", message));
    }
    within(
        "secrets.previous_key_files",
        previous_key_files.len(),
        0,
        PREVIOUS_KEYS_MAX,
    )?;
    Ok(SecretsConfig {
        key_file,
        previous_key_files,
    })
}

fn cluster(file: ClusterFile, node_id: Option<u64>) -> Checked<ClusterConfig> {
    check_ephemeral(&file, node_id)?;
    let name = cluster_name(file.name.clone())?;
    let initial_members = members(file.initial_members.clone(), node_id)?;
    for address in file.join.iter().flat_map(|list| list.split(',')) {
        host_and_port("cluster.join", address.trim())?;
    }
    if let Some(address) = &file.advertise {
        host_and_port("cluster.advertise", address)?;
    }
    if file.join.is_some() && !initial_members.is_empty() {
        let message = "cannot be combined with `cluster.initial_members`; either join a running \
                       cluster or form a new one";
        return Err(ConfigError::key("cluster.join", message));
    }
    if file.advertise.is_some() && !initial_members.is_empty() {
        let message = "applies only to a joining node, but this node's address is already in \
                       `cluster.initial_members`; if the cluster has been formed, remove \
                       `initial_members`";
        return Err(ConfigError::key("cluster.advertise", message));
    }
    let [heartbeat, election_timeout_min, election_timeout_max] = timing(&file)?;
    let peer_address = address("cluster.peer_address", file.peer_address)?;
    let is_advertised = file.advertise.is_some() || !initial_members.is_empty() || file.ephemeral;
    if peer_address.ip().is_unspecified() && !is_advertised {
        let message = format!(
            "is missing; peers cannot reach this node at {peer_address}, so set it to the \
             HOST:PORT that they should use"
        );
        return Err(ConfigError::key("cluster.advertise", message));
    }
    let advertise = file.advertise;
    let join = file.join;
    Ok(ClusterConfig {
        name,
        peer_address,
        advertise,
        initial_members,
        join,
        ephemeral: file.ephemeral,
        ephemeral_timeout: span(
            "cluster.ephemeral_timeout",
            file.ephemeral_timeout.map(|s| s.0),
            EPHEMERAL_TIMEOUT,
            Duration::from_secs(5),
        )?,
        heartbeat,
        election_timeout_min,
        election_timeout_max,
        tls: file
            .tls
            .map(|PeerTlsFile { ca, cert, key, .. }| PeerTlsConfig { ca, cert, key }),
    })
}

/// Returns the heartbeat, and the shortest and longest election timeout.
fn timing(file: &ClusterFile) -> Checked<[Duration; 3]> {
    let short = Duration::from_millis(5);
    let heartbeat = span(
        "cluster.heartbeat",
        file.heartbeat.map(|s| s.0),
        Duration::from_millis(50),
        short,
    )?;
    let min = file.election_timeout_min.map(|s| s.0);
    let max = file.election_timeout_max.map(|s| s.0);
    let election_timeout_min = span(
        "cluster.election_timeout_min",
        min,
        Duration::from_millis(150),
        short,
    )?;
    let election_timeout_max = span(
        "cluster.election_timeout_max",
        max,
        Duration::from_millis(250),
        short,
    )?;
    if election_timeout_min < heartbeat * 2 {
        return Err(ConfigError::key(
            "cluster.election_timeout_min",
            "must be at least twice `cluster.heartbeat`",
        ));
    }
    if election_timeout_max <= election_timeout_min {
        return Err(ConfigError::key(
            "cluster.election_timeout_max",
            "must be longer than `cluster.election_timeout_min`",
        ));
    }
    Ok([heartbeat, election_timeout_min, election_timeout_max])
}

fn cluster_name(name: Option<String>) -> Checked<String> {
    let name = name.unwrap_or_else(|| "raftgate".to_owned());
    if name.is_empty()
        || name.len() > 253
        || !name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b))
    {
        return Err(ConfigError::key(
            "cluster.name",
            "must be 1 to 253 characters long and contain only letters, digits, `-`, `.` and `_`",
        ));
    }
    Ok(name)
}

/// Rejects the keys that an ephemeral node cannot use.
fn check_ephemeral(file: &ClusterFile, node_id: Option<u64>) -> Checked<()> {
    let (key, message) = if !file.ephemeral {
        return Ok(());
    } else if node_id.is_some() {
        (
            "node_id",
            "cannot be set on an ephemeral node, which gets its ID from the cluster; remove it",
        )
    } else if !file.initial_members.is_empty() {
        (
            "cluster.initial_members",
            "cannot be set on an ephemeral node; use `cluster.join` instead",
        )
    } else if file.join.is_none() {
        (
            "cluster.join",
            "is missing; an ephemeral node needs the peer addresses of voters (--join A,B,C)",
        )
    } else {
        return Ok(());
    };
    Err(ConfigError::key(key, message))
}

fn members(file: BTreeMap<String, String>, node_id: Option<u64>) -> Checked<BTreeMap<u64, String>> {
    const KEY: &str = "cluster.initial_members";
    let mut members = BTreeMap::new();
    let mut addresses = BTreeSet::new();
    for (id, address) in file {
        let key = format!("{KEY}.{id}");
        let number = id
            .parse::<u64>()
            .ok()
            .filter(|number| *number > 0 && number.to_string() == id);
        let number = number
            .ok_or_else(|| ConfigError::key(&key, "a member's id must be a positive integer"))?;
        host_and_port(&key, &address)?;
        if !addresses.insert(address.clone()) {
            return Err(ConfigError::key(
                key,
                format!("another member already has the address {address}"),
            ));
        }
        members.insert(number, address);
    }
    if members.is_empty() {
        return Ok(members);
    }
    let node_id = node_id.ok_or_else(|| {
        ConfigError::key(
            "node_id",
            "is missing; set it to this node's ID in `cluster.initial_members`",
        )
    })?;
    if !members.contains_key(&node_id) {
        return Err(ConfigError::key(
            KEY,
            format!("node_id is {node_id}, but no member has that id"),
        ));
    }
    Ok(members)
}

fn listeners(file: Vec<ListenerFile>, has_resources: bool) -> Checked<Vec<ListenerConfig>> {
    if file.is_empty() && !has_resources {
        return Err(ConfigError::key(
            "listener",
            "is missing; the proxy needs at least one [[listener]], or [listener_resources]",
        ));
    }
    let mut listeners: Vec<_> = file
        .into_iter()
        .enumerate()
        .map(|(index, file)| listener(index, file))
        .collect::<Checked<_>>()?;
    listener_tls::aim_redirects(&mut listeners);
    let mut names = BTreeSet::new();
    for (index, listener) in listeners.iter().enumerate() {
        if !names.insert(&listener.name) {
            let message = format!("another listener is already named `{}`", listener.name);
            return Err(ConfigError::key(format!("listener[{index}].name"), message));
        }
    }
    Ok(listeners)
}

fn listener(index: usize, mut file: ListenerFile) -> Checked<ListenerConfig> {
    let role = listener_roles::resolve(index, &mut file)?;
    let key = |key: &str| format!("listener[{index}].{key}");
    let name = file.name.unwrap_or_else(|| "default".to_owned());
    if name.is_empty()
        || name.len() > 253
        || !name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b))
    {
        return Err(ConfigError::key(
            key("name"),
            "must be 1 to 253 characters long and contain only letters, digits, `-`, `.` and `_`",
        ));
    }
    let hostname = file
        .hostname
        .as_deref()
        .map(|host| hostname_or_wildcard(&to_ascii(host)))
        .transpose();
    let hostname = hostname.map_err(|message| ConfigError::key(key("hostname"), message))?;
    let header_bytes_max = file.header_bytes_max.map_or(64 * 1024, |size| {
        usize::try_from(size.0).unwrap_or(usize::MAX)
    });
    within(
        &key("header_bytes_max"),
        header_bytes_max,
        4 * 1024,
        1024 * 1024,
    )?;
    let connections_max = file.connections_max.unwrap_or(16_384);
    within(&key("connections_max"), connections_max, 1, 1_000_000)?;
    if let Some(limit) = file.connections_per_address_max {
        within(&key("connections_per_address_max"), limit, 1, 1_000_000)?;
    }
    let body_rate_min = file.body_rate_min.map(|size| size.0);
    if body_rate_min == Some(0) {
        return Err(ConfigError::key(
            key("body_rate_min"),
            "must be at least 1; remove the key for no minimum rate",
        ));
    }
    let short = Duration::from_millis(100);
    let timeout = |name: &str, value: Option<Duration>, seconds| {
        span(&key(name), value, Duration::from_secs(seconds), short)
    };
    let tls = listener_tls::resolve(&key("tls"), file.tls)?;
    let suites = tls.as_ref().map(|it| &it.cipher_suites[..]);
    if let Some(obstacle) = http3_obstacle(suites, file.proxy_protocol).filter(|_| role.http3) {
        return Err(ConfigError::key(key("http3"), obstacle));
    }
    let address = address(&key("address"), file.address)?;
    let senders = file.proxy_protocol_from.as_deref();
    let senders =
        senders.map(|texts| proxy_senders(&key("proxy_protocol_from"), texts, file.proxy_protocol));
    Ok(ListenerConfig {
        role,
        redirect_to_https: listener_tls::redirect(
            key("redirect_to_https"),
            file.redirect_to_https,
            tls.is_some(),
        )?,
        address,
        hostname,
        tls,
        http2: file.http2.unwrap_or(true),
        proxy_protocol: file.proxy_protocol,
        debug_headers: file.debug_headers,
        proxy_protocol_from: senders.transpose()?,
        hide_names: hides_names(file.hide_names, address.ip()),
        min_revision: file.min_revision,
        trusted_proxies: networks(&key("trusted_proxies"), &file.trusted_proxies)?,
        drain_timeout: span(
            &key("drain_timeout"),
            file.drain_timeout.map(|s| s.0),
            Duration::from_secs(30),
            Duration::ZERO,
        )?,
        escaped_slashes: file.escaped_slashes.map(|choice| match choice {
            EscapedSlashesChoice::Keep => EscapedSlashes::Keep,
            EscapedSlashesChoice::Refuse => EscapedSlashes::Refuse,
        }),
        header_bytes_max,
        header_read_timeout: timeout(
            "header_read_timeout",
            file.header_read_timeout.map(|s| s.0),
            10,
        )?,
        idle_timeout: timeout("idle_timeout", file.idle_timeout.map(|s| s.0), 620)?,
        stream_idle_timeout: timeout(
            "stream_idle_timeout",
            file.stream_idle_timeout.map(|s| s.0),
            300,
        )?,
        body_bytes_max: file.body_bytes_max.map(|size| size.0),
        body_rate_min,
        body_rate_window: timeout("body_rate_window", file.body_rate_window.map(|s| s.0), 10)?,
        connections_max,
        connections_per_address_max: file.connections_per_address_max,
        name,
    })
}

pub(super) fn address(key: &str, text: Option<String>) -> Checked<SocketAddr> {
    let text = text.ok_or_else(|| ConfigError::key(key, "is missing"))?;
    text.parse().map_err(|_| {
        ConfigError::key(
            key,
            format!("`{text}` is not an IP address and a port, such as 127.0.0.1:8080"),
        )
    })
}

pub(super) fn host_and_port(key: &str, text: &str) -> Checked<()> {
    let named = || {
        let (host, port) = text.rsplit_once(':')?;
        let host_is_good = !host.is_empty()
            && host
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b));
        (host_is_good && port.parse::<u16>().is_ok()).then_some(())
    };
    match text.parse::<SocketAddr>().ok().map(|_| ()).or_else(named) {
        Some(()) => Ok(()),
        None => Err(ConfigError::key(key, format!("`{text}` is not host:port"))),
    }
}

/// Returns true if a listener's errors omit the names of resources. Only local clients see them by default.
pub(super) fn hides_names(chosen: Option<bool>, address: IpAddr) -> bool {
    chosen.unwrap_or(!address.to_canonical().is_loopback())
}

pub(super) fn proxy_senders(
    key: &str,
    texts: &[String],
    proxy_protocol: bool,
) -> Checked<Vec<IpNet>> {
    if !proxy_protocol {
        Err(ConfigError::key(key, "needs `proxy_protocol = true`"))
    } else if texts.is_empty() {
        Err(ConfigError::key(
            key,
            "must not be empty: list the load balancers, or remove the key",
        ))
    } else {
        networks(key, texts)
    }
}

fn networks(key: &str, texts: &[String]) -> Checked<Vec<IpNet>> {
    let parse = |text: &String| {
        text.parse()
            .or_else(|_| text.parse::<IpAddr>().map(IpNet::from))
            .ok()
            .map(canonical_network)
    };
    let check = |(index, text): (usize, &String)| {
        parse(text).ok_or_else(|| {
            ConfigError::key(
                format!("{key}[{index}]"),
                format!("`{text}` is not an IP address or network"),
            )
        })
    };
    texts.iter().enumerate().map(check).collect()
}

pub(super) fn within(key: &str, value: usize, min: usize, max: usize) -> Checked<()> {
    if (min..=max).contains(&value) {
        Ok(())
    } else {
        Err(ConfigError::key(
            key,
            format!("must be between {min} and {max} (got {value})"),
        ))
    }
}

pub(super) fn span(
    key: &str,
    value: Option<Duration>,
    default: Duration,
    min: Duration,
) -> Checked<Duration> {
    let value = value.unwrap_or(default);
    if (min..=SPAN_MAX).contains(&value) {
        return Ok(value);
    }
    Err(ConfigError::key(
        key,
        format!("must be between {min:?} and 24h (got {value:?})"),
    ))
}
