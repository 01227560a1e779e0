//! Runs `deploy -- COMMAND`: drains endpoints, runs the user's command, and resumes them once they are ready,
//! and judges them by their requests.

use std::ffi::OsString;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use itertools::Itertools as _;
use raftgate_api::{DrainRequest, DrainState, EndpointDrain, ProbeResults, ServiceEndpoints};
use raftgate_model::drain::{ALL, DEFAULT_WAIT, DEPLOY};
use raftgate_model::spec::format_duration;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

use super::drain::{GRACE, of_service, round, summary, until_drained};
use super::judge::Judge;
use super::lease::{self, Lease};
use super::marks::{all_addresses, described};
use super::reading::Reader;
use super::waits::WaitWatch;
use super::{MISSING_ADVICE, MISSING_TIME, POLL_INTERVAL, Report, print_ready, view};
use crate::arguments::{DeployArguments, PLACEHOLDERS, Verification};
use crate::changes::impact::TooHarmful;
use crate::client::{CallError, Client, ReadyGate};
use crate::output::print::warning;
use crate::output::print::{GOOD, note, out, styled};
use crate::output::progress::Progress;

/// The number of endpoints whose responses before the deploy are compared with those after a restart.
const FORMER_MAX: usize = 10;
/// The time for which a failure leaves an endpoint out of use that is not ready or has done harm.
const FAILURE_MARK: Duration = Duration::from_secs(600);
/// The interval at which all nodes confirm the mark while the command runs.
const CONFIRMATION_INTERVAL: Duration = Duration::from_secs(2);

struct Restart<'a> {
    client: &'a Client,
    arguments: &'a DeployArguments,
    gate: &'a ReadyGate,
    lease: &'a Lease<'a>,
    /// The addresses that are no replacement for a restarted endpoint.
    known: Vec<String>,
    /// The probes of the version before the deploy.
    former: ProbeResults,
    reader: Reader<'a>,
    judge: Judge<'a>,
}

pub(super) async fn run(
    client: &Client,
    arguments: &DeployArguments,
    gate: &ReadyGate,
    flags: &Verification,
    lease: &Lease<'_>,
    report: &mut Report,
) -> anyhow::Result<()> {
    let service = &arguments.service;
    let first = view(client, service).await?;
    let marks = Vec::from_iter(first.marks.iter().filter(|mark| mark.target != DEPLOY));
    if let Some(mark) = marks.iter().find(|mark| mark.owner != lease::OWNER) {
        bail!(
            "{} has drained {} until {}; run `raftgate endpoint resume {service}` first",
            mark.actor,
            described(&mark.target),
            mark.until
        );
    }
    let mut targets = used_addresses(&first);
    ensure!(
        !targets.is_empty(),
        "service {service} has no endpoint to restart"
    );
    let known = first
        .endpoints
        .iter()
        .map(|endpoint| endpoint.health.address.clone())
        .collect();
    let mut serving = targets.clone();
    serving.retain(|address| marks.iter().all(|mark| mark.target != *address));
    let former = if arguments.check.is_none() && !serving.is_empty() {
        let some = serving.iter().take(FORMER_MAX).cloned().collect();
        super::probe(client, service, gate, some).await?
    } else {
        ProbeResults::default()
    };
    let reader = Reader { client, arguments };
    let mut restart = Restart {
        client,
        arguments,
        gate,
        lease,
        known,
        former,
        reader,
        judge: Judge::new(reader, flags.verify, serving).await?,
    };
    // The endpoint at which an earlier deploy has failed comes first.
    targets.sort_by_key(|address| marks.iter().all(|mark| mark.target != *address));
    if arguments.all {
        targets = vec![ALL.to_owned()];
    }
    for unused in first
        .endpoints
        .iter()
        .filter(|endpoint| endpoint.health.weight == 0 && !arguments.all)
    {
        let address = &unused.health.address;
        warning(&format!(
            "{address} has no weight, so it is not restarted, although sticky sessions may still use it"
        ));
    }
    for (index, target) in targets.iter().enumerate() {
        let progress = (targets.len() > 1)
            .then(|| format!("; {index} of {} endpoints are done", targets.len()));
        let result = restart.one_with_waits(target, report).await;
        result.map_err(|error| appended(&error, &progress.unwrap_or_default()))?;
    }
    for left in marks.iter().filter(|_| arguments.all) {
        lease.release(&left.target).await?;
    }
    out(format!("service {service} is {}", styled(GOOD, "deployed")));
    Ok(())
}

/// Adds `text` to an error's message, and keeps its exit status.
fn appended(error: &anyhow::Error, text: &str) -> anyhow::Error {
    let message = format!("{}{text}", crate::chain(error));
    if error.is::<TooHarmful>() {
        TooHarmful(message).into()
    } else {
        anyhow!(message)
    }
}

/// Returns the addresses that have a weight.
fn used_addresses(view: &ServiceEndpoints) -> Vec<String> {
    let used = view
        .endpoints
        .iter()
        .filter(|endpoint| endpoint.health.weight > 0);
    used.map(|endpoint| endpoint.health.address.clone())
        .unique()
        .collect()
}

impl Restart<'_> {
    /// Works like [`Restart::one`], but also fails if a request has waited in vain meanwhile.
    async fn one_with_waits(&mut self, target: &str, report: &mut Report) -> anyhow::Result<()> {
        let mut waits = WaitWatch::begin(self.reader).await?;
        let mut result = tokio::select! {
            result = self.one(target, report) => result,
            never = waits.follow() => match never {},
        };
        // After a failure, requests may still wait for the mark to end, which no further call must delay.
        if result.is_ok() {
            result = waits.complete().await;
        }
        report.failed_waits += waits.failed();
        match (result, waits.end()) {
            (result, None) => result,
            (Ok(()), Some(failure)) => {
                bail!(
                    "{} was restarted and is in use, but {failure}",
                    described(target)
                )
            }
            (Err(error), Some(failure)) => Err(appended(&error, &format!("\n  {failure}"))),
        }
    }

    /// Restarts one endpoint, or all together.
    async fn one(&mut self, target: &str, report: &mut Report) -> anyhow::Result<()> {
        let service = &self.arguments.service;
        let has_others = target != ALL && self.check_others(target).await?;
        self.lease.mark(target).await?;
        let unchanged = format!(
            "the command was not run, and {} is in use again",
            described(target)
        );
        let mut request = match target {
            ALL => of_service(service, &all_addresses(self.client, service).await?),
            address => of_service(service, [&address.to_owned()]),
        };
        // Waiting requests keep enough of their time to be served if the drain fails.
        let waiting_grace = self.arguments.max_wait.unwrap_or(DEFAULT_WAIT) / 2;
        let patience = if has_others {
            GRACE
        } else {
            GRACE.min(waiting_grace)
        };
        let drained = self
            .drain(&mut request, patience)
            .await
            .context(unchanged)?;
        report.drained.extend(drained);
        let ran = self.run_while_drained(target, &request).await;
        // After a failure, one probe shows whether the former process still runs.
        let time = if ran.is_ok() {
            self.gate.time
        } else {
            Duration::ZERO
        };
        let ready = self.await_ready(target, time).await;
        if let Ok(addresses) = &ready {
            self.known.extend(addresses.clone());
            report.ready.extend(addresses.clone());
        }
        let is_ready = ready.is_ok();
        let error = match ran.and(ready) {
            Ok(ready) => return self.resume(target, &ready, has_others, report).await,
            Err(error) => error,
        };
        let state = if is_ready {
            format!("{} is ready, and in use again", described(target))
        } else if !has_others {
            format!(
                "{} is in use again although it is not ready, because there is no other",
                described(target)
            )
        } else if self.lease.leave_marked(FAILURE_MARK).await.is_ok() {
            report.left_marked = Some(target.to_owned());
            format!(
                "{target} is not ready, and stays out of use for {}; fix it and deploy again, or run `raftgate \
                 endpoint resume {service} {target}`",
                format_duration(FAILURE_MARK)
            )
        } else {
            format!(
                "the command has run for {target}, which may not be ready and gets requests when its mark ends"
            )
        };
        bail!("{}\n  {state}", crate::chain(&error))
    }

    /// Ends the mark, and judges the `ready` addresses by their requests. On harm, they are taken out of use again.
    async fn resume(
        &mut self,
        target: &str,
        ready: &[String],
        has_others: bool,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let service = &self.arguments.service;
        let name = if target == ALL {
            format!("service {service}")
        } else {
            ready.join(", ")
        };
        let start = self.reader.read().await;
        let resumed = self.lease.resume().await;
        resumed.with_context(|| format!("{} could not be resumed", described(target)))?;
        let judged = async { self.judge.watch(&name, target, ready, start?).await };
        let harm = judged.await;
        let harm = harm.with_context(|| format!("{name} is in use, but could not be judged"))?;
        let Some(harm) = harm else {
            return Ok(());
        };
        let state = if !has_others {
            "it stays in use, because there is no other endpoint".to_owned()
        } else if let Err(error) = self.take_out(ready, report).await {
            let state = if report.left_marked.is_some() {
                "it is out of use, but"
            } else {
                "it"
            };
            format!("{state} could not be drained: {}", crate::chain(&error))
        } else {
            format!(
                "it is drained, and stays out of use for {}; fix it and deploy again, or run `raftgate endpoint \
                 resume {service}`",
                format_duration(FAILURE_MARK)
            )
        };
        bail!(TooHarmful(format!(
            "since its restart, {name} {harm}\n  {state}"
        )))
    }

    /// Marks harmful endpoints beyond the end of this command, and drains them.
    async fn take_out(&self, addresses: &[String], report: &mut Report) -> anyhow::Result<()> {
        for address in addresses {
            self.lease.mark(address).await?;
            self.lease.leave_marked(FAILURE_MARK).await?;
            report.left_marked = Some(address.clone());
        }
        let request = of_service(&self.arguments.service, addresses);
        until_drained(self.client, request, &self.arguments.closing, GRACE).await?;
        Ok(())
    }

    /// Returns true if other endpoints can serve the requests. Fails if `address` is the last ready one of several.
    async fn check_others(&self, address: &str) -> anyhow::Result<bool> {
        let view = view(self.client, &self.arguments.service).await?;
        let is_marked = |address: &String| view.marks.iter().any(|mark| mark.target == *address);
        let all = used_addresses(&view);
        ensure!(
            all.iter().any(|own| own == address),
            "{address} has left the service during the deploy"
        );
        if all.len() == 1 {
            return Ok(false);
        }
        let probes = self.probe(all).await?;
        let is_usable = |endpoint: &&raftgate_api::EndpointProbe| {
            endpoint.failures.is_empty() && !is_marked(&endpoint.address)
        };
        let usable = Vec::from_iter(
            probes
                .endpoints
                .iter()
                .filter(is_usable)
                .map(|endpoint| &endpoint.address),
        );
        ensure!(
            usable != [address],
            "{address} is the last ready endpoint, so it was not restarted; fix the others, or use --all:{}",
            indented(&probes.obstacles())
        );
        Ok(!usable.is_empty())
    }

    /// Drains the endpoints, and adds those of other services at the same addresses to `request`. The user must
    /// have marked these.
    async fn drain(
        &self,
        request: &mut DrainRequest,
        patience: Duration,
    ) -> anyhow::Result<Vec<EndpointDrain>> {
        let closing = &self.arguments.closing;
        let drained = until_drained(self.client, request.clone(), closing, patience).await?;
        for endpoint in &drained {
            let address = &endpoint.address;
            for other in &endpoint.shared_with {
                let marks = view(self.client, other)
                    .await
                    .map(|view| view.marks)
                    .unwrap_or_default();
                ensure!(
                    marks
                        .iter()
                        .any(|mark| mark.target == ALL || mark.target == *address),
                    "service {other} lists {address} too; first run `raftgate endpoint drain {other} {address}`"
                );
                // The other service may spell the address differently.
                let shared = if marks.iter().any(|mark| mark.target == ALL) {
                    of_service(other, &all_addresses(self.client, other).await?)
                } else {
                    of_service(other, [address])
                };
                until_drained(self.client, shared.clone(), closing, patience).await?;
                request
                    .endpoints
                    .get_or_insert_default()
                    .extend(shared.endpoints.into_iter().flatten());
            }
            note(summary(endpoint));
        }
        Ok(drained)
    }

    /// Runs the user's command. Fails if it does, or if an endpoint may have received a request meanwhile.
    async fn run_while_drained(&self, target: &str, request: &DrainRequest) -> anyhow::Result<()> {
        let mut safe_until = Instant::now();
        let started = Instant::now();
        while self.confirm(request, &mut safe_until).await != Some(DrainState::Drained) {
            ensure!(
                started.elapsed() < MISSING_TIME,
                "the command was not run, because not all nodes confirm the mark"
            );
            sleep(POLL_INTERVAL).await;
        }
        let mut running = Running::start(&self.arguments.command, target)?;
        let mut has_lapsed = false;
        let watch = async {
            loop {
                sleep(CONFIRMATION_INTERVAL).await;
                let former = safe_until;
                let state = self.confirm(request, &mut safe_until).await;
                has_lapsed |= state == Some(DrainState::InUse) || Instant::now() > former;
            }
        };
        let status = tokio::select! {
            status = running.0.wait() => status?,
            never = watch => never,
        };
        has_lapsed |= Instant::now() > safe_until;
        has_lapsed |= self.confirm(request, &mut safe_until).await == Some(DrainState::InUse)
            || self.lease.is_lost();
        ensure!(status.success(), "the command has failed with {status}");
        ensure!(
            !has_lapsed,
            "the mark may have ended on a node while the command ran, so {} may have received requests",
            described(target)
        );
        Ok(())
    }

    /// Queries all nodes, and advances the time until which none of them ends the mark.
    async fn confirm(
        &self,
        request: &DrainRequest,
        safe_until: &mut Instant,
    ) -> Option<DrainState> {
        let sent_at = Instant::now();
        let drain = round(self.client, request, &self.arguments.closing)
            .await
            .ok()?;
        if drain.state == DrainState::Drained {
            let times = drain
                .endpoints
                .iter()
                .filter_map(|endpoint| Duration::try_from_secs_f64(endpoint.holds_for?).ok());
            *safe_until = sent_at + times.min().unwrap_or(lease::DURATION);
        }
        Some(drain.state)
    }

    async fn probe(&self, addresses: Vec<String>) -> Result<ProbeResults, CallError> {
        let service = &self.arguments.service;
        let mut probes = super::probe(self.client, service, self.gate, addresses).await?;
        probes.fail_new_refusals(&self.former);
        Ok(probes)
    }

    /// Waits for `time` until the endpoint or a new one is ready, or until all are. Returns the ready addresses.
    async fn await_ready(&self, target: &str, time: Duration) -> anyhow::Result<Vec<String>> {
        let end = Instant::now() + time;
        let mut progress = Progress::default();
        loop {
            let mut candidates = used_addresses(&view(self.client, &self.arguments.service).await?);
            candidates.retain(|address| {
                target == ALL || address == target || !self.known.contains(address)
            });
            let probes = match self.probe(candidates).await {
                // The endpoint has left its registry, or no endpoint is back yet.
                Err(CallError::Refused(problem)) if matches!(problem.status, 404 | 422) => {
                    ProbeResults::default()
                }
                probes => probes?,
            };
            let ready = Vec::from_iter(probes.endpoints.iter().filter(|endpoint| endpoint.ready));
            if !ready.is_empty() && (target != ALL || ready.len() == probes.endpoints.len()) {
                drop(progress);
                print_ready(&probes);
                return Ok(ready
                    .into_iter()
                    .map(|endpoint| endpoint.address.clone())
                    .collect());
            }
            let mut obstacles = probes.obstacles();
            if probes.endpoints.is_empty() {
                obstacles
                    .push("the service lists neither the endpoint nor a replacement".to_owned());
            }
            if Instant::now() >= end {
                obstacles.extend(probes.missing.first().map(|_| MISSING_ADVICE.to_owned()));
                bail!(
                    "not ready after {}:{}",
                    format_duration(time),
                    indented(&obstacles)
                );
            }
            progress.show(&obstacles.join("; "));
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn indented(lines: &[String]) -> String {
    lines
        .iter()
        .map(|line| format!("\n  {}", crate::observe::printable(line)))
        .join("")
}

/// The user's command, which gets SIGTERM if the deploy is interrupted.
struct Running(Child);

impl Running {
    fn start(words: &[OsString], target: &str) -> anyhow::Result<Running> {
        let values = Vec::from_iter(
            PLACEHOLDERS
                .into_iter()
                .zip(parts(target))
                .filter(|_| target != ALL),
        );
        let replace = |text: String, (name, value): &(&str, &str)| {
            text.replace(&format!("{{{name}}}"), value)
        };
        let words = words.iter().map(|word| match word.to_str() {
            Some(text) => values.iter().fold(text.to_owned(), replace).into(),
            None => word.clone(),
        });
        let words: Vec<OsString> = words.collect();
        let (program, arguments) = words.split_first().context("the command is empty")?;
        note(format!(
            "running {}",
            words.iter().map(|word| word.to_string_lossy()).join(" ")
        ));
        let variables = values
            .iter()
            .map(|(name, value)| (format!("RAFTGATE_ENDPOINT_{}", name.to_uppercase()), value));
        let child = Command::new(program)
            .args(arguments)
            .envs(variables)
            .spawn();
        let advice = "it runs without a shell, so use `sh -c` for a whole line";
        child
            .map(Running)
            .map_err(|error| anyhow!("cannot run {}: {error}; {advice}", program.display()))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(pid) = self.0.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            // The process may just have ended.
            let _ = kill_process(pid, Signal::TERM);
        }
    }
}

/// Returns the host, the port and the whole address. A Unix socket has only the last.
fn parts(address: &str) -> [&str; 3] {
    let split = address
        .rsplit_once(':')
        .filter(|_| !address.starts_with("unix:"));
    let (host, port) = split.unwrap_or_default();
    [host.trim_matches(['[', ']']), port, address]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_split_for_ssh() {
        assert_eq!(parts("a.example:80"), ["a.example", "80", "a.example:80"]);
        assert_eq!(parts("[::1]:80"), ["::1", "80", "[::1]:80"]);
        assert_eq!(parts("unix:/run/a"), ["", "", "unix:/run/a"]);
    }
}
