//! The `kubernetes` section: the API servers that a `Discovery` can name.
//!
//! A kubeconfig can run programs, so only a node's own file may name one.

use std::collections::BTreeMap;
use std::path::PathBuf;

use raftgate_model::Name;

use super::ConfigError;
use super::file::KubernetesFile;
use super::validate::Checked;

/// One table of the section.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KubernetesConnection {
    /// The kubeconfig, or `None` for the pod's service account.
    pub kubeconfig: Option<PathBuf>,
    /// The context in the kubeconfig, if it is not the current one.
    pub context: Option<String>,
    /// The file from which the leader applies the `Discovery` of the same name.
    pub discovery: Option<PathBuf>,
}

pub(super) fn resolve(
    tables: BTreeMap<String, KubernetesFile>,
) -> Checked<BTreeMap<String, KubernetesConnection>> {
    let resolve = |(name, file): (String, KubernetesFile)| {
        let fail = |problem: &str| ConfigError::key(format!("kubernetes.{name}"), problem);
        Name::new(&name).map_err(|error| fail(&error.to_string()))?;
        if file.in_cluster == file.kubeconfig.is_some() {
            return Err(fail("needs either `in_cluster = true` or `kubeconfig`"));
        }
        if file.in_cluster && file.context.is_some() {
            return Err(fail("`context` needs `kubeconfig`"));
        }
        let KubernetesFile {
            kubeconfig,
            context,
            discovery,
            ..
        } = file;
        Ok((
            name,
            KubernetesConnection {
                kubeconfig,
                context,
                discovery,
            },
        ))
    };
    tables.into_iter().map(resolve).collect()
}
