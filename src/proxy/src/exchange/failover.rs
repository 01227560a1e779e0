//! Passes a request to the fallback of a service whose endpoints have failed.
//!
//! The fallback starts from the client's own request, so nothing that was added for the first service reaches it.

use std::borrow::Cow;
use std::sync::Arc;

use http::{HeaderName, request};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use raftgate_base::time;
use raftgate_model::client_info::is_spelled_like;
use raftgate_model::overrides::remove_where;
use raftgate_model::spec::Filter;
use raftgate_table::decision::Decision;
use raftgate_table::policy::is_impersonal;
use raftgate_table::troubles::Event;
use raftgate_table::{AttachedPolicy, Attachment};
use raftgate_upstream::wire::Trailers;
use raftgate_upstream::{Budgets, ClientBody, Keep, RequestBody};

use super::paced::Paced;
use super::respond::Reply;
use super::{Dispatch, Exchange, Incoming};
use crate::message::error::ProxyError;
use crate::message::grpc;
use crate::message::header_set::HeaderSet;
use crate::message::upgrade::Upgrade;

/// A copy of the client's request. Its body fills while the first service reads the original.
pub(super) struct Spare {
    pub(super) head: request::Parts,
    pub(super) body: RequestBody,
    present: HeaderSet,
    upgrade: Option<Upgrade>,
}

/// The headers that the scripts of failed services have changed.
#[derive(Clone, Default)]
struct ScriptedHeaders(Vec<HeaderName>);

impl Spare {
    /// Records the headers that the service's scripts have changed.
    pub(super) fn note_scripted(&mut self, names: &[HeaderName]) {
        self.head
            .extensions
            .get_or_insert_default::<ScriptedHeaders>()
            .0
            .extend_from_slice(names);
    }

    /// Records that the gateway has answered `Expect`.
    pub(super) fn forget_expectation(&mut self) {
        self.present = self.present.without(HeaderSet::EXPECT);
        self.head.headers.remove(http::header::EXPECT);
    }

    /// Copies the request if its service has a fallback.
    pub(super) fn keep(
        decision: &Decision<'_>,
        request: &mut Incoming,
        budgets: &Arc<Budgets>,
    ) -> Option<Box<Spare>> {
        decision.failover()?;
        let bytes_max = decision.target?.service.spec.kept_bytes_max;
        let spare = Spare::of(request, bytes_max, budgets);
        request.body = as_received(spare.body.again()?);
        Some(Box::new(spare))
    }

    /// Copies a request, and takes its body. The copy keeps up to `bytes_max` of what its readers have read.
    pub(super) fn of(
        request: &mut Incoming,
        bytes_max: Option<usize>,
        budgets: &Arc<Budgets>,
    ) -> Spare {
        let original = std::mem::replace(&mut request.body, ClientBody::Empty);
        let trailers = || Trailers::of_request(&request.head.headers, |_| false);
        Spare {
            body: RequestBody::new(original, trailers, None).keep(Keep::Long, bytes_max, budgets),
            head: request.head.clone(),
            present: request.present,
            upgrade: request.upgrade.clone(),
        }
    }

    /// Returns the request once more, unless a part of its body is gone.
    pub(super) fn again(&self) -> Option<Incoming> {
        Some(Incoming {
            head: self.head.clone(),
            body: as_received(self.body.again()?),
            present: self.present,
            upgrade: self.upgrade.clone(),
        })
    }
}

pub(super) fn as_received(body: RequestBody) -> ClientBody {
    if body.is_end_stream() {
        return ClientBody::Empty;
    }
    ClientBody::adapted(Paced::new(body).map_err(|_| h2::Reason::CANCEL.into()))
}

/// Returns the policies that may change the request. Those of a failed service only guard it.
pub(super) fn shaping<'d>(decision: &'d Decision<'_>) -> Cow<'d, [AttachedPolicy]> {
    let Some(target) = decision.target.filter(|target| target.has_failed_over) else {
        return Cow::Borrowed(&decision.policies);
    };
    let is_own = |attached: &&AttachedPolicy| {
        attached.from != Attachment::Service
            || target.service.spec.policies.contains(&attached.name)
    };
    decision.policies.iter().filter(is_own).cloned().collect()
}

/// Removes the client's values of the headers that a failed service's policies replace or remove,
/// and returns their names.
pub(super) fn remove_owned(
    chain: &[AttachedPolicy],
    shaping: &[AttachedPolicy],
    head: &mut request::Parts,
) -> Vec<HeaderName> {
    let mut names = head
        .extensions
        .remove::<ScriptedHeaders>()
        .unwrap_or_default()
        .0;
    let failed = chain
        .iter()
        .filter(|attached| shaping.iter().all(|own| own.name != attached.name));
    for filter in failed
        .filter_map(|attached| attached.spec())
        .flat_map(|options| &options.filters)
    {
        if let Filter::RequestHeaderModifier(modifier) = filter {
            let set = modifier.set.iter().map(|header| &header.name);
            let templates = modifier
                .templates
                .iter()
                .filter(|template| template.default_value().is_none());
            let templates = templates.map(|template| &template.name);
            names.extend(set.chain(templates).chain(&modifier.remove).cloned());
        }
    }
    // These come from the gateway, or describe the message.
    names.retain(|name| !is_impersonal(name) && !name.as_str().starts_with("content-"));
    remove_where(&mut head.headers, |name| {
        names.iter().any(|own| is_spelled_like(name, own))
    });
    names
}

/// A request on its way to the next service.
pub(super) struct Fallback {
    pub(super) request: Incoming,
    /// The index of the chosen backend.
    pub(super) choice: Option<usize>,
    /// The number of services to skip in that backend's chain of fallbacks.
    pub(super) passed: usize,
}

impl Exchange<'_> {
    /// Returns the request for the fallback, if `result` calls for that.
    #[cold]
    pub(super) fn fail_over(
        &mut self,
        dispatch: &Dispatch<'_>,
        decision: &Decision<'_>,
        spare: Spare,
        result: &Result<Reply, ProxyError>,
    ) -> Option<Box<Fallback>> {
        let target = decision.target?;
        let cause = match result {
            Ok(Reply { head, .. }) => {
                let status = grpc::status(head.headers())
                    .and_then(grpc::http_status)
                    .unwrap_or(head.status().as_u16());
                decision
                    .failover()?
                    .codes
                    .contains(&status)
                    .then(|| format!("status {status}"))?
            }
            Err(error) => {
                matches!(error.status().as_u16(), 502..=504).then(|| error.detail().to_owned())?
            }
        };
        let timeouts = [
            dispatch.routed.matched.rule.rule.timeouts().request,
            grpc::timeout(&spare.head.headers),
        ];
        let is_late = timeouts
            .into_iter()
            .flatten()
            .any(|timeout| time::since(self.record.started()) >= timeout);
        let obstacles = [
            (
                result.is_err()
                    && self.record.may_be_processed
                    && !spare.head.method.is_idempotent(),
                "method",
            ),
            (!spare.body.is_whole(), "body"),
            (is_late || self.connection.is_stalled(), "deadline"),
        ];
        let name = &target.service.id.name;
        let worker = self.connection.worker();
        if let Some((_, reason)) = obstacles.into_iter().find(|(applies, _)| *applies) {
            worker
                .metrics
                .retries_skipped
                .with_label_values(&[name.as_str(), reason])
                .inc();
            return None;
        }
        worker
            .metrics
            .fallbacks
            .with_label_values(&[name.as_str()])
            .inc();
        worker.live.troubles().note(Event::Fallback, name, cause);
        if let Some(restart) = self.carried.restart()
            && result.is_ok()
            && !spare.head.method.is_idempotent()
        {
            // The service has received the request, and must not get it again.
            restart.body.take();
        }
        self.record.leave_service();
        self.carried.count_passed(decision);
        let Spare {
            head,
            body,
            present,
            upgrade,
        } = spare;
        Some(Box::new(Fallback {
            request: Incoming {
                head,
                body: as_received(body),
                present,
                upgrade,
            },
            choice: dispatch.choice,
            passed: target.passed + 1,
        }))
    }
}
