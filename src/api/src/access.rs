//! Accounts, tokens and the client's own identity.

use raftgate_model::access::{AccountSpec, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The client as the node sees it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Identity {
    /// The name of the account, of the token in the node's file, or in the certificate.
    pub name: String,
    /// The role, such as `editor`.
    pub role: String,
    /// The part of the configuration to which the role applies, or null for all of it.
    #[schemars(with = "Option<Scope>")]
    pub scope: Option<Value>,
    /// The only services of a token in the node's file that has the role `endpoints`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub services: Option<Vec<String>>,
    /// The proof: `none`, `file:NAME`, `certificate:NAME`, `token:ID` or `oidc:SUBJECT`.
    pub credential: String,
    /// The end of the token's validity, or null if it has none.
    #[schemars(extend("format" = "date-time"))]
    pub expires_at: Option<String>,
    /// The further accounts that list the client's subject, group or certificate.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub other_accounts: Vec<String>,
}

/// An account with its tokens.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Account {
    /// The account's name.
    pub name: String,
    /// A number that changes with the spec. It is also the `ETag`.
    pub version: u64,
    /// The account's rights.
    #[schemars(with = "AccountSpec")]
    pub spec: Value,
    /// The tokens, oldest first.
    pub tokens: Vec<Token>,
}

/// A token of an account, without its hash.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Token {
    /// The 16 digits after `rgt_`.
    pub id: String,
    /// The creator's note, if there is one.
    pub description: Option<String>,
    /// The time of creation.
    #[schemars(extend("format" = "date-time"))]
    pub created_at: String,
    /// The end of the token's validity, or null if it has none.
    #[schemars(extend("format" = "date-time"))]
    pub expires_at: Option<String>,
    /// Whether that time has passed.
    pub expired: bool,
}

/// A token that the client has created: `rgt_`, an ID of 16 lowercase hexadecimal digits, `_`, and
/// 64 random hexadecimal digits.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewToken {
    /// The SHA-256 of the whole token.
    #[schemars(pattern("^[0-9a-fA-F]{64}$"))]
    pub sha256: String,
    /// The time for which the token is valid, such as `12h`, or `never`. The default is `90d`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"30d")]
    pub expires_in: Option<String>,
    /// A note of up to 256 bytes, such as the place where the token is used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
}

/// A request to create the first account, which has the role `admin`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct FirstAccount {
    /// The account's name.
    pub account: String,
    /// The ID of its token.
    #[schemars(pattern("^[0-9a-f]{16}$"))]
    pub token_id: String,
    /// The SHA-256 of the whole token.
    #[schemars(pattern("^[0-9a-fA-F]{64}$"))]
    pub sha256: String,
    /// The time for which the token is valid, such as `12h`, or `never`. The default is `90d`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_in: Option<String>,
}

/// The result of changing an account or a token.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AccessResult {
    /// Whether the call changed anything.
    pub changed: bool,
    /// Settings that are valid but probably unintended.
    pub warnings: Vec<String>,
    /// The account after the change, or null if it was deleted or this node has not caught up.
    pub account: Option<Account>,
}

/// The latest changes of accounts.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AccessHistory {
    /// Whether the first account has been created.
    pub initialized: bool,
    /// The last 1,000 changes, newest first.
    pub changes: Vec<AccessEvent>,
}

/// A change of an account.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AccessEvent {
    /// The time of the change.
    #[schemars(extend("format" = "date-time"))]
    pub at: String,
    /// The name of the client that made the change.
    pub actor: String,
    /// The client's reason, if it gave one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The account's name.
    pub account: String,
    /// The effect: `created`, `updated`, `deleted`, `token added` or `token revoked`.
    pub change: String,
    /// The ID of the added or revoked token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The spec of a created or updated account.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<AccountSpec>")]
    pub spec: Option<Value>,
}
