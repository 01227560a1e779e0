//! The list of a node's background [tasks](Task), through which they start, stop and report a panic.

use std::sync::Arc;

use futures_util::future::join_all;
use raftgate_base::task::{End, Running, Task};
use raftgate_controllers::jwks::Issuers;
use raftgate_controllers::usage::Reporter;
use raftgate_controllers::{
    acme, backups, discovery, drains, judge, login_key, logouts, reseal, slow_start, trials, zones,
};
use raftgate_model::usage::Report;
use raftgate_raft::controller::{self, SessionKey};
use raftgate_table::policy::LogoutQueue;
use raftgate_table::troubles::Trouble;
use tokio::sync::{Mutex, mpsc};

use super::{Server, ServerError, huge_pages, series, system};

const INHERITED_REPORTS_MAX: usize = 1024;

/// The running tasks, and the queues of those that write for the proxy.
#[derive(Debug)]
pub(super) struct Tasks {
    running: Vec<Running>,
    pub(super) logouts: LogoutQueue,
    pub(super) queued_logouts: logouts::Queued,
    /// The queue for the usage that the old process of a restart has counted.
    pub(super) inherited_usage: mpsc::Sender<Report>,
}

impl Tasks {
    pub(super) fn new() -> Tasks {
        let (logouts, queued) = LogoutQueue::new();
        Tasks {
            running: Vec::new(),
            logouts,
            queued_logouts: Arc::new(Mutex::new(queued)),
            inherited_usage: mpsc::channel(1).0,
        }
    }

    /// Stops the tasks that have this `end`, and waits for them.
    pub(super) async fn stop(&mut self, end: End) {
        let due = self.running.extract_if(.., |task| task.end() == end);
        join_all(due.map(Running::stop)).await;
    }
}

impl Server {
    /// Returns all tasks of this node.
    pub(super) fn list_tasks(&mut self) -> Vec<Task> {
        let mut tasks = self.list_writers();
        let node = || self.node.clone();
        let live = || Arc::clone(&self.live);
        let metrics = || self.metrics.clone();
        let registries = discovery::Options {
            node: node(),
            live: live(),
            guards: Arc::clone(&self.guards),
            metrics: metrics(),
            settings: self.settings.clone(),
        };
        let issuers = Issuers {
            live: live(),
            keys: Arc::clone(&self.issuer_keys),
            metrics: metrics(),
        };
        tasks.extend([
            Task::new("certificates", self.certificates.clone().watch()),
            Task::new(
                "series",
                series::maintain(node(), live(), metrics(), Arc::clone(&self.records)),
            ),
            Task::new(
                "issuers",
                issuers.follow(self.config.data_dir.join("issuer-keys.json")),
            ),
            discovery::docker::task(registries.clone(), self.containers_settled.clone()),
            discovery::task(registries, Some(raftgate_kubernetes::EXTENSION)),
        ]);
        let states = self.member.as_ref().map(|member| member.states.clone());
        tasks.extend(
            states
                .map(|states| Task::new("huge-pages", huge_pages::enable_for_large_table(states))),
        );
        let admin = &self.admin.background;
        tasks.extend([
            Task::on_admin("verdicts", judge::run(admin.judge.clone(), metrics())),
            Task::on_admin("trials", trials::run(admin.trials.clone())),
            Task::on_admin(
                "drains",
                drains::running::run(node(), admin.members.clone()),
            ),
            Task::on_admin("guards", admin.check_guards()),
            Task::on_admin("key-check", admin.check_keys()),
            Task::on_admin("losses", admin.sample_losses()),
        ]);
        // An ephemeral node never leads, and writes no backups.
        if !self.node.is_ephemeral() {
            tasks.extend([
                controller::task(node(), || SessionKey),
                slow_start::task(node(), live()),
                login_key::task(node(), live()),
                reseal::task(node(), self.live.keyring()),
                Task::on_admin("zones", zones::run(node(), live(), admin.members.clone())),
                Task::on_admin("backups", backups::run(admin.backups.clone(), node())),
                Task::on_admin("exports", admin.record_files(node())),
            ]);
            // ACME would remove the certificates that a held revision does not request.
            if self.live.held().is_none() {
                tasks.push(acme::task(node(), live(), metrics(), self.settings.clone()));
            }
        }
        tasks
    }

    /// Returns the tasks that write what the proxy has counted or promised.
    fn list_writers(&mut self) -> Vec<Task> {
        let dir = &self.config.data_dir;
        let (sender, inherited) = mpsc::channel(INHERITED_REPORTS_MAX);
        self.tasks.inherited_usage = sender;
        let usage = Reporter::new(
            self.node.clone(),
            Arc::clone(&self.live),
            dir.join("usage.json"),
            inherited,
        );
        let logouts = logouts::Writer {
            node: self.node.clone(),
            live: Arc::clone(&self.live),
            metrics: self.metrics.clone(),
            file: dir.join("logouts.json"),
        };
        vec![
            usage.task(),
            logouts.task(Arc::clone(&self.tasks.queued_logouts)),
        ]
    }

    /// Starts tasks, whose panics then appear in `status` and the metrics.
    pub(super) fn start_tasks(&mut self, tasks: Vec<Task>) -> Result<(), ServerError> {
        for task in tasks {
            let live = Arc::clone(&self.live);
            let name = task.name();
            let _entered = task.is_for_admin().then(|| self.admin.handle.enter());
            let started = task.start(move || live.troubles().add(Trouble::Task, name.to_owned()));
            self.tasks
                .running
                .push(started.map_err(system("the thread of a background task"))?);
        }
        Ok(())
    }

    /// Lets the writers send or save what they have.
    pub(super) async fn flush_writers(&mut self) {
        // After a cancelled restart, the proxy has outlived the first writers.
        if self.member.is_none() {
            let writers = self.list_writers();
            if let Err(error) = self.start_tasks(writers) {
                tracing::error!(%error, "the last usage and logouts are lost");
            }
        }
        self.tasks.stop(End::BeforeRaft).await;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::future::pending;

    use raftgate_config::NodeConfig;
    use raftgate_testing::cluster::Testbed;
    use raftgate_testing::wait::{TIMEOUT, until};

    use super::*;
    use crate::Launch;

    async fn assemble(testbed: &Testbed) -> (Server, Vec<Task>) {
        let file = testbed.founder(1, 1, "tasks", "").config_file();
        let config = NodeConfig::parse(&std::fs::read_to_string(&file).unwrap(), &file).unwrap();
        Server::assemble(config, Launch::default(), pending())
            .await
            .unwrap()
            .unwrap()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn each_task_stops_while_raft_still_runs() {
        let testbed = Testbed::new("", std::env::temp_dir());
        let (mut server, tasks) = assemble(&testbed).await;
        let names = Vec::from_iter(tasks.iter().map(Task::name));
        server.start_tasks(tasks).unwrap();
        until("the node leads", || server.node.leading_term().is_some()).await;
        for (task, name) in std::mem::take(&mut server.tasks.running)
            .into_iter()
            .zip(names)
        {
            tokio::time::timeout(TIMEOUT, task.stop())
                .await
                .expect(name);
        }
        assert_eq!(server.live.troubles().get(Trouble::Task), [""; 0]);
        server.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_panic_of_each_task_is_reported() {
        let testbed = Testbed::new("", std::env::temp_dir());
        let (mut server, tasks) = assemble(&testbed).await;
        let names = BTreeSet::from_iter(tasks.iter().map(Task::name));
        assert_eq!(names.len(), tasks.len(), "each task has its own name");
        server
            .start_tasks(tasks.into_iter().map(Task::with_panic).collect())
            .unwrap();
        until("all panics", || {
            server.live.troubles().get(Trouble::Task).len() == names.len()
        })
        .await;
        server.admin.open();
        let tls = raftgate_identity::tls::client_config(&Default::default()).unwrap();
        let client = reqwest::Client::builder().tls_backend_preconfigured(tls);
        let client = client.no_proxy().build().unwrap();
        let get = async |path| {
            let response = client
                .get(format!("http://{}{path}", server.addresses.admin))
                .send();
            response.await.unwrap().text().await.unwrap()
        };
        let status = get("/v1/status").await;
        for name in &names {
            assert!(
                status.contains(&format!("The background task {name} has panicked")),
                "{name}: {status}"
            );
        }
        assert!(
            get("/metrics")
                .await
                .contains(&format!("raftgate_tasks_panicked {}", names.len()))
        );
        server.stop().await;
    }
}
