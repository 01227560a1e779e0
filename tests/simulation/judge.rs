//! Checks a run. The state's history, replayed revision by revision, must explain everything that
//! the clients observed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, Method};
use raftgate_model::{NodeId, Revision, State};
use raftgate_table::{RequestView, Snapshot};

use crate::client::{KEYS, key, tag_of};
use crate::node::NodeContext;
use crate::record::{Attempt, Record, Request, Response};

type Content = BTreeMap<u64, (Revision, String)>;

pub(crate) fn judge(
    record: &Record,
    contexts: &BTreeMap<NodeId, Arc<NodeContext>>,
) -> Result<(), String> {
    let mut violations = record.violations();
    let running: Vec<_> = contexts
        .values()
        .filter_map(|context| context.running.lock().unwrap().clone())
        .collect();
    let state = running
        .first()
        .map(|(node, _)| node.state())
        .ok_or("no node runs")?;
    for (node, live) in &running {
        let own = node.state();
        if own.state_digest() != state.state_digest() {
            violations.push(format!(
                "I4: node {} ends with a different state",
                node.node_id()
            ));
        }
        violations.extend(
            table_differs(&live.load(), &own)
                .map(|problem| format!("I5: node {}: {problem}", node.node_id())),
        );
    }
    let contents = replay(&state)?;
    let attempts = record.attempts();
    violations.extend(
        attempts
            .iter()
            .filter_map(|attempt| unexplained(attempt, &contents, state.revision())),
    );
    violations.extend(effects(&attempts, &state));
    violations.extend(out_of_order(&attempts));
    if violations.is_empty() {
        Ok(())
    } else {
        Err(violations.join("; "))
    }
}

/// Replays the history, and returns the routes at each revision.
fn replay(state: &State) -> Result<BTreeMap<Revision, Content>, String> {
    let mut content = Content::new();
    let mut contents = BTreeMap::from([(Revision::ZERO, content.clone())]);
    for (expected, entry) in (Revision::ZERO.0 + 1..).zip(state.history()) {
        if entry.revision.0 != expected {
            return Err(format!(
                "history goes from {} to {}",
                expected - 1,
                entry.revision
            ));
        }
        for change in &entry.changes {
            let number = change.key.name.as_str()[1..].parse().unwrap();
            match &change.after {
                Some(version) => {
                    drop(content.insert(number, (entry.revision, tag_of(&version.spec))))
                }
                None => drop(content.remove(&number)),
            }
        }
        contents.insert(entry.revision, content.clone());
    }
    Ok(contents)
}

fn content_of(state: &State) -> Content {
    let of = |number| {
        state
            .get(&key(number))
            .map(|resource| (number, (resource.revision, tag_of(&resource.spec))))
    };
    (0..KEYS).filter_map(of).collect()
}

/// Returns a violation if the history cannot explain the attempt's response.
fn unexplained(
    attempt: &Attempt,
    contents: &BTreeMap<Revision, Content>,
    last: Revision,
) -> Option<String> {
    match (&attempt.request, &attempt.response) {
        (Request::Read, Response::State(state)) => {
            let expected = contents.get(&state.revision());
            (expected != Some(&content_of(state))).then(|| {
                format!(
                    "I2: a read of revision {} does not match the history",
                    state.revision()
                )
            })
        }
        (Request::Put { keys, tag, at }, Response::Applied(revision)) => {
            let Some(content) = contents.get(revision) else {
                return Some(format!(
                    "I1: {tag} was acknowledged at {revision}, history ends at {last}"
                ));
            };
            if keys
                .iter()
                .any(|number| content.get(number) != Some(&(*revision, tag.clone())))
            {
                return Some(format!(
                    "I1: {tag} was acknowledged at {revision}, which holds {content:?}"
                ));
            }
            let before = contents
                .get(&Revision(revision.0 - 1))?
                .get(&keys[0])
                .map_or(Revision::ZERO, |(revision, _)| *revision);
            at.filter(|at| *at != before)
                .map(|at| format!("I2: {tag} was applied at {revision} on {before}, not on {at}"))
        }
        (Request::Put { keys, tag, at }, Response::Refused(revision)) => {
            let present = contents
                .get(revision)?
                .get(&keys[0])
                .map_or(Revision::ZERO, |(revision, _)| *revision);
            let wrongly = at.is_none_or(|at| at == present);
            wrongly.then(|| {
                format!("I2: {tag} was refused at {revision}, where its condition {at:?} holds")
            })
        }
        (Request::Delete { key }, Response::Applied(revision)) => {
            let gone = contents
                .get(revision)
                .is_some_and(|content| !content.contains_key(key));
            (!gone).then(|| format!("I1: r{key} was removed at {revision}, but still exists"))
        }
        (Request::Delete { key }, Response::Refused(revision)) => {
            let there = contents.get(revision)?.contains_key(key);
            there.then(|| {
                format!("I2: removing r{key} was refused at {revision}, although it exists")
            })
        }
        _ => None,
    }
}

/// Checks that failed writes had no effect, and that no write took effect twice (I9).
fn effects(attempts: &[Attempt], state: &State) -> Vec<String> {
    let mut made: BTreeMap<String, BTreeSet<Revision>> = BTreeMap::new();
    for entry in state.history() {
        for version in entry
            .changes
            .iter()
            .filter_map(|change| change.after.as_ref())
        {
            made.entry(tag_of(&version.spec))
                .or_default()
                .insert(entry.revision);
        }
    }
    let mut violations = Vec::new();
    for attempt in attempts {
        let Request::Put { tag, .. } = &attempt.request else {
            continue;
        };
        let revisions = made.get(tag).cloned().unwrap_or_default();
        if revisions.len() > 1 {
            violations.push(format!("I9: {tag} took effect at {revisions:?}"));
        }
        if matches!(
            attempt.response,
            Response::NotApplied | Response::Refused(_)
        ) && !revisions.is_empty()
        {
            violations.push(format!(
                "{tag} got the response {:?}, but took effect at {revisions:?}",
                attempt.response
            ));
        }
    }
    violations
}

/// Checks that an operation never sees an older revision than any operation that completed before
/// it started.
fn out_of_order(attempts: &[Attempt]) -> Vec<String> {
    let revision_of = |attempt: &Attempt| match &attempt.response {
        Response::Applied(revision) | Response::Refused(revision) => Some(*revision),
        Response::State(state) => Some(state.revision()),
        Response::Unknown | Response::NotApplied => None,
    };
    let mut ends: Vec<(Duration, Revision)> = attempts
        .iter()
        .filter_map(|attempt| Some((attempt.end?, revision_of(attempt)?)))
        .collect();
    ends.sort();
    let mut highest = Revision::ZERO;
    for (_, revision) in &mut ends {
        highest = highest.max(*revision);
        *revision = highest;
    }
    let mut violations = Vec::new();
    for attempt in attempts {
        let Some(revision) = revision_of(attempt) else {
            continue;
        };
        let known = ends.partition_point(|(end, _)| *end < attempt.begin);
        let Some((_, known)) = known.checked_sub(1).map(|at| ends[at]) else {
            continue;
        };
        if revision < known {
            violations.push(format!(
                "I2: {:?} started after {known} was observed, but got a response at {revision}",
                attempt.request
            ));
        }
    }
    violations
}

/// Returns a violation if the published table routes a key's path differently from the state.
fn table_differs(table: &Arc<Snapshot>, state: &State) -> Option<String> {
    let headers = HeaderMap::new();
    let expected = content_of(state);
    (0..KEYS).find_map(|number| {
        let path = format!("/r{number}");
        let request = RequestView {
            listener: "default",
            host: "a.test",
            path: &path,
            query: None,
            method: &Method::GET,
            headers: &headers,
        };
        let found = table
            .find(&request)
            .map(|matched| matched.rule.rule.backend_refs[0].name.as_str().to_owned());
        let tag = expected.get(&number).map(|(_, tag)| tag.clone());
        (found != tag).then(|| format!("{path} goes to {found:?}, State says {tag:?}"))
    })
}
