//! The rules. Each has a case that triggers it, and a close one that does not, in `cases.yaml`.

use std::collections::BTreeSet;

use itertools::Itertools as _;
use serde_json::{Value, json};

use super::config::{Config, USERS};
use super::{Rule, Selector, Subject};
use crate::model::Kind::{Consumer, Discovery, GrpcRoute, Policy, Route, Service};
use crate::model::ResourceKey;
use crate::model::known_method;

/// The resources that decide which callers pass a policy.
const ACCESS: &[Selector] = &[(Policy, ""), (Consumer, ""), USERS[0], USERS[1], USERS[2]];
const STICKY: &[Selector] = &[
    (Route, "sessionPersistence"),
    (GrpcRoute, "sessionPersistence"),
];
/// The providers at which anybody can create an account.
const PUBLIC_ISSUERS: [&str; 5] = [
    "accounts.google.com",
    "gitlab.com",
    "appleid.apple.com",
    "www.facebook.com",
    "login.microsoftonline.com/9188040d-6c67-4c5b-b112-36a304b66dad/v2.0",
];

pub(super) const RULES: &[Rule] = &[
    Rule {
        name: "open-login",
        text: "every account of {} can log in; add `emailDomains` or `access`",
        subjects: &[(Policy, "oidc")],
        inputs: ACCESS,
        check: open_login,
    },
    Rule {
        name: "any-consumer",
        text: "the consumers that are meant for {} pass here too; name the allowed ones in `access`",
        subjects: &[(Policy, "authentication")],
        inputs: ACCESS,
        check: any_consumer,
    },
    Rule {
        name: "still-accepted",
        text: "{} still accepts the removed certificate or subject; keep the consumer with `enabled: false`, or add `access`",
        subjects: &[(Consumer, "certificates"), (Consumer, "subjects")],
        inputs: &[],
        check: still_accepted,
    },
    Rule {
        name: "shared-endpoint",
        text: "clients can forge its identity headers through {}, which has the same endpoint; use one service, and attach the policy to it",
        subjects: &[(Policy, "Headers")],
        inputs: &[(Service, "endpoints"), USERS[0], USERS[1]],
        check: shared_endpoint,
    },
    Rule {
        name: "shared-access-token",
        text: "every backend behind its {} gets the users' access tokens; set `forwardAccessToken` only in a policy for your own routes",
        subjects: &[(Policy, "forwardAccessToken")],
        inputs: &[],
        check: shared_access_token,
    },
    Rule {
        name: "auth-without-path",
        text: "{} gets the client's path, so a page such as its /ping admits anybody; set `http.pathOverride`",
        subjects: &[(Policy, "externalAuth")],
        inputs: &[],
        check: auth_without_path,
    },
    Rule {
        name: "no-method",
        text: "{} is empty, so every request is refused; add an issuer",
        subjects: &[(Policy, "\"jwt\":[]")],
        inputs: &[],
        check: no_method,
    },
    Rule {
        name: "unknown-method",
        text: "{} is not a registered method; check its spelling",
        subjects: &[(Policy, "ethods"), (Route, "allowMethods")],
        inputs: &[],
        check: unknown_method,
    },
    Rule {
        name: "every-service",
        text: "every service in {}, including databases, gets a route; set `routes.tags` or `routes.include`, which may be `[\"*\"]`",
        subjects: &[(Discovery, "routes")],
        inputs: &[],
        check: every_service,
    },
    Rule {
        name: "sticky-drain",
        text: "the sessions of {} stay on the endpoints with weight 0; remove those endpoints to move them",
        subjects: &[(Service, "\"weight\":0")],
        inputs: STICKY,
        check: sticky_drain,
    },
    Rule {
        name: "nginx-host",
        text: "the hostname {} matches only itself; for all hosts, omit `hostnames`",
        subjects: &[(Route, "\"_\""), (GrpcRoute, "\"_\"")],
        inputs: &[],
        check: nginx_host,
    },
    Rule {
        name: "nginx-variable",
        text: "a `value` is sent literally; replace {}",
        subjects: &[(Route, "$"), (GrpcRoute, "$"), (Policy, "$")],
        inputs: &[],
        check: nginx_variable,
    },
];

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns true if a policy applies somewhere without another check of its callers.
fn admits_all_callers(config: &Config<'_>, policy: &ResourceKey) -> bool {
    let checks = |spec: &Value| {
        spec["enabled"] != false
            && ["access", "externalAuth", "script"]
                .iter()
                .any(|section| !spec[section].is_null())
    };
    let has_check = |user: &ResourceKey| {
        config
            .used_by(user, Policy)
            .iter()
            .any(|other| checks(&config.get(other)))
    };
    let is_open = |user: &ResourceKey| {
        !has_check(user) && !config.used_by(user, Service).iter().any(has_check)
    };
    let spec = config.get(policy);
    spec["enabled"] != false
        && !checks(&spec)
        && (!list(&spec["listeners"]).is_empty() || config.users_of(policy).any(is_open))
        && !config
            .keys(&[(Policy, "\"listeners\":[\"")])
            .any(|other| checks(&config.get(other)))
}

fn open_login(Subject { key, spec, config }: &Subject<'_>) -> Option<String> {
    let login = &spec["authentication"]["oidc"];
    let issuer = login["issuer"]
        .as_str()?
        .trim_start_matches("https://")
        .trim_end_matches('/');
    let is_public = PUBLIC_ISSUERS.contains(&issuer) || !login["parameters"]["hd"].is_null();
    (is_public && list(&login["emailDomains"]).is_empty() && admits_all_callers(config, key))
        .then(|| issuer.to_owned())
}

fn any_consumer(Subject { key, spec, config }: &Subject<'_>) -> Option<String> {
    [("apiKey", "\"apiKeys\":[{"), ("basic", "\"passwords\":[{")]
        .into_iter()
        .find_map(|(method, credentials)| {
            // A namespace's policy knows only that namespace's consumers.
            let requires = |spec: &Value| {
                spec["authentication"][method].is_object()
                    && spec["authentication"]["anonymous"] != true
                    && spec["managedBy"].is_null()
            };
            if !requires(spec) {
                return None;
            }
            config.keys(&[(Consumer, credentials)]).nth(1)?;
            let other = config
                .keys(&[(Policy, method)])
                .find(|other| other != key && requires(&config.get(other)))?;
            admits_all_callers(config, key).then(|| other.to_string())
        })
}

fn still_accepted(Subject { key, spec, config }: &Subject<'_>) -> Option<String> {
    let former = config.former(key);
    [("certificates", "certificate"), ("subjects", "jwt")]
        .into_iter()
        .find_map(|(field, method)| {
            list(&former[field])
                .iter()
                .find(|entry| !list(&spec[field]).contains(entry))?;
            let accepts = |policy: &&ResourceKey| {
                !config.get(policy)["authentication"][method].is_null()
                    && admits_all_callers(config, policy)
            };
            config
                .keys(&[(Policy, method)])
                .find(accepts)
                .map(ToString::to_string)
        })
}

fn shared_endpoint(Subject { key, spec, config }: &Subject<'_>) -> Option<String> {
    let methods = &spec["authentication"];
    let of_tokens = list(&methods["jwt"])
        .iter()
        .chain([&methods["oidc"]])
        .map(|method| &method["claimHeaders"]);
    of_tokens
        .chain([&spec["externalAuth"]["http"]["allowedResponseHeaders"]])
        .find(|headers| !headers.is_null() && spec["listeners"].is_null())?;
    let services = config.users_of(key).flat_map(|user| {
        if user.kind == Service {
            vec![user.clone()]
        } else {
            config.used_by(user, Service)
        }
    });
    let services = BTreeSet::from_iter(services);
    let addresses = |service: &ResourceKey| {
        list(&config.get(service)["endpoints"])
            .iter()
            .map(|endpoint| endpoint["address"].to_string())
            .collect_vec()
    };
    services.iter().flat_map(addresses).find_map(|address| {
        config
            .containing(Service, &address)
            .find(|other| !services.contains(other))
            .map(ToString::to_string)
    })
}

fn shared_access_token(Subject { spec, .. }: &Subject<'_>) -> Option<String> {
    let field = ["listeners", "offeredTo"]
        .into_iter()
        .find(|field| !list(&spec[field]).is_empty() && spec["appliesTo"].is_null())?;
    (spec["authentication"]["oidc"]["forwardAccessToken"] == true).then(|| format!("`{field}`"))
}

fn auth_without_path(Subject { spec, .. }: &Subject<'_>) -> Option<String> {
    let auth = &spec["externalAuth"];
    let service = auth["backendRef"]["name"].as_str()?;
    let has_path = ["path", "pathOverride"]
        .iter()
        .any(|field| !auth["http"][field].is_null());
    (!has_path && auth["style"] != "GatewayAPI").then(|| format!("Service {service:?}"))
}

fn no_method(Subject { spec, .. }: &Subject<'_>) -> Option<String> {
    (spec["authentication"] == json!({"jwt": []})).then(|| "`authentication.jwt`".to_owned())
}

fn unknown_method(Subject { spec, .. }: &Subject<'_>) -> Option<String> {
    let filters = list(&spec["rules"])
        .iter()
        .flat_map(|rule| list(&rule["filters"]));
    let of_cors = filters
        .chain([spec])
        .map(|owner| &owner["cors"]["allowMethods"]);
    let lists = list(&spec["access"]["allow"])
        .iter()
        .map(|rule| &rule["methods"])
        .chain(of_cors);
    let is_unknown = |name: &&str| {
        !matches!(*name, "*" | "PURGE" | "BAN")
            && name
                .parse()
                .is_ok_and(|method| known_method(&method).is_none())
    };
    lists
        .flat_map(list)
        .filter_map(Value::as_str)
        .find(is_unknown)
        .map(str::to_owned)
}

fn every_service(Subject { spec, .. }: &Subject<'_>) -> Option<String> {
    let routes = spec.get("routes")?;
    let is_selective = !list(&routes["tags"]).is_empty()
        || !list(&routes["include"]).is_empty()
        || routes["metadata"]
            .as_object()
            .is_some_and(|entries| !entries.is_empty());
    spec["type"]
        .as_str()
        .filter(|_| !is_selective)
        .map(str::to_owned)
}

fn sticky_drain(Subject { key, spec, config }: &Subject<'_>) -> Option<String> {
    list(&spec["endpoints"])
        .iter()
        .find(|endpoint| endpoint["weight"] == 0)?;
    let is_sticky = |rule: &Value| {
        rule["sessionPersistence"].is_object()
            && list(&rule["backendRefs"])
                .iter()
                .any(|backend| backend["name"] == key.name.as_str())
    };
    config
        .keys(STICKY)
        .find(|route| list(&config.get(route)["rules"]).iter().any(is_sticky))
        .map(ToString::to_string)
}

fn nginx_host(Subject { spec, .. }: &Subject<'_>) -> Option<String> {
    list(&spec["hostnames"])
        .contains(&json!("_"))
        .then(|| "`_`".to_owned())
}

fn nginx_variable(Subject { spec, .. }: &Subject<'_>) -> Option<String> {
    let owners = list(&spec["rules"])
        .iter()
        .flat_map(|rule| list(&rule["backendRefs"]).iter().chain([rule]));
    let filters = owners
        .flat_map(|owner| list(&owner["filters"]))
        .chain([spec]);
    let modifiers = filters.flat_map(|filter| {
        [
            &filter["requestHeaderModifier"],
            &filter["responseHeaderModifier"],
        ]
    });
    let headers = modifiers
        .flat_map(|modifier| [&modifier["set"], &modifier["add"]])
        .flat_map(list);
    let values = headers.filter_map(|header| header["value"].as_str());
    values
        .flat_map(|value| value.split('$').skip(1))
        .find_map(|rest| {
            let name = rest
                .trim_start_matches('{')
                .split(|letter: char| !letter.is_ascii_lowercase() && letter != '_')
                .next()?;
            let own = match name {
                "remote_addr" => "address",
                "host" | "http_host" | "server_name" => "host",
                "scheme" => "header:X-Forwarded-Proto",
                "uri" => "path",
                _ => {
                    return name
                        .contains('_')
                        .then(|| format!("${name} with a `template`"));
                }
            };
            Some(format!("${name} with `template: \"{{{own}}}\"`"))
        })
}
