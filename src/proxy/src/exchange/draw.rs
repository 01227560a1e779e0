//! Chooses between the current table and those of trials, for the matching phase.

use std::sync::Arc;
use std::time::Instant;

use super::exchange_record::ExchangeRecord;
use super::prepare::session::Session;
use crate::connection::ClientConnection;
use crate::model::trial::Group;
use crate::table::{AcceptedRoutes, CompiledRule, Matched, RequestView, Snapshot};
use crate::worker::trials::Part;

/// The rule of a request, or the table that has none for it.
type Found = Result<Matched, Arc<Snapshot>>;

fn rule_of(found: &Found) -> Option<&CompiledRule> {
    found.as_ref().ok().map(|matched| &*matched.rule)
}

/// Matches a request in `table` or in one of its trials. It takes part in at most one of them.
#[cold]
pub(super) fn find_among_trials(
    connection: &ClientConnection,
    table: &Arc<Snapshot>,
    routes: AcceptedRoutes,
    request: &RequestView<'_>,
    record: &mut ExchangeRecord,
) -> Found {
    let worker = connection.worker();
    let now = Instant::now();
    let current = Arc::clone(table).answer_among(routes, request);
    let has_sessions = rule_of(&current).is_some_and(|it| it.rule.session_persistence().is_some());
    let has_session = |found: &Found| {
        let matched = found.as_ref().ok()?;
        let settings = matched.rule.rule.session_persistence()?;
        Session::of(connection, request.headers, matched, settings)?.backend()
    };
    for tried in table.trial_tables() {
        let share = u64::from(tried.trial.share_at(now));
        let group = match worker.random() % 100 {
            _ if share == 0 => continue,
            draw if draw < share => Some(Group::Trial),
            draw if draw < 2 * share => Some(Group::Control),
            _ if has_sessions || tried.has_sessions() => None,
            _ => continue,
        };
        let candidate = Arc::clone(&tried.table).answer_among(routes, request);
        let rules = [rule_of(&current), rule_of(&candidate)];
        if !tried.affects(table, rules, request.listener) {
            continue;
        }
        // Moving a session to the other table would end it.
        let (is_tried, counted) = match (has_session(&current), has_session(&candidate), group) {
            (Some(_), None, _) => return current,
            (None, Some(_), _) => (true, None),
            (_, _, Some(group)) => (group == Group::Trial, Some(group)),
            (_, _, None) => continue,
        };
        let route = rules[1].or(rules[0]).map(|rule| rule.route.clone());
        let join = |(group, route)| worker.trials.join(&tried.trial, group, route, now);
        record.trial = Some(Box::new(Part {
            served_by: is_tried.then_some(tried.trial.id),
            participant: counted.zip(route).map(join),
        }));
        return if is_tried { candidate } else { current };
    }
    current
}
