//! Applies policies to a TCP or TLS connection, which has an address but no request.

use std::net::IpAddr;
use std::sync::LazyLock;

use http::{HeaderMap, Method};
use raftgate_model::Name;
use raftgate_model::spec::PolicySpec;
use raftgate_model::step_verdict::StepResult::Refuses;

use super::{
    CheckedStep, Checks, NoAuthService, Passed, Question, Section, decide, explain_passed,
};
use crate::{AttachedPolicy, Matched};

/// The reason why a section that needs a request closes a connection.
const NEEDS_REQUEST: &str = "it needs an HTTP request";

/// A connection to evaluate.
#[derive(Debug, Clone, Copy)]
pub struct Connection<'a> {
    /// The rule that matched it.
    pub matched: &'a Matched,
    /// The server name, or an empty string.
    pub host: &'a str,
    /// The client's address.
    pub client: IpAddr,
}

/// The reason why a connection is closed.
#[derive(Debug)]
pub struct Closed {
    /// The policy.
    pub policy: Name,
    /// The section, or `None` if the policy is missing or has a script.
    pub section: Option<Section>,
    /// The cause.
    pub detail: String,
}

/// Returns a section of the policy that closes every connection, because it needs a request.
pub fn section_for_requests(spec: &PolicySpec) -> Option<Section> {
    let sections = [
        Section::Authentication,
        Section::ExternalAuth,
        Section::Access,
        Section::CallerConcurrency,
        Section::CallerRateLimit,
    ];
    sections
        .into_iter()
        .filter(|section| {
            spec.report_only_sections()
                .all(|name| name != section.as_str())
        })
        .find(|section| spec.enabled && section.is_in(spec))
}

impl<'a> Connection<'a> {
    /// Returns the first policy that needs a request, with its section. A script has no [`Section`].
    fn first_for_requests(&self, chain: &[AttachedPolicy]) -> Option<(usize, Option<Section>)> {
        chain.iter().enumerate().find_map(|(index, it)| {
            // A quota needs a caller.
            let of_quota = it.spec()?.enforced_quota().map(|_| Section::Authentication);
            let section = section_for_requests(it.spec()?).or(of_quota);
            (section.is_some() || it.spec().and_then(|spec| spec.script.as_ref()).is_some())
                .then_some((index, section))
        })
    }

    fn question(self) -> Question<'a> {
        static NO_HEADERS: LazyLock<HeaderMap> = LazyLock::new(HeaderMap::new);
        Question {
            method: &Method::CONNECT,
            headers: &NO_HEADERS,
            query: None,
            host: self.host,
            matched: self.matched,
            client: Some(self.client),
            certificate: None,
            consumers: self.matched.snapshot.consumers(),
        }
    }

    /// Evaluates the policies, and counts the connection against their rate limits.
    ///
    /// # Errors
    ///
    /// Returns the first rejection.
    pub async fn decide(self, chain: &[AttachedPolicy], checks: &Checks) -> Result<Passed, Closed> {
        if let Some((index, section)) = self.first_for_requests(chain) {
            return Err(Closed {
                policy: chain[index].name.clone(),
                section,
                detail: NEEDS_REQUEST.to_owned(),
            });
        }
        let decided = decide(chain, &self.question(), checks, &NoAuthService).await;
        decided.map_err(|refusal| Closed {
            detail: refusal.reason.detail().into_owned(),
            policy: refusal.policy,
            section: refusal.section,
        })
    }

    /// Returns the steps of [`Connection::decide`], without counting the connection.
    pub async fn explain(self, chain: &[AttachedPolicy], checks: &Checks) -> Vec<CheckedStep> {
        if let Some((policy, section)) = self.first_for_requests(chain) {
            return vec![CheckedStep {
                policy,
                section,
                verdict: Refuses.because(NEEDS_REQUEST),
            }];
        }
        explain_passed(chain, &self.question(), checks, false)
            .await
            .0
    }
}
