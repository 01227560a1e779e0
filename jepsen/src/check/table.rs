//! Checks that each proxied response comes from a single table (I5): the response's revision, value
//! and backend must be consistent with each other.

use super::Finding;
use super::effect::Effects;
use super::operation::Operation;
use super::timeline::Timeline;
use crate::history::{Key, Op, ProxyResponse, backend_of};

/// Compares each proxied response with the value of its route at the reported revision.
pub(crate) fn check(
    operations: &[Operation<'_>],
    effects: &Effects<'_>,
    timeline: &Timeline,
) -> Finding {
    let mut violations = Vec::new();
    let mut checked = 0;
    for operation in operations.iter().filter(|operation| operation.is_ok()) {
        let Op::Request {
            key,
            response: Some(response),
        } = operation.op()
        else {
            continue;
        };
        let Some(judged) = judge(operation, *key, response, effects, timeline) else {
            continue;
        };
        checked += 1;
        violations.extend(judged.err());
    }
    Finding::of(
        "I5",
        checked,
        "proxied responses, each from a single table",
        &violations,
    )
}

/// Checks one response. Returns `None` if the response reveals nothing about the table, either
/// because it has no revision or because it is an error that the availability check covers.
fn judge(
    operation: &Operation<'_>,
    key: Key,
    response: &ProxyResponse,
    effects: &Effects<'_>,
    timeline: &Timeline,
) -> Option<Result<(), String>> {
    let place = operation.place();
    let Some(value) = response.value else {
        if let Some((blamed, revision)) = response
            .upstream_error()
            .map(|(_, service)| service)
            .zip(response.revision)
        {
            // Skip the route if an unseen write may have changed its backend.
            let held = timeline
                .held(key, revision)
                .filter(|held| held.exact && !timeline.is_unsure(key))?;
            let named = backend_of(held.value);
            return Some(if named == blamed {
                Ok(())
            } else {
                Err(format!(
                    "{place}: route {key} named {named} at revision {revision}, but the response \
                     blames {blamed}"
                ))
            });
        }
        // Only a 404 means that the route is missing. Other gateway-generated responses do not
        // include the route's value, because no filter ran.
        let revision = response.revision.filter(|_| response.status == 404)?;
        return Some(match timeline.held(key, revision) {
            None => Ok(()),
            Some(held) => {
                let writer = effects.all[held.effect].name();
                Err(format!(
                    "{place}: no route {key} at revision {revision}, after {writer}"
                ))
            }
        });
    };
    let of_table = response.revision.map_or(Ok(()), |revision| {
        at_revision(&place, key, value, revision, operation, effects, timeline)
    });
    let named = backend_of(value);
    Some(of_table.and(match &response.backend {
        Some(backend) if *backend != named => Err(format!(
            "{place}: value {value} of route {key} names {named}, but {backend} responded"
        )),
        _ => Ok(()),
    }))
}

fn at_revision(
    place: &str,
    key: Key,
    value: u64,
    revision: u64,
    operation: &Operation<'_>,
    effects: &Effects<'_>,
    timeline: &Timeline,
) -> Result<(), String> {
    let saw = format!("{place}: returned {key}={value} at revision {revision}");
    let Some(at) = effects.writer(key, value) else {
        return Err(format!("{saw}, which was never written"));
    };
    let writer = &effects.all[at];
    if !writer.possible {
        return Err(format!(
            "{saw}, but {} definitely had no effect",
            writer.name()
        ));
    }
    if operation.finish() < writer.begin {
        return Err(format!(
            "{saw}, before it was submitted by {}",
            writer.name()
        ));
    }
    match timeline.held(key, revision) {
        Some(held) if held.effect == at => Ok(()),
        Some(held) => Err(format!(
            "{saw}, where {} holds",
            effects.all[held.effect].name()
        )),
        None => Err(format!("{saw}, before {} made it", writer.name())),
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{
        HistoryBuilder, failed_upstream, read, refused, request, write,
    };
    use crate::history::{Kind, Op, ProxyResponse};
    use crate::test::Outcome;

    fn two_writes() -> HistoryBuilder {
        let mut history = HistoryBuilder::new();
        history
            .ok(0, write(&[(1, 10)], 1))
            .ok(0, write(&[(1, 20)], 3))
            .run(1, 1, Kind::Info, write(&[(1, 30)], 0));
        history
    }

    #[test]
    fn responses_from_one_table_pass() {
        let mut history = two_writes();
        for response in [
            refused(1, 404, Some(0)),
            request(1, 1, 10),
            request(1, 2, 10),
            request(1, 3, 20),
            request(1, 5, 30),
            request(1, 4, 20),
        ] {
            history.ok(2, response);
        }
        history.is("I5", Outcome::Pass, "6 proxied responses");
    }

    #[test]
    fn responses_that_mix_two_tables_fail() {
        for (response, words) in [
            (request(1, 3, 10), "where the write of 1=20"),
            (request(1, 2, 20), "where the write of 1=10"),
            (request(1, 0, 10), "before the write of 1=10"),
            (request(1, 3, 99), "which was never written"),
            (refused(1, 404, Some(2)), "no route 1 at revision 2"),
        ] {
            let mut history = two_writes();
            history.ok(2, response).is("I5", Outcome::Fail, words);
        }
        let backend = Some("backend-3".to_owned());
        let response = ProxyResponse {
            status: 200,
            revision: Some(1),
            value: Some(10),
            backend,
            proxy_status: None,
            life: 1,
        };
        let mut history = two_writes();
        history
            .ok(
                2,
                Op::Request {
                    key: 1,
                    response: Some(response),
                },
            )
            .is(
                "I5",
                Outcome::Fail,
                "names backend-2, but backend-3 responded",
            );
    }

    #[test]
    fn blamed_backend_must_belong_to_the_route() {
        for (blamed, outcome) in [("backend-2", Outcome::Pass), ("backend-0", Outcome::Fail)] {
            let mut history = HistoryBuilder::new();
            history
                .ok(0, write(&[(1, 10)], 1))
                .ok(0, write(&[(1, 20)], 3));
            history
                .ok(2, failed_upstream(1, 502, 2, "connection_refused", blamed))
                .is("I5", outcome, "");
        }
    }

    #[test]
    fn an_unknown_write_that_traffic_saw_has_happened_by_then() {
        let mut history = two_writes();
        history
            .ok(2, request(1, 5, 30))
            .ok(2, request(1, 6, 20))
            .is("I5", Outcome::Fail, "returned 1=20 at revision 6, where");
        let mut history = two_writes();
        history
            .ok(2, request(1, 5, 30))
            .ok(2, read(1, 5, Some((3, 20))))
            .is("I2", Outcome::Fail, "after the write of 1=30");
        let mut history = two_writes();
        history
            .ok(2, request(1, 4, 30))
            .ok(2, read(1, 6, Some((5, 30))))
            .is("I5", Outcome::Fail, "returned 1=30 at revision 4");
    }
}
