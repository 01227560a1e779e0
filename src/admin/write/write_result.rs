//! What a write did, and the response that says so.

use std::collections::HashSet;

use axum::response::Response;
use http::{StatusCode, header};
use serde_json::{Value, json};

use crate::admin::protocol::headers::tag_of;
use crate::admin::protocol::render::{change_word, json_at, key_value};
use crate::model::{Operation, ResourceKey, ResultItem, Revision};
use crate::raft::MemberLive;

/// A write that was done, or would be.
#[derive(Debug)]
pub(crate) struct WriteResult {
    /// The revision that it made, or the present one.
    pub(crate) revision: Revision,
    /// Whether it made a revision.
    changed: bool,
    /// One an operation.
    results: Vec<Written>,
    /// Of a dry run: what it would change.
    difference: Option<Value>,
    /// Changes of a dry run that `difference` leaves out.
    omitted: usize,
    /// Puts and deletes of an upload that was staged: it has no results one by one.
    uploaded: Option<[u64; 2]>,
    /// Resources of a configuration that were as it wants them, and have no results.
    unchanged: Option<usize>,
    served: Served,
    /// Warnings that arose after the commit.
    warnings: Vec<String>,
}

/// What became of one resource.
#[derive(Debug)]
struct Written {
    item: ResultItem,
    is_changed: bool,
    is_deleted: bool,
}

/// Which nodes serve a write when its response is sent.
#[derive(Debug, Default)]
pub(crate) enum Served {
    /// This one, or nothing was written.
    #[default]
    Here,
    /// Not even this one.
    NotHere,
    /// What each member said, if the request waited for all of them.
    By(Vec<MemberLive>),
}

impl Served {
    /// Adds `live` and `members` to the body of a response.
    pub(crate) fn add_to(&self, body: &mut Value) {
        match self {
            Served::Here => {}
            Served::NotHere => body["live"] = json!(false),
            Served::By(members) => {
                body["live"] = json!(members.iter().all(|member| member.live));
                body["members"] = members.iter().map(member_value).collect();
            }
        }
    }
}

impl WriteResult {
    /// A write that had nothing to do.
    pub(crate) fn nothing(revision: Revision) -> WriteResult {
        WriteResult {
            revision,
            changed: false,
            results: Vec::new(),
            difference: None,
            omitted: 0,
            uploaded: None,
            unchanged: None,
            served: Served::default(),
            warnings: Vec::new(),
        }
    }

    /// What a command did that was applied at `revision`.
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

    /// Marks the resources that were deleted: a result itself does not tell a delete from an update.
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

    /// Makes it a dry run at `present`, which would change `difference`.
    pub(crate) fn rehearsed(self, present: Revision, difference: Value) -> WriteResult {
        WriteResult {
            revision: present,
            difference: Some(difference),
            ..self
        }
    }

    /// A dry run that shows all but `omitted` changes.
    pub(crate) fn with_omitted(self, omitted: usize) -> WriteResult {
        WriteResult { omitted, ..self }
    }

    /// What was staged and became live with it.
    pub(crate) fn with_uploaded(self, uploaded: Option<[u64; 2]>) -> WriteResult {
        WriteResult { uploaded, ..self }
    }

    /// Of a configuration, so many of whose resources were as it wants them.
    pub(crate) fn with_unchanged(self, unchanged: usize) -> WriteResult {
        WriteResult {
            unchanged: Some(unchanged),
            ..self
        }
    }

    /// Which nodes serve it.
    pub(crate) fn with_served(self, served: Served) -> WriteResult {
        WriteResult { served, ..self }
    }

    /// Adds warnings that arose after the commit.
    pub(crate) fn with_warnings(self, warnings: Vec<String>) -> WriteResult {
        WriteResult { warnings, ..self }
    }

    /// The status of a write of one resource.
    fn status(&self) -> StatusCode {
        let created = self.difference.is_none()
            && matches!(self.results.as_slice(), [only] if only.item.created);
        if created {
            StatusCode::CREATED
        } else {
            StatusCode::OK
        }
    }

    /// The response.
    pub(crate) fn answer(&self, status: StatusCode, warnings: &[String]) -> Response {
        let mut body = json!({
            "revision": self.revision,
            "changed": self.changed,
            "results": self.results.iter().map(Written::value).collect::<Vec<_>>(),
            "warnings": warnings.iter().chain(&self.warnings).collect::<Vec<_>>(),
        });
        if let Some(difference) = &self.difference {
            body["dryRun"] = json!(true);
            body["changes"] = difference.clone();
            body["changesOmitted"] = json!(self.omitted);
        }
        if let Some([puts, deletes]) = self.uploaded {
            body["operations"] = json!({"put": puts, "delete": deletes});
        }
        if let Some(unchanged) = self.unchanged {
            body["unchanged"] = json!(unchanged);
        }
        self.served.add_to(&mut body);
        json_at(status, self.revision, &body)
    }

    /// The response to a write of one resource, with its entity tag if the write left one.
    pub(crate) fn answer_of_one(&self, is_put: bool, warnings: &[String]) -> Response {
        let mut response = self.answer(self.status(), warnings);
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
    fn value(&self) -> Value {
        let mut value = key_value(&self.item.key);
        value["revision"] = json!(self.item.revision);
        value["created"] = json!(self.item.created);
        value["change"] = json!(match self.is_changed {
            true => change_word(!self.item.created, !self.is_deleted),
            false => "unchanged",
        });
        value
    }
}

fn member_value(member: &MemberLive) -> Value {
    json!({"id": member.id, "revision": member.revision, "live": member.live, "reason": member.reason})
}

/// The resources that `operations` delete.
pub(crate) fn deleted(operations: &[Operation]) -> HashSet<ResourceKey> {
    operations
        .iter()
        .filter(|operation| operation.spec().is_none())
        .map(|operation| operation.key().clone())
        .collect()
}
