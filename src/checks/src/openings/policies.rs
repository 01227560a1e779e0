//! Finds the sections of a policy that admit more callers than they seem to.

use raftgate_model::intent::Intent;
use raftgate_model::spec::{AuthStyle, Guard, PathMatchType, PolicySpec};
use raftgate_model::{Kind, ResourceKey};
use raftgate_table::CompiledRule;
use serde_json::Value;

use crate::site::Site;
use crate::{Fact, Finding, codes};

/// The providers of logins at which anybody can create an account.
const PUBLIC_LOGINS: [&str; 17] = [
    "access.line.me",
    "accounts.google.com",
    "api.login.yahoo.com",
    "appleid.apple.com",
    "codeberg.org",
    "discord.com",
    "gitea.com",
    "gitlab.com",
    "huggingface.co",
    "id.twitch.tv/oauth2",
    "login.microsoftonline.com/9188040d-6c67-4c5b-b112-36a304b66dad/v2.0",
    "login.microsoftonline.com/consumers/v2.0",
    "login.salesforce.com",
    "orcid.org",
    "slack.com",
    "www.facebook.com",
    "www.linkedin.com/oauth",
];

/// The issuers whose users can get a token for any audience, for a pipeline or a service account of their own.
const PUBLIC_ISSUERS: [&str; 3] = [
    "accounts.google.com",
    "gitlab.com",
    "token.actions.githubusercontent.com",
];

/// The domains at which anybody can get an email address.
const PUBLIC_MAIL: [&str; 6] = [
    "gmail.com",
    "googlemail.com",
    "hotmail.com",
    "icloud.com",
    "outlook.com",
    "yahoo.com",
];

/// A policy that is examined.
struct Policy<'a> {
    site: &'a Site<'a>,
    key: &'a ResourceKey,
    spec: &'a PolicySpec,
}

/// Returns the openings of a policy that it does not state as its intent.
pub(super) fn of(site: &Site<'_>, key: &ResourceKey) -> Option<Vec<Finding>> {
    let stored = &site.state.get(key)?.spec;
    let spec = site
        .table
        .policy_spec(&key.name)
        .filter(|spec| spec.enabled)?;
    let policy = Policy { site, key, spec };
    let is_unstated = |intent: Intent| !intent.is_stated_in(stored);
    let mut found = policy.undeclared_globals();
    if is_unstated(Intent::AnyAddress) {
        found.extend(policy.any_address());
    }
    if is_unstated(Intent::AnyAudience) && spec.authentication.is_some() {
        found.extend(policy.any_audience(&serde_json::from_slice(stored).ok()?));
    }
    if is_unstated(Intent::AuthWithoutPath) {
        found.extend(policy.auth_without_path());
    }
    if is_unstated(Intent::OpenLogin) {
        found.extend(policy.open_logins());
    }
    Some(found)
}

/// Returns true if a policy trusts a provider at which anybody can create an account.
pub(super) fn is_public(site: &Site<'_>, key: &ResourceKey) -> bool {
    site.table
        .policy_spec(&key.name)
        .is_some_and(|spec| public_issuers(spec).next().is_some())
}

/// Returns the public providers whose accounts the policy does not limit, each with the pointer of its settings.
fn public_issuers(spec: &PolicySpec) -> impl Iterator<Item = (&'static str, &str)> {
    fn bare(issuer: &str) -> &str {
        issuer.trim_start_matches("https://").trim_end_matches('/')
    }
    let login = spec
        .login
        .as_ref()
        .filter(|login| {
            // Google's parameter `hd` only preselects a domain, and the user can remove it.
            let is_public = PUBLIC_LOGINS.contains(&bare(&login.tokens.issuer))
                || login.parameters.contains_key("hd");
            let domains = &login.email_domains;
            let has_public_mail = domains.iter().any(|own| PUBLIC_MAIL.contains(&&**own));
            is_public && (domains.is_empty() || has_public_mail)
        })
        .map(|login| ("/authentication/oidc", bare(&login.tokens.issuer)));
    let of_tokens = spec
        .authentication
        .iter()
        .flat_map(|methods| methods.jwt.iter())
        .map(|method| ("/authentication/jwt", bare(&method.issuer)))
        .filter(|(_, issuer)| PUBLIC_ISSUERS.contains(issuer));
    login.into_iter().chain(of_tokens)
}

/// Returns a command that sends a request for a host pattern and a path.
pub(super) fn command(host: Option<&str>, path: &str) -> String {
    let host = host.unwrap_or("localhost").replace('*', "x");
    format!("`curl {host}{path}`")
}

impl Policy<'_> {
    /// Returns a request to which the policy applies, or would apply.
    fn request(&self) -> Fact {
        self.request_below("")
    }

    /// Works like [`Policy::request`], and appends `end` to the path.
    fn request_below(&self, end: &str) -> Fact {
        let table = self.site.table;
        let open = self.site.open_listeners();
        let has_policy = |rule: &CompiledRule| {
            let mut attached = self.site.chains_of(rule, &open).flatten();
            attached.any(|policy| policy.name == self.key.name && policy.spec().is_some())
        };
        let is_everywhere = !self.spec.listeners.is_empty();
        let rule = table
            .all_rules()
            .find(|rule| (is_everywhere || table.may_have_own_guard(rule)) && has_policy(rule));
        let place = table.place_of(&self.key.name);
        let host = place
            .and_then(|place| place.hostnames.first())
            .map(String::as_str)
            .or_else(|| rule?.hostnames().next());
        let of_rule = || {
            let path = &rule?.rule.matches.first()?.path;
            matches!(
                path.match_type,
                PathMatchType::Exact | PathMatchType::PathPrefix
            )
            .then_some(path.value.as_str())
        };
        let start = place
            .and_then(|place| place.paths.first())
            .map(String::as_str)
            .or_else(of_rule)
            .unwrap_or("/");
        let request = Fact::from(match end {
            "" => command(host, start),
            _ => command(host, &[start.trim_end_matches('/'), end].concat()),
        });
        match rule {
            Some(rule) => request.revealing(rule.kind(), &rule.route),
            None => request,
        }
    }

    fn any_address(&self) -> Option<Finding> {
        let is_empty = self.spec.addresses.is_some() && !self.spec.protects(Guard::Addresses);
        is_empty.then(|| codes::any_address(self.key, self.request()))
    }

    fn any_audience(&self, spec: &Value) -> Vec<Finding> {
        let methods = &spec["authentication"];
        let issuers = methods["jwt"].as_array().into_iter().flatten().enumerate();
        let issuers = issuers.map(|(index, method)| (format!("jwt/{index}"), method));
        let introspection = Some(("introspection".to_owned(), &methods["introspection"]));
        let all = issuers.chain(introspection.filter(|(_, method)| method.is_object()));
        all.filter_map(|(pointer, method)| {
            let audiences = method["audiences"].as_array().map_or(&[][..], |all| all);
            let cause = if audiences.is_empty() {
                "there are no `audiences` (RFC 7519, 4.1.3)"
            } else if audiences.iter().any(|name| name == "account") {
                "Keycloak puts the audience `account` into the tokens of all its clients"
            } else {
                return None;
            };
            Some(codes::any_audience(
                self.key,
                format!("/authentication/{pointer}"),
                self.request(),
                method["issuer"]
                    .as_str()
                    .unwrap_or("the provider")
                    .to_owned(),
                cause,
            ))
        })
        .collect()
    }

    fn auth_without_path(&self) -> Option<Finding> {
        let auth = self.spec.external_auth.as_ref()?;
        let mut segments = auth.path.split('/');
        let has_prefix =
            segments.clone().any(|one| !matches!(one, "" | ".")) && segments.all(|one| one != "..");
        let is_standard = auth.style == AuthStyle::GatewayApi;
        (!has_prefix && auth.path_override.is_none() && !is_standard).then(|| {
            codes::auth_without_path(
                self.key,
                self.request_below("/ping"),
                (Kind::Service, &auth.service),
            )
        })
    }

    fn open_logins(&self) -> Vec<Finding> {
        public_issuers(self.spec)
            .filter(|_| self.site.uses().unchecked.contains(&self.key.name))
            .map(|(pointer, issuer)| {
                codes::open_login(self.key, pointer, self.request(), issuer.to_owned())
            })
            .collect()
    }

    fn undeclared_globals(&self) -> Vec<Finding> {
        let script = self.spec.script.as_ref();
        match script.map(raftgate_script::undeclared_globals) {
            None => Vec::new(),
            Some(Err(_)) => vec![codes::check_failed()],
            Some(Ok(globals)) if globals.is_empty() => Vec::new(),
            Some(Ok(globals)) => {
                let request = self.request();
                let finding =
                    |(name, line)| codes::undeclared_global(self.key, line, request.clone(), name);
                globals.into_iter().map(finding).collect()
            }
        }
    }
}
