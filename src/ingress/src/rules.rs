//! Builds the rules for the locations of one Ingress on one host.

use regex_syntax::escape;
use serde_json::{Value, json};

use crate::annotations::{Options, substitute};
use crate::model::Name;
use crate::model::acme::CHALLENGE_PATH;
use crate::paths::Location;
use crate::planner::Planner;
use crate::policies::Policies;

/// The maximum number of matches in a rule.
const MATCHES_MAX: usize = 64;
/// The headers in which nginx describes a client's certificate, and which a client could forge.
const CLIENT_HEADERS: [&str; 4] = [
    "ssl-client-cert",
    "ssl-client-verify",
    "ssl-client-subject-dn",
    "ssl-client-issuer-dn",
];

fn redirect(settings: &Value) -> Value {
    json!({"type": "RequestRedirect", "requestRedirect": settings})
}

impl<'a> Planner<'a, '_> {
    /// Returns a match for the path, with one more condition on a header.
    fn matching(&self, path: Value, header: Option<&Value>) -> Value {
        // A route's wildcard would cover several labels.
        let one_label = self.host.strip_prefix('*').map(|suffix| {
            json!({"name": "Host", "type": "RegularExpression", "value": format!(r"(?i)[^.]+{}\.?(?::\d*)?", escape(suffix))})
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
        json!({"matches": [self.matching(location.condition(), None)]})
    }

    /// Returns the rules that redirect HTTP. They must come first, to win against those of a canary.
    pub(crate) fn to_https(&self, locations: &[&Location<'a>]) -> Vec<Value> {
        let is_http = json!({"name": "X-Forwarded-Proto", "value": "http"});
        let redirected = locations.iter().filter(|it| {
            !it.path
                .path
                .starts_with(CHALLENGE_PATH.trim_end_matches('/'))
        });
        let matches: Vec<Value> = redirected
            .map(|it| self.matching(it.condition(), Some(&is_http)))
            .collect();
        let filter = redirect(&json!({"scheme": "https", "statusCode": 308}));
        matches
            .chunks(MATCHES_MAX)
            .map(|it| json!({"matches": it, "filters": [filter]}))
            .collect()
    }

    pub(crate) fn app_root(&self, options: &Options) -> Option<Value> {
        let root = self.matching(json!({"type": "Exact", "value": "/"}), None);
        Some(json!({"matches": [root], "filters": [redirect(options.app_root.as_ref()?)]}))
    }

    /// Returns the rules of a location: those that select or avoid its canary, and the ordinary one.
    pub(crate) fn rules(
        &mut self,
        location: &Location<'a>,
        policies: &Policies,
    ) -> Result<Vec<Value>, String> {
        let options = &location.ingress.options;
        let mut rule = self.bare_rule(location);
        if let Some(settings) = options
            .redirect
            .as_ref()
            .filter(|_| !location.path.is_challenge())
        {
            rule["filters"] = json!([redirect(settings)]);
            return Ok(vec![rule]);
        }
        options
            .rule
            .iter()
            .for_each(|(name, value)| rule[name] = value.clone());
        rule["filters"] = filters(location, policies)?.into();
        let main = self.backend(location.ingress, location.path, &options.service)?;
        let only = |name: &Name| json!([{"name": name}]);
        rule["backendRefs"] = only(&main);
        let Some((canary, (ingress, path))) = location
            .canary
            .and_then(|it| Some((it.0.options.canary.as_ref()?, it)))
        else {
            return Ok(vec![rule]);
        };
        let other = self.backend(ingress, path, &options.service)?;
        let mut rules = Vec::new();
        for (header, selects) in &canary.conditions {
            let mut variant = rule.clone();
            variant["matches"] = json!([self.matching(location.condition(), Some(header))]);
            variant["backendRefs"] = only(if *selects { &other } else { &main });
            rules.push(variant);
        }
        if canary.weights[1] > 0 && other != main {
            rule["backendRefs"] = json!([{"name": main, "weight": canary.weights[0]}, {"name": other, "weight": canary.weights[1]}]);
        }
        rules.push(rule);
        Ok(rules)
    }
}

fn filters(location: &Location<'_>, policies: &Policies) -> Result<Vec<Value>, String> {
    let options = &location.ingress.options;
    let logins = policies
        .logins
        .iter()
        .filter(|_| !location.path.is_challenge());
    let mut filters: Vec<Value> = policies
        .general
        .iter()
        .chain(logins)
        .map(|it| json!({"type": "Policy", "policy": {"name": it}}))
        .collect();
    filters.extend(options.cors.clone());
    let literal = [
        ("Host", &options.backend_host),
        ("X-Forwarded-Prefix", &options.forwarded_prefix),
    ];
    let literal = literal
        .into_iter()
        .filter_map(|(name, value)| Some(json!({"name": name, "value": value.as_ref()?})));
    let set: Vec<Value> = literal
        .chain([json!({"name": "X-Real-IP", "template": "{address}"})])
        .collect();
    let mut modifier = json!({"set": set});
    if policies.has_clients {
        modifier["remove"] = json!(CLIENT_HEADERS);
    }
    filters.push(json!({"type": "RequestHeaderModifier", "requestHeaderModifier": modifier}));
    if let Some(target) = location.path.rewrite(location.ingress) {
        let groups = location.groups();
        // nginx replaces a group that does not exist with nothing.
        let group = |name: &str| {
            name.parse().ok().map(|it: usize| {
                if (1..=groups).contains(&it) {
                    format!("{{{it}}}")
                } else {
                    String::new()
                }
            })
        };
        let path = substitute(target, group).map_err(|it| format!("`rewrite-target` {it}"))?;
        if !path.starts_with('/') || path.contains('?') {
            return Err("`rewrite-target` must start with `/`, and have no query".to_owned());
        }
        filters.push(json!({"type": "URLRewrite", "urlRewrite": {"path": {"type": "ReplaceFullPath", "replaceFullPath": path}}}));
    }
    Ok(filters)
}
