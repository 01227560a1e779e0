//! Tests the steps of jobs, which examples do not show.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Response};
use raftgate_model::Name;
use raftgate_model::spec::parse_policy;
use serde_json::{Value, json};

use crate::engines::Engines;
use crate::{Facts, Job, Runner, Step, explain, rehearsed_request};

const CALL: &str = "h:httpCall('tenants', {[':method'] = 'GET', [':path'] = '/a'}";

/// Returns a job whose `envoy_on_request` has these statements.
fn job(statements: &str) -> Box<Job> {
    let source = format!("function envoy_on_request(h) {statements} end");
    job_of(&json!({"source": source, "services": ["tenants"]}))
}

fn job_of(script: &Value) -> Box<Job> {
    let policy = json!({"script": script});
    let spec = parse_policy(&policy).unwrap().spec;
    let headers = HeaderMap::from_iter([(http::header::ACCEPT, "*/*".parse().unwrap())]);
    let request = rehearsed_request(Method::GET, "/".parse().unwrap(), headers);
    let facts = Arc::new(Facts::of(&request));
    Job::new(
        Name::new("p").unwrap(),
        spec.script.unwrap(),
        facts,
        request,
    )
}

#[test]
fn a_call_has_a_default_and_a_longest_timeout() {
    for (option, millis) in [
        ("nil", 5_000),
        ("0", 5_000),
        ("250", 250),
        ("{timeout_ms = 7000}", 7_000),
        ("90000", 60_000),
    ] {
        let (_, step) = Engines::default().step(job(&format!("{CALL}, nil, {option})")));
        let Ok(Step::Calls(call)) = step else {
            panic!("{option}: {step:?}");
        };
        assert_eq!(call.timeout, Duration::from_millis(millis), "{option}");
    }
}

#[test]
fn all_steps_of_a_job_share_its_time() {
    let mut engines = Engines::default();
    let (mut job, _) = engines.step(job(&format!("{CALL}) for _ = 1, 1000 do end")));
    assert!(!job.used.is_zero());
    job.used = Duration::from_secs(1);
    job.call_response = Some(Response::new(Bytes::new()));
    let failure = engines.step(job).1.unwrap_err();
    assert!(failure.message.contains("CPU time"), "{failure}");
}

#[test]
fn suspended_jobs_do_not_mix() {
    let first = job(&format!(
        "local _, body = {CALL}) h:headers():add('x-a', body)"
    ));
    let (script, facts) = (Arc::clone(&first.script), Arc::clone(&first.facts));
    let second = Job::new(first.policy.clone(), script, facts, first.message.clone());
    let mut engines = Engines::default();
    let [first, second] = [first, second].map(|job| engines.step(job).0);
    for (mut job, body) in [(second, "second"), (first, "first")] {
        job.call_response = Some(Response::new(body.into()));
        let (job, step) = engines.step(job);
        assert!(matches!(step, Ok(Step::Done)), "{step:?}");
        assert_eq!(job.message.headers["x-a"], body);
    }
}

#[test]
fn an_explanation_describes_the_changes_up_to_the_first_call() {
    for (statements, expected, passes) in [
        ("", "passes", true),
        (
            "h:headers():add('x-a', 1) h:headers():remove('accept')",
            "passes: removes accept; sets x-a to \"1\"",
            true,
        ),
        (
            "end function envoy_on_response()",
            "passes: runs again for the response",
            true,
        ),
        (
            "h:respond({[':status'] = 403})",
            "refuses: responds with 403",
            false,
        ),
        (
            "h:body()",
            "refuses: the script fails: line 1: body() needs `maxBody`",
            false,
        ),
        (
            &format!("{CALL})"),
            "not asked: calls tenants with GET /a",
            false,
        ),
    ] {
        let (text, request) = explain(job(statements));
        let text = String::from(text);
        assert!(text.starts_with(expected), "{statements}: {text}");
        assert_eq!(request.is_some(), passes, "{statements}");
    }
}

/// Runs a script for three requests. Returns whether each ran off the worker, and its header `x-run`.
async fn run_thrice(script: &Value) -> Vec<(bool, String)> {
    let (runner, first) = (Runner::default(), job_of(script));
    let mut runs = Vec::new();
    for _ in 0..3 {
        let mut job = job_of(script);
        job.script = Arc::clone(&first.script);
        let (job, _) = runner.step(job, None).await.unwrap();
        runs.push((
            job.lane.is_some(),
            job.message.headers["x-run"].to_str().unwrap().to_owned(),
        ));
    }
    runs
}

#[tokio::test]
async fn a_raised_limit_applies_off_the_worker() {
    let source = "function envoy_on_request(h)
        for _ = 1, 125000 do end h:headers():add('x-run', 1) end";
    let runs = run_thrice(&json!({"source": source, "cpuLimit": "1s"})).await;
    assert!(runs.iter().all(|(has_lane, _)| *has_lane));
    let endless =
        json!({"source": "function envoy_on_request(h) while true do end end", "cpuLimit": "20ms"});
    let failure = Engines::default().step(job_of(&endless)).1.unwrap_err();
    assert!(failure.message.contains("more than 20 ms"), "{failure}");
}

#[tokio::test]
async fn a_large_script_leaves_the_worker_and_stays_loaded() {
    let source = "local kept, runs = ('x'):rep(20 * 2 ^ 20), 0
        for _ = 1, 200000 do end
        function envoy_on_request(h) runs += 1 h:headers():add('x-run', kept:sub(1, runs)) end";
    let expected =
        [(false, "x"), (true, "x"), (true, "xx")].map(|(has_lane, run)| (has_lane, run.to_owned()));
    assert_eq!(run_thrice(&json!({"source": source})).await, expected);
}
