//! Finds the services whose directory or socket this node lacks, or must not serve.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use super::problems::Rule;
use crate::api::Alert;
use crate::config::LocalConfig;
use crate::model::spec::{Fallback, Files, socket_path};
use crate::model::{Kind, Name};
use crate::table::Snapshot;

const DISK_TIMEOUT: Duration = Duration::from_millis(200);
const LACKS_FALLBACK: &str = "lacks its fallback file";

/// Whether a thread is still waiting for a disk.
static IS_CHECKING: AtomicBool = AtomicBool::new(false);

/// A service, and a check of its path that may block. The check returns the problem.
type Need = (Name, Box<dyn FnOnce() -> Option<String> + Send>);

fn alert(service: &Name, problem: &str) -> Alert {
    let text = format!("Service {service} {problem}");
    let effect = match problem.starts_with(LACKS_FALLBACK) {
        true => "Requests for missing files get the gateway's own 404.",
        false => "Its requests get 503.",
    };
    let alert = Rule::ResourceNotServed.warning(text, effect);
    alert.about(Kind::Service, service.as_str())
}

pub(super) fn of(config: Arc<LocalConfig>, table: &Snapshot) -> Vec<Alert> {
    let of_kernel = config.problem_of_kernel();
    let mut alerts = Vec::new();
    let mut needs: Vec<Need> = Vec::new();
    for (name, options) in table.services_with_options() {
        if let Some(files) = &options.files {
            let confinement = table.confinement(name, files).to_owned();
            let (config, files) = (Arc::clone(&config), files.clone());
            match (config.roots.contains_key(&files.root), &of_kernel) {
                (false, _) => {
                    alerts.push(alert(name, &format!("needs `files.roots.{}`", files.root)))
                }
                (true, Some(problem)) => {
                    alerts.push(alert(name, &format!("is not served: {problem}")))
                }
                (true, None) => needs.push((
                    name.clone(),
                    Box::new(move || problem_of(&config, &files, &confinement)),
                )),
            }
        }
        let endpoints = table
            .service(name)
            .into_iter()
            .flat_map(|it| &it.spec.endpoints);
        for path in endpoints.filter_map(|it| socket_path(&it.address)) {
            match config.sockets.contains(path) {
                true => {
                    let path = path.to_owned();
                    let check = move || {
                        (!Path::new(&path).exists()).then(|| format!("lacks the socket {path}"))
                    };
                    needs.push((name.clone(), Box::new(check)));
                }
                false => alerts.push(alert(name, &format!("needs {path} in `files.sockets`"))),
            }
        }
    }
    alerts.extend(problems(needs).iter().map(|(name, text)| alert(name, text)));
    if let Some(problem) = of_kernel.filter(|_| alerts.is_empty()) {
        alerts.push(Rule::ResourceNotServed.warning("Files cannot be served", problem));
    }
    alerts
}

/// Returns the reason why the proxy does not serve a directory.
fn problem_of(config: &LocalConfig, files: &Files, confinement: &str) -> Option<String> {
    let key = format!("`files.roots.{}`", files.root);
    let root = config.roots.get(&files.root)?;
    if let Some(description) = config.overlap(root) {
        return Some(format!(
            "is not served, because {key} now overlaps {description}"
        ));
    }
    let real = ["", confinement, &files.path].map(|path| root.join(path).canonicalize());
    match real {
        [Ok(root), Ok(outer), Ok(inner)]
            if outer.starts_with(&root) && inner.starts_with(&outer) =>
        {
            match &files.fallback {
                Some(Fallback::File(file)) if !inner.join(&file.path).is_file() => {
                    Some(format!("{LACKS_FALLBACK} /{}", file.path))
                }
                _ => None,
            }
        }
        [_, _, Ok(_)] => Some(format!(
            "is not served, because its directory is a link that leaves {key} or its team's part of it"
        )),
        _ => Some(format!("lacks its directory in {key}")),
    }
}

/// Runs the checks, and returns no problems if a disk hangs.
fn problems(needs: Vec<Need>) -> Vec<(Name, String)> {
    if needs.is_empty() || IS_CHECKING.load(Ordering::Relaxed) {
        return Vec::new();
    }
    let (sender, receiver) = mpsc::sync_channel(0);
    let thread = std::thread::Builder::new().spawn(move || {
        let found = needs
            .into_iter()
            .filter_map(|(name, check)| Some((name, check()?)));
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
