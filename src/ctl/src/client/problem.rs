//! Reads and formats error responses.

use std::fmt;

use raftgate_api::{FieldError, GUARD_LOSS, PROBLEM_TYPE_PREFIX, Problem, WriteOutcome};
use reqwest::StatusCode;
use serde::Deserialize as _;
use serde_json::Value;

/// Reads an error response. A body in another format results in a problem with only the status.
pub(super) fn read(status: StatusCode, body: &Value) -> Problem {
    let mut problem = Problem::deserialize(body).unwrap_or_default();
    problem.status = status.as_u16();
    if problem.title.is_empty() {
        problem.title = status.canonical_reason().unwrap_or("refused").to_owned();
    }
    problem
}

/// Returns true if a write was refused because requests would lose a guard.
pub(super) fn is_guard_loss(problem: &Problem) -> bool {
    problem.r#type.strip_prefix(PROBLEM_TYPE_PREFIX) == Some(GUARD_LOSS)
}

/// A problem as the command line shows it.
pub(super) struct Shown<'a>(pub(super) &'a Problem);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Shown(problem) = self;
        write!(f, "{} ({})", problem.title, problem.status)?;
        // The detail usually repeats the first error, so avoid printing it twice.
        let is_repeated = problem
            .errors
            .first()
            .is_some_and(|error| problem.detail.contains(&error.message));
        if !problem.detail.is_empty() && !is_repeated {
            let detail = problem
                .detail
                .replace("?consistency=local", "`--local` to `get` or `backup`");
            write!(f, ": {detail}")?;
        }
        for FieldError { path, message } in &problem.errors {
            match path.as_str() {
                "" => write!(f, "\n  {message}")?,
                path => write!(f, "\n  {path}: {message}")?,
            }
        }
        if is_guard_loss(problem) {
            write!(f, "\n  to accept that, pass --yes")?;
        }
        if problem.status == 401 {
            write!(
                f,
                "\n  set RAFTGATE_TOKEN or --token to a valid token, or use --cert and --key"
            )?;
        }
        match problem.outcome {
            Some(WriteOutcome::Unknown) => write!(f, "\n  it may have been applied anyway"),
            Some(WriteOutcome::NotApplied) => write!(f, "\n  nothing was applied"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_detail_that_repeats_an_error_is_omitted() {
        let problem = json!({"title": "The content is invalid", "detail": "/spec: \"a\" is unknown (and 1 more)",
            "errors": [{"path": "/spec", "message": "\"a\" is unknown"}, {"path": "", "message": "too long"}]});
        let problem = read(StatusCode::UNPROCESSABLE_ENTITY, &problem);
        assert_eq!(
            Shown(&problem).to_string(),
            "The content is invalid (422)\n  /spec: \"a\" is unknown\n  too long"
        );
    }

    #[test]
    fn a_body_in_another_format_shows_the_status() {
        for body in [json!({"errors": "many"}), json!("no"), json!({})] {
            assert_eq!(
                Shown(&read(StatusCode::BAD_GATEWAY, &body)).to_string(),
                "Bad Gateway (502)"
            );
        }
    }
}
