//! Rewrites request paths, for backends and for redirects.

use std::borrow::Cow;

use http::Method;
use raftgate_model::redirect::{ClientOrigin, location};
use raftgate_model::request_text::RequestParts;
use raftgate_model::spec::{Filter, PathModifier, RequestRedirect, UrlRewrite};

use crate::{Captures, Matched};

/// Returns the URL rewrite filter, if there is one.
pub fn url_rewrite(filters: &[Filter]) -> Option<&UrlRewrite> {
    filters.iter().find_map(|filter| match filter {
        Filter::UrlRewrite(rewrite) => Some(rewrite),
        _ => None,
    })
}

impl Matched {
    /// Returns the new path if `filters` rewrite it.
    pub fn rewritten_path<'f>(&self, filters: &'f [Filter], path: &str) -> Option<Cow<'f, str>> {
        let modifier = url_rewrite(filters)?.path.as_ref()?;
        let prefix = &self.route_match().path.value;
        Some(modified_path(modifier, path, prefix, self.captures()))
    }

    /// Returns the `Location` with which a `redirect` of the rule responds to the request.
    pub fn location(
        &self,
        redirect: &RequestRedirect,
        client: &ClientOrigin,
        path: &str,
        query: Option<&str>,
    ) -> String {
        let prefix = &self.route_match().path.value;
        let path = redirect
            .path
            .as_ref()
            .map_or(Cow::Borrowed(path), |modifier| {
                modified_path(modifier, path, prefix, self.captures())
            });
        location(redirect, client, &path, query)
    }

    /// Returns the `Location` from the `url` of the rule's redirect, if it has one. The inner value is
    /// `None` if the result would be too long.
    pub fn redirect_url(
        &self,
        client: &ClientOrigin,
        method: &Method,
        path: &str,
        query: Option<&str>,
    ) -> Option<Option<String>> {
        let template = self.rule.rule.redirect_url()?;
        let origin = client.text();
        let (scheme, host) = origin.split_once("://").unwrap_or_default();
        Some(template.fill(&RequestParts {
            scheme,
            host,
            method: method.as_str(),
            path,
            query,
            address: None,
            group: &|name| self.captures().get(name),
        }))
    }
}

/// Applies `modifier` to `path`. `prefix` is the value of the `PathPrefix` that matched.
pub fn modified_path<'a>(
    modifier: &'a PathModifier,
    path: &str,
    prefix: &str,
    captures: Captures<'_>,
) -> Cow<'a, str> {
    match modifier {
        PathModifier::ReplaceFullPath(replacement) => fill(replacement, captures),
        // The target of `OPTIONS *` has no path, so it has no prefix to replace.
        PathModifier::ReplacePrefixMatch(_) if path == "*" => Cow::Borrowed("*"),
        PathModifier::ReplacePrefixMatch(replacement) => {
            Cow::Owned(replace_prefix(path, prefix, replacement))
        }
    }
}

/// Replaces `prefix`, leaving exactly one slash between the replacement and the rest of the path.
fn replace_prefix(path: &str, prefix: &str, replacement: &str) -> String {
    let prefix = prefix.strip_suffix('/').unwrap_or(prefix);
    let rest = path.strip_prefix(prefix).unwrap_or(path);
    let replacement = replacement.strip_suffix('/').unwrap_or(replacement);
    match (replacement, rest) {
        ("", "") => "/".to_owned(),
        _ => [replacement, rest].concat(),
    }
}

/// Replaces each `{name}` with its captured value. Names without a value are left unchanged.
fn fill<'a>(replacement: &'a str, captures: Captures<'_>) -> Cow<'a, str> {
    if !replacement.contains('{') {
        return Cow::Borrowed(replacement);
    }
    let mut filled = String::with_capacity(replacement.len() + 32);
    let mut rest = replacement;
    while let Some((before, after)) = rest.split_once('{') {
        filled.push_str(before);
        match after
            .split_once('}')
            .and_then(|(name, after)| Some((captures.get(name.trim_start_matches('*'))?, after)))
        {
            Some((value, after)) => {
                filled.push_str(value);
                rest = after;
            }
            None => {
                filled.push('{');
                rest = after;
            }
        }
    }
    filled.push_str(rest);
    Cow::Owned(filled)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_a_prefix_as_gateway_api_specifies() {
        let table = [
            ("/foo/bar", "/foo", "/xyz", "/xyz/bar"),
            ("/foo/bar", "/foo", "/xyz/", "/xyz/bar"),
            ("/foo/bar", "/foo/", "/xyz", "/xyz/bar"),
            ("/foo/bar", "/foo/", "/xyz/", "/xyz/bar"),
            ("/foo", "/foo", "/xyz", "/xyz"),
            ("/foo/", "/foo", "/xyz", "/xyz/"),
            ("/foo/bar", "/foo", "", "/bar"),
            ("/foo/bar", "/foo", "/", "/bar"),
            ("/foo/", "/foo", "", "/"),
            ("/foo", "/foo", "", "/"),
            ("/foo/", "/foo", "/", "/"),
            ("/foo", "/foo", "/", "/"),
            ("/a/b", "/", "/x", "/x/a/b"),
            ("/", "/", "/x", "/x/"),
            ("*", "/", "/x", "*"),
        ];
        for (path, prefix, replacement, expected) in table {
            let modifier = PathModifier::ReplacePrefixMatch(replacement.to_owned());
            assert_eq!(
                modified_path(&modifier, path, prefix, Captures::default()),
                expected,
                "{path} {prefix} {replacement}"
            );
        }
    }

    #[test]
    fn a_replacement_without_captures_is_literal() {
        let modifier = PathModifier::ReplaceFullPath("/v2/{id}".into());
        assert_eq!(
            modified_path(&modifier, "/x", "/", Captures::default()),
            "/v2/{id}"
        );
    }
}
