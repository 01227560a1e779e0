//! Declares for each key how a running node applies a new value.
//!
//! A field that is missing from these lists causes a compile error. `RECORD=1 cargo test --lib docs`
//! updates the manual's table from them.

use std::collections::BTreeMap;

use itertools::Itertools as _;

use super::{AdminConfig, ClusterConfig, LocalConfig, NodeConfig, SecretsConfig};
use Applied::{Reload, Restart, Stop};

/// The step after which a node uses the new value of a key.
#[derive(Debug, Clone, Copy)]
pub enum Applied {
    /// A reload applies the value.
    Reload,
    /// A restart in place applies the value.
    Restart,
    /// Only a stop and a start apply the value. The function returns the text that the two processes
    /// of a restart compare, so its form must stay the same in all versions.
    Stop(fn(&NodeConfig) -> String),
}

/// A key or a section of the node's file.
#[derive(Debug)]
pub struct Key {
    /// The path in the file, such as `cluster.name`.
    pub name: &'static str,
    /// The step that applies a new value.
    pub applied: Applied,
    differs: fn(&NodeConfig, &NodeConfig) -> bool,
    copy: fn(&mut NodeConfig, &NodeConfig),
}

/// Lists the keys of one struct. The fields after `except` have their own list, or are no keys.
macro_rules! keys {
    ($section:ident $path:tt { $($field:ident = $name:literal: $applied:expr,)+ } $(except $($other:ident),+)?) => {{
        let _is_complete = |$section { $($field: _,)+ $($($other: _,)+)? }: &$section| ();
        &[$(Key {
            name: $name,
            applied: $applied,
            differs: |old, new| keys!(@ old $path $field) != keys!(@ new $path $field),
            copy: |own, new| keys!(@ own $path $field).clone_from(&keys!(@ new $path $field)),
        }),+]
    }};
    (@ $config:ident ($($part:ident)?) $field:ident) => { $config$(.$part)?.$field };
}

const SECTIONS: [&[Key]; 5] = [
    keys!(NodeConfig () {
        node_id = "node_id": Restart,
        data_dir = "data_dir": Stop(absolute_data_dir),
        listeners = "listener": Reload,
        listener_resources = "listener_resources": Reload,
        insecure = "insecure": Restart,
        workers = "workers": Restart,
        cold_start_wait = "cold_start_wait": Restart,
        shutdown_delay = "shutdown_delay": Restart,
        access_log = "access_log.path": Reload,
        audit_log = "audit_log.path": Restart,
        tracing = "tracing": Reload,
        on_storage_failure = "on_storage_failure": Restart,
        log = "log": Restart,
        shapes = "shapes": Reload,
        acme = "acme": Reload,
        renewal = "cluster.tls": Restart,
    } except secrets, cluster, admin, local),
    keys!(SecretsConfig (secrets) {
        key_file = "secrets.key_file": Restart,
        previous_key_files = "secrets.previous_key_files": Restart,
    }),
    keys!(ClusterConfig (cluster) {
        name = "cluster.name": Stop(|config| config.cluster.name.clone()),
        peer_address = "cluster.peer_address": Stop(|config| config.cluster.peer_address.to_string()),
        advertise = "cluster.advertise": Restart,
        initial_members = "cluster.initial_members": Restart,
        join = "cluster.join": Restart,
        ephemeral = "cluster.ephemeral": Stop(|config| config.cluster.ephemeral.to_string()),
        ephemeral_timeout = "cluster.ephemeral_timeout": Restart,
        heartbeat = "cluster.heartbeat": Restart,
        election_timeout_min = "cluster.election_timeout_min": Restart,
        election_timeout_max = "cluster.election_timeout_max": Restart,
        tls = "cluster.tls": Restart,
    }),
    keys!(AdminConfig (admin) {
        address = "admin.address": Restart,
        tokens = "admin.tokens": Reload,
        oidc = "admin.oidc": Restart,
        console = "admin.console": Restart,
        advertise = "admin.advertise": Restart,
        tls = "admin.tls": Restart,
    }),
    keys!(LocalConfig (local) {
        roots = "files": Reload,
        private_paths = "files": Reload,
        sockets = "files": Reload,
        kubernetes = "kubernetes": Reload,
        console_login = "admin.oidc.console": Reload,
        cache_memory = "cache.memory": Reload,
        request_memory = "requests.memory": Reload,
        buffers = "buffers": Reload,
        docker = "docker": Reload,
        zone = "zone": Reload,
        backup = "backup": Reload,
    } except checks_slashes, body_limits, header_limits),
];

fn absolute_data_dir(config: &NodeConfig) -> String {
    let dir = &config.data_dir;
    let absolute = dir.canonicalize().or_else(|_| std::path::absolute(dir));
    absolute.as_ref().unwrap_or(dir).display().to_string()
}

impl Key {
    /// Returns all keys. A key that sets several fields appears once for each.
    pub fn all() -> impl Iterator<Item = &'static Key> {
        SECTIONS.into_iter().flatten()
    }

    /// Returns true if a reload applies a new value.
    pub(crate) fn is_reloaded(&self) -> bool {
        matches!(self.applied, Reload)
    }
}

impl NodeConfig {
    /// Returns the keys whose values differ in `other`.
    pub fn differences(&self, other: &NodeConfig) -> Vec<&'static Key> {
        let differing = Key::all().filter(|key| (key.differs)(self, other));
        differing.unique_by(|key| key.name).collect()
    }

    /// Copies the keys that a reload applies from `new`.
    pub fn reload(&mut self, new: &NodeConfig) {
        for key in Key::all().filter(|key| key.is_reloaded()) {
            (key.copy)(self, new);
        }
    }

    /// Returns the values that a restart in place cannot change, by their keys.
    pub fn fixed_values(&self) -> BTreeMap<String, String> {
        let fixed = Key::all().filter_map(|key| match key.applied {
            Stop(text) => Some((key.name, text(self))),
            Reload | Restart => None,
        });
        // A restart binds the ports of resources too late to refuse a new address.
        let resources = self.listener_resources.iter();
        let address =
            resources.map(|section| ("listener_resources.address", section.address.to_string()));
        let all = fixed.chain(address);
        all.map(|(name, value)| (name.to_owned(), value)).collect()
    }
}
