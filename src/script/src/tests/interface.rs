//! Tests the functions that scripts can call, with the cases in `interface.script`:
//!
//! ```text
//! STATEMENTS          The body of `envoy_on_request`, or after `response:` of `envoy_on_response`.
//!   @ EXAMPLE         The example in YAML, if it is not empty.
//!   => TEXT           A part of the failure, if the example must fail.
//! ```
//!
//! The last two parts can also follow on the same line.

use super::run;

#[test]
fn each_function_does_as_the_manual_says() {
    let script = include_str!("interface.script").replace("\n  ", " ");
    let cases = script
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut wrong = Vec::new();
    for case in cases {
        let (rest, failure) = case.split_once(" => ").unwrap_or((case, ""));
        let (statements, example) = rest.split_once(" @ ").unwrap_or((rest, "{}"));
        let source = match statements.strip_prefix("response:") {
            Some(statements) => format!("function envoy_on_response(h) {statements} end"),
            None => format!("function envoy_on_request(h) {statements} end"),
        };
        let found = run(&source, example);
        if !found.contains(failure) || found.is_empty() != failure.is_empty() {
            wrong.push(format!("{case}\n  found: {found}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
