//! The annotations that guard access. Any doubt about one refuses the Ingress.

use ipnet::IpNet;
use itertools::Itertools as _;
use raftgate_model::{Kind, Name};
use serde_json::{Value, json};

use super::{Reader, list, snippets, urls, valid};

#[derive(Default)]
pub(crate) struct Guards {
    /// The spec of the policy with `addresses`.
    pub(crate) addresses: Option<Value>,
    /// The specs of the policies with `rateLimit`, each with its annotation.
    pub(crate) rate_limits: Vec<(&'static str, Value)>,
    pub(crate) basic: Option<Basic>,
    pub(crate) external: Option<External>,
    pub(crate) clients: Option<Clients>,
    /// The policies of RequestPolicies.
    pub(crate) attached: Vec<Name>,
}

pub(crate) struct Basic {
    pub(crate) secret: String,
    /// Whether the Secret has one entry for each user, instead of a file.
    pub(crate) is_map: bool,
    pub(crate) realm: String,
}

pub(crate) struct External {
    pub(crate) target: AuthTarget,
    pub(crate) path: String,
    pub(crate) is_https: bool,
    /// The section `externalAuth`, without its backend and path.
    pub(crate) section: Value,
}

pub(crate) enum AuthTarget {
    /// The host of the request.
    OwnHost,
    /// The namespace, name and port of a Service.
    Service(String, String, u16),
    /// A host and a port.
    Host(String, u16),
}

/// The verification of clients' certificates.
#[derive(PartialEq)]
pub(crate) struct Clients {
    pub(crate) namespace: String,
    pub(crate) secret: String,
    /// The listener's `clientAuth`.
    pub(crate) mode: &'static str,
}

impl Guards {
    pub(crate) fn exist(&self) -> bool {
        self.addresses.is_some()
            || !self.rate_limits.is_empty()
            || self.basic.is_some()
            || self.external.is_some()
            || self.clients.is_some()
            || !self.attached.is_empty()
    }
}

pub(super) fn read(reader: &mut Reader<'_>) -> Guards {
    if ["auth-type", "auth-url", "auth-signin"]
        .iter()
        .all(|it| reader.unread.contains_key(it))
    {
        reader.differs(
            "auth-type",
            "responds with 401 to a missing password, instead of redirecting to `auth-signin`",
        );
    }
    Guards {
        attached: Vec::new(),
        addresses: addresses(reader),
        rate_limits: rate_limits(reader),
        basic: basic(reader),
        external: external(reader),
        clients: clients(reader),
    }
}

fn policy(spec: Value) -> Result<Value, String> {
    valid(Kind::Policy, spec).map_err(|problem| format!("is not valid ({problem})"))
}

fn addresses(reader: &mut Reader<'_>) -> Option<Value> {
    let mut section = serde_json::Map::new();
    // The second name of the allowed networks wins.
    for (name, field) in [
        ("whitelist-source-range", "allow"),
        ("allowlist-source-range", "allow"),
        ("denylist-source-range", "deny"),
    ] {
        if let Some(text) = reader.take(name) {
            // nginx ignores the bits of the host in `10.0.0.1/24`.
            let network = |it: &str| {
                it.parse::<IpNet>()
                    .map_or(it.to_owned(), |it| it.trunc().to_string())
            };
            let networks = Vec::from_iter(list(text).into_iter().map(network).unique());
            let spec = if networks.is_empty() {
                Err("lists no network".to_owned())
            } else {
                policy(json!({"addresses": {field: networks}}))
            };
            section.insert(
                field.to_owned(),
                reader.or_refuse(name, spec)?["addresses"][field].take(),
            );
        }
    }
    (!section.is_empty()).then(|| json!({"addresses": section}))
}

fn rate_limits(reader: &mut Reader<'_>) -> Vec<(&'static str, Value)> {
    let multiplier = reader
        .number("limit-burst-multiplier")
        .filter(|it| *it > 0)
        .unwrap_or(5);
    let limit = |(name, per): (&'static str, &str)| {
        let requests = reader.number(name).filter(|it| *it > 0)?;
        let spec = policy(
            json!({"rateLimit": {"requests": requests, "per": per, "burst": requests.saturating_mul(multiplier)}}),
        );
        reader.differs(
            name,
            "applies to all proxies together instead of to each, and responds with 429 instead of \
             503",
        );
        Some((name, reader.or_refuse(name, spec)?))
    };
    [("limit-rps", "1s"), ("limit-rpm", "1m")]
        .into_iter()
        .filter_map(limit)
        .collect()
}

/// Returns the name of a Secret, which must be in the Ingress's namespace.
fn secret(reader: &mut Reader<'_>, name: &str, text: &str) -> Option<String> {
    let (namespace, secret) = text
        .split_once('/')
        .unwrap_or((&reader.owner.namespace, text));
    let own = (namespace == reader.owner.namespace).then(|| secret.to_owned());
    reader.or_refuse(name, own.ok_or("names a Secret in another namespace"))
}

fn basic(reader: &mut Reader<'_>) -> Option<Basic> {
    let Some(kind) = reader.take("auth-type") else {
        reader.take("auth-secret")?;
        return reader.or_refuse("auth-secret", Err("needs `auth-type: basic`"));
    };
    let name = reader.take("auth-secret").ok_or("needs `auth-secret`");
    let realm = reader.take("auth-realm").unwrap_or("Login").replace(
        |it: char| !matches!(it, ' '..='~') || "\"\\".contains(it),
        "",
    );
    let is_map = reader.take("auth-secret-type") == Some("auth-map");
    let name = reader.or_refuse(
        "auth-type",
        if kind == "basic" {
            name
        } else {
            Err("must be \"basic\"")
        },
    )?;
    Some(Basic {
        secret: secret(reader, "auth-secret", name)?,
        is_map,
        realm,
    })
}

fn external(reader: &mut Reader<'_>) -> Option<External> {
    let own_headers = snippets::for_auth(reader);
    let text = reader.take("auth-url")?;
    let method = reader.take("auth-method").unwrap_or("GET");
    let headers = list(reader.take("auth-response-headers").unwrap_or_default());
    let parameter = reader.take("auth-signin-redirect-param").unwrap_or("rd");
    let mut section =
        json!({"style": "Nginx", "timeout": "30s", "http": {"allowedResponseHeaders": headers}});
    if !own_headers.is_empty() {
        section["http"]["setHeaders"] = json!(own_headers);
    }
    if let Some(url) = reader.take("auth-signin") {
        section["signInUrl"] = reader
            .or_refuse("auth-signin", urls::sign_in(url, parameter))?
            .into();
    }
    reader.or_refuse(
        "auth-method",
        (method == "GET").then_some(()).ok_or("must be GET"),
    )?;
    let (scheme, rest) = text.split_once("://").unwrap_or_default();
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let is_own = matches!(host, "$host" | "$http_host" | "$best_http_host" | "${host}");
    let url = reader.or_refuse(
        "auth-url",
        urls::absolute(&if is_own {
            format!("http://own{path}")
        } else {
            text.to_owned()
        }),
    )?;
    let is_https = scheme.eq_ignore_ascii_case("https");
    let port = url.port_u16().unwrap_or(if is_https { 443 } else { 80 });
    let host = url.host()?.trim_end_matches('.').to_ascii_lowercase();
    let target = match host.split('.').collect::<Vec<_>>()[..] {
        _ if is_own => AuthTarget::OwnHost,
        [name, namespace, "svc"] | [name, namespace, "svc", "cluster", "local"] => {
            AuthTarget::Service(namespace.to_owned(), name.to_owned(), port)
        }
        _ => AuthTarget::Host(host, port),
    };
    let path = url.query().map_or(url.path().to_owned(), |query| {
        format!("{}?{query}", url.path())
    });
    Some(External {
        target,
        path,
        is_https,
        section,
    })
}

fn clients(reader: &mut Reader<'_>) -> Option<Clients> {
    let name = reader.take("auth-tls-secret")?;
    let mode = match reader.take("auth-tls-verify-client").unwrap_or("on") {
        "on" => "Require",
        "optional" => "Request",
        "optional_no_ca" => "InsecureFallback",
        "off" => return None,
        _ => {
            return reader.or_refuse(
                "auth-tls-verify-client",
                Err("must be on, off, optional or optional_no_ca"),
            );
        }
    };
    if !reader.settings.listeners.is_empty() {
        reader.refuse(
            "auth-tls-secret",
            "cannot be combined with `ingress.listeners`",
        );
    }
    for covered in [
        "auth-tls-verify-depth",
        "auth-tls-error-page",
        "auth-tls-pass-certificate-to-upstream",
    ] {
        reader.take(covered);
    }
    let difference = "fails the handshake instead of responding, accepts chains of any depth, and \
                      describes the client in X-Forwarded-Client-Cert instead of ssl-client-*";
    reader.differs("auth-tls-secret", difference);
    Some(Clients {
        namespace: reader.owner.namespace.clone(),
        secret: secret(reader, "auth-tls-secret", name)?,
        mode,
    })
}
