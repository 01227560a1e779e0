//! The fields of `cache` that decide which parts of a request matter.
//!
//! A part is either removed from the request, or the key has its value. A response can therefore not
//! depend on anything that these fields hide. Only `unkeyedHeaders` relies on the user's word.

use std::borrow::Cow;

use http::HeaderName;
use percent_encoding::percent_decode_str;

use crate::kinds::route::parse::matches::header_name;
use crate::query;
use crate::schema::cursor::{Cursor, Object};
use crate::schema::report::Report;
use crate::schema::{Field, Reach, Type};

/// A name, in which one `*` stands for any text.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct NamePattern(String);

impl NamePattern {
    /// Returns true if `name` matches, in the same letter case.
    pub fn matches(&self, name: &[u8]) -> bool {
        match self.0.split_once('*') {
            None => name == self.0.as_bytes(),
            Some((start, end)) => name
                .strip_prefix(start.as_bytes())
                .is_some_and(|rest| rest.ends_with(end.as_bytes())),
        }
    }
}

/// A choice of cookies or query parameters.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum NameFilter {
    /// All but these are kept.
    Ignore(Vec<NamePattern>),
    /// Only these are kept.
    Only(Vec<NamePattern>),
}

impl NameFilter {
    /// Returns the filter for which all names matter.
    pub fn all() -> NameFilter {
        NameFilter::Only(vec![NamePattern("*".to_owned())])
    }

    /// Returns true if the backend gets the cookie or parameter.
    pub fn keeps(&self, name: &[u8]) -> bool {
        match self {
            NameFilter::Ignore(patterns) => !patterns.iter().any(|it| it.matches(name)),
            NameFilter::Only(patterns) => patterns.iter().any(|it| it.matches(name)),
        }
    }
}

/// The parts of a request that a cache removes, and those that it adds to the key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct KeySettings {
    /// The cookies that the backend gets.
    pub cookies: Option<NameFilter>,
    /// The query parameters that the backend gets.
    pub query: Option<NameFilter>,
    /// Whether the parameters are sorted by name.
    pub sorts_query: bool,
    /// The headers that the backend does not get.
    pub ignored_headers: Vec<HeaderName>,
    /// The headers from templates that the backend gets, although its responses are shared.
    pub unkeyed_headers: Vec<HeaderName>,
    /// The headers whose values are in the key.
    pub keyed_headers: Vec<HeaderName>,
    /// The cookies whose values are in the key.
    pub keyed_cookies: Vec<NamePattern>,
}

impl KeySettings {
    /// Returns true if a query has a parameter that signs it, so that any change would make it invalid.
    pub fn is_signed(query: &str) -> bool {
        const NAMES: [&str; 8] = [
            "signature",
            "sig",
            "x-amz-signature",
            "x-goog-signature",
            "x-oss-signature",
            "q-signature",
            "oauth_signature",
            "temp_url_sig",
        ];
        let mut parameters =
            query::parameters(query).filter_map(|parameter| parameter.split_once('='));
        parameters.any(|(name, _)| NAMES.iter().any(|known| name.eq_ignore_ascii_case(known)))
    }

    /// Returns a path and query without the ignored parameters, and in the order of the key.
    pub fn target<'a>(&self, target: &'a str) -> Cow<'a, str> {
        self.target_keeping(target, &|_, _| false)
    }

    /// Works like [`KeySettings::target`], but keeps a parameter if `is_needed` accepts its decoded
    /// name and its text.
    pub fn target_keeping<'a>(
        &self,
        target: &'a str,
        is_needed: &dyn Fn(&[u8], &str) -> bool,
    ) -> Cow<'a, str> {
        let split = self
            .query
            .as_ref()
            .and_then(|filter| Some((filter, target.split_once('?')?)));
        let Some((filter, (path, query))) =
            split.filter(|(_, (_, query))| !KeySettings::is_signed(query))
        else {
            return target.into();
        };
        let name_of =
            |parameter: &'a str| Cow::from(percent_decode_str(query::name_and_value(parameter).0));
        let is_kept = |parameter: &&'a str| {
            let name = name_of(parameter);
            !parameter.is_empty() && (filter.keeps(&name) || is_needed(&name, parameter))
        };
        let mut kept = Vec::from_iter(query::parameters(query).filter(is_kept));
        if self.sorts_query {
            // The order of one name's values can matter, so the sort is stable.
            kept.sort_by_cached_key(|it| name_of(it));
        }
        match kept.is_empty() {
            true => path.into(),
            false => format!("{path}?{}", kept.join("&")).into(),
        }
    }

    /// Returns true if a header cannot tell two requests with the same key apart.
    pub fn covers(&self, name: &HeaderName) -> bool {
        self.ignored_headers.contains(name) || self.keyed_headers.contains(name)
    }
}

pub(super) fn fields() -> [Field; 5] {
    let names = |name, doc| Field::new(name, Type::text(256).list(64), doc).harmless();
    let cookies = [
        names("ignore", "The cookies to remove, such as `_ga*`."),
        names(
            "only",
            "The only cookies to keep, such as your application's session.",
        ),
    ];
    let query = [
        names("ignore", "The parameters to remove, such as `utm_*`."),
        names("only", "The only parameters to keep."),
        Field::new(
            "sort",
            Type::Bool,
            "Whether the parameters are sorted by name.",
        )
        .or(false)
        .harmless(),
    ];
    let key = [
        names("headers", "The headers, such as `X-Country`."),
        names("cookies", "The cookies, such as `currency`."),
    ];
    [
        Field::new(
            "cookies",
            Type::object(cookies),
            "The cookies that matter. The others are removed from requests that may use the cache.",
        )
        .reach(Reach::PastGuards),
        Field::new(
            "query",
            Type::object(query),
            "The query parameters that matter. The others are removed from requests that may use \
             the cache.",
        )
        .reach(Reach::PastGuards),
        names(
            "ignoreHeaders",
            "The headers to remove from requests that may use the cache, such as `X-Real-IP` from \
             a template.",
        )
        .reach(Reach::PastGuards),
        names(
            "unkeyedHeaders",
            "The headers from templates on which no response depends, such as `X-Real-IP` for a log. \
             The backend gets them, and its responses are still shared.",
        )
        .reach(Reach::PastGuards),
        Field::new(
            "key",
            Type::object(key),
            "Further parts of a request, for each value of which a copy is stored.",
        )
        .harmless(),
    ]
}

fn pattern(text: &str) -> Result<NamePattern, &'static str> {
    let is_valid =
        text.matches('*').count() <= 1 && !text.contains([' ', ',', ';', '=', '&', '^', '|']);
    is_valid
        .then(|| NamePattern(text.to_owned()))
        .ok_or("must be one name with at most one `*`; write a list such as [_ga*, _fbp]")
}

fn patterns(object: &Object<'_>, name: &'static str, report: &mut Report) -> Vec<NamePattern> {
    object.each(name, |field, report| field.read(pattern, report), report)
}

fn name_filter(cursor: &Cursor<'_>, report: &mut Report) -> Option<NameFilter> {
    let object = cursor.object(report)?;
    match (object.get("ignore"), object.get("only")) {
        (Some(_), Some(_)) => cursor.check(report, Err("must have either `ignore` or `only`")),
        (_, Some(_)) => Some(NameFilter::Only(patterns(&object, "only", report))),
        (_, None) => Some(NameFilter::Ignore(patterns(&object, "ignore", report))),
    }
}

fn header(text: &str) -> Result<HeaderName, String> {
    match header_name(text)? {
        _ if text.contains('*') => Err("must be a header's whole name, without `*`".to_owned()),
        name if name == "cookie" => {
            Err("cannot be Cookie; name the cookies in `cookies` or `key.cookies`".to_owned())
        }
        name if name == "host" => Err("cannot be Host, which is always in the key".to_owned()),
        name => Ok(name),
    }
}

pub(super) fn parse(cache: &Object<'_>, report: &mut Report) -> Option<KeySettings> {
    let read_header = |field: &Cursor<'_>, report: &mut Report| field.read(header, report);
    let cookies = cache.optional("cookies", |field| name_filter(field, report));
    let query = cache.optional("query", |field| name_filter(field, report));
    let sort = cache.get("query").and_then(|it| it.peek("sort"));
    let mut settings = KeySettings {
        sorts_query: sort.is_some_and(|it| it.boolean(report) == Some(true)),
        ignored_headers: cache.each("ignoreHeaders", read_header, report),
        unkeyed_headers: cache.each("unkeyedHeaders", read_header, report),
        ..KeySettings::default()
    };
    if let Some(field) = cache.get("key") {
        let key = field.object(report)?;
        settings.keyed_headers = key.each("headers", read_header, report);
        settings.keyed_cookies = patterns(&key, "cookies", report);
        if let Some(name) = settings
            .keyed_headers
            .iter()
            .find(|it| settings.ignored_headers.contains(it))
        {
            field.fail(
                report,
                format!("has the header {name}, which `ignoreHeaders` removes; list it only once"),
            );
        }
    }
    if let Some(name) = settings
        .unkeyed_headers
        .iter()
        .find(|name| settings.covers(name))
    {
        let message = format!(
            "has the header {name}, which is also in `ignoreHeaders` or `key`; list it only once"
        );
        cache.get("unkeyedHeaders")?.fail(report, message);
    }
    Some(KeySettings {
        cookies: cookies?,
        query: query?,
        ..settings
    })
}
