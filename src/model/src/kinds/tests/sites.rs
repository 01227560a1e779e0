//! Tests the settings of caches, files and TCP services that a site needs.

use super::*;
use crate::Kind;

#[test]
fn a_setting_that_would_not_do_as_it_says_is_refused() {
    for (spec, path, message) in [
        (
            "cache: {cookies: {ignore: [a], only: [b]}}",
            "/cache/cookies",
            "either",
        ),
        (
            "cache: {cookies: {ignore: ['_ga*, _fbp']}}",
            "/cache/cookies/ignore/0",
            "write a list",
        ),
        (
            "cache: {query: {ignore: ['*a*']}}",
            "/cache/query/ignore/0",
            "at most one",
        ),
        (
            "cache: {ignoreHeaders: [Cookie]}",
            "/cache/ignoreHeaders/0",
            "name the cookies",
        ),
        (
            "cache: {ignoreHeaders: ['X-*']}",
            "/cache/ignoreHeaders/0",
            "whole name",
        ),
        (
            "cache: {ignoreHeaders: [A], key: {headers: [a]}}",
            "/cache/key",
            "only once",
        ),
        (
            "cache: {ttlByStatus: {4xx: 1s}}",
            "/cache/ttlByStatus",
            "such as 404",
        ),
        (
            "cache: {ttlByStatus: {'401': 1s}}",
            "/cache/ttlByStatus",
            "never stored",
        ),
        (
            "cache: {defaultTtl: 1s, forceTtl: 1s}",
            "/cache/forceTtl",
            "remove one",
        ),
        ("closeWhenDown: true", "/closeWhenDown", "protocol: tcp"),
        (
            "files: {root: a, extensions: [a/b]}",
            "/files/extensions/0",
            "such as html",
        ),
        (
            "files: {root: a, fallback: {file: /a, status: 301}}",
            "/files/fallback/status",
            "200 or 404",
        ),
        (
            "files: {root: a, fallback: {service: a, skipAssets: true}}",
            "/files/fallback/skipAssets",
            "only to a `file`",
        ),
    ] {
        let document: Value = serde_norway::from_str(spec).unwrap();
        let kind = if spec.starts_with("cache") {
            Kind::Policy
        } else {
            Kind::Service
        };
        assert_errors(
            &document,
            &(kind.info().validate)(&document).unwrap_err(),
            &[(path, message)],
        );
    }
}
