//! Decides whether the findings of a write stop it. Every write of resources passes through [`Gate::check`].

use raftgate_admission::at;
use raftgate_api::ALLOW_GUARD_LOSS;
use raftgate_checks::{Class, Finding, Findings, Rendered};
use raftgate_model::State;
use raftgate_model::spec::FieldError;

use crate::access::Principal;
use crate::protocol::call::Call;
use crate::protocol::problem::Problem;

/// The classes of findings that stop one write.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Gate {
    /// Whether any warning stops it.
    pub(crate) is_strict: bool,
    /// Whether requests may lose a guard.
    allows_loss: bool,
    /// Whether it only brings back earlier versions, which may have openings.
    restores: bool,
}

impl Gate {
    /// Reads the parameters of a call. A dry run needs no consent, because it shows what to consent to.
    pub(crate) fn of(call: &Call) -> Result<Gate, Problem> {
        let parameters = &call.parameters;
        Ok(Gate {
            is_strict: parameters.flag("strict")?,
            allows_loss: parameters.flag(ALLOW_GUARD_LOSS)? || parameters.flag("dryRun")?,
            restores: false,
        })
    }

    /// Returns the gate of a rollback.
    pub(crate) fn for_rollback(self) -> Gate {
        Gate {
            restores: true,
            ..self
        }
    }

    /// Refuses a write to `state` that has these findings.
    pub(crate) fn check(
        self,
        findings: &Findings,
        state: &State,
        client: &Principal,
    ) -> Result<(), Problem> {
        let render = |finding: &Finding| client.render(finding);
        // Until the upgrade is complete, a resource cannot state its intent.
        let openings = Gate::openings(findings, render);
        if !openings.is_empty() && !self.restores && state.is_upgraded() {
            return Err(Problem::opening(openings));
        }
        if self.is_strict {
            let failures = findings.failures();
            let errors = Vec::from_iter(failures.map(|one| at("", client.render(&one).text)));
            if !errors.is_empty() {
                return Err(Problem::invalid(errors));
            }
        }
        let losses = errors(findings, Class::Loss, render);
        if !losses.is_empty() && !self.allows_loss {
            return Err(Problem::guard_loss(losses));
        }
        Ok(())
    }

    /// Returns the findings that stop a write whatever its parameters are.
    pub(crate) fn openings(
        findings: &Findings,
        render: impl Fn(&Finding) -> Rendered,
    ) -> Vec<FieldError> {
        errors(findings, Class::Opening, render)
    }
}

fn errors(
    findings: &Findings,
    class: Class,
    render: impl Fn(&Finding) -> Rendered,
) -> Vec<FieldError> {
    findings
        .list()
        .filter(|finding| finding.code.class == class)
        .map(|finding| render(&finding))
        .map(|shown| at("", format!("{} [{}]", shown.text, shown.code)))
        .collect()
}
