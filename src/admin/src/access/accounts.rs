//! Finds the account that a credential belongs to, and checks later that it is still valid.
//!
//! Most calls first bring the node's copy of the accounts up to date, so that a new token or right
//! works on every node immediately. Without a leader the local copy is used, which may lack a
//! revocation. That is safe for writes, because the state machine checks their credential again.

use std::sync::Arc;
use std::time::Duration;

use http::{Extensions, HeaderMap};
use raftgate_identity::tls::CallerName;
use raftgate_model::access::{Access, Account, AccountDocument, Credential};
use raftgate_model::{Digest, State, Timestamp};
use raftgate_observe::KnownBug;
use tokio::time::Instant;

use super::callers::{Claim, Identified};
use super::nodes::ClientCertificate;
use super::oidc::Identity;
use super::{Principal, Proof, identities};
use crate::Shared;
use crate::protocol::problem::Problem;
use crate::protocol::render::{now, time};

/// The maximum number of calls that wait for the leader before they are authenticated.
pub(crate) const REFRESHES_MAX: usize = 256;
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// The cases in which the node asks the leader for the latest accounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refresh {
    /// For probes, which must respond immediately.
    Never,
    /// For renewals and scrapes, which are frequent.
    IfUnknown,
    Always,
}

/// Authenticates a request. `certificate` is the name in the connection's client certificate.
pub(crate) async fn authenticate(
    shared: &Shared,
    headers: &HeaderMap,
    connection: &Extensions,
    refresh: Refresh,
) -> Result<Principal, Problem> {
    let choice = identities::choice(headers);
    let mut client = find_client(
        shared,
        headers,
        connection.get(),
        refresh,
        choice.as_deref(),
    )
    .await?;
    if let Proof::Certificate(_) = client.proof
        && let Some(certificate) = connection.get::<ClientCertificate>()
        && let Some(node) = certificate.node(shared)?
    {
        client.node = Some(node);
        let fresh = if refresh == Refresh::Always && client.is_other_node() {
            latest(shared).await
        } else {
            None
        };
        node.check(&fresh.unwrap_or_else(|| shared.admin.cluster.state()))?;
    }
    match choice {
        Some(name) if name != *client.name => return Err(identities::not_own(&name)),
        Some(_) => {}
        None if client.other_accounts.is_empty() => {}
        None => shared
            .overlaps
            .note(&client, shared.admin.cluster.state().access()),
    }
    Ok(client)
}

async fn find_client(
    shared: &Shared,
    headers: &HeaderMap,
    certificate: Option<&CallerName>,
    refresh: Refresh,
    choice: Option<&str>,
) -> Result<Principal, Problem> {
    let callers = &shared.admin.callers;
    let local = shared.admin.cluster.state();
    let claim = match callers.identify(headers, certificate, local.access().is_initialized())? {
        Identified::Principal(principal) => return Ok(principal),
        Identified::Claim(claim) => claim,
    };
    let verified = match claim {
        Claim::Token { id, sha256 } => Verified::Token { id, sha256 },
        Claim::Certificate(name) => Verified::Certificate(name),
        Claim::Oidc(provider, token) => {
            Verified::Oidc(provider.verify(token, &shared.checks).await?)
        }
    };
    let found = verified.find(local.access(), choice);
    let is_stale = match refresh {
        Refresh::Always if !KnownBug::RevocationUnchecked.is_on() => true,
        Refresh::Always | Refresh::IfUnknown => found.is_err(),
        Refresh::Never => false,
    };
    let fresh = if is_stale { latest(shared).await } else { None };
    let access = fresh.as_ref().unwrap_or(&local).access();
    if callers.is_open() && !access.is_initialized() {
        return Ok(Principal::anonymous());
    }
    match &fresh {
        Some(_) => verified.find(access, choice),
        None if is_stale => found.map_err(|problem| {
            problem.with_note("this node cannot reach the leader, so it may lack new accounts")
        }),
        None => found,
    }
}

/// Returns an up-to-date state, unless that takes long.
async fn latest(shared: &Shared) -> Option<State> {
    let _permit = shared.budgets.refreshes.try_acquire().ok()?;
    let cluster = &shared.admin.cluster;
    cluster.status().leader?;
    cluster.read(Instant::now() + REFRESH_TIMEOUT).await.ok()
}

/// Checks a credential against `state`.
pub(crate) fn check(principal: &Principal, state: &State) -> Result<(), Problem> {
    if KnownBug::RevocationUnchecked.is_on() {
        return Ok(());
    }
    principal.node.map_or(Ok(()), |node| node.check(state))?;
    Ok(state.access().check(&principal.credential)?)
}

/// Checks the credential of a call that is not a command, such as a membership change. An account
/// needs a quorum for this, and the credentials in the node's file do not.
pub(crate) async fn confirm(
    shared: &Shared,
    principal: &Principal,
    deadline: Instant,
) -> Result<(), Problem> {
    let state = match principal.credential {
        Credential::Node if !principal.is_other_node() => None,
        Credential::Anonymous => latest(shared).await,
        Credential::Node | Credential::Account { .. } => {
            let state = shared.admin.cluster.read(deadline).await;
            Some(state.map_err(|error| {
                Problem::unavailable(format!(
                    "cannot check that the token or certificate is still valid: {error}; without \
                     a quorum, use a token from `admin.tokens`"
                ))
            })?)
        }
    };
    state.map_or(Ok(()), |state| check(principal, &state))
}

/// Returns true if a stream may continue, as far as this node knows.
pub(crate) fn is_current(shared: &Shared, principal: &Principal) -> bool {
    principal.expires_at.is_none_or(|end| now() < end)
        && check(principal, &shared.admin.cluster.state()).is_ok()
        && shared.admin.callers.still_accepts(principal)
}

/// A credential that only lacks its account.
enum Verified<'a> {
    Token { id: &'a str, sha256: Digest },
    Certificate(Arc<str>),
    Oidc(Identity),
}

impl Verified<'_> {
    fn find(&self, access: &Access, choice: Option<&str>) -> Result<Principal, Problem> {
        match self {
            Verified::Token { id, sha256 } => {
                let proof = Proof::Token((*id).to_owned());
                // The comparison may leak the hash through its timing, which reveals no token.
                let found = access.token(id).filter(|(_, it)| it.sha256 == *sha256);
                let (account, token) = found.ok_or_else(|| {
                    Problem::unauthorized("the token is not known, or was revoked")
                        .about(proof.name(""))
                })?;
                if let Some(end) = token.expires_at.filter(|_| token.is_expired(now())) {
                    let detail = format!("the token expired at {}", time(end));
                    return Err(Problem::unauthorized(detail).about(proof.name("")));
                }
                principal(account, proof, Some(*sha256), token.expires_at)
            }
            Verified::Certificate(name) => {
                let proof = Proof::Certificate(Arc::clone(name));
                let lists =
                    |it: &AccountDocument| it.spec.certificates.iter().any(|it| **it == **name);
                let accounts = identities::accounts_of(access, lists, |_| false);
                if accounts.is_empty() {
                    let detail = format!("no account has {name:?} in `certificates`");
                    return Err(Problem::unauthorized(detail).about(proof.name("")));
                }
                principal_among(accounts, choice, proof, None)
            }
            Verified::Oidc(identity) => {
                let subject = &identity.subject;
                let proof = Proof::Oidc(subject.clone());
                let lists = |AccountDocument { spec, .. }: &AccountDocument| {
                    spec.subjects.contains(subject)
                        || spec.groups.iter().any(|it| identity.groups.contains(it))
                };
                let accounts =
                    identities::accounts_of(access, lists, |it| it.options.matches(subject));
                if accounts.is_empty() {
                    let detail = format!(
                        "no account has {subject:?} in `subjects` or `subjectPatterns`, or one of \
                         its groups in `groups`"
                    );
                    return Err(Problem::unauthorized(detail).about(proof.name("")));
                }
                principal_among(accounts, choice, proof, identity.expires_at)
            }
        }
    }
}

/// Returns the client as the chosen one of its `accounts`, of which there is at least one.
fn principal_among(
    mut accounts: Vec<&Account>,
    choice: Option<&str>,
    proof: Proof,
    expires_at: Option<Timestamp>,
) -> Result<Principal, Problem> {
    let index = identities::choose(&accounts, choice).map_err(|it| it.about(proof.name("")))?;
    let account = accounts.remove(index);
    Ok(Principal {
        other_accounts: accounts.iter().map(|it| it.name.to_string()).collect(),
        ..principal(account, proof, None, expires_at)?
    })
}

fn principal(
    account: &Account,
    proof: Proof,
    token: Option<Digest>,
    expires_at: Option<Timestamp>,
) -> Result<Principal, Problem> {
    let unreadable = || Problem::unauthorized("this node's version cannot read the account");
    let AccountDocument { spec, options } = account.whole().ok_or_else(unreadable)?;
    Ok(Principal {
        name: Arc::from(account.name.as_str()),
        role: spec.role,
        scope: spec.scope.clone().map(Arc::new),
        limits: options.limits().unwrap_or_default(),
        services: None,
        node: None,
        other_accounts: Vec::new(),
        proof,
        credential: Credential::Account {
            name: account.name.clone(),
            version: account.version,
            token,
        },
        expires_at,
    })
}
