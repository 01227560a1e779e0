//! `GET /v1/audit`: the latest audit lines of all members.

use raftgate_api::{AuditGap, AuditLine, AuditLines};

use crate::protocol::call::Admitted;
use crate::protocol::query::{PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX};
use crate::protocol::render::{Reply, ok_at};
use crate::queries;

/// `GET /v1/audit?limit=`
pub(crate) async fn list(Admitted(shared, call): Admitted) -> Reply {
    let limit = (call.parameters).number("limit", PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX)?;
    let query = queries::Audit(limit);
    let (reports, gaps) = tokio::join!(
        shared.members.all(&query),
        shared.members.all(&queries::AuditGap)
    );
    let mut items = Vec::new();
    for (node, entries) in reports.received {
        items.extend(entries.into_iter().map(|entry| AuditLine { node, entry }));
    }
    items.sort_by(|one, other| other.entry.time.cmp(&one.entry.time));
    items.truncate(limit);
    // A full page ends with its oldest line, so earlier gaps are not part of it.
    let start = items.get(limit - 1).map(|line| &line.entry.time);
    let gaps = gaps.received.into_iter();
    let gaps = gaps.filter_map(|(node, gap)| Some(AuditGap { node, ..gap? }));
    let gaps = gaps.chain(super::losses::audit_gaps(&shared));
    let gaps = gaps.filter(|gap| Some(&gap.until) > start).collect();
    let missing = reports.missing;
    let revision = shared.admin.cluster.state().revision();
    Ok(ok_at(
        revision,
        &AuditLines {
            items,
            missing,
            gaps,
        },
    ))
}
