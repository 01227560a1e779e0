//! The calls for accounts and tokens.

use http::Method;
use raftgate_api as api;
use raftgate_api::openapi::Right;
use raftgate_model::access::AccountSpec;

use super::entry::{Entry, Group};
use super::parameters::*;
use crate::handlers::accounts;

pub(super) fn entries() -> Vec<Entry> {
    let group = Group {
        tag: "access",
        right: Right::Administer,
    };
    let account = "/v1/accounts/{name}";
    let token = "/v1/accounts/{name}/tokens/{id}";
    let changes = |entry: Entry| {
        entry
            .accepts(&[IDEMPOTENCY_KEY])
            .returns::<api::AccessResult>(200, "The change was applied, or had no effect.")
            .fails(&[404, 422, 504])
    };
    vec![
        group
            .needing(Right::Identity)
            .get(
                "/v1/whoami",
                accounts::whoami,
                "whoAmI",
                "Read the client's own role and scope",
            )
            .returns::<api::Identity>(200, "The client as the node sees it."),
        group
            .get(
                "/v1/access",
                accounts::history,
                "getAccessHistory",
                "List the latest changes of accounts",
            )
            .accepts(&[CONSISTENCY])
            .returns::<api::AccessHistory>(200, "The changes."),
        changes(group.post(
            "/v1/access",
            accounts::initialize,
            "initializeAccess",
            "Create the first account, and close open admin APIs permanently",
        ))
        .body::<api::FirstAccount>(),
        group
            .get(
                "/v1/accounts",
                accounts::list,
                "listAccounts",
                "List accounts by name",
            )
            .accepts(&[LIMIT, CONTINUE, CONSISTENCY])
            .returns::<api::Page<api::Account>>(200, "One page of accounts."),
        group
            .get(account, accounts::get, "getAccount", "Read one account")
            .accepts(&[ACCOUNT, CONSISTENCY])
            .returns::<api::Account>(200, "The account.")
            .header(ETAG)
            .fails(&[404, 422]),
        changes(group.call(
            Method::PUT,
            account,
            accounts::put,
            "putAccount",
            "Create an account, or replace its rights",
        ))
        .accepts(&[ACCOUNT, IF_ACCOUNT_MATCHES, IF_ABSENT, STRICT])
        .body::<AccountSpec>()
        .fails(&[412]),
        changes(group.call(
            Method::DELETE,
            account,
            accounts::delete,
            "deleteAccount",
            "Delete an account and its tokens",
        ))
        .accepts(&[ACCOUNT]),
        group
            .get(
                token,
                accounts::get_token,
                "getToken",
                "Read a token's expiry and description",
            )
            .accepts(&[ACCOUNT, TOKEN_ID, CONSISTENCY])
            .returns::<api::Token>(200, "The token, without its hash.")
            .fails(&[404, 422]),
        changes(group.call(
            Method::PUT,
            token,
            accounts::put_token,
            "addToken",
            "Add a token by its hash",
        ))
        .accepts(&[ACCOUNT, TOKEN_ID])
        .body::<api::NewToken>(),
        changes(group.call(
            Method::DELETE,
            token,
            accounts::revoke_token,
            "revokeToken",
            "Revoke a token",
        ))
        .accepts(&[ACCOUNT, TOKEN_ID]),
    ]
}
