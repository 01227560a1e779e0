//! Finds the services whose directory or socket this node lacks.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use super::problems::Rule;
use crate::api::Alert;
use crate::model::spec::socket_path;
use crate::model::{Kind, Name};
use crate::table::{Live, Snapshot};

const DISK_TIMEOUT: Duration = Duration::from_millis(200);

/// Whether a thread is still waiting for a disk.
static IS_CHECKING: AtomicBool = AtomicBool::new(false);

/// A path that a service needs, and its description.
type Need = (Name, PathBuf, String);

fn alert(service: &Name, problem: &str) -> Alert {
    let text = format!("Service {service} {problem}");
    let alert = Rule::ResourceNotServed.warning(text, "Its requests get 503.");
    alert.about(Kind::Service, service.as_str())
}

pub(super) fn of(live: &Live, table: &Snapshot) -> Vec<Alert> {
    let config = live.local_config();
    let mut alerts = Vec::new();
    let mut needs: Vec<Need> = Vec::new();
    for (name, options) in table.services_with_options() {
        if let Some(files) = &options.files {
            let key = format!("`files.roots.{}`", files.root);
            match config.roots.get(&files.root) {
                Some(root) => needs.push((
                    name.clone(),
                    root.join(&files.path),
                    format!("its directory in {key}"),
                )),
                None => alerts.push(alert(name, &format!("needs {key}"))),
            }
        }
        let endpoints = table
            .service(name)
            .into_iter()
            .flat_map(|it| &it.spec.endpoints);
        for path in endpoints.filter_map(|it| socket_path(&it.address)) {
            match config.sockets.contains(path) {
                true => needs.push((name.clone(), path.into(), format!("the socket {path}"))),
                false => alerts.push(alert(name, &format!("needs {path} in `files.sockets`"))),
            }
        }
    }
    let missing = missing(needs).into_iter();
    alerts.extend(missing.map(|(name, _, text)| alert(&name, &format!("lacks {text}"))));
    alerts
}

/// Returns the paths that do not exist, or none if a disk hangs.
fn missing(mut needs: Vec<Need>) -> Vec<Need> {
    if needs.is_empty() || IS_CHECKING.load(Ordering::Relaxed) {
        return Vec::new();
    }
    let (sender, receiver) = mpsc::sync_channel(0);
    let thread = std::thread::Builder::new().spawn(move || {
        needs.retain(|(_, path, _)| !path.exists());
        drop(sender.send(needs));
        IS_CHECKING.store(false, Ordering::Relaxed);
    });
    let result = receiver.recv_timeout(DISK_TIMEOUT);
    if result.is_err() && thread.is_ok() {
        // The thread cannot clear the flag before `receiver` is dropped.
        IS_CHECKING.store(true, Ordering::Relaxed);
    }
    result.unwrap_or_default()
}
