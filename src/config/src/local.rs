//! The `files` section: the directories and sockets of this machine that resources may use.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use raftgate_model::Name;
use raftgate_observe::kept::KEPT_BYTES_DEFAULT;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;

use super::file::FilesFile;
use super::validate::Checked;
use super::{ConfigError, KubernetesConnection, NodeConfig};

/// The keys that describe this machine's resources.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalConfig {
    /// The directories from which services may serve files, by name.
    pub roots: BTreeMap<Name, PathBuf>,
    /// The node's data and secrets, each with its description. No root may overlap them.
    pub private_paths: Vec<(&'static str, PathBuf)>,
    /// The paths of the Unix sockets that may be endpoints.
    pub sockets: BTreeSet<String>,
    /// The listeners without `escaped_slashes`, which forward `%2F` if that is safe. The server
    /// updates it when it opens listeners.
    pub checks_slashes: BTreeSet<String>,
    /// The limits that the file's listeners have for a body.
    pub body_limits: BTreeMap<String, u64>,
    /// The limit that each listener has for a request's headers.
    pub header_limits: BTreeMap<String, usize>,
    /// The API servers of Kubernetes, by name.
    pub kubernetes: BTreeMap<String, KubernetesConnection>,
    /// The section `admin.oidc.console`.
    pub console_login: Option<ConsoleLogin>,
    /// The key `cache.memory`, in bytes.
    pub cache_memory: Option<u64>,
    /// The key `requests.memory`, in bytes.
    pub request_memory: Option<u64>,
    /// The section `buffers`.
    pub buffers: super::BufferConfig,
    /// The key `docker.socket`.
    pub docker: Option<super::DockerSocket>,
    /// The key `zone`.
    pub zone: Option<String>,
    /// The schedule of backups, if there is one.
    pub backup: Option<super::BackupConfig>,
}

impl LocalConfig {
    /// Returns the memory for cached responses, in bytes.
    pub fn cache_bytes(&self) -> u64 {
        self.cache_memory
            .unwrap_or_else(|| raftgate_base::memory::share(8) as u64)
    }

    /// Returns the description of the private path that `root` overlaps now. A root may be a link that
    /// is changed later. This blocks.
    pub fn overlap(&self, root: &Path) -> Option<&'static str> {
        let root = real(root);
        let overlaps = |path: &Path| path.starts_with(&root) || root.starts_with(path);
        let found = self
            .private_paths
            .iter()
            .find(|(_, path)| overlaps(&real(path)));
        found.map(|(description, _)| *description)
    }

    /// Returns the problem if there are roots, but this process cannot open files below them safely.
    pub fn problem_of_kernel(&self) -> Option<String> {
        self.roots.first_key_value()?;
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let error = openat2(CWD, "/", flags, Mode::empty(), ResolveFlags::NO_MAGICLINKS).err();
        error
            .filter(|it| matches!(*it, Errno::NOSYS | Errno::PERM))
            .map(|_| {
                "`files.roots` cannot be served, because the system call `openat2` is not \
                 available; use Linux 5.6 or later, allow the call in a container's seccomp \
                 profile, and remove `RestrictSUIDSGID` from a systemd unit"
                    .to_owned()
            })
    }
}

impl NodeConfig {
    /// Returns the memory for failed and slow requests, in bytes.
    pub fn request_bytes(&self) -> u64 {
        let default = if self.shapes { KEPT_BYTES_DEFAULT } else { 0 };
        self.local.request_memory.unwrap_or(default)
    }
}

/// Validates `requests.memory`.
pub(super) fn request_memory(file: &super::file::MemoryFile) -> Checked<Option<u64>> {
    match file.memory.map(|size| size.0) {
        Some(bytes @ 1..) if !(64 << 10..=128 << 20).contains(&bytes) => Err(ConfigError::key(
            "requests.memory",
            "must be 0, or from \"64KiB\" to \"128MiB\"",
        )),
        bytes => Ok(bytes),
    }
}

/// Validates `cache.memory`.
pub(super) fn cache_memory(file: &super::file::MemoryFile) -> Checked<Option<u64>> {
    match file.memory.map(|size| size.0) {
        Some(..1_048_576) => Err(ConfigError::key(
            "cache.memory",
            "must be at least \"1MiB\"",
        )),
        bytes => Ok(bytes),
    }
}

/// The settings with which the console sends its users to the provider of `admin.oidc`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsoleLogin {
    /// A file with the client's secret, which is read at each login. A public client has none.
    pub client_secret_file: Option<PathBuf>,
    /// The scopes to request in addition to `openid`.
    pub scopes: Vec<String>,
}

impl ConsoleLogin {
    pub(super) fn of(file: super::file::ConsoleLoginFile) -> ConsoleLogin {
        let default_scopes = || vec!["email".to_owned(), "profile".to_owned()];
        ConsoleLogin {
            client_secret_file: file.client_secret_file,
            scopes: file.scopes.unwrap_or_else(default_scopes),
        }
    }
}

/// Validates the `files` section and adds it. `own_file` is the configuration file, which may contain
/// tokens.
pub(super) fn add_files(
    node: &mut NodeConfig,
    file: FilesFile,
    own_file: Option<&Path>,
) -> Checked<()> {
    if !file.roots.is_empty() {
        let private = private_paths(node, own_file);
        node.local.private_paths = private
            .map(|(description, path)| (description, path.to_owned()))
            .collect();
    }
    let config = &mut node.local;
    for (name, path) in file.roots {
        let fail = |problem: String| ConfigError::key(format!("files.roots.{name}"), problem);
        if let Some(description) = config.overlap(&path) {
            return Err(fail(format!(
                "overlaps {description}, which clients could download; choose another directory"
            )));
        }
        config
            .roots
            .insert(Name::new(&name).map_err(|it| fail(it.to_string()))?, path);
    }
    let socket = |text: String| {
        let path = text.trim_start_matches("unix:");
        let mut parts = path.split('/');
        match parts.next() == Some("")
            && parts.all(|it| !matches!(it, "" | "." | ".."))
            && !path.is_empty()
        {
            true => Ok(path.to_owned()),
            false => Err(ConfigError::key(
                "files.sockets",
                format!("{text:?} must be a plain absolute path, such as /run/app.sock"),
            )),
        }
    };
    config.sockets = file
        .sockets
        .into_iter()
        .map(socket)
        .collect::<Checked<_>>()?;
    Ok(())
}

/// Returns the node's data and secrets, each with its description.
fn private_paths<'a>(
    node: &'a NodeConfig,
    own_file: Option<&'a Path>,
) -> impl Iterator<Item = (&'static str, &'a Path)> {
    let secrets = node
        .secrets
        .key_file
        .iter()
        .chain(&node.secrets.previous_key_files);
    let credentials = node
        .acme
        .cloudflare
        .values()
        .chain(node.acme.route53.values());
    let tokens = node
        .acme
        .identities
        .values()
        .filter_map(|entry| entry.token_file.as_deref());
    let in_cluster = Path::new("/var/run/secrets/kubernetes.io");
    let connections = node.local.kubernetes.values();
    let kubeconfigs =
        connections.map(move |connection| connection.kubeconfig.as_deref().unwrap_or(in_cluster));
    let login = node.local.console_login.as_ref();
    let client_secret = login.and_then(|login| login.client_secret_file.as_deref());
    [
        ("`data_dir`", Some(node.data_dir.as_path())),
        (
            "`cluster.tls.key`",
            node.cluster.tls.as_ref().map(|it| it.key.as_path()),
        ),
        (
            "`admin.tls.key`",
            node.admin.tls.as_ref().map(|it| it.key.as_path()),
        ),
        (
            "`cluster.tls.ca_key`",
            node.renewal
                .as_ref()
                .map(|renewal| renewal.ca_key.as_path()),
        ),
        (
            "`backup.dir`",
            node.local
                .backup
                .as_ref()
                .map(|backup| backup.dir.as_path()),
        ),
        (
            "`tracing.key`",
            node.tracing
                .as_ref()
                .and_then(|tracing| Some(tracing.keys.tls.identity.as_ref()?.1.as_path())),
        ),
        ("the configuration file", own_file),
        ("/proc", Some(Path::new("/proc"))),
    ]
    .into_iter()
    .filter_map(|(description, path)| Some((description, path?)))
    .chain(secrets.map(|path| ("a key file in `secrets`", path.as_path())))
    .chain(credentials.map(|it| ("a file in `acme`", it.file.as_path())))
    .chain(tokens.map(|path| ("the token of an `identity` in `acme`", path)))
    .chain(kubeconfigs.map(|path| ("the credentials in `kubernetes`", path)))
    .chain(client_secret.map(|path| ("`admin.oidc.console.client_secret_file`", path)))
}

/// Returns an absolute path without links. Its last parts need not exist yet.
pub(super) fn real(path: &Path) -> PathBuf {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| PathBuf::from("/"));
    let mut real = PathBuf::new();
    for part in absolute.components() {
        match part {
            Component::ParentDir => drop(real.pop()),
            part => real.push(part),
        }
        real = real.canonicalize().unwrap_or(real);
    }
    real
}
