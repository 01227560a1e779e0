//! Lets an application run under a path prefix that a rewrite replaces.

use http::header::{CONTENT_LOCATION, HOST, LINK, LOCATION, REFRESH, SET_COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue};
use itertools::Itertools as _;
use raftgate_model::client_info::X_FORWARDED_HOST;
use raftgate_model::header_value;
use raftgate_model::path::{EscapedSlashes, has_dot_segment, normalize};
use raftgate_model::spec::{Filter, PathModifier, UrlRewrite};
use raftgate_table::{Matched, Service};

use super::error::ProxyError;

const DESTINATION: HeaderName = HeaderName::from_static("destination");
const X_FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");

/// A rewrite with `sendPrefix` or `restorePrefix`. Both prefixes lack their last slash.
pub(crate) struct SubPath {
    /// The prefix that clients use.
    public: String,
    /// The prefix that the backend gets.
    internal: String,
    sends: bool,
    /// The value of `X-Forwarded-Prefix`, once it has been sent.
    sent: Option<String>,
    restores: bool,
    /// The host and port that the client requested.
    public_host: Option<HeaderValue>,
    /// The `Host` that the backend got.
    internal_host: Option<HeaderValue>,
}

impl SubPath {
    /// Returns the settings of the rewrite that decides the path: the backend's, or else the rule's.
    pub(crate) fn of(filters: [&[Filter]; 2], matched: &Matched) -> Option<Box<SubPath>> {
        let rewrite = filters
            .into_iter()
            .flatten()
            .rev()
            .find_map(|filter| match filter {
                Filter::UrlRewrite(rewrite) if rewrite.path.is_some() => Some(rewrite),
                _ => None,
            });
        let UrlRewrite {
            path: Some(PathModifier::ReplacePrefixMatch(internal)),
            send_prefix,
            restore_prefix,
            ..
        } = rewrite.filter(|it| it.send_prefix || it.restore_prefix)?
        else {
            return None;
        };
        Some(Box::new(SubPath {
            public: matched
                .route_match()
                .path
                .value
                .trim_end_matches('/')
                .to_owned(),
            internal: internal.trim_end_matches('/').to_owned(),
            sends: *send_prefix,
            sent: None,
            restores: *restore_prefix,
            public_host: None,
            internal_host: None,
        }))
    }

    /// Completes the backend's request, after all filters have run.
    pub(crate) fn send(&mut self, headers: &mut HeaderMap) -> Result<(), ProxyError> {
        self.public_host = headers.get(X_FORWARDED_HOST).cloned();
        self.internal_host = headers.get(HOST).cloned();
        if self.restores
            && let Some(url) = headers.get(DESTINATION)
        {
            let url = url.to_str().ok().and_then(|url| self.internal_url(url));
            let url = url.and_then(|url| header_value(url).ok());
            headers.insert(
                DESTINATION,
                url.ok_or_else(ProxyError::foreign_destination)?,
            );
        }
        if !self.sends || self.public.is_empty() {
            return Ok(());
        }
        // Only a trusted proxy's value is still there.
        let outer = headers
            .get(X_FORWARDED_PREFIX)
            .and_then(|it| it.to_str().ok());
        let outer = outer.unwrap_or_default().trim_end_matches('/');
        let sent = self.sent.insert([outer, &self.public].concat());
        if let Ok(prefix) = header_value(sent) {
            headers.insert(X_FORWARDED_PREFIX, prefix);
        }
        Ok(())
    }

    /// Maps a client's URL to the backend's. Returns `None` if it is outside the prefix.
    fn internal_url(&self, url: &str) -> Option<String> {
        let (mut origin, mut target) = (String::new(), url);
        if let Some((scheme, rest)) = url.split_once("://").filter(|_| !url.starts_with('/')) {
            let host;
            (host, target) = rest.split_at(rest.find('/')?);
            let [public, internal] =
                [&self.public_host, &self.internal_host].map(|it| it.as_ref()?.to_str().ok());
            is_same_host(public?, host).then_some(())?;
            origin = format!("{scheme}://{}", internal?);
        }
        let (path, query) = target.split_at(target.find('?').unwrap_or(target.len()));
        let path = normalize(path, EscapedSlashes::Keep)
            .ok()
            .filter(|it| !has_dot_segment(it))?;
        let path = [&self.internal, after_prefix(&path, &self.public)?].concat();
        Some(format!("{origin}/{}{query}", path.trim_start_matches('/')))
    }

    /// Maps the URLs and cookie paths of a backend's response to those that clients use.
    pub(crate) fn restore(&self, service: &Service, headers: &mut HeaderMap) {
        if !self.restores {
            return;
        }
        for (name, value) in headers.iter_mut() {
            // A cookie's value need not be ASCII.
            let text = || str::from_utf8(value.as_bytes()).ok();
            let restored = match *name {
                LOCATION | CONTENT_LOCATION => text().and_then(|url| self.public_url(url, service)),
                REFRESH => text().and_then(|refresh| self.public_refresh(refresh, service)),
                LINK => text().map(|links| self.public_links(links, service)),
                SET_COOKIE => text().and_then(|cookie| self.public_cookie(cookie)),
                _ => None,
            };
            if let Some(restored) = restored.and_then(|it| header_value(it).ok()) {
                *value = restored;
            }
        }
    }

    /// Maps the URL in a value such as `5; url='/next'`.
    fn public_refresh(&self, refresh: &str, service: &Service) -> Option<String> {
        let rest = refresh.split_once([';', ','])?.1.trim_start();
        let named = rest
            .split_once('=')
            .filter(|(name, _)| name.trim().eq_ignore_ascii_case("url"));
        let rest = named
            .map_or(rest, |(_, url)| url)
            .trim_start_matches([' ', '"', '\'']);
        let url = rest.trim_end_matches([' ', '"', '\'']);
        let before = &refresh[..refresh.len() - rest.len()];
        Some([before, &self.public_url(url, service)?, &rest[url.len()..]].concat())
    }

    /// Maps each URL in angle brackets, except inside a quoted parameter.
    fn public_links(&self, links: &str, service: &Service) -> String {
        let mut mapped = String::new();
        let mut rest = links;
        let mut is_quoted = false;
        while let Some(next) = rest.chars().next() {
            if next == '<' && !rest.contains('>') {
                return mapped + rest;
            }
            let url = rest
                .strip_prefix('<')
                .filter(|_| !is_quoted)
                .and_then(|it| it.split_once('>'));
            if let Some((url, after)) = url {
                mapped.extend([
                    "<",
                    self.public_url(url, service).as_deref().unwrap_or(url),
                    ">",
                ]);
                rest = after;
                continue;
            }
            is_quoted ^= next == '"' && !mapped.ends_with('\\');
            mapped.push(next);
            rest = &rest[next.len_utf8()..];
        }
        mapped
    }

    fn public_url(&self, url: &str, service: &Service) -> Option<String> {
        let mut starts = ["//", "http://", "https://"].into_iter();
        let Some(rest) = starts.find_map(|start| url.strip_prefix(start)) else {
            return self.public_path(url).filter(|_| url.starts_with('/'));
        };
        let (host, target) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let path = self.public_path(&["/", target.strip_prefix('/').unwrap_or(target)].concat())?;
        let is_host = |own: &Option<HeaderValue>| {
            let own = own.as_ref().and_then(|it| it.to_str().ok());
            own.is_some_and(|own| is_same_host(own, host))
        };
        if is_host(&self.public_host) {
            return Some([&url[..url.len() - target.len()], &path].concat());
        }
        let mut endpoints = service.endpoints().iter();
        let is_backend =
            is_host(&self.internal_host) || endpoints.any(|it| is_same_host(&it.address, host));
        is_backend.then_some(path)
    }

    /// Replaces the prefix of a path, which may have a query. Returns `None` if it lacks the prefix.
    fn public_path(&self, path: &str) -> Option<String> {
        // An application that has used `X-Forwarded-Prefix` needs no help.
        if (self.sent.as_ref()).is_some_and(|sent| after_prefix(path, sent).is_some()) {
            return Some(path.to_owned());
        }
        let restored = [&self.public, after_prefix(path, &self.internal)?].concat();
        // Browsers would read a second slash as the start of another host.
        Some(format!("/{}", restored.trim_start_matches(['/', '\\'])))
    }

    fn public_cookie(&self, cookie: &str) -> Option<String> {
        // Browsers accept such a cookie only with `Path=/`.
        if cookie.starts_with("__Host-") {
            return None;
        }
        let (pair, attributes) = cookie.split_once(';')?;
        let mut attributes = attributes.split(';').map(|attribute| {
            let path = attribute.split_once('=').filter(|(name, path)| {
                name.trim().eq_ignore_ascii_case("path") && path.trim().starts_with('/')
            });
            let path = path.and_then(|(_, path)| self.public_path(path.trim()));
            match path {
                // Without its slash, the path also covers the prefix itself.
                Some(path) if path.len() > 1 && path.strip_suffix('/') == Some(&self.public) => {
                    format!(" Path={}", self.public)
                }
                Some(path) => format!(" Path={path}"),
                None => attribute.to_owned(),
            }
        });
        Some(format!("{pair};{}", attributes.join(";")))
    }
}

/// Returns the rest of `path` if it starts with the whole elements of `prefix`.
pub(crate) fn after_prefix<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    let rest = path.strip_prefix(prefix)?;
    (rest.is_empty() || rest.starts_with(['/', '?', '#'])).then_some(rest)
}

pub(crate) fn is_same_host(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|it| it.trim_end_matches(":80").trim_end_matches(":443"));
    one.eq_ignore_ascii_case(other)
}
