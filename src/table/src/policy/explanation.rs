//! Describes how the policies of a chain treat a request, step by step.

use raftgate_model::step_verdict::StepResult::{NotRun, Passes, Refuses, SwitchedOff};
use raftgate_model::step_verdict::StepVerdict;

use super::AuthService;
use super::rate_limits;
use super::{
    Checks, Confinement, Evaluation, NoAuthService, Passed, Question, Reason, Section, StepOutcome,
    steps,
};
use crate::AttachedPolicy;

/// One step of an explanation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// The index of the step's policy in the chain.
    pub policy: usize,
    /// The section, or `None` if the policy is missing.
    pub section: Option<Section>,
    /// A human-readable description of the result.
    pub verdict: String,
}

/// A [`Step`] whose verdict is a type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckedStep {
    /// The index of the step's policy in the chain.
    pub policy: usize,
    /// The section, or `None` if the policy is missing.
    pub section: Option<Section>,
    /// The result.
    pub verdict: StepVerdict,
}

/// Runs the same steps as [`decide`](super::decide) and describes each one, including those after a rejection.
pub async fn explain(
    chain: &[AttachedPolicy],
    question: &Question<'_>,
    checks: &Checks,
) -> Vec<Step> {
    let (steps, _) = explain_passed(chain, question, checks, true).await;
    let steps = steps.into_iter().map(|step| Step {
        policy: step.policy,
        section: step.section,
        verdict: step.verdict.into(),
    });
    steps.collect()
}

/// Like [`explain`], and also returns the result unless a step refuses the request. Skips the steps that
/// depend on credentials unless `tests_credentials` is set, so that the caller cannot guess passwords.
pub async fn explain_passed(
    chain: &[AttachedPolicy],
    question: &Question<'_>,
    checks: &Checks,
    tests_credentials: bool,
) -> (Vec<CheckedStep>, Option<Passed>) {
    let refuses = |reason: &Reason| Refuses.because(reason.detail());
    let missing = chain
        .iter()
        .enumerate()
        .filter(|(_, attached)| attached.is_missing());
    let mut explanation: Vec<CheckedStep> = missing
        .map(|(policy, _)| CheckedStep {
            policy,
            section: None,
            verdict: refuses(&Reason::Missing),
        })
        .collect();
    let mut is_refused = !explanation.is_empty();
    let mut evaluation = Evaluation {
        chain,
        question,
        checks,
        services: &NoAuthService,
        counts: false,
        counted: &[],
        counted_at: [None; 2],
        preflight: None,
        passed: Passed::default(),
        confinement: &mut Confinement::default(),
    };
    let mut is_caller_unknown = false;
    for (policy, attached, section) in steps(chain) {
        let needs_credentials = matches!(
            section,
            Section::Authentication
                | Section::Access
                | Section::CallerConcurrency
                | Section::CallerRateLimit
        );
        let verdict = match is_refused {
            true => NotRun.with("reached"),
            false if needs_credentials && !tests_credentials && attached.spec().is_some() => NotRun
                .with("checked")
                .because("only an editor without a scope can test credentials"),
            false if needs_credentials && is_caller_unknown => NotRun
                .with("checked")
                .because("the caller depends on the token's provider"),
            false => match evaluation.ask(attached, section).await {
                StepOutcome::SwitchedOff if attached.is_outside() => {
                    Passes.because("the request is outside `appliesTo`")
                }
                StepOutcome::SwitchedOff => match attached.switched_off_by {
                    Some(filter) => SwitchedOff.with(format!("off by filter {filter} of the rule")),
                    None => SwitchedOff.with("off by `enabled: false` in the policy"),
                },
                StepOutcome::Exempt(why) => Passes.because(why),
                StepOutcome::NotAsked if section == Section::Authentication => {
                    is_caller_unknown = true;
                    NotRun.with("asked").because("the token's provider decides")
                }
                StepOutcome::NotAsked => NotRun
                    .with("asked")
                    .because("an authorization service decides on each request"),
                StepOutcome::Passes => evaluation.passes(section, attached),
                StepOutcome::Refuses(reason) => {
                    is_refused = true;
                    refuses(&reason)
                }
            },
        };
        explanation.push(CheckedStep {
            policy,
            section: Some(section),
            verdict,
        });
    }
    (explanation, (!is_refused).then_some(evaluation.passed))
}

impl<S: AuthService> Evaluation<'_, S> {
    /// Describes why a step let the request pass.
    fn passes(&self, section: Section, attached: &AttachedPolicy) -> StepVerdict {
        let limit = attached.spec().and_then(|spec| spec.rate_limit.as_ref());
        if let (Section::RateLimit | Section::CallerRateLimit, Some(state), Some(limit)) =
            (section, self.passed.limits.last(), limit)
        {
            let bucket =
                rate_limits::described(&limit.by, self.question, &self.callers_for(&attached.name));
            return Passes.because(format!(
                "{} of {} left for {bucket}",
                state.left, state.quota.burst
            ));
        }
        if matches!(section, Section::Concurrency | Section::CallerConcurrency) {
            return Passes.because(self.open_requests(attached).unwrap_or_default());
        }
        match (section, self.question.client, self.passed.callers.last()) {
            (Section::Addresses, Some(address), _) => Passes.because(format!("address {address}")),
            (Section::Authentication | Section::Access, _, Some(caller)) => {
                Passes.because(caller.described())
            }
            _ => Passes.with(""),
        }
    }
}
