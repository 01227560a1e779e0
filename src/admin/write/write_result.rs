//! The result of a write and its HTTP response.

use std::collections::HashSet;

use axum::response::Response;
use http::{StatusCode, header};
use serde_json::{Value, json};

use crate::admin::protocol::headers::tag_of;
use crate::admin::protocol::render::{change_word, json_at, key_value};
use crate::model::{Operation, ResourceKey, ResultItem, Revision};
use crate::raft::MemberLive;

/// The result of a committed or previewed write.
#[derive(Debug)]
pub(crate) struct WriteResult {
    /// The new revision, or the current one if nothing changed.
    pub(crate) revision: Revision,
    /// Whether the write created a revision.
    changed: bool,
    /// One result per operation.
    results: Vec<Written>,
    /// The changes that a dry run would make.
    difference: Option<Value>,
    /// The number of changes that `difference` omits.
    omitted: usize,
    /// The number of puts and deletes in a staged upload, which has no per-operation results.
    uploaded: Option<[u64; 2]>,
    /// The number of resources in an uploaded configuration that were unchanged and therefore have
    /// no result.
    unchanged: Option<usize>,
    served: Served,
    /// Warnings that arose after the commit.
    warnings: Vec<String>,
}

/// The result for one resource.
#[derive(Debug)]
struct Written {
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
    /// Returns the result of a write that changed nothing.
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
    pub(crate) fn into_dry_run(self, present: Revision, difference: Value) -> WriteResult {
        WriteResult {
            revision: present,
            difference: Some(difference),
            ..self
        }
    }

    /// Sets the number of changes that a dry run omits.
    pub(crate) fn with_omitted(self, omitted: usize) -> WriteResult {
        WriteResult { omitted, ..self }
    }

    /// Sets the number of staged puts and deletes.
    pub(crate) fn with_uploaded(self, uploaded: Option<[u64; 2]>) -> WriteResult {
        WriteResult { uploaded, ..self }
    }

    /// Sets the number of resources in a configuration that needed no change.
    pub(crate) fn with_unchanged(self, unchanged: usize) -> WriteResult {
        WriteResult {
            unchanged: Some(unchanged),
            ..self
        }
    }

    /// Sets the nodes that serve the write.
    pub(crate) fn with_served(self, served: Served) -> WriteResult {
        WriteResult { served, ..self }
    }

    /// Adds warnings that arose after the commit.
    pub(crate) fn with_warnings(self, warnings: Vec<String>) -> WriteResult {
        WriteResult { warnings, ..self }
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
    pub(crate) fn response(&self, status: StatusCode, warnings: &[String]) -> Response {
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

    /// Builds the response to a write of a single resource, with an `ETag` after a committed put.
    pub(crate) fn single_response(&self, is_put: bool, warnings: &[String]) -> Response {
        let mut response = self.response(self.status(), warnings);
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

/// Returns the resources that `operations` delete.
pub(crate) fn deleted(operations: &[Operation]) -> HashSet<ResourceKey> {
    operations
        .iter()
        .filter(|operation| operation.spec().is_none())
        .map(|operation| operation.key().clone())
        .collect()
}
