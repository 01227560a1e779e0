//! The further fields of an account. They are stored in the account's document, but
//! have their own types, because [`AccountSpec`] and [`Scope`](super::Scope) are released.

use bytes::Bytes;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::spec::{AccountSpec, deserialize, error, stored_form};
use crate::spec::FieldError;

/// The characters that `*` in a subject pattern does not match.
const SEPARATORS: [char; 2] = [':', '/'];

/// The upper limits for the resources of a scope. They refuse only writes that add to the usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(!deny_unknown_fields)]
pub struct ScopeLimits {
    /// The number of resources with the scope's prefixes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resources: Option<u32>,
    /// The number of regular expressions in their matches.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expressions: Option<u32>,
    /// The size of their names and specs as JSON, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u32>,
    /// The number of tails that the account has open at one time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tails: Option<u32>,
    /// The number of hosts in its routes for which an `ACMEIssuer` orders certificates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acme_hosts: Option<u32>,
}

/// The later fields of a scope.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema)]
pub(super) struct ScopeOptions {
    /// The limits for the account's writes and tails. The default is none.
    #[serde(default)]
    #[schemars(skip_serializing_if = "Option::is_none")]
    limits: Option<ScopeLimits>,
}

/// The later fields of an account.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AccountOptions {
    /// Patterns for whole subjects, such as `repo:acme/*:ref:refs/heads/main`. A `*` matches any
    /// text without `:` and `/`. Accounts that list the subject or a group take precedence.
    #[serde(default)]
    #[schemars(skip_serializing_if = "Vec::is_empty")]
    pub subject_patterns: Vec<String>,
    /// Whether a client that matches several accounts may choose this one with `Raftgate-Account`.
    #[serde(default)]
    #[schemars(skip_serializing_if = "std::ops::Not::not")]
    pub selectable: bool,
    #[serde(default)]
    #[schemars(skip)]
    scope: ScopeOptions,
}

impl AccountOptions {
    /// Returns the limits of the scope, if there are any.
    pub fn limits(&self) -> Option<ScopeLimits> {
        self.scope.limits
    }

    /// Returns true if one of the patterns matches `subject`.
    pub fn matches(&self, subject: &str) -> bool {
        let mut patterns = self.subject_patterns.iter();
        patterns.any(|pattern| matches_pattern(pattern, subject))
    }
}

/// All fields of an account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccountDocument {
    /// The role and the scope.
    pub spec: AccountSpec,
    /// The later fields.
    pub options: AccountOptions,
}

impl AccountDocument {
    /// Validates a document, and converts its entries to the spelling that is stored.
    pub fn parse(document: &Value) -> Result<AccountDocument, Vec<FieldError>> {
        let spec = AccountSpec::parse(&respelled(without_options(document.clone())))?;
        let options: AccountOptions = deserialize(document).map_err(|error| vec![error])?;
        let patterns = options.subject_patterns.iter().enumerate();
        let errors = patterns.filter_map(|(index, pattern)| {
            Some(error(
                format!("/subjectPatterns/{index}"),
                mistake(pattern)?,
            ))
        });
        match errors.collect::<Vec<_>>() {
            errors if errors.is_empty() => Ok(AccountDocument { spec, options }),
            errors => Err(errors),
        }
    }

    /// Reads a stored document. Returns `None` if it has fields that this version does not know.
    pub(crate) fn read(stored: &[u8]) -> Option<AccountDocument> {
        let document: Value = serde_json::from_slice(stored).ok()?;
        Some(AccountDocument {
            options: AccountOptions::deserialize(&document).ok()?,
            spec: serde_json::from_value(without_options(document)).ok()?,
        })
    }

    /// Returns the document as JSON. Later fields are omitted if they have their default.
    pub fn to_value(&self) -> Value {
        let mut document = serde_json::to_value(&self.spec).unwrap_or_default();
        let options = &self.options;
        if !options.subject_patterns.is_empty() {
            document["subjectPatterns"] = options.subject_patterns.clone().into();
        }
        if options.selectable {
            document["selectable"] = true.into();
        }
        if let Some(limits) = options.limits().filter(|it| *it != ScopeLimits::default()) {
            document["scope"]["limits"] = serde_json::to_value(limits).unwrap_or_default();
        }
        document
    }

    /// Returns the document as canonical JSON.
    pub fn stored(&self) -> Result<Bytes, FieldError> {
        stored_form(&self.to_value())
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

fn without_options(mut document: Value) -> Value {
    if let Some(fields) = document.as_object_mut() {
        fields.remove("subjectPatterns");
        fields.remove("selectable");
    }
    if let Some(scope) = document.get_mut("scope").and_then(Value::as_object_mut) {
        scope.remove("limits");
    }
    document
}

/// Adds the fields of `T` to the schema of a released type.
pub(super) fn add_fields<T: JsonSchema>(schema: &mut Schema) {
    let settings = SchemaSettings::default().with(|it| it.inline_subschemas = true);
    let later = settings
        .for_serialize()
        .into_generator()
        .into_root_schema_for::<T>();
    let fields = later.get("properties").and_then(Value::as_object);
    if let Some(Value::Object(own)) = schema.get_mut("properties") {
        own.extend(fields.cloned().unwrap_or_default());
    }
}

fn mistake(pattern: &str) -> Option<&'static str> {
    if pattern.trim() != pattern || pattern.contains(char::is_control) {
        Some("must be one line of text without surrounding spaces")
    } else if pattern.contains("**") {
        Some("`*` does not match `:` or `/`, and there is no `**`; write one `*` for each part")
    } else if !pattern.contains(char::is_alphanumeric) {
        Some(
            "would match any user of the provider; write a pattern such as \
             \"repo:acme/*:ref:refs/heads/main\"",
        )
    } else {
        None
    }
}

/// Returns true if `pattern` matches all of `subject`.
pub fn matches_pattern(pattern: &str, subject: &str) -> bool {
    let mut parts = pattern.split(SEPARATORS).zip(subject.split(SEPARATORS));
    pattern.matches(SEPARATORS).eq(subject.matches(SEPARATORS))
        && parts.all(|(pattern, part)| matches_part(pattern, part))
}

fn matches_part(pattern: &str, part: &str) -> bool {
    let mut texts = pattern.split('*');
    let Some(rest) = texts.next().and_then(|first| part.strip_prefix(first)) else {
        return false;
    };
    let Some(last) = texts.next_back() else {
        return rest.is_empty();
    };
    let rest = texts.try_fold(rest, |rest, text| Some(rest.split_once(text)?.1));
    rest.is_some_and(|rest| rest.ends_with(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_is_anchored_and_its_star_stays_in_one_part() {
        for (pattern, subject, expected) in [
            ("repo:acme/*", "repo:acme/shop", true),
            ("repo:acme/*", "repo:acme/shop:ref:main", false),
            ("repo:acme/*", "repo:acme/shop/x", false),
            ("repo:acme/*", "repo:acme:shop", false),
            ("repo:acme/*", "repo:acme2/shop", false),
            ("repo:acme/*", "xrepo:acme/shop", false),
            ("repo:acme/*:ref:main", "repo:acme/shop:ref:main", true),
            ("*@acme.com", "ada@acme.com", true),
            ("*@acme.com", "ada@acme.com.evil", false),
            ("*@acme.com", "ada@acmeXcom", false),
            ("a*b*b", "abb", true),
            ("a*b*b", "ab", false),
            ("ab*ba", "aba", false),
        ] {
            assert_eq!(
                matches_pattern(pattern, subject),
                expected,
                "{pattern} {subject}"
            );
        }
    }
}
