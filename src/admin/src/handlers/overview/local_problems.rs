//! Finds the services whose directory or socket this node lacks, or must not serve.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use raftgate_checks::{Cause, Finding, codes};
use raftgate_config::{LocalConfig, NodeConfig};
use raftgate_model::spec::{Fallback, Files, socket_path};
use raftgate_model::{Kind, Name};
use raftgate_table::{Service, Snapshot};

const DISK_TIMEOUT: Duration = Duration::from_millis(200);

/// Whether a thread is still waiting for a disk.
static IS_CHECKING: AtomicBool = AtomicBool::new(false);

/// A check of a service's path that may block.
type Need = Box<dyn FnOnce() -> Option<Finding> + Send>;

fn unusable(service: &Name, problem: &str) -> Finding {
    codes::path_unavailable((Kind::Service, service), problem)
        .caused_by(Cause::Service(service.to_string()))
}

pub(super) fn of(config: Arc<NodeConfig>, table: &Snapshot) -> Vec<Finding> {
    let of_kernel = config.local.problem_of_kernel();
    let mut findings = Vec::new();
    let mut needs: Vec<Need> = Vec::new();
    let is_local = |service: &&Arc<Service>| {
        let mut endpoints = service.spec.endpoints.iter();
        service.spec.files.is_some()
            || endpoints.any(|endpoint| socket_path(&endpoint.address).is_some())
    };
    let mut local = Vec::from_iter(table.services().filter(is_local));
    local.sort_by_key(|service| &service.id.name);
    for service in local {
        let name = &service.id.name;
        if let Some(files) = &service.spec.files {
            let confinement = table.confinement(name, files).to_owned();
            let (config, files) = (Arc::clone(&config), files.clone());
            match (config.local.roots.contains_key(&files.root), &of_kernel) {
                (false, _) => findings.push(unusable(
                    name,
                    &format!("needs `files.roots.{}`", files.root),
                )),
                (true, Some(problem)) => {
                    findings.push(unusable(name, &format!("is not served: {problem}")))
                }
                (true, None) => {
                    let name = name.clone();
                    needs.push(Box::new(move || {
                        problem_of(&name, &config.local, &files, &confinement)
                    }));
                }
            }
        }
        let endpoints = service.spec.endpoints.iter();
        for path in endpoints.filter_map(|it| socket_path(&it.address)) {
            match config.local.sockets.contains(path) {
                true => {
                    let path = path.to_owned();
                    let missing = unusable(name, &format!("lacks the socket {path}"));
                    needs.push(Box::new(move || {
                        (!Path::new(&path).exists()).then_some(missing)
                    }));
                }
                false => findings.push(unusable(name, &format!("needs {path} in `files.sockets`"))),
            }
        }
    }
    findings.extend(problems(needs));
    if let Some(problem) = of_kernel.filter(|_| findings.is_empty()) {
        findings.push(codes::files_unsupported(problem));
    }
    findings
}

/// Returns the reason why the proxy does not serve a directory.
fn problem_of(
    name: &Name,
    config: &LocalConfig,
    files: &Files,
    confinement: &str,
) -> Option<Finding> {
    let unavailable = |problem: String| Some(unusable(name, &problem));
    let key = format!("`files.roots.{}`", files.root);
    let root = config.roots.get(&files.root)?;
    if let Some(description) = config.overlap(root) {
        return unavailable(format!(
            "is not served, because {key} now overlaps {description}"
        ));
    }
    let real = ["", confinement, &files.path].map(|path| root.join(path).canonicalize());
    match real {
        [Ok(root), Ok(outer), Ok(inner)]
            if outer.starts_with(&root) && inner.starts_with(&outer) =>
        {
            match &files.fallback {
                Some(Fallback::File(file)) if !inner.join(&file.path).is_file() => Some(
                    codes::missing_fallback_file((Kind::Service, name), &*file.path),
                ),
                _ => None,
            }
        }
        [_, _, Ok(_)] => unavailable(format!(
            "is not served, because its directory is a link that leaves {key} or its team's part \
             of it"
        )),
        _ => unavailable(format!("lacks its directory in {key}")),
    }
}

/// Runs the checks, and returns no problems if a disk hangs.
fn problems(needs: Vec<Need>) -> Vec<Finding> {
    if needs.is_empty() || IS_CHECKING.load(Ordering::Relaxed) {
        return Vec::new();
    }
    let (sender, receiver) = mpsc::sync_channel(0);
    let thread = std::thread::Builder::new().spawn(move || {
        let found = needs.into_iter().filter_map(|check| check());
        drop(sender.send(Vec::from_iter(found)));
        IS_CHECKING.store(false, Ordering::Relaxed);
    });
    let result = receiver.recv_timeout(DISK_TIMEOUT);
    if result.is_err() && thread.is_ok() {
        // The thread cannot clear the flag before `receiver` is dropped.
        IS_CHECKING.store(true, Ordering::Relaxed);
    }
    result.unwrap_or_default()
}
