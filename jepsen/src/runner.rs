//! Runs one test from setup to verdict.
//!
//! The runner starts the cluster, the clients and the faults. It then heals all faults, measures
//! the recovery time, exercises every key once more at every node, and runs the checkers. Each
//! phase has a time limit. A suite failure is returned as an error, whereas a gateway failure is
//! reported as a verdict.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use rustix::process::Signal;
use tokio::sync::watch;

use crate::backend::Backend;
use crate::client::put_service;
use crate::cluster::isolation::{Isolation, memory_directory};
use crate::cluster::{Cluster, Settings, slow_syncs, wait_for};
use crate::history::{Event, Kind, Op};
use crate::injectable;
use crate::journal::Journal;
use crate::nemesis::{self, Fault, FaultContext, Plan};
use crate::phases::Phases;
use crate::played::Played;
use crate::record::Recorder;
use crate::request::{self, Circumstances, Request};
use crate::scheduling_monitor::SchedulingMonitor;
use crate::terminal::say;
use crate::test::{Results, Test, Workload};
use crate::workload::{self, TestContext};
use crate::{check, report, routes};

/// The time limit for a new cluster to form.
const FORM_TIMEOUT: Duration = Duration::from_secs(60);
/// The time limit for all setup before the first fault.
const SETUP_TIMEOUT: Duration = Duration::from_secs(90);
/// The time limit for a healed cluster to recover.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The time limit for the last faults to finish after the fault phase ends. It covers the longest
/// wait for a snapshot.
const FAULTS_TIMEOUT: Duration = Duration::from_secs(150);
/// How long clients keep running after the last fault.
const AFTERMATH: Duration = Duration::from_secs(2);
/// The time limit for clients to finish their in-flight operations.
const CLIENTS_TIMEOUT: Duration = Duration::from_secs(20);
/// The time limit for healing all faults, including waiting for each node to respond or exit.
const HEAL_TIMEOUT: Duration = Duration::from_secs(90);
/// The time limit for a started node's first response.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The time limit for the final writes and reads.
const FINAL_TIMEOUT: Duration = Duration::from_secs(90);
/// The time limit for killing all nodes and unmounting their disks.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The cluster settings and the result directory for tests.
#[derive(Debug, Clone)]
pub(crate) struct TestEnvironment {
    pub(crate) settings: Settings,
    pub(crate) store: PathBuf,
}

/// The results and history of a finished test.
#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) results: Results,
    pub(crate) directory: PathBuf,
    pub(crate) history: Vec<Event>,
    /// The faults that cannot be injected here, with the reasons.
    pub(crate) not_injectable: Vec<(Fault, String)>,
}

/// Runs a test and writes all its files.
pub(crate) async fn run(request: &Request, test_env: &TestEnvironment) -> anyhow::Result<Finished> {
    let time = format!("{:.3}", jiff::Timestamp::now()).replace(':', "");
    let directory = test_env.store.join(request.name()).join(time);
    std::fs::create_dir_all(&directory)
        .with_context(|| format!("create {}", directory.display()))?;
    let mut test_env = test_env.clone();
    if request.acts_on_connections() && test_env.settings.isolation != Isolation::Loopback {
        test_env.settings.isolation = Isolation::Loopback;
        say!(
            "{} acts on TCP connections: using loopback addresses with a proxy for each link",
            request.nemesis.join(",")
        );
    }
    let Settings {
        binary,
        other_binary,
        isolation,
        environment,
        ..
    } = test_env.settings.clone();
    let binary = Some(binary);
    let isolation = Some(isolation.into());
    request.save(
        &directory,
        Circumstances {
            binary,
            other_binary,
            isolation,
            environment,
        },
    )?;
    let test = Test {
        workload: request::workload(&request.workload).map_err(anyhow::Error::msg)?,
        nemeses: request
            .nemesis
            .iter()
            .filter(|name| *name != "none")
            .cloned()
            .collect(),
        nodes: request.nodes,
        seconds: request.time,
        seed: request.seed,
        isolation: test_env.settings.isolation.name().to_owned(),
        command: format!(
            "cargo run -p raftgate-jepsen -- replay {}",
            directory.display()
        ),
    };
    report::write_test(&directory, &test)?;
    say!("{}", request.arguments());
    say!("results in {}", directory.display());
    let not_injectable = injectable::refused(request, &test_env.settings, test.workload);
    if !not_injectable.is_empty() {
        let results = Results {
            verdicts: vec![injectable::not_run(&not_injectable)],
            numbers: Vec::new(),
        };
        report::write_results(&directory, &test, &results)?;
        return Ok(Finished {
            results,
            directory,
            history: Vec::new(),
            not_injectable,
        });
    }
    let mut settings = test_env.settings.clone();
    settings.nodes = request.nodes;
    settings.spares = match test.workload {
        Workload::Membership => workload::membership::SPARES,
        Workload::Ephemeral | Workload::Trials => workload::ephemeral::NODES,
        _ => 0,
    };
    settings.ephemeral = matches!(test.workload, Workload::Ephemeral | Workload::Trials);
    settings.logs.clone_from(&directory);
    // All images share the host's disk, where even deleting a file can delay every node's syncs
    // for longer than a rolling restart may interrupt writes.
    if request.is_rolling() && settings.isolation == Isolation::Namespaces {
        settings.scratch = memory_directory(&settings.scratch);
    }
    settings
        .scratch
        .push(directory.file_name().context("a directory with a name")?);
    if !request.has(Fault::acts_on_clocks) {
        settings.faketime = None;
    }
    if request.has(Fault::slows_syncs) {
        slow_syncs::preload(&mut settings).await?;
    }
    let cluster = Arc::new(
        Cluster::create(settings)
            .await
            .context("prepare the cluster")?,
    );
    let mut phases = Phases::default();
    let recorder = Arc::new(Recorder::new());
    let mut journal = Journal::create(&directory, &recorder)?;
    let monitor = SchedulingMonitor::start(&recorder)?;
    let played = tokio::select! {
        played = play(request, &cluster, &recorder, &mut phases) => played,
        error = journal.keep() => Err(error),
    };
    // Keep the nodes' data after a failure, for debugging.
    let kept = (!played.as_ref().is_ok_and(Played::passed)).then_some(directory.as_path());
    let stopped = phases.run("stop", STOP_TIMEOUT, stop(&cluster, kept)).await;
    let scratch = cluster.settings.scratch.clone();
    drop(cluster);
    let played = played?;
    if stopped.transpose()?.is_some() {
        std::fs::remove_dir_all(&scratch).context("remove the cluster's files")?;
    }
    let mut verdicts = vec![played.verdict(), played.nodes(), phases.verdict()];
    verdicts.extend(played.membership(test.workload, &recorder.events()));
    verdicts.extend(played.invariant.clone());
    recorder.finish(|before| Op::End {
        verdicts,
        stalls: monitor.stalls(),
        seal: Some(report::seal(before)),
    });
    journal.catch_up()?;
    let history = recorder.events();
    let mut results = check::judge(&test, &history);
    if let Some(recovery) = played.recovery {
        results
            .numbers
            .push(("final-recovery-seconds".to_owned(), recovery.as_secs_f64()));
    }
    report::write(&directory, &test, &history, &results)?;
    Ok(Finished {
        results,
        directory,
        history,
        not_injectable: played.not_injectable,
    })
}

async fn play(
    request: &Request,
    cluster: &Arc<Cluster>,
    recorder: &Arc<Recorder>,
    phases: &mut Phases,
) -> anyhow::Result<Played> {
    let (stop_clients, clients_stop) = watch::channel(false);
    let (stop_faults, faults_stop) = watch::channel(false);
    let mut played = Played::default();
    let setup = set_up(request, cluster, recorder, clients_stop);
    let (context, changes) = match phases
        .run("setup", SETUP_TIMEOUT, setup)
        .await
        .transpose()?
    {
        Some(Ok(prepared)) => prepared,
        unprepared => {
            played.wrong.extend(unprepared.and_then(Result::err));
            played.ended = ended_nodes(cluster).await;
            return Ok(played);
        }
    };
    played.no_changes = changes;
    let fault_context = FaultContext::new(TestContext {
        stop: faults_stop,
        ..context.clone()
    });
    let usable = |fault| nemesis::refusal(fault, &cluster.settings, context.workload).is_none();
    let plan = Plan::new(
        &request.nemesis,
        request.seed,
        Duration::from_secs(request.time),
        usable,
    )?;
    let mut clients = workload::start(&context)?;
    let length = Duration::from_secs(request.time);
    let faults = phases.run(
        "faults",
        length + FAULTS_TIMEOUT,
        nemesis::play(&fault_context, plan),
    );
    let end = async {
        watch_progress(recorder, length).await;
        stop_faults.send_replace(true);
    };
    let (faults, ()) = tokio::join!(faults, end);
    faults.transpose()?;
    tokio::time::sleep(AFTERMATH).await;
    stop_clients.send_replace(true);
    let ended = phases.run("clients", CLIENTS_TIMEOUT, async {
        while let Some(client) = clients.join_next().await {
            client.context("a client")?;
        }
        anyhow::Ok(())
    });
    ended.await.transpose()?;
    // Abort any clients that did not finish in time.
    clients.shutdown().await;
    let notes = fault_context.notes();
    for line in notes.seen {
        say!("  {line}");
    }
    played.not_injectable = notes.not_injectable;
    played.wrong = notes.wrong;
    played.ended = notes.ended;
    conclude(&context, phases, &mut played).await?;
    Ok(played)
}

/// Forms the cluster and writes every route once. If the workload cannot change the membership,
/// also returns the reason. The inner error describes a gateway failure.
async fn set_up(
    request: &Request,
    cluster: &Arc<Cluster>,
    recorder: &Arc<Recorder>,
    stop: watch::Receiver<bool>,
) -> anyhow::Result<Result<(TestContext, Option<String>), String>> {
    let workload = request::workload(&request.workload).map_err(anyhow::Error::msg)?;
    for id in cluster.members() {
        cluster.start(id).await?;
    }
    if let Err(missing) = cluster.wait_recovered(FORM_TIMEOUT).await {
        return Ok(Err(format!(
            "the cluster did not form within {FORM_TIMEOUT:?}: {missing}"
        )));
    }
    let mut backends = Vec::new();
    for name in routes::services() {
        let backend = Backend::start(name, &cluster.suite_host).await?;
        put_service(cluster, &backend.name, &backend.address.to_string()).await?;
        backends.push(backend);
    }
    match workload {
        Workload::Endpoints => workload::endpoints::set_up(cluster).await?,
        Workload::Limits => workload::limits::set_up(cluster).await?,
        Workload::Tokens => workload::tokens::set_up(cluster).await?,
        Workload::Listeners => workload::listeners::set_up(cluster).await?,
        _ => {}
    }
    let changes = match workload {
        Workload::Membership => workload::membership::refusal(cluster).await,
        _ => None,
    };
    recorder.begin();
    let context = TestContext {
        cluster: Arc::clone(cluster),
        recorder: Arc::clone(recorder),
        workload,
        seed: request.seed,
        nodes: request.nodes,
        spares: if changes.is_none() && !cluster.settings.ephemeral {
            cluster.settings.spares
        } else {
            0
        },
        backends: Arc::new(backends),
        added: Arc::default(),
        endpoints: Arc::default(),
        limits: Arc::default(),
        tokens: Arc::default(),
        listeners: Arc::default(),
        cache: Arc::default(),
        deploys: Arc::default(),
        quotas: Arc::default(),
        capacity: Arc::default(),
        trials: Arc::default(),
        stop,
    };
    Ok(match workload::initial_writes(&context).await? {
        None => Ok((context, changes)),
        Some(refused) => Err(refused),
    })
}

/// Heals all faults, measures the recovery time, and exercises every key at every running node.
async fn conclude(
    context: &TestContext,
    phases: &mut Phases,
    played: &mut Played,
) -> anyhow::Result<()> {
    let cluster = &context.cluster;
    let Some(ended) = phases
        .run("heal", HEAL_TIMEOUT, heal(cluster))
        .await
        .transpose()?
    else {
        return Ok(());
    };
    let healed = Instant::now();
    // Skip exits that a fault has already reported under its own name.
    let is_unreported = |exit: &String| {
        !played
            .ended
            .iter()
            .any(|known| known.ends_with(exit.as_str()))
    };
    let ended: Vec<String> = ended.into_iter().filter(is_unreported).collect();
    played.ended.extend(ended);
    for id in cluster.members() {
        if !cluster.node(id).runs().await {
            // Continue the final checks without this node.
            cluster.set_member(id, false);
        }
    }
    if cluster.members().is_empty() {
        return Ok(());
    }
    if let Err(missing) = cluster.wait_recovered(RECOVERY_TIMEOUT).await {
        phases.was_late("recovery", RECOVERY_TIMEOUT, &missing);
        return Ok(());
    }
    let recovery = healed.elapsed();
    let finals = phases.run("final reads", FINAL_TIMEOUT, async {
        let mut wrong = workload::check_each_key(context).await?;
        if let Err(missing) = cluster.wait_recovered(RECOVERY_TIMEOUT).await {
            wrong.push(format!("after the last writes: {missing}"));
        }
        wrong.extend(workload::check_each_node(context).await?);
        if context.workload == Workload::Endpoints {
            wrong.extend(workload::endpoints::conclude(context).await);
        }
        if context.workload == Workload::Watch {
            wrong.extend(workload::watches::conclude(context).await?);
        }
        if matches!(context.workload, Workload::Ephemeral | Workload::Trials) {
            wrong.extend(workload::ephemeral::conclude(context).await);
        }
        if context.workload == Workload::Listeners {
            wrong.extend(workload::listeners::conclude(context).await);
        }
        if context.workload == Workload::Quotas {
            wrong.extend(workload::quotas::conclude(context).await);
        }
        if context.workload == Workload::Capacity {
            wrong.extend(workload::capacity::conclude(context).await);
        }
        if context.workload == Workload::Deploys {
            wrong.extend(workload::deploys::conclude(context));
        }
        if context.workload == Workload::Cache {
            wrong.extend(workload::cache::conclude(context));
        }
        played.invariant = match context.workload {
            Workload::Limits => Some(workload::limits::conclude(context).await?),
            Workload::Tokens => Some(workload::tokens::conclude(context).await),
            Workload::Trials => Some(workload::trials::conclude(context).await),
            _ => None,
        };
        anyhow::Ok(wrong)
    });
    if let Some(wrong) = finals.await.transpose()? {
        played.wrong.extend(wrong);
        played.recovery = Some(recovery);
    }
    Ok(())
}

/// Undoes any remaining effects of faults, and starts every stopped member. Returns all unexpected
/// exits so far.
async fn heal(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    cluster.network.heal().await?;
    for id in cluster.members() {
        let node = cluster.node(id);
        if node.runs().await {
            // SIGCONT is harmless if the process is not paused.
            node.signal(Signal::CONT).await?;
        }
        node.disk.mend().await?;
        if node.disk.is_image() && node.disk.is_dead() {
            if node.runs().await {
                node.kill().await?;
            }
            node.disk.unmount().await?;
            node.disk.mount().await?;
        }
        if !node.runs().await {
            cluster.start(id).await?;
        }
    }
    for id in cluster.members() {
        let node = cluster.node(id);
        // If a node neither responds nor exits, the recovery check will report it.
        wait_for(START_TIMEOUT, || async {
            (!node.runs().await || cluster.get(id, "/v1/cluster").await.is_some()).then_some(())
        })
        .await;
    }
    Ok(ended_nodes(cluster).await)
}

/// Describes all unexpected member exits, including exits of members that have since been
/// restarted.
async fn ended_nodes(cluster: &Cluster) -> Vec<String> {
    let mut ended = Vec::new();
    for id in cluster.members() {
        ended.extend(cluster.node(id).ends_by_itself().await);
    }
    ended
}

/// Stops the cluster. If `kept` is set, first copies the nodes' data to that directory.
async fn stop(cluster: &Cluster, kept: Option<&Path>) -> anyhow::Result<()> {
    if let Some(directory) = kept {
        keep_data(cluster, directory).await;
    }
    cluster.destroy().await
}

/// Prints progress every few seconds until the test's duration has elapsed.
async fn watch_progress(recorder: &Recorder, length: Duration) {
    let mut printed = 0;
    loop {
        let left = length.saturating_sub(recorder.elapsed());
        tokio::time::sleep(left.min(PROGRESS_INTERVAL)).await;
        let events = recorder.events_from(printed);
        for event in &events {
            if let Op::Fault {
                name,
                nodes,
                heals,
                detail,
            } = &event.op
                && event.kind != Kind::Invoke
            {
                let action = if *heals { "healed" } else { "broke " };
                let error = event
                    .error
                    .as_deref()
                    .map(|error| format!("failed: {error}"))
                    .unwrap_or_default();
                say!(
                    "  {:6.1} s {action} {name} {nodes:?} {detail}{error}",
                    event.time as f64 / 1e9
                );
            }
        }
        printed += events.len();
        let counts = recorder.counts();
        say!(
            "  {:6.1} s {} ok, {} failed, {} unknown",
            recorder.elapsed().as_secs_f64(),
            counts.ok,
            counts.fail,
            counts.info
        );
        if left.is_zero() {
            return;
        }
    }
}

/// Copies each node's data next to the logs, skipping nodes whose data cannot be copied.
async fn keep_data(cluster: &Cluster, directory: &Path) {
    for node in &cluster.nodes {
        if node.runs().await && node.kill().await.is_err() {
            continue;
        }
        let kept = directory.join(format!("node{}.data", node.id));
        if let Err(error) =
            crate::cluster::shell::run("cp", &[Path::new("-a"), &node.data(), &kept]).await
        {
            say!("  could not keep the data of node {}: {error:#}", node.id);
        }
    }
}
