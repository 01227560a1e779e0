//! One call to the provider that renews a session.

use raftgate_table::policy::{Session, SessionError, SessionTokens, Sessions};
use raftgate_upstream::LoginError;
use serde::{Deserialize, Serialize};

use super::{client, log_dropped_groups, session_tokens, user_of};
use crate::worker::Worker;

/// A part of Dex's description for a refresh token that a later login has replaced.
const REPLACED: &str = "claimed by another client";

/// A session with its tokens.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Current {
    pub(super) session: Session,
    pub(super) tokens: SessionTokens,
}

impl Current {
    pub(super) fn is_due(&self, sessions: Sessions<'_>) -> bool {
        sessions.is_due(&self.session, &self.tokens)
    }

    pub(super) fn is_usable(&self, sessions: Sessions<'_>) -> bool {
        !sessions.is_overdue(&self.session) && !sessions.lacks_access_token(&self.tokens)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum RefreshResult {
    Renewed,
    /// The provider could not confirm the session.
    Outage,
    Ended,
}

/// The result of a call. Members exchange it as JSON.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct CallOutcome {
    pub(super) verdict: RefreshResult,
    pub(super) current: Current,
}

/// The reason why a session is not renewed.
#[derive(Debug, thiserror::Error)]
enum RenewalError {
    #[error(transparent)]
    Provider(#[from] LoginError),
    #[error(transparent)]
    Session(#[from] SessionError),
}

/// Calls the provider, and reports a failure.
pub(super) async fn call(
    worker: &Worker,
    sessions: Sessions<'_>,
    mut current: Current,
) -> CallOutcome {
    let policy = sessions.policy;
    let report = |problem, cause: &str| worker.metrics.note_login_failure(policy, problem, cause);
    let mut verdict = RefreshResult::Ended;
    match refresh(worker, sessions, &mut current).await {
        Ok(()) => verdict = RefreshResult::Renewed,
        Err(RenewalError::Provider(error)) if error.is_temporary() => {
            report(
                "the provider is not available, so sessions are not renewed",
                error.cause().unwrap_or(&error.to_string()),
            );
            verdict = RefreshResult::Outage;
        }
        Err(RenewalError::Provider(error))
            if error.cause().is_some_and(|cause| cause.contains(REPLACED)) =>
        {
            report(
                "a session has ended, probably because its user has logged in again elsewhere",
                "Dex keeps only one refresh token for each user and client; to allow several \
                 devices, remove `renewal` and shorten `sessionLifetime`",
            )
        }
        Err(RenewalError::Provider(LoginError::Refused { code, description }))
            if code == "invalid_grant" =>
        {
            tracing::info!(%policy, user = current.session.subject(), cause = description, "the \
                provider has ended a session; if a logout on another device did that, set \
                `revokeRefreshToken: false`");
        }
        Err(RenewalError::Provider(error)) => report(
            "a renewal has failed, which ends its session",
            &error.to_string(),
        ),
        Err(RenewalError::Session(error)) => {
            tracing::info!(%policy, user = current.session.subject(), %error, "a session has ended at its renewal");
        }
    }
    CallOutcome { verdict, current }
}

/// Replaces the tokens and then the claims. New tokens are kept even if a later step fails.
async fn refresh(
    worker: &Worker,
    sessions: Sessions<'_>,
    current: &mut Current,
) -> Result<(), RenewalError> {
    let client = client(&worker.live, &worker.checks, sessions.login).ok_or(LoginError::Unknown)?;
    let kept = &mut current.tokens;
    let sent = kept.refresh.clone();
    let result = client.refresh(kept.refresh.get_or_insert_default()).await;
    kept.serial += u64::from(result.is_ok() || kept.refresh != sent);
    let mut tokens = result?;
    // Without an ID token, only UserInfo can describe the user.
    let subject = current.session.subject();
    if *tokens.claims.entry("sub").or_insert(subject.into()) != subject {
        return Err(LoginError::Invalid("the new token describes another user").into());
    }
    let new = session_tokens(sessions.login, &tokens);
    kept.access = new.access;
    kept.id = new.id.or(kept.id.take());
    if sessions.lacks_access_token(kept) {
        return Err(LoginError::Invalid("it has no current access token").into());
    }
    let user = user_of(client, sessions, &mut tokens).await?;
    if tokens.id_token.is_none() && sessions.lacks_needed_claim(&user.claims) {
        return Err(LoginError::Invalid(
            "it has no ID token, and UserInfo lacks a claim that the policy uses",
        )
        .into());
    }
    let is_described = tokens.id_token.is_some() || user.claims.len() > 1 || user.is_partial;
    current.session = sessions.renew(current.session.clone(), is_described.then_some(user))?;
    log_dropped_groups(sessions.policy, &current.session);
    sessions.cookies(&current.session, kept)?;
    Ok(())
}
