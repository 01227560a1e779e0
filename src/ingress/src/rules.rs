//! Builds the rules for the locations of one Ingress on one host.

use raftgate_model::acme::CHALLENGE_PATH;
use raftgate_model::managed::FilterType;
use raftgate_model::{Name, query};
use regex_syntax::escape;
use serde_json::{Value, json};

use crate::Ingress;
use crate::annotations::{
    HeaderEdit, Redirect, Side, Statics, expand, is_url, modifier, rewrite_redirect, substitute,
};
use crate::locations::{Location, Role};
use crate::matches::{Match, encoded};
use crate::object::Path;
use crate::planner::Planner;
use crate::policies::Policies;
use crate::server::Server;

/// The maximum number of matches in a rule.
const MATCHES_MAX: usize = 64;
/// The headers in which nginx describes a client's certificate, and which a client could forge.
const CLIENT_HEADERS: [&str; 4] = [
    "ssl-client-cert",
    "ssl-client-verify",
    "ssl-client-subject-dn",
    "ssl-client-issuer-dn",
];

/// Returns the filter for a redirect.
fn redirect(target: &Redirect) -> Value {
    FilterType::RequestRedirect.with(json!({"url": target.url, "statusCode": target.status}))
}

impl<'a> Planner<'a, '_> {
    /// Returns a match for the path, with one more condition on a header.
    fn matching(&self, path: Value, header: Option<&Value>) -> Value {
        // A route's wildcard would cover several labels.
        let one_label = self.host.strip_prefix('*').map(|suffix| {
            json!({"name": "Host", "type": "RegularExpression",
                "value": format!(r"(?i)[^.]+{}\.?(?::\d*)?", escape(suffix))})
        });
        let headers: Vec<&Value> = one_label.iter().chain(header).collect();
        if headers.is_empty() {
            json!({"path": path})
        } else {
            json!({"path": path, "headers": headers})
        }
    }

    /// Returns a rule that has only the match of a location.
    pub(crate) fn bare_rule(&self, location: &Location<'a>) -> Value {
        json!({"matches": [self.matching(location.condition.to_json(), None)]})
    }

    pub(crate) fn redirect_to_host(&self, host: &str) -> Value {
        let target = Redirect {
            url: format!("{{scheme}}://{host}{{trimmedUri}}"),
            status: 308,
        };
        json!({"filters": [redirect(&target)]})
    }

    /// Returns the rules that redirect HTTP. They must come first, to win against those of a canary.
    pub(crate) fn to_https(&self, locations: &[&Location<'a>], server: &Server<'a>) -> Vec<Value> {
        let Some(options) = locations
            .first()
            .map(|it| &it.ingress.options)
            .filter(|it| it.redirects_http(server.has_tls))
        else {
            return Vec::new();
        };
        let is_http = json!({"name": "X-Forwarded-Proto", "value": "http"});
        let is_challenge = |it: &Path| it.path.starts_with(CHALLENGE_PATH.trim_end_matches('/'));
        // nginx sends its other redirects first.
        let redirected = locations
            .iter()
            .filter(|it| !is_challenge(it.path) && matches!(own_redirect(it), Ok(None)));
        let matches = Vec::from_iter(
            redirected.map(|it| self.matching(it.condition.to_json(), Some(&is_http))),
        );
        let filter = match options.keeps_last_slash {
            true => FilterType::RequestRedirect.with(json!({"scheme": "https", "statusCode": 308})),
            false => redirect(&Redirect {
                url: "https://{hostname}{trimmedUri}".to_owned(),
                status: 308,
            }),
        };
        matches
            .chunks(MATCHES_MAX)
            .map(|it| json!({"matches": it, "filters": [filter]}))
            .collect()
    }

    /// Returns the rules of a location: those that select or avoid its canary, and the ordinary one.
    pub(crate) fn rules(
        &mut self,
        location: &Location<'a>,
        server: &Server<'a>,
        guards: &[&Policies],
    ) -> Result<Vec<Value>, String> {
        let options = &location.ingress.options;
        let statics = Statics {
            owner: &location.ingress.owner,
            path: location.path,
        };
        let mut rule = self.bare_rule(location);
        // In nginx, a location with `add_header` inherits no other from its server.
        let adds = options.edits.iter().any(|it| it.is_added);
        let inherited = server.edits.iter().filter(|it| !(adds && it.is_added));
        let of_response = modifier(Side::Response, inherited.chain(&options.edits), statics)?;
        if let Some(target) = own_redirect(location)? {
            rule["filters"] = [redirect(&target)].into_iter().chain(of_response).collect();
            return Ok(vec![rule]);
        }
        let is_challenge = location.path.is_challenge();
        let logins = guards
            .iter()
            .flat_map(|it| &it.logins)
            .chain(&server.clients)
            .filter(|_| !is_challenge);
        let policies = guards.iter().flat_map(|it| &it.general).chain(logins);
        let mut filters =
            Vec::from_iter(policies.map(|it| FilterType::Policy.with(json!({"name": it}))));
        if location.path.is_default && location.path.backend.is_none() {
            rule["filters"] = filters.into();
            rule["notFound"] = true.into();
            return Ok(vec![rule]);
        }
        filters.extend(options.cors.clone());
        filters.extend(modifier(
            Side::Request,
            request_edits(location, server).iter().chain(&options.edits),
            statics,
        )?);
        filters.extend(rewrite(location).map_err(|it| format!("`rewrite-target` {it}"))?);
        filters.extend(of_response);
        rule["filters"] = filters.into();
        options
            .rule
            .iter()
            .for_each(|(name, value)| rule[name] = value.clone());
        if let Some(Value::Object(cookie)) = rule.pointer_mut("/sessionPersistence/cookie") {
            cookie
                .entry("path")
                .or_insert_with(|| cookie_path(location).into());
        }
        self.with_backends(location, rule)
    }

    /// Returns the canary of a location's backend, unless it has no pods.
    fn canary(&self, location: &Location<'a>) -> Option<(&'a Ingress, &'a Path)> {
        let namespace = location.ingress.owner.namespace.as_str();
        let (ingress, path) = self.all.canary(namespace, location.path.service()?)?;
        let service = path.service()?;
        let has_port = self.port(namespace, &service.name, &service.port()).is_ok();
        (has_port && self.context.cluster.has_pods(namespace, &service.name))
            .then_some((ingress, path))
    }

    fn with_backends(
        &mut self,
        location: &Location<'a>,
        mut rule: Value,
    ) -> Result<Vec<Value>, String> {
        let fields = &location.ingress.options.service;
        let main = self.backend(location.ingress, location.path, fields)?;
        let only = |name: &Name| json!([{"name": name}]);
        rule["backendRefs"] = only(&main);
        let Some((canary, (ingress, path))) = self
            .canary(location)
            .and_then(|it| Some((it.0.options.canary.as_ref()?, it)))
        else {
            return Ok(vec![rule]);
        };
        let other = self.backend(ingress, path, fields)?;
        let mut rules = Vec::new();
        for (header, selects) in &canary.conditions {
            let mut variant = rule.clone();
            variant["matches"] = json!([self.matching(location.condition.to_json(), Some(header))]);
            variant["backendRefs"] = only(if *selects { &other } else { &main });
            rules.push(variant);
        }
        if canary.weights[1] > 0 && other != main {
            rule["backendRefs"] = json!([{"name": main, "weight": canary.weights[0]},
                {"name": other, "weight": canary.weights[1]}]);
        }
        rules.push(rule);
        Ok(rules)
    }
}

/// Returns the redirect with which a location responds to every request, before its guards.
pub(crate) fn own_redirect(location: &Location<'_>) -> Result<Option<Redirect>, String> {
    let options = &location.ingress.options;
    Ok(
        match (location.role, location.path.rewrite(location.ingress)) {
            (Role::AppRoot, _) => options.app_root.clone(),
            (Role::AddsSlash, _) => {
                let path = encoded(&location.path.path)
                    .replace('{', "%7B")
                    .replace('}', "%7D");
                Some(Redirect {
                    url: format!("{path}{{?query}}"),
                    status: 301,
                })
            }
            _ if location.path.is_challenge() => None,
            _ if options.redirect.is_some() => options.redirect.clone(),
            (_, Some(target)) if is_url(target) => {
                Some(rewrite_redirect(target).map_err(|it| format!("`rewrite-target` {it}"))?)
            }
            _ => None,
        },
    )
}

/// Returns the changes that ingress-nginx makes to every request, and those of simple annotations.
fn request_edits(location: &Location<'_>, server: &Server<'_>) -> Vec<HeaderEdit> {
    let options = &location.ingress.options;
    let always = [
        ("X-Real-IP", "$remote_addr"),
        ("X-Scheme", "$scheme"),
        ("X-Forwarded-Scheme", "$scheme"),
        ("Proxy", ""),
    ];
    let annotated = [
        ("Host", &options.backend_host),
        ("X-Forwarded-Prefix", &options.forwarded_prefix),
    ];
    let annotated = annotated
        .into_iter()
        .filter_map(|(name, value)| Some((name, value.as_deref()?)));
    let of_clients = CLIENT_HEADERS
        .into_iter()
        .filter(|_| server.has_clients)
        .map(|it| (it, ""));
    let all = annotated.chain(always).chain(of_clients);
    all.map(|(name, value)| HeaderEdit::set(Side::Request, name, value))
        .collect()
}

/// Returns the path for an affinity cookie. That of an expression has the elements before its first operator.
fn cookie_path(location: &Location<'_>) -> String {
    let text = encoded(&location.path.path);
    let is_expression = matches!(location.condition, Match::Expression(_))
        && location.path.is_expression(location.ingress);
    let is_literal = |it: char| {
        it.is_ascii_alphanumeric() || "/-_%~".contains(it) || (it == '.' && !is_expression)
    };
    let (start, rest) = text.split_at(text.find(|it| !is_literal(it)).unwrap_or(text.len()));
    let ends_element = ["(/|$)", "($|/)", "(/.*)", "(?:/|$)", "$"]
        .iter()
        .any(|it| rest.starts_with(it));
    match rest.is_empty() || ends_element {
        true => start.to_owned(),
        false if text.contains('|') && !text.contains('(') => "/".to_owned(),
        false => match start.rsplit_once('/') {
            Some((directory, _)) if !directory.is_empty() => directory.to_owned(),
            _ => "/".to_owned(),
        },
    }
}

/// Returns the filters for `rewrite-target`. nginx adds the target's query to that of the request.
fn rewrite(location: &Location<'_>) -> Result<Vec<Value>, String> {
    let Some(target) = location.path.rewrite(location.ingress) else {
        return Ok(Vec::new());
    };
    let groups = location.condition.groups();
    // nginx replaces a group that does not exist with nothing.
    let group = |prefix: &str, name: &str| {
        let number: usize = name.parse().ok()?;
        Some(if (1..=groups).contains(&number) {
            format!("{{{prefix}{number}}}")
        } else {
            String::new()
        })
    };
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let path = substitute(path, |name| group("", name))?;
    if !path.starts_with('/') || target.ends_with('?') {
        return Err("must start with `/`, and must not end with `?`".to_owned());
    }
    let parameter = |(name, value): (&str, &str)| {
        let decoded =
            |text: &str| String::from_utf8_lossy(&query::decoded(text.as_bytes())).into_owned();
        let name = expand(name, decoded, |_| None)?;
        if let Ok(value) = expand(value, decoded, |name| {
            group("", name).filter(String::is_empty)
        }) {
            return Ok(json!({"name": name, "value": value}));
        }
        let literal = |it: &str| decoded(it).replace('{', "{{").replace('}', "}}");
        Ok(
            json!({"name": name, "template": expand(value, literal, |name| group("capture:", name))?}),
        )
    };
    let added: Vec<Value> = query::pairs(query)
        .map(parameter)
        .collect::<Result<_, String>>()?;
    let mut filters = vec![
        FilterType::UrlRewrite
            .with(json!({"path": {"type": "ReplaceFullPath", "replaceFullPath": path}})),
    ];
    filters
        .extend((!added.is_empty()).then(|| FilterType::QueryModifier.with(json!({"add": added}))));
    Ok(filters)
}
