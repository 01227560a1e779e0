//! Decides what a refusal means for a login: a redirect to the provider, or an explained 403.

use std::sync::LazyLock;

use http::header::{ACCEPT, UPGRADE_INSECURE_REQUESTS};
use http::{Method, StatusCode, request};
use raftgate_base::time;
use raftgate_model::Name;
use raftgate_observe::LogThrottle;
use raftgate_table::AttachedPolicy;
use raftgate_table::policy::{NO_CREDENTIAL, Reason, Refusal, Session, Sessions};

use super::{begin, logout, target_of};
use crate::exchange::exchange_record::ExchangeRecord;
use crate::exchange::{Early, Routed};
use crate::message::error::ProxyError;

/// A request that a policy has refused.
#[derive(Clone, Copy)]
pub(in crate::exchange) struct Refused<'a> {
    pub(in crate::exchange) routed: Routed<'a>,
    pub(in crate::exchange) chain: &'a [AttachedPolicy],
    pub(in crate::exchange) refusal: &'a Refusal,
    pub(in crate::exchange) head: &'a request::Parts,
}

/// Returns the sessions of each policy of `chain` that has a login.
pub(in crate::exchange) fn sessions_of<'a>(
    routed: Routed<'a>,
    chain: &'a [AttachedPolicy],
) -> impl Iterator<Item = Sessions<'a>> {
    let (table, host) = (&*routed.matched.snapshot, routed.admitted.authority.host());
    chain.iter().filter_map(move |attached| {
        let login = attached.spec()?.login.as_deref()?;
        Some(Sessions {
            table,
            policy: &attached.name,
            login,
            host,
        })
    })
}

/// Returns false for scripts and images, which cannot log in and whose cookies would pile up.
fn is_navigation(head: &request::Parts) -> bool {
    let headers = &head.headers;
    let accept = headers.get(ACCEPT).and_then(|it| it.to_str().ok());
    let accepts_pages = accept.is_some_and(|it| it.contains("text/html"));
    let is_page = match headers.get("sec-fetch-mode") {
        None => accepts_pages,
        Some(mode) if mode == "navigate" => true,
        // A service worker changes the mode of a navigation if it passes options to `fetch`.
        Some(mode) => {
            accepts_pages
                && (mode == "same-origin" || headers.contains_key(UPGRADE_INSECURE_REQUESTS))
        }
    };
    head.method == Method::GET && is_page
}

impl Refused<'_> {
    /// Returns early with the response, unless no login has anything to add. `is_unavailable` is true
    /// if the request's session lacks a renewal because of an outage.
    pub(in crate::exchange) async fn respond(
        self,
        is_unavailable: bool,
        record: &mut ExchangeRecord,
    ) -> Result<(), Early> {
        let Refused {
            routed,
            chain,
            refusal,
            head,
        } = self;
        let mut logins = sessions_of(routed, chain);
        let wanted = match refusal.reason {
            Reason::Unauthenticated {
                detail: NO_CREDENTIAL,
                ..
            } => logins.find(|it| *it.policy == refusal.policy),
            Reason::Forbidden { is_nobody: true } => logins.next(),
            Reason::Forbidden { is_nobody: false } => {
                let found = logins.find_map(|it| Some((it, it.open(&head.headers)?)));
                match found {
                    Some((sessions, session))
                        if !(is_navigation(head) && sessions.may_lack_named_group(&session)) =>
                    {
                        return Err(self.forbidden(sessions, &session, record).into());
                    }
                    outdated => outdated.map(|it| it.0),
                }
            }
            _ => None,
        };
        match wanted {
            Some(_) if is_unavailable => {
                let reason = "the session cannot be renewed, because the provider is not \
                              available; try again later";
                Err(ProxyError::of_login(StatusCode::SERVICE_UNAVAILABLE, reason).into())
            }
            Some(sessions) if is_navigation(head) => {
                let (worker, target) =
                    (routed.connection.worker(), target_of(routed.admitted, head));
                Err(
                    begin(worker, head, sessions, target, &sessions.login.parameters)
                        .await?
                        .into(),
                )
            }
            _ => Ok(()),
        }
    }

    /// Returns the 403 for a user with a session. Only the logs and `describe` show the claims.
    fn forbidden(
        self,
        sessions: Sessions<'_>,
        session: &Session,
        record: &mut ExchangeRecord,
    ) -> ProxyError {
        static LOGGED: LazyLock<LogThrottle<Name>> = LazyLock::new(LogThrottle::default);
        let Refusal { policy, reason, .. } = self.refusal;
        let rules = sessions
            .table
            .policy(policy)
            .and_then(|it| it.spec.access.as_deref());
        if let Some(cause) = sessions.mismatch(session, rules.unwrap_or_default()) {
            if let Some(times) = LOGGED.note(policy.clone(), time::now()) {
                tracing::warn!(%policy, user = session.subject(), cause, times,
                    "a user has logged in, but is not allowed");
            }
            record.note_refusal_cause(cause);
        }
        let url = logout::other_user_url(sessions, &target_of(self.routed.admitted, self.head));
        ProxyError::refused_by_policy(policy, reason).offering_other_user(url)
    }
}
