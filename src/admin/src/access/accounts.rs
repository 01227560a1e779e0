//! Finds the account that a credential belongs to, and checks later that it is still valid.
//!
//! Most calls first bring the node's copy of the accounts up to date, so that a new token or right
//! works on every node immediately. Without a leader the local copy is used, which may lack a
//! revocation. That is safe for writes, because the state machine checks their credential again.
//!
//! A client certificate acts as the account that lists it. One that no account lists is an admin,
//! unless the node's file demands an account. A member's certificate is always an admin, because its
//! key can change everything through the peer port.

use std::sync::Arc;
use std::time::Duration;

use http::{Extensions, HeaderMap};
use raftgate_model::access::{Access, AccessRefusal, Account, AccountSpec, Credential, Role};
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

/// Authenticates a request. `connection` has the client certificate, if there is one.
pub(crate) async fn authenticate(
    shared: &Shared,
    headers: &HeaderMap,
    connection: &Extensions,
    refresh: Refresh,
) -> Result<Principal, Problem> {
    let choice = identities::choice(headers);
    let mut client = find_client(shared, headers, connection, refresh, choice.as_deref()).await?;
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
    connection: &Extensions,
    refresh: Refresh,
    choice: Option<&str>,
) -> Result<Principal, Problem> {
    let callers = &shared.admin.callers;
    let local = shared.admin.cluster.state();
    let certificate = connection.get();
    let claim = match callers.identify(headers, certificate, local.access().is_initialized())? {
        Identified::Principal(principal) => return Ok(principal),
        Identified::Claim(claim) => claim,
    };
    let verified = match claim {
        Claim::Token { id, sha256 } => Verified::Token { id, sha256 },
        Claim::Certificate(name) if is_member(shared, connection)? => {
            return Ok(Principal::of_certificate(name));
        }
        Claim::Certificate(name) => Verified::Certificate {
            name,
            is_admin_if_unlisted: callers.admits_unlisted_certificates(),
        },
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

/// Returns true if the connection has a node's certificate from the cluster's own CA.
fn is_member(shared: &Shared, connection: &Extensions) -> Result<bool, Problem> {
    match connection.get::<ClientCertificate>() {
        Some(certificate) if shared.options.shares_cluster_ca => {
            Ok(certificate.node(shared)?.is_some())
        }
        _ => Ok(false),
    }
}

/// Returns true if an account lists the certificate `name`, or may do so because this version
/// cannot read it.
fn is_listed(access: &Access, name: &str) -> bool {
    let lists = |document: &AccountSpec| document.certificates.iter().any(|own| own == name);
    let mut accounts = access.accounts_after(None);
    accounts.any(|account| account.spec().is_none_or(lists))
}

/// Rejects a change of the accounts that makes a certificate an admin, because no account lists it
/// afterwards.
pub(crate) fn check_promotion(
    shared: &Shared,
    before: &Access,
    after: &Access,
) -> Result<(), Problem> {
    if !shared.admin.callers.admits_unlisted_certificates() {
        return Ok(());
    }
    let changed = before.accounts_after(None).filter(|account| {
        let version = after.get(&account.name).map(|new| new.version);
        version != Some(account.version)
    });
    let mut names = changed
        .filter_map(Account::spec)
        .filter(|document| document.role != Role::Admin)
        .flat_map(|document| &document.certificates);
    match names.find(|name| !is_listed(after, name)) {
        None => Ok(()),
        Some(name) => Err(Problem::conflict(format!(
            "the certificate {name:?} would become an admin, because no account would list it; to \
             refuse such certificates, first set `admin.tls.clients = \"accounts\"` on the nodes; \
             to allow this one, first add it to an account with the role admin"
        ))),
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
    if let Some(name) = principal.unlisted_certificate()
        && is_listed(state.access(), name)
    {
        return Err(AccessRefusal::AccountChanged.into());
    }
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
        Credential::Node if principal.unlisted_certificate().is_some() => latest(shared).await,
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
    Token {
        id: &'a str,
        sha256: Digest,
    },
    Certificate {
        name: Arc<str>,
        is_admin_if_unlisted: bool,
    },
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
            Verified::Certificate {
                name,
                is_admin_if_unlisted,
            } => {
                if *is_admin_if_unlisted && !is_listed(access, name) {
                    return Ok(Principal::of_certificate(Arc::clone(name)));
                }
                let proof = Proof::Certificate(Arc::clone(name));
                let lists = |it: &AccountSpec| it.certificates.iter().any(|it| **it == **name);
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
                let lists = |spec: &AccountSpec| {
                    spec.subjects.contains(subject)
                        || spec.groups.iter().any(|it| identity.groups.contains(it))
                };
                let accounts = identities::accounts_of(access, lists, |it| it.matches(subject));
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
    let spec = account.spec().ok_or_else(unreadable)?;
    Ok(Principal {
        name: Arc::from(account.name.as_str()),
        role: spec.role,
        scope: spec.scope.clone().map(Arc::new),
        limits: spec.limits().unwrap_or_default(),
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
