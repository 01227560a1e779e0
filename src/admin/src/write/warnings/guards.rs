//! Reports the [holes and losses](crate::table::witness) that a write causes.

use std::sync::Arc;

use super::{LISTED_MAX, Warnings};
use crate::Shared;
use crate::impact::guards::{describe, listeners};
use crate::model::access::Scope;
use crate::model::{
    Command, CommandBody, Kind, Operation, Outcome, Refusal, State, Timestamp, Transaction,
};
use crate::protocol::body::offload;
use crate::protocol::call::Call;

use crate::table::Snapshot;
use crate::table::witness::{Class, FileListener, Findings, examine};

const TOO_LARGE: &str = "the write is larger than one transaction";

fn not_checked(reason: &str) -> Warnings {
    let note = format!(
        "guards were not checked for all requests, because {reason}; see `raftgate status` afterwards"
    );
    Warnings {
        notes: vec![note],
        ..Warnings::default()
    }
}

/// Returns the findings about `operations` on `state`. `is_whole` is false if the write has more.
///
/// The table is loaded immediately, so the future can run while the write is committed.
pub(crate) fn check(
    shared: &Shared,
    call: &Call,
    state: &State,
    operations: &[Operation],
    is_whole: bool,
) -> impl Future<Output = Warnings> + use<> {
    let live = &shared.admin.live;
    let table = live.load();
    let mut kinds = operations.iter().map(|operation| operation.key().kind);
    let has_guards = table.may_have_guards()
        || state.resources_after(Kind::Policy, None).next().is_some()
        || kinds.clone().any(|kind| kind == Kind::Policy);
    let routes = |kind| !matches!(kind, Kind::Consumer | Kind::Certificate | Kind::AcmeIssuer);
    let is_relevant = has_guards && (!is_whole || kinds.any(routes));
    let is_frozen = live.held().is_some() || live.has_publisher_failed();
    let obstacle = is_frozen
        .then_some("this node does not compile the latest revision")
        .or((!is_whole).then_some(TOO_LARGE));
    let inputs = (is_relevant && obstacle.is_none())
        .then(|| (state.clone(), operations.to_vec(), listeners(shared)));
    let client = Arc::clone(&call.principal);
    async move {
        let Some((state, operations, listeners)) = inputs else {
            return obstacle
                .filter(|_| is_relevant)
                .map(not_checked)
                .unwrap_or_default();
        };
        let examined = offload(usize::MAX, move || {
            let findings = preview(table, &state, operations, &listeners);
            Ok(warnings(&findings, client.scope.as_deref()))
        });
        examined
            .await
            .unwrap_or_else(|_| not_checked("the check has failed"))
    }
}

/// Examines the table that `operations` would make of `state`. `table` may be of another revision.
pub(crate) fn preview(
    mut table: Arc<Snapshot>,
    state: &State,
    operations: Vec<Operation>,
    listeners: &[FileListener],
) -> Findings {
    let body = CommandBody::Transaction(Transaction {
        operations,
        ..Transaction::default()
    });
    let (outcome, after) = state.preview(&Command {
        proposed_at: Timestamp(0),
        actor: String::new(),
        body,
    });
    if let Outcome::Refused { refusal, .. } = outcome {
        return Findings {
            is_incomplete: matches!(refusal, Refusal::TooLarge { .. }),
            ..Findings::default()
        };
    }
    if table.revision != state.revision() {
        table = Arc::new(table.with_resources_of(state));
    }
    examine(&table, &Arc::new(table.updated(state, &after)), listeners)
}

/// Describes the new findings for a client with this scope.
pub(crate) fn warnings(findings: &Findings, scope: Option<&Scope>) -> Warnings {
    let texts = |test: fn(Class) -> bool| {
        let mut own = findings
            .all
            .iter()
            .filter(|finding| finding.is_new && test(finding.class));
        let mut texts = Vec::from_iter(
            own.by_ref()
                .take(LISTED_MAX)
                .map(|finding| describe(finding, scope)),
        );
        texts.extend(
            Some(own.count())
                .filter(|more| *more > 0)
                .map(|more| format!("and {more} more such requests")),
        );
        texts
    };
    let mut warnings = Warnings {
        lost_guards: texts(Class::is_loss),
        notes: texts(|class| class == Class::NearMiss),
        ..Warnings::default()
    };
    if findings.is_incomplete {
        warnings.append(not_checked(
            "the write or its overlaps with other rules are too large",
        ));
    }
    warnings.add(texts(Class::is_hole));
    warnings.notes.extend(findings.unattached.iter().map(|policy| {
format!("Policy \"{policy}\" applies to nothing yet, because `appliesTo` only narrows it; set `listeners`, or name it in a service or route")
}));
    warnings.add(findings.unserved.iter().map(|(policy, entry)| {
        format!("Policy \"{policy}\": no rule serves {entry} from `appliesTo`; check its spelling")
    }));
    warnings
}
