//! Accounts and their tokens: `/v1/access`, `/v1/accounts` and `/v1/whoami`.

use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;
use http::header;
use http::request::Parts;
use raftgate_api as api;
use raftgate_checks as checks;
use raftgate_model::access::{
    AccessChange, AccessEvent, AccessEventKind, AccessRefusal, Account, AccountSpec, Credential,
    LIFETIME_DEFAULT, Token, account_name, deserialize, is_token_id, parse_lifetime, parse_sha256,
};
use raftgate_model::spec::FieldError;
use raftgate_model::{Command, CommandBody, Name, Outcome, Revision, State, Timestamp};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::Shared;
use crate::access::Proof;
use crate::access::nodes::ClientCertificate;
use crate::protocol::body::{Received, offload};
use crate::protocol::call::{Admitted, Call};
use crate::protocol::consistency::state_for;
use crate::protocol::headers::{check_note, tag_of, version_condition};
use crate::protocol::problem::Problem;
use crate::protocol::query::{PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX};
use crate::protocol::render::{Reply, now, ok_at, sorted, time};
use crate::protocol::target::Segments;
use crate::write::WriteOptions;
use crate::write::failure::{Shape, refused};
use crate::write::proposal::propose;

type Handled = Reply;

/// The lifetime up to which a token is expected to expire, so that no warning is needed.
const SHORT_LIFETIME_MILLIS: u64 = 14 * 86_400_000;

/// Returns the account, ID and expiry of each valid token with a long but limited lifetime.
pub(super) fn lasting_tokens(state: &State) -> impl Iterator<Item = (&Name, &str, Timestamp)> {
    state.access().accounts_after(None).flat_map(|account| {
        account.tokens.iter().filter_map(|token| {
            let end = token.expires_at.filter(|end| *end > now())?;
            let is_lasting = end > token.created_at.plus_millis(SHORT_LIFETIME_MILLIS);
            is_lasting.then_some((&account.name, token.id.as_str(), end))
        })
    })
}

/// `GET /v1/whoami`
pub(crate) async fn whoami(
    Admitted(shared, call): Admitted,
    connection: http::Extensions,
) -> Response {
    let principal = &call.principal;
    let expires_at = match (&principal.proof, connection.get::<ClientCertificate>()) {
        (Proof::Certificate(_), Some(certificate)) => certificate.expires_at(),
        _ => principal.expires_at,
    };
    let services = principal.services.as_ref();
    let scope = principal.scope.as_ref().map(sorted);
    let body = api::Identity {
        name: principal.name.to_string(),
        role: principal.role.to_string(),
        scope,
        other_accounts: principal.other_accounts.clone(),
        services: services.map(|names| names.iter().map(Name::to_string).collect()),
        credential: principal.proof.name(&principal.name),
        expires_at: expires_at.map(time),
    };
    ok_at(shared.admin.cluster.state().revision(), &body)
}

/// `GET /v1/access`
pub(crate) async fn history(Admitted(shared, call): Admitted) -> Handled {
    let state = state_for(&shared, &call).await?;
    let body = api::AccessHistory {
        initialized: state.access().is_initialized(),
        changes: state.access().events().rev().map(event).collect(),
    };
    Ok(ok_at(state.revision(), &body))
}

/// `POST /v1/access`: creates the first account, after which no admin API is open.
pub(crate) async fn initialize(Admitted(shared, call): Admitted, request: Request) -> Handled {
    let (write, body) = Write::with_body(&shared, &call, request).await?;
    let first: api::FirstAccount = deserialize(&body).map_err(invalid)?;
    let name = account_name(&first.account).map_err(|it| Problem::invalid_at("/account", it))?;
    let settings = api::NewToken {
        sha256: first.sha256,
        expires_in: first.expires_in,
        description: None,
    };
    let token = new_token(&write, &first.token_id, "/tokenId", settings).await?;
    write.commit(name, AccessChange::Initialize(token)).await
}

/// `GET /v1/accounts?limit=&continue=`
pub(crate) async fn list(Admitted(shared, call): Admitted) -> Handled {
    let limit = call
        .parameters
        .number("limit", PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX)?;
    let after = call.parameters.get("continue").map(Name::new).transpose();
    let after = after.map_err(|_| Problem::foreign_continue())?;
    let state = state_for(&shared, &call).await?;
    let mut accounts = state.access().accounts_after(after);
    let items: Vec<api::Account> = accounts.by_ref().take(limit).map(account).collect();
    let last = items.last().filter(|_| accounts.next().is_some());
    let r#continue = last.map(|last| last.name.clone());
    let page = api::Page { items, r#continue };
    Ok(ok_at(state.revision(), &page))
}

/// `GET /v1/accounts/{name}`
pub(crate) async fn get(
    Admitted(shared, call): Admitted,
    Segments(name): Segments<String>,
) -> Handled {
    let state = state_for(&shared, &call).await?;
    let found = find(&state, &name)?;
    let mut response = ok_at(state.revision(), &account(found));
    let tag = tag_of(Revision(found.version));
    response.headers_mut().insert(header::ETAG, tag);
    Ok(response)
}

/// `PUT /v1/accounts/{name}`: the body is the spec.
pub(crate) async fn put(
    Admitted(shared, call): Admitted,
    Segments(name): Segments<String>,
    request: Request,
) -> Handled {
    let name = name_in_path(&name)?;
    let (mut write, body) = Write::with_body(&shared, &call, request).await?;
    let new = AccountSpec::parse(&body).map_err(Problem::invalid)?;
    let document = new.document().map_err(invalid)?;
    let state = call.read(&shared).await?;
    let callers = &shared.admin.callers;
    let mut warnings = checks::accounts::unusable(&new, callers.oidc_keys().is_some());
    let own_name = name.clone();
    let own_state = state.clone();
    let search = move || Ok(checks::accounts::of(&own_name, &new, &own_state));
    warnings.append(offload(usize::MAX, search).await?);
    write.options.check(&warnings, &state)?;
    write.warnings = warnings.list().collect();
    let change = AccessChange::Put {
        document,
        expected: write.expected.take(),
    };
    write.commit(name, change).await
}

/// `DELETE /v1/accounts/{name}`
pub(crate) async fn delete(
    Admitted(shared, call): Admitted,
    Segments(name): Segments<String>,
    parts: Parts,
) -> Handled {
    let mut write = Write::new(&shared, &call, &parts, &[])?;
    let name = name_in_path(&name)?;
    let state = shared.admin.cluster.state();
    write
        .warnings
        .extend(checks::accounts::of_deletion(&name, &state));
    write.commit(name, AccessChange::Delete).await
}

/// `GET /v1/accounts/{name}/tokens/{id}`
pub(crate) async fn get_token(
    Admitted(shared, call): Admitted,
    Segments((name, id)): Segments<(String, String)>,
) -> Handled {
    let state = state_for(&shared, &call).await?;
    let found = find(&state, &name)?.token(&id);
    let body = token(found.ok_or(AccessRefusal::NoSuchToken)?);
    Ok(ok_at(state.revision(), &body))
}

/// `PUT /v1/accounts/{name}/tokens/{id}`
pub(crate) async fn put_token(
    Admitted(shared, call): Admitted,
    Segments((name, id)): Segments<(String, String)>,
    request: Request,
) -> Handled {
    let name = name_in_path(&name)?;
    let (write, body) = Write::with_body(&shared, &call, request).await?;
    let token = new_token(&write, &id, "/id", deserialize(&body).map_err(invalid)?).await?;
    write.commit(name, AccessChange::AddToken(token)).await
}

/// `DELETE /v1/accounts/{name}/tokens/{id}`
pub(crate) async fn revoke_token(
    Admitted(shared, call): Admitted,
    Segments((name, id)): Segments<(String, String)>,
    parts: Parts,
) -> Handled {
    let name = name_in_path(&name)?;
    // A whole token that was sent by mistake must not reach the log.
    check_id(&id, "/id")?;
    let write = Write::new(&shared, &call, &parts, &[])?;
    write.commit(name, AccessChange::RevokeToken(id)).await
}

/// A change of accounts that has not been proposed yet.
struct Write<'a> {
    shared: &'a Shared,
    call: &'a Call,
    options: WriteOptions,
    /// The version in the request's precondition, until the change takes it.
    expected: Option<u64>,
    warnings: Vec<checks::Finding>,
}

impl<'a> Write<'a> {
    fn new(
        shared: &'a Shared,
        call: &'a Call,
        parts: &Parts,
        body: &[u8],
    ) -> Result<Write<'a>, Problem> {
        Ok(Write {
            shared,
            call,
            options: WriteOptions::read(parts, call, body)?,
            expected: version_condition(&parts.headers)?,
            warnings: Vec::new(),
        })
    }

    async fn with_body(
        shared: &'a Shared,
        call: &'a Call,
        request: Request,
    ) -> Result<(Write<'a>, Value), Problem> {
        let (parts, body) = request.into_parts();
        let received = Received::read(&parts, body, &shared.budgets.bodies, call.deadline).await?;
        let write = Write::new(shared, call, &parts, &received.bytes)?;
        Ok((write, received.json().await?.0))
    }

    /// Waits until the voters confirm the time from which an expiry is computed.
    async fn confirm_clock(&self) -> Result<(), Problem> {
        const POLL_INTERVAL: Duration = Duration::from_millis(50);
        while !self.shared.admin.cluster.is_clock_confirmed() {
            if Instant::now() >= self.call.deadline {
                return Err(Problem::unavailable(
                    "cannot compute the token's expiry, because no majority of the voters \
                     confirms this node's clock; synchronise the clocks, or start the missing \
                     voters",
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn commit(self, name: Name, change: AccessChange) -> Handled {
        if self.expected.is_some() {
            return Err(Problem::malformed(
                "headers if-match and if-none-match are not supported for this request",
            ));
        }
        let body = CommandBody::ChangeAccess {
            account: name.clone(),
            change,
            idempotency: self.options.idempotency,
        };
        check_effects(self.shared, self.call, &body)?;
        let (revision, changed) = match propose(self.shared, self.call, body).await? {
            Outcome::Applied {
                revision, changed, ..
            } => (revision, changed),
            Outcome::Refused { revision, refusal } => {
                return Err(refused(revision, &refusal, Shape::Single));
            }
        };
        // The change is committed, even if this read times out.
        let state = self.shared.admin.cluster.read(self.call.deadline).await;
        let body = api::AccessResult {
            changed,
            warnings: self.warnings.iter().map(checks::Finding::text).collect(),
            account: state
                .ok()
                .and_then(|it| it.access().get(&name).map(account)),
        };
        Ok(ok_at(revision, &body))
    }
}

/// Rejects a change that makes a certificate an admin, and a change by an account after which no
/// client could use an admin account at this node.
fn check_effects(shared: &Shared, call: &Call, body: &CommandBody) -> Result<(), Problem> {
    let before = shared.admin.cluster.state();
    let (_, after) = before.preview(&Command {
        proposed_at: now(),
        actor: call.principal.actor(),
        body: body.clone(),
    });
    crate::access::accounts::check_promotion(shared, before.access(), after.access())?;
    let has_admin = |state: &State| {
        let mut admins = state.access().admins();
        admins.any(|admin| shared.admin.callers.can_reach(admin, now()))
    };
    let is_account = matches!(call.principal.credential, Credential::Account { .. });
    if is_account && has_admin(&before) && !has_admin(&after) {
        return Err(Problem::conflict(
            "no admin account would have a valid credential afterwards; first run `raftgate token \
             create` for an admin account that stays",
        ));
    }
    Ok(())
}

async fn new_token(
    write: &Write<'_>,
    id: &str,
    id_path: &str,
    settings: api::NewToken,
) -> Result<Token, Problem> {
    check_id(id, id_path)?;
    let sha256 = parse_sha256(&settings.sha256).map_err(|it| Problem::invalid_at("/sha256", it))?;
    let lifetime = parse_lifetime(settings.expires_in.as_deref().unwrap_or(LIFETIME_DEFAULT));
    let lifetime = lifetime.map_err(|message| Problem::invalid_at("/expiresIn", message))?;
    if lifetime.is_some() {
        write.confirm_clock().await?;
    }
    let description = settings.description.as_deref().map(check_note).transpose();
    Ok(Token {
        description: description.map_err(|it| Problem::invalid_at("/description", it))?,
        ..Token::new(id, sha256, now(), lifetime)
    })
}

fn check_id(id: &str, path: &str) -> Result<(), Problem> {
    let message = "a token's ID is the 16 lowercase hexadecimal digits after `rgt_`";
    is_token_id(id)
        .then_some(())
        .ok_or_else(|| Problem::invalid_at(path, message))
}

fn name_in_path(text: &str) -> Result<Name, Problem> {
    account_name(text).map_err(|message| Problem::invalid_at("/name", message))
}

fn find<'a>(state: &'a State, name: &str) -> Result<&'a Account, Problem> {
    let found = state.access().get(&name_in_path(name)?);
    Ok(found.ok_or(AccessRefusal::NoSuchAccount)?)
}

fn invalid(error: FieldError) -> Problem {
    Problem::invalid(vec![error])
}

fn account(account: &Account) -> api::Account {
    api::Account {
        name: account.name.to_string(),
        version: account.version,
        spec: sorted(
            &account
                .spec()
                .map(|spec| serde_json::to_value(spec).unwrap_or_default()),
        ),
        tokens: account.tokens.iter().map(token).collect(),
    }
}

fn token(token: &Token) -> api::Token {
    api::Token {
        id: token.id.clone(),
        description: token.description.clone(),
        created_at: time(token.created_at),
        expires_at: token.expires_at.map(time),
        expired: token.is_expired(now()),
    }
}

fn event(event: &AccessEvent) -> api::AccessEvent {
    let (change, document, token) = match &event.kind {
        AccessEventKind::Created(document) => ("created", Some(document), None),
        AccessEventKind::Updated(document) => ("updated", Some(document), None),
        AccessEventKind::Deleted => ("deleted", None, None),
        AccessEventKind::TokenAdded(id) => ("token added", None, Some(id)),
        AccessEventKind::TokenRevoked(id) => ("token revoked", None, Some(id)),
    };
    api::AccessEvent {
        at: time(event.at),
        actor: event.actor.clone(),
        message: event.message.clone(),
        account: event.account.to_string(),
        change: change.to_owned(),
        token: token.cloned(),
        spec: document.and_then(|document| serde_json::from_slice(document).ok()),
    }
}
