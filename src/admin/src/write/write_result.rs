//! The result of a write and its HTTP response.

use std::collections::HashSet;

use axum::response::Response;
use http::{StatusCode, header};
use raftgate_api as api;
use raftgate_checks::{Class, Finding, Findings, merged};
use raftgate_model::{Operation, ResourceKey, ResultItem, Revision};
use raftgate_raft::MemberLive;

use crate::access::Principal;
use crate::protocol::headers::tag_of;
use crate::protocol::render::{change_word, text, text_at};

/// The result of a committed or previewed write.
#[derive(Debug, Default)]
pub(crate) struct WriteResult {
    /// The new revision, or the current one if nothing changed.
    pub(crate) revision: Revision,
    /// Whether the write created a revision.
    pub(crate) changed: bool,
    /// One result per operation.
    pub(crate) results: Vec<Written>,
    /// The changes that a dry run would make.
    pub(crate) difference: Option<Vec<api::Change>>,
    /// The number of changes that `difference` omits.
    pub(crate) omitted: usize,
    pub(crate) impact: Option<api::Impact>,
    pub(crate) trial: Option<api::Trial>,
    /// The number of puts and deletes in a staged upload, which has no per-operation results.
    pub(crate) uploaded: Option<[u64; 2]>,
    /// The number of resources in an uploaded configuration that were unchanged and therefore have
    /// no result.
    pub(crate) unchanged: Option<usize>,
    pub(crate) served: Served,
    pub(crate) ready: Option<api::ProbeResults>,
    pub(crate) drain: Option<api::Drain>,
    /// Warnings that arose after the commit.
    pub(crate) warnings: Vec<Finding>,
}

/// The result for one resource.
#[derive(Debug)]
pub(crate) struct Written {
    item: ResultItem,
    is_changed: bool,
    is_deleted: bool,
}

/// The nodes that serve a write when its response is sent.
#[derive(Debug, Default)]
pub(crate) enum Served {
    /// This node serves the write, or nothing was written.
    #[default]
    Here,
    /// This node does not serve the write yet.
    NotHere,
    /// The status of each member, if the request waited for all of them.
    By(Vec<MemberLive>),
}

impl Served {
    /// Returns the `live` field of a response.
    pub(crate) fn live(&self) -> Option<bool> {
        match self {
            Served::Here => None,
            Served::NotHere => Some(false),
            Served::By(members) => Some(members.iter().all(MemberLive::is_settled)),
        }
    }

    /// Returns the `members` field of a response.
    pub(crate) fn members(&self) -> Option<Vec<api::MemberLive>> {
        let Served::By(members) = self else {
            return None;
        };
        let members = members.iter().map(|member| api::MemberLive {
            id: member.id,
            revision: member.revision,
            live: member.live,
            reason: member.reason.clone(),
            silent: Some(member.is_silent()).filter(|_| !member.live),
        });
        Some(members.collect())
    }
}

impl WriteResult {
    /// Returns the result of a write that changed nothing.
    pub(crate) fn nothing(revision: Revision) -> WriteResult {
        WriteResult {
            revision,
            ..WriteResult::default()
        }
    }

    /// Returns the result of a command that was applied at `revision`.
    pub(crate) fn applied(
        revision: Revision,
        changed: bool,
        results: Vec<ResultItem>,
    ) -> WriteResult {
        let written = |item: ResultItem| Written {
            is_changed: changed && item.revision == revision,
            is_deleted: false,
            item,
        };
        WriteResult {
            changed,
            results: results.into_iter().map(written).collect(),
            ..WriteResult::nothing(revision)
        }
    }

    /// Marks the deleted resources, because a raw result does not distinguish a delete from an
    /// update.
    pub(crate) fn with_deleted(mut self, is_deleted: impl Fn(&ResourceKey) -> bool) -> WriteResult {
        for written in self
            .results
            .iter_mut()
            .filter(|written| written.is_changed && !written.item.created)
        {
            written.is_deleted |= is_deleted(&written.item.key);
        }
        self
    }

    /// Marks the result as a dry run at revision `present`. `difference` lists the changes that the
    /// write would make.
    pub(crate) fn into_dry_run(
        self,
        present: Revision,
        difference: Vec<api::Change>,
    ) -> WriteResult {
        WriteResult {
            revision: present,
            difference: Some(difference),
            ..self
        }
    }

    /// Returns the last revision that has changed one of the written resources, or else the current one.
    pub(crate) fn last_change(&self) -> Revision {
        self.results
            .iter()
            .map(|written| written.item.revision)
            .max()
            .unwrap_or(self.revision)
    }

    /// Returns false if the write has certainly changed no resource of this kind.
    pub(crate) fn may_change(&self, kind: raftgate_model::Kind) -> bool {
        let mut changed = self.results.iter().filter(|it| it.is_changed);
        self.uploaded.is_some() || changed.any(|it| it.item.key.kind == kind)
    }

    /// Sets the number of changes that a dry run omits.
    pub(crate) fn with_omitted(mut self, omitted: usize) -> WriteResult {
        if let Some(impact) = self.impact.as_mut().filter(|_| omitted > 0) {
            impact.available = false;
            impact.gaps.insert(
                0,
                format!(
                    "the write is larger than one transaction, so {omitted} changes are not \
                     considered"
                ),
            );
        }
        WriteResult { omitted, ..self }
    }

    /// Returns the HTTP status for a write of a single resource.
    fn status(&self) -> StatusCode {
        let created = self.difference.is_none()
            && matches!(self.results.as_slice(), [only] if only.item.created);
        if created {
            StatusCode::CREATED
        } else {
            StatusCode::OK
        }
    }

    /// Builds the response.
    pub(crate) fn response(
        &self,
        status: StatusCode,
        warnings: Findings,
        client: &Principal,
    ) -> Response {
        let all = warnings.list().chain(self.warnings.clone());
        let all = Vec::from_iter(all.map(|finding| (finding.code.class, client.render(&finding))));
        let texts = |classes: &[Class]| {
            let own = all.iter().filter(|(class, _)| classes.contains(class));
            own.map(|(_, finding)| finding.text.clone()).collect()
        };
        let is_dry_run = self.difference.is_some();
        let body = api::WriteResult {
            revision: self.revision,
            changed: self.changed,
            results: self.results.iter().map(Written::result).collect(),
            warnings: texts(&[Class::Opening, Class::Risk, Class::Warning, Class::Remark]),
            risks: texts(&[Class::Risk]),
            lost_guards: texts(&[Class::Loss]),
            notes: texts(&[Class::Unchecked, Class::Note, Class::Hint]),
            advice: all
                .iter()
                .filter_map(|(_, finding)| api::Advice::of(finding))
                .collect(),
            findings: merged(all.into_iter().map(|(_, finding)| finding)),
            dry_run: is_dry_run.then_some(true),
            changes: self.difference.clone(),
            impact: self.impact.clone(),
            trial: self.trial.clone(),
            changes_omitted: is_dry_run.then_some(self.omitted),
            operations: self
                .uploaded
                .map(|[put, delete]| api::OperationCounts { put, delete }),
            unchanged: self.unchanged,
            live: self.served.live(),
            members: self.served.members(),
            ready: self.ready.clone(),
            drain: self.drain.clone(),
        };
        let status = self.trial.as_ref().map_or(status, |_| StatusCode::ACCEPTED);
        text_at(status, self.revision, text(&body))
    }

    /// Builds the response to a write of a single resource, with an `ETag` after a committed put.
    pub(crate) fn single_response(
        &self,
        is_put: bool,
        warnings: Findings,
        client: &Principal,
    ) -> Response {
        let mut response = self.response(self.status(), warnings, client);
        if let [only] = self.results.as_slice()
            && is_put
            && self.difference.is_none()
        {
            response
                .headers_mut()
                .insert(header::ETAG, tag_of(only.item.revision));
        }
        response
    }
}

impl Written {
    fn result(&self) -> api::ResourceResult {
        let change = match self.is_changed {
            true => change_word(!self.item.created, !self.is_deleted),
            false => "unchanged",
        };
        api::ResourceResult {
            kind: self.item.key.kind.to_string(),
            name: self.item.key.name.to_string(),
            revision: self.item.revision,
            created: self.item.created,
            change: change.to_owned(),
        }
    }
}

/// Returns the resources that `operations` delete.
pub(crate) fn deleted(operations: &[Operation]) -> HashSet<ResourceKey> {
    operations
        .iter()
        .filter(|operation| operation.spec().is_none())
        .map(|operation| operation.key().clone())
        .collect()
}
