//! Shows the predicted effect of a change, and asks before a risky one.

use std::time::Duration;

use anyhow::{bail, ensure};
use raftgate_api::findings::{Class, Rendered};
use raftgate_api::{Dismissal, Impact, WriteResult};
use raftgate_model::Revision;
use reqwest::Method;
use thiserror::Error;

use crate::arguments::ImpactArguments;
use crate::client::{CallError, Client};
use crate::observe::printable;
use crate::output::findings::{class_of, is_risk, message, messages};
use crate::output::print::{BAD, DIM, WARN, note, out, styled};
use crate::output::prompt::{confirm_warnings, should_prompt};

/// The time for which a write waits for its prediction.
const TIMEOUT: Duration = Duration::from_secs(1);
const DEFAULT_PERIOD: &str = "1h";

/// The failure of `--max-harm` or of a trial, which has its own exit status.
#[derive(Debug, Error)]
#[error("{0}")]
pub(crate) struct TooHarmful(pub(crate) String);

impl ImpactArguments {
    /// Returns the flags of the prediction before a write.
    pub(crate) fn automatic(is_wanted: bool) -> ImpactArguments {
        ImpactArguments {
            impact: is_wanted.then(|| DEFAULT_PERIOD.to_owned()),
            max_harm: None,
        }
    }

    /// Returns the query parameters.
    pub(crate) fn query(&self) -> Vec<String> {
        let period = self
            .impact
            .as_deref()
            .or(self.max_harm.map(|_| DEFAULT_PERIOD));
        Vec::from_iter(period.map(|period| format!("impact={period}")))
    }

    /// Fails if the flags are given for a real write.
    pub(crate) fn check(&self, is_dry_run: bool) -> anyhow::Result<()> {
        ensure!(
            is_dry_run || self.query().is_empty(),
            "--impact and --max-harm need --dry-run; nothing was changed"
        );
        Ok(())
    }

    /// Prints the impact of a dry run, if it was requested, and applies `--max-harm`.
    pub(crate) fn report(&self, response: &WriteResult) -> anyhow::Result<()> {
        if self.query().is_empty() {
            return Ok(());
        }
        let Some(impact) = &response.impact else {
            bail!("the node did not report the impact")
        };
        lines(impact).iter().for_each(out);
        let Some(limit) = self.max_harm else {
            return Ok(());
        };
        if impact.loses_guard || !response.lost_guards.is_empty() {
            bail!(TooHarmful(
                "requests would lose a guard, which --max-harm never allows".to_owned()
            ));
        }
        // A request that is too rare for the sample has no share.
        let is_harmful = impact.effects.iter().any(|effect| effect.class == "harm");
        if impact.harm_share > limit || (limit == 0.0 && is_harmful) {
            let share = if impact.harm_share > 0.0 {
                percent(impact.harm_share)
            } else {
                "a few".to_owned()
            };
            let limit = (limit * 1e8).round() / 1e6;
            bail!(TooHarmful(format!(
                "{share} of the requests would be harmed, but --max-harm is {limit}%"
            )));
        }
        if let Some(reason) = unavailable(impact) {
            bail!("--max-harm cannot be checked: {reason}");
        }
        Ok(())
    }
}

fn percent(share: f64) -> String {
    match share * 100.0 {
        ..=0.0 => "rare".to_owned(),
        ..0.05 => "<0.1%".to_owned(),
        percent @ ..9.95 => format!("{percent:.1}%"),
        percent => format!("{percent:.0}%"),
    }
}

/// Returns the reason why a prediction does not cover the whole change, or all nodes.
fn unavailable(impact: &Impact) -> Option<String> {
    let of_node = impact.missing.first();
    let reason = of_node.map(|node| format!("node {}: {}", node.id, node.reason));
    reason.or(impact.gaps.first().filter(|_| !impact.available).cloned())
}

fn lines(impact: &Impact) -> Vec<String> {
    let Impact {
        period,
        requests,
        nodes,
        ..
    } = impact;
    let nodes = format!("{nodes} of {} nodes", nodes + impact.missing.len());
    let mut lines = vec![match (impact.effects.is_empty(), impact.available) {
        (false, _) => format!(
            "impact on the last {period} ({requests} requests to the affected hosts, {nodes}):"
        ),
        (true, true) => format!(
            "impact on the last {period} ({nodes}): no recorded request would be handled \
             differently"
        ),
        (true, false) => format!("the impact on the last {period} is not known ({nodes})"),
    }];
    for effect in &impact.effects {
        let share = format!("{:<5}", percent(effect.share));
        let is_bad = matches!(effect.class.as_str(), "harm" | "lostGuard");
        let share = if is_bad { styled(BAD, share) } else { share };
        lines.push(format!("  {share} {}", printable(&effect.text)));
        let example = effect.example.iter().filter(|_| effect.class != "change");
        lines.extend(example.map(|example| styled(DIM, format!("        {}", printable(example)))));
    }
    let omitted = impact.effects_omitted;
    lines.extend((omitted > 0).then(|| format!("  and {omitted} more effects")));
    let missing = impact
        .missing
        .iter()
        .map(|node| format!("node {} is not included: {}", node.id, node.reason));
    lines.extend(
        missing
            .chain(impact.gaps.clone())
            .map(|gap| styled(DIM, format!("  note: {}", printable(&gap)))),
    );
    lines
}

/// The result of the check before a write.
#[derive(Debug, Default)]
pub(crate) struct Checked {
    /// The warnings that were printed already.
    shown: Vec<String>,
    /// The share of the requests whose harm a person has confirmed.
    confirmed_share: Option<f64>,
    /// The reason why there was no prediction.
    obstacle: Option<String>,
    /// Whether the user has accepted that requests lose a guard.
    allows_guard_loss: bool,
}

/// The findings of a dry run that need no traffic, and that a person must confirm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Confirms {
    /// Lost guards and risky changes.
    Risks,
    /// Lost guards, and the warnings that fail `--strict`.
    Warnings,
}

impl Checked {
    /// Predicts a write with `dry_run`, and prints its risks. Without `yes`, it then asks. Without a terminal, it
    /// fails instead, unless there is only predicted harm.
    pub(crate) async fn before_write<F: Future<Output = Result<WriteResult, CallError>>>(
        yes: bool,
        confirms: Confirms,
        dry_run: impl Fn(ImpactArguments) -> F,
    ) -> anyhow::Result<Checked> {
        let asks = should_prompt(yes);
        let predicted = tokio::time::timeout(TIMEOUT, dry_run(ImpactArguments::automatic(true)));
        let predicted = match predicted.await {
            // The write reports that error itself.
            Ok(Err(CallError::Refused(problem))) if problem.status < 500 => {
                return Ok(Checked::unpredicted(yes, Some(problem.detail)));
            }
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err("it took over a second".to_owned()),
        };
        let (mut preview, obstacle) = match predicted {
            Ok(preview) => {
                let obstacle = preview.impact.as_ref().and_then(unavailable);
                (preview, obstacle)
            }
            Err(reason) if yes => (WriteResult::default(), Some(reason)),
            Err(reason) => (
                dry_run(ImpactArguments::automatic(false)).await?,
                Some(reason),
            ),
        };
        let impact = preview.impact.take().unwrap_or_default();
        let is_loss = |finding: &Rendered| class_of(finding) == Some(Class::Loss);
        let mut shown = messages(&preview, |finding| {
            !yes && match confirms {
                Confirms::Warnings => is_loss(finding) || finding.fails_strict,
                Confirms::Risks => is_loss(finding) || is_risk(&preview, finding),
            }
        });
        let needs_consent = !shown.is_empty();
        // The findings already name the guards that the recent requests lose.
        let losses = preview
            .findings
            .iter()
            .filter(|finding| is_loss(finding))
            .count();
        let risks = impact.risks.iter().skip(if losses >= impact.guard_risks {
            impact.guard_risks
        } else {
            0
        });
        shown.extend(risks.map(|risk| format!("{} [passes --strict]", printable(risk))));
        confirm_warnings(&shown, !asks && !needs_consent)?;
        let is_confirmed = asks && !impact.risks.is_empty() && impact.expected_share > 0.0;
        Ok(Checked {
            shown,
            confirmed_share: is_confirmed.then_some(impact.expected_share),
            obstacle,
            allows_guard_loss: yes || losses > 0,
        })
    }

    fn unpredicted(yes: bool, obstacle: Option<String>) -> Checked {
        Checked {
            obstacle,
            allows_guard_loss: yes,
            ..Checked::default()
        }
    }

    /// Returns the client for the write itself.
    pub(crate) fn client(&self, client: &Client) -> Client {
        client.allowing_guard_loss(self.allows_guard_loss)
    }

    /// Notes that the user expects harm to this share of the requests, so that it raises no notice.
    pub(crate) fn expect(&mut self, share: f64) {
        if share > self.confirmed_share.unwrap_or(0.0) {
            self.confirmed_share = Some(share.min(1.0));
        }
    }

    /// Returns the result for an input that is too large to predict. `shown` was printed already.
    pub(crate) fn too_large(shown: Vec<String>, allows_guard_loss: bool) -> Checked {
        let obstacle = Some("the input is larger than one transaction".to_owned());
        Checked {
            shown,
            ..Checked::unpredicted(allows_guard_loss, obstacle)
        }
    }

    /// Removes the warnings that were shown.
    pub(crate) fn hide_shown(&self, response: &mut WriteResult) {
        response
            .findings
            .retain(|finding| !self.shown.contains(&message(finding)));
        response.warnings.clear();
        response
            .lost_guards
            .retain(|_| !response.findings.is_empty());
    }

    /// Removes the warnings that were shown, and tells the cluster which harm was confirmed.
    pub(crate) async fn after_write(self, client: &Client, response: &mut WriteResult) {
        self.hide_shown(response);
        if !response.changed || response.dry_run == Some(true) {
            return;
        }
        let remark = |text: String| note(format!("{} {text}", styled(WARN, "note:")));
        if let Some(reason) = self.obstacle {
            remark(format!(
                "the effect on requests was not fully predicted: {reason}"
            ));
        }
        if self.confirmed_share.is_some()
            && let Err(error) =
                send_dismissal(client, response.revision, self.confirmed_share).await
        {
            remark(format!(
                "`status` may report the effect that you have confirmed: {error}"
            ));
        }
    }
}

async fn send_dismissal(
    client: &Client,
    revision: Revision,
    expected_share: Option<f64>,
) -> Result<Dismissal, CallError> {
    let body = Dismissal {
        revision,
        expected_share,
    };
    client.change(Method::POST, "/v1/dismissals", &body).await
}

/// Runs `dismiss REVISION`.
pub(crate) async fn dismiss(client: &Client, revision: u64) -> anyhow::Result<()> {
    send_dismissal(client, Revision(revision), None).await?;
    out(format!(
        "dismissed revision {revision}: its effect on requests, if any, is not reported"
    ));
    Ok(())
}
