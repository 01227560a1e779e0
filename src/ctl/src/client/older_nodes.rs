//! Reads the responses of nodes that send only sentences. No other module decides anything by one.

use raftgate_api::findings::{Class, Code, Rendered};
use raftgate_api::{MemberLive, Problem, Status, WriteResult};

/// Returns the findings of a write.
pub(crate) fn findings(response: &WriteResult) -> Vec<Rendered> {
    if !response.findings.is_empty() {
        return response.findings.clone();
    }
    let finding = |level: &str, code: &str, text: &String| Rendered {
        level: level.to_owned(),
        code: if text.contains("not checked") {
            "guards-unchecked"
        } else {
            code
        }
        .to_owned(),
        text: text.clone(),
        count: 1,
        ..Rendered::default()
    };
    let warnings = response
        .warnings
        .iter()
        .map(|text| finding("warning", "", text));
    let losses = response
        .lost_guards
        .iter()
        .map(|text| finding("warning", "guard-lost", text));
    let advice = response
        .advice
        .iter()
        .map(|advice| finding("advice", "", &advice.to_string()));
    let notes = response.notes.iter().map(|text| finding("note", "", text));
    warnings.chain(losses).chain(advice).chain(notes).collect()
}

/// Returns true if a finding of this response needs a confirmation.
pub(crate) fn is_risk(response: &WriteResult, finding: &Rendered) -> bool {
    Code::named(&finding.code).map_or(response.risks.contains(&finding.text), |code| {
        code.class == Class::Risk
    })
}

/// Returns the problems of a cluster, with one for each cause if the node knows the causes.
pub(crate) fn problems(status: &Status) -> Vec<Rendered> {
    if status.findings.is_empty() {
        return status
            .problems
            .iter()
            .cloned()
            .map(Rendered::from)
            .collect();
    }
    status
        .findings
        .iter()
        .filter(|finding| finding.alert.is_some())
        .cloned()
        .collect()
}

/// Returns true if the node does not have the call at all, unlike the resource that it names.
pub(crate) fn is_unknown_call(problem: &Problem) -> bool {
    problem.status == 404 && problem.detail.starts_with("there is no /v1/")
}

/// Returns true if the node does not know the call or one of its parameters.
pub(crate) fn may_be_too_old(problem: &Problem) -> bool {
    is_unknown_call(problem) || problem.detail.starts_with("unknown query parameter")
}

/// Returns true if a member is not live because it does not respond.
pub(crate) fn is_silent(member: &MemberLive) -> bool {
    member.silent.unwrap_or_else(|| {
        member
            .reason
            .as_ref()
            .is_some_and(|reason| reason.starts_with("no response"))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::output::findings::may_lose_guard;

    #[test]
    fn sentences_decide_only_without_findings() {
        for (response, expected) in [
            (
                json!({"notes": ["guards were not checked for all requests"]}),
                true,
            ),
            (json!({"lostGuards": ["a request loses a guard"]}), true),
            (json!({"warnings": ["a service does not exist"]}), false),
            (
                json!({"findings": [{"code": "guards-unchecked", "text": "other words"}]}),
                true,
            ),
            (
                json!({"findings": [{"code": "field-warning", "text": "not checked"}]}),
                false,
            ),
            (json!({"findings": [{"code": "of-a-later-version"}]}), true),
        ] {
            let found = findings(&from_value(response.clone()).unwrap());
            assert_eq!(found.iter().any(may_lose_guard), expected, "{response}");
        }
        for (silent, expected) in [(None, true), (Some(false), false)] {
            assert_eq!(
                is_silent(
                    &from_value(json!({"reason": "no response for 2 s", "silent": silent}))
                        .unwrap()
                ),
                expected
            );
        }
    }
}
