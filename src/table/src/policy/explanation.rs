//! Describes how the policies of a chain treat a request, step by step.

use super::{
    Checks, Confinement, Evaluation, NoAuthService, Passed, Question, Reason, Section, Verdict,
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

/// Runs the same steps as [`decide`](super::decide) and describes each one, including those after a rejection.
pub async fn explain(
    chain: &[AttachedPolicy],
    question: &Question<'_>,
    checks: &Checks,
) -> Vec<Step> {
    explain_with(chain, question, checks, true).await
}

/// Like [`explain`], but skips the steps that depend on credentials unless `tests_credentials` is
/// set, so that the caller cannot use it to guess passwords.
pub async fn explain_with(
    chain: &[AttachedPolicy],
    question: &Question<'_>,
    checks: &Checks,
    tests_credentials: bool,
) -> Vec<Step> {
    explain_passed(chain, question, checks, tests_credentials)
        .await
        .0
}

/// Like [`explain_with`], and also returns the result unless a step refuses the request.
pub async fn explain_passed(
    chain: &[AttachedPolicy],
    question: &Question<'_>,
    checks: &Checks,
    tests_credentials: bool,
) -> (Vec<Step>, Option<Passed>) {
    let refuses = |reason: &Reason| format!("refuses: {}", reason.detail());
    let missing = chain
        .iter()
        .enumerate()
        .filter(|(_, attached)| attached.is_missing());
    let mut explanation: Vec<Step> = missing
        .map(|(policy, _)| Step {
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
    for (policy, attached, section) in steps(chain) {
        let needs_credentials = matches!(
            section,
            Section::Authentication | Section::Access | Section::CallerRateLimit
        );
        let verdict = match is_refused {
            true => "not reached".to_owned(),
            false if needs_credentials && !tests_credentials && attached.spec().is_some() => {
                "not checked: only an editor without a scope can test credentials".to_owned()
            }
            false => match evaluation.ask(attached, section).await {
                Verdict::SwitchedOff if attached.is_outside() => {
                    "passes: the request is outside `appliesTo`".to_owned()
                }
                Verdict::SwitchedOff => match attached.switched_off_by {
                    Some(filter) => format!("switched off by filter {filter} of the rule"),
                    None => "switched off by `enabled: false` in the policy".to_owned(),
                },
                Verdict::Exempt(why) => format!("passes: {why}"),
                Verdict::NotAsked => {
                    "not asked: an authorization service decides on each request".to_owned()
                }
                Verdict::Passes => evaluation.passes(section, attached),
                Verdict::Refuses(reason) => {
                    is_refused = true;
                    refuses(&reason)
                }
            },
        };
        explanation.push(Step {
            policy,
            section: Some(section),
            verdict,
        });
    }
    (explanation, (!is_refused).then_some(evaluation.passed))
}
