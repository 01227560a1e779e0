//! The document of an account: its role, its scope and the identities that act as it.

use std::fmt;

use bytes::Bytes;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_path_to_error::Segment;

use super::patterns::{matches_pattern, mistake};
use super::{ANONYMOUS, Scope, ScopeLimits};
use crate::Name;
use crate::schema::escaped;
use crate::spec::{FieldError, canonical};

/// Short enough that an actor and an idempotency key fit in one stored key.
const NAME_CHARS_MAX: usize = 63;
const DOCUMENT_BYTES_MAX: usize = 16 * 1024;

/// The calls that a client may make.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// May read `/metrics`.
    Metrics,
    /// May register endpoints.
    Endpoints,
    /// May read resources, the history, health and metrics, and explain requests.
    Viewer,
    /// May also write resources, undo and roll back, and register endpoints.
    Editor,
    /// May also manage accounts and members, and download backups.
    Admin,
}

impl Role {
    /// All roles.
    pub const ALL: [Role; 5] = [
        Role::Metrics,
        Role::Endpoints,
        Role::Viewer,
        Role::Editor,
        Role::Admin,
    ];

    /// Returns the name in documents.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Metrics => "metrics",
            Role::Endpoints => "endpoints",
            Role::Viewer => "viewer",
            Role::Editor => "editor",
            Role::Admin => "admin",
        }
    }

    /// Parses the name of a role. The error is a message for the user.
    pub fn parse(text: &str) -> Result<Role, String> {
        let found = Role::ALL.into_iter().find(|role| role.as_str() == text);
        found.ok_or_else(|| format!("must be one of {}", Role::ALL.map(Role::as_str).join(", ")))
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The rights of an account, and the identities other than tokens that have them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(!deny_unknown_fields)]
pub struct AccountSpec {
    /// The calls that the account may make.
    pub role: Role,
    /// The part of the configuration to which the role applies. The default is all of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scope: Option<Scope>,
    /// The subjects in tokens of the OpenID provider that act as this account.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subjects: Vec<String>,
    /// The groups in tokens of the OpenID provider that act as this account.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// The names in client certificates that act as this account.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<String>,
    /// Patterns for whole subjects, such as `repo:acme/*:ref:refs/heads/main`. A `*` matches any
    /// text without `:` and `/`. Accounts that list the subject or a group take precedence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subject_patterns: Vec<String>,
    /// Whether a client that matches several accounts may choose this one with `Raftgate-Account`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub selectable: bool,
}

impl AccountSpec {
    /// Validates a document, and converts its entries to the spelling that is stored.
    pub fn parse(document: &Value) -> Result<AccountSpec, Vec<FieldError>> {
        // An empty `scope:` in YAML must not silently grant everything.
        if document.get("scope").is_some_and(|it| !it.is_object()) {
            let message = "must be an object with `prefixes`; omit the field for no limits";
            return Err(vec![error("/scope", message)]);
        }
        let mut spec: AccountSpec =
            deserialize(&respelled(document.clone())).map_err(|error| vec![error])?;
        let mut errors = Vec::new();
        if let Some(scope) = &mut spec.scope {
            errors.extend(scope.normalize());
            scope
                .limits
                .take_if(|limits| *limits == ScopeLimits::default());
            if matches!(spec.role, Role::Metrics | Role::Admin) {
                let message = format!(
                    "the role {} applies to the whole cluster; use endpoints, viewer or editor",
                    spec.role
                );
                errors.push(error("/scope", message));
            }
        }
        for (field, entries) in [
            ("subjects", &spec.subjects),
            ("groups", &spec.groups),
            ("certificates", &spec.certificates),
        ] {
            let is_wrong = |entry: &String| {
                entry.is_empty() || entry.trim() != entry || entry.contains(char::is_control)
            };
            let message = "must be one line of text without surrounding spaces";
            let wrong = entries.iter().position(is_wrong);
            errors.extend(wrong.map(|index| error(format!("/{field}/{index}"), message)));
        }
        for (index, pattern) in spec.subject_patterns.iter().enumerate() {
            errors.extend(
                mistake(pattern).map(|problem| error(format!("/subjectPatterns/{index}"), problem)),
            );
        }
        errors.is_empty().then_some(spec).ok_or(errors)
    }

    /// Returns the limits of the scope, if there are any.
    pub fn limits(&self) -> Option<ScopeLimits> {
        self.scope.as_ref()?.limits
    }

    /// Returns true if one of the patterns matches `subject`.
    pub fn matches(&self, subject: &str) -> bool {
        let mut patterns = self.subject_patterns.iter();
        patterns.any(|pattern| matches_pattern(pattern, subject))
    }

    /// Returns the spec as canonical JSON.
    pub fn document(&self) -> Result<Bytes, FieldError> {
        stored_form(&serde_json::to_value(self).unwrap_or_default())
    }
}

/// Converts `scripts: true` in a scope to its entry in `use`.
fn respelled(mut document: Value) -> Value {
    if let Some(scope) = document.get_mut("scope").and_then(Value::as_object_mut)
        && scope.get("scripts").is_some_and(Value::is_boolean)
        && scope.remove("scripts") == Some(Value::Bool(true))
        && let Value::Array(entries) = scope.entry("use").or_insert(Value::Array(Vec::new()))
    {
        entries.push(super::scope::SCRIPTS.into());
    }
    document
}

/// Returns an account's document as canonical JSON, unless it is too large.
fn stored_form(document: &Value) -> Result<Bytes, FieldError> {
    let document = canonical(document)?;
    match document.len() {
        ..=DOCUMENT_BYTES_MAX => Ok(document),
        bytes => Err(error(
            "",
            format!("the account is {bytes} bytes, but the limit is {DOCUMENT_BYTES_MAX}"),
        )),
    }
}

/// Parses the name of an account. The error is a message for the user.
pub fn account_name(text: &str) -> Result<Name, String> {
    if text == ANONYMOUS {
        return Err(format!(
            "{text:?} is reserved for calls without credentials"
        ));
    }
    if text.len() > NAME_CHARS_MAX {
        return Err(format!(
            "an account's name must be at most {NAME_CHARS_MAX} characters long"
        ));
    }
    Name::new(text).map_err(|error| error.to_string())
}

/// Reads a JSON object as a `T`. The error has the pointer to the first invalid field.
pub fn deserialize<T: DeserializeOwned>(document: &Value) -> Result<T, FieldError> {
    if !document.is_object() {
        return Err(error("", "expected an object"));
    }
    serde_path_to_error::deserialize(document).map_err(|failure| {
        let steps = failure.path().iter().map(|segment| match segment {
            Segment::Seq { index } => format!("/{index}"),
            other => format!("/{}", escaped(&other.to_string())),
        });
        error(steps.collect::<String>(), failure.inner().to_string())
    })
}

pub(super) fn error(path: impl Into<String>, message: impl Into<String>) -> FieldError {
    FieldError {
        path: path.into(),
        message: message.into(),
    }
}
