//! Divides the state of an exchange by its lifetime, and decides whether the request starts again.
//!
//! A pass takes the request from its rule to one service. Most requests have only one. Another
//! follows if the service has failed and has a fallback (`failover`), or if the request has waited
//! for an endpoint (`wait`). New state belongs in [`Pass`], unless a later pass must see it.

use std::rc::Rc;
use std::sync::Arc;

use raftgate_model::Name;
use raftgate_table::Service;
use raftgate_table::decision::Decision;
use raftgate_upstream::RequestBody;

use super::Early;
use super::cached::lookup::Lookup;
use super::failover::Fallback;
use super::grpc_web::WebCall;
use super::policies::identity::CallerHeaders;
use super::policies::{GuardHeaders, ResponseHeaders};
use super::respond::Reply;
use super::scripts::Scripts;
use super::wait::{Original, Restart};

/// The state that each pass starts afresh.
#[derive(Default)]
pub(super) struct Pass {
    /// The headers that the rule and its policies add to every response.
    pub(super) response_headers: ResponseHeaders,
    /// The caller's identity, if policies apply.
    pub(super) caller: Option<Box<CallerHeaders>>,
    pub(super) scripts: Option<Box<Scripts>>,
    /// The request's view of the cache, if its rule has one.
    pub(super) cache: Option<Box<Lookup>>,
    pub(super) web_call: Option<WebCall>,
    /// Whether the service buffers responses.
    pub(super) buffers_response: bool,
}

impl Pass {
    /// Returns the pass for a fallback. The rule is the same, so its response headers still apply.
    #[cold]
    pub(super) fn for_fallback(&mut self) -> Pass {
        Pass {
            response_headers: std::mem::take(&mut self.response_headers),
            ..Pass::default()
        }
    }
}

/// The state that survives a pass.
#[derive(Default)]
pub(super) struct Carried {
    pub(super) guard_headers: GuardHeaders,
    /// Whether the request has got headers that only the table may see.
    pub(super) has_computed_headers: bool,
    /// The random number from which the request's groups in trials follow, or 0 until it is needed.
    pub(super) trial_seed: u32,
    rare: Option<Box<Rare>>,
}

/// The part of [`Carried`] that few requests have.
#[derive(Default)]
pub(super) struct Rare {
    /// The policies whose rate limits have counted the request.
    counted: Vec<Name>,
    /// The client's own body, if a service has buffered it.
    pub(super) buffered: Option<RequestBody>,
    /// The request for the next service, once the current one has failed.
    pub(super) fallback: Option<Box<Fallback>>,
    /// The copy of a request that may have to wait.
    pub(super) original: Option<Box<Original>>,
}

/// The reason for another pass.
pub(super) enum Again {
    /// The request goes to the fallback of its service, under the same rule.
    FailOver(Box<Fallback>),
    /// The request waits for an endpoint of this service, and is then matched again.
    Wait(Box<Original>, Arc<Service>),
}

impl Carried {
    pub(super) fn rare(&mut self) -> &mut Rare {
        self.rare.get_or_insert_default()
    }

    /// Returns the policies whose rate limits must not count the request again.
    pub(super) fn counted(&self) -> &[Name] {
        self.rare.as_ref().map_or(&[], |rare| &rare.counted)
    }

    /// Records the policies that the request has passed on its way to a service that has not served it.
    #[cold]
    pub(super) fn count_passed(&mut self, decision: &Decision<'_>) {
        for attached in &decision.policies {
            if attached.spec().is_some() && !self.counted().contains(&attached.name) {
                self.rare().counted.push(attached.name.clone());
            }
        }
    }

    /// Returns a further reader of the client's own body, if a service has buffered it.
    pub(super) fn buffered(&self) -> Option<RequestBody> {
        self.rare.as_ref()?.buffered.as_ref()?.again()
    }

    #[inline]
    pub(super) fn original(&mut self) -> Option<&mut Original> {
        self.rare.as_mut()?.original.as_deref_mut()
    }

    /// Returns the state of a request that can start again after a wait.
    #[inline]
    pub(super) fn restart(&self) -> Option<&Rc<Restart>> {
        Some(&self.rare.as_ref()?.original.as_ref()?.restart)
    }

    /// Returns the reason for another pass, or `None` if the `result` of this one is final.
    #[inline]
    pub(super) fn again(&mut self, result: &Result<Reply, Early>) -> Option<Again> {
        let rare = self.rare.as_mut()?;
        if let Some(fallback) = rare.fallback.take() {
            return Some(Again::FailOver(fallback));
        }
        let original = rare.original.take()?;
        let service = original.restart.take_awaited()?;
        matches!(result, Err(Early::Fails(_))).then(|| Again::Wait(original, service))
    }
}
