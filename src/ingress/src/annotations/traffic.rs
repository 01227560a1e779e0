//! The annotations that do not guard access.

use raftgate_model::Kind;
use raftgate_model::managed::FilterType;
use serde_json::{Map, Value, json};

use super::{Options, Reader, Redirect, Statics, list, urls, valid, valid_rule};
use crate::object::Path;

/// The longest `timeouts.idle`, in seconds.
const IDLE_MAX: u32 = 168 * 3600;
/// The idle timeout of a listener, in seconds.
const IDLE_DEFAULT: u32 = 300;
/// The longest `connectTimeout`, in seconds.
const CONNECT_MAX: u32 = 600;
const CORS_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const CORS_HEADERS: &str = "DNT, Keep-Alive, User-Agent, X-Requested-With, If-Modified-Since, \
                            Cache-Control, Content-Type, Range, Authorization";

pub(super) fn read(reader: &mut Reader<'_>) -> Options {
    let mut options = Options {
        redirects_with_tls: reader.flag("ssl-redirect").unwrap_or(true),
        always_redirects: reader.flag("force-ssl-redirect").unwrap_or(false),
        uses_regex: reader.flag("use-regex").unwrap_or(false),
        rewrite_target: reader.take("rewrite-target").map(str::to_owned),
        redirect: redirect(reader),
        app_root: reader
            .take("app-root")
            .and_then(|it| reader.or_ignore("app-root", urls::redirect(it, 302))),
        keeps_last_slash: reader.flag("preserve-trailing-slash").unwrap_or(false),
        redirects_www: reader.flag("from-to-www-redirect").unwrap_or(false),
        asks_for_passthrough: reader.flag("ssl-passthrough").unwrap_or(false),
        aliases: aliases(reader),
        cors: cors(reader),
        backend_host: reader
            .take("upstream-vhost")
            .and_then(|it| header(reader, "upstream-vhost", "Host", it)),
        forwarded_prefix: reader
            .take("x-forwarded-prefix")
            .and_then(|it| header(reader, "x-forwarded-prefix", "X-Forwarded-Prefix", it)),
        ..Options::default()
    };
    if options.asks_for_passthrough
        && reader.settings.allows_passthrough
        && !reader.settings.listeners.is_empty()
    {
        reader.refuse(
            "ssl-passthrough",
            "cannot be combined with `ingress.listeners`",
        );
    }
    let of_rule = [
        ("proxy-body-size", body_limit(reader)),
        ("proxy-read-timeout", idle_timeout(reader)),
        ("affinity", session(reader)),
    ];
    for (name, fields) in of_rule {
        if let Some(Value::Object(fields)) =
            fields.and_then(|it| reader.or_ignore(name, valid_rule(it)))
        {
            options.rule.extend(fields);
        }
    }
    let connect = reader
        .number("proxy-connect-timeout")
        .map(|it| json!({"connectTimeout": format!("{}s", it.clamp(1, CONNECT_MAX))}));
    for (name, fields) in [
        ("backend-protocol", protocol(reader)),
        ("upstream-hash-by", balancing(reader)),
        ("proxy-connect-timeout", connect),
    ] {
        if let Some(Value::Object(fields)) =
            fields.and_then(|spec| reader.or_ignore(name, valid(Kind::Service, spec)))
        {
            options.service.extend(fields);
        }
    }
    options
}

/// Reads a redirect. An invalid one refuses the Ingress, because no request has reached its backends.
fn redirect(reader: &mut Reader<'_>) -> Option<Redirect> {
    let redirects =
        [("temporal-redirect", 302), ("permanent-redirect", 301)].map(|(name, status)| {
            let status = reader.number(&format!("{name}-code")).unwrap_or(status);
            reader.take(name).map(|target| (name, target, status))
        });
    let (name, target, status) = redirects.into_iter().flatten().next()?;
    reader.or_refuse(name, urls::redirect(target, status))
}

fn aliases(reader: &mut Reader<'_>) -> Vec<String> {
    let hosts = reader
        .take("server-alias")
        .unwrap_or_default()
        .split([',', ' '])
        .filter(|it| !it.is_empty());
    let valid = hosts.filter_map(|host| {
        let route = valid(Kind::Route, json!({"hostnames": [host]}));
        Some(
            reader.or_ignore("server-alias", route)?["hostnames"][0]
                .as_str()?
                .to_owned(),
        )
    });
    valid.collect()
}

/// Returns the value of a request header. Only variables that no client can choose are allowed.
fn header(reader: &mut Reader<'_>, annotation: &str, name: &str, value: &str) -> Option<String> {
    let statics = Statics {
        owner: reader.owner,
        path: &Path::default(),
    };
    let checked = urls::expand(value, str::to_owned, |it| {
        statics.get(it).map(|_| "1".to_owned())
    })
    .and_then(|value| {
        let filter = FilterType::RequestHeaderModifier
            .with(json!({"set": [{"name": name, "value": value}]}));
        valid_rule(json!({"filters": [filter]}))
    });
    reader
        .or_ignore(annotation, checked)
        .map(|_| value.to_owned())
}

fn cors(reader: &mut Reader<'_>) -> Option<Value> {
    let is_enabled = reader.flag("enable-cors") == Some(true);
    let origins = list(reader.take("cors-allow-origin").unwrap_or("*"));
    // Browsers send no credentials if nginx responds with `*`. The filter would name the origin.
    let has_credentials =
        reader.flag("cors-allow-credentials").unwrap_or(true) && !origins.contains(&"*");
    let cors = json!({
        "allowOrigins": origins,
        "allowCredentials": has_credentials,
        "allowMethods": list(reader.take("cors-allow-methods").unwrap_or(CORS_METHODS)),
        "allowHeaders": list(reader.take("cors-allow-headers").unwrap_or(CORS_HEADERS)),
        "exposeHeaders": list(reader.take("cors-expose-headers").unwrap_or_default()),
        "maxAge": reader.number("cors-max-age").unwrap_or(1_728_000).max(1),
    });
    if !is_enabled {
        return None;
    }
    if origins.iter().any(|it| it.contains("*.")) {
        reader.differs(
            "cors-allow-origin",
            "has a wildcard, which covers several labels",
        );
    }
    let mut rule = reader.or_ignore(
        "enable-cors",
        valid_rule(json!({"filters": [{"type": "CORS", "cors": cors}]})),
    )?;
    Some(rule["filters"][0].take())
}

fn body_limit(reader: &mut Reader<'_>) -> Option<Value> {
    let size = reader.take("proxy-body-size")?;
    let is_zero = size.trim_end_matches(char::is_alphabetic).parse() == Ok(0);
    (!is_zero).then(|| json!({"limits": {"maxRequestBody": size}}))
}

fn idle_timeout(reader: &mut Reader<'_>) -> Option<Value> {
    // One timeout covers both directions, so a short limit for sending must not shorten reading.
    let read = reader.number("proxy-read-timeout");
    let send = reader.number("proxy-send-timeout");
    if send.is_some_and(|it| it < read.unwrap_or(IDLE_DEFAULT)) {
        reader.differs(
            "proxy-send-timeout",
            "is ignored, because the longer timeout for reading applies in both directions",
        );
    }
    let seconds = read.max(send.filter(|it| read.is_some() || *it > IDLE_DEFAULT))?;
    Some(json!({"timeouts": {"idle": format!("{}s", seconds.clamp(1, IDLE_MAX))}}))
}

fn session(reader: &mut Reader<'_>) -> Option<Value> {
    let mut session =
        json!({"cookie": {"name": reader.take("session-cookie-name").unwrap_or("INGRESSCOOKIE")}});
    for (name, field) in [
        ("session-cookie-path", "path"),
        ("session-cookie-samesite", "sameSite"),
    ] {
        if let Some(value) = reader.take(name) {
            session["cookie"][field] = value.into();
        }
    }
    let expires = reader.number("session-cookie-expires");
    if let Some(seconds) = reader.number("session-cookie-max-age").or(expires) {
        session["absoluteTimeout"] = format!("{seconds}s").into();
        session["cookie"]["lifetimeType"] = "Permanent".into();
    }
    let is_cookie = (reader.take("affinity")? == "cookie")
        .then_some(())
        .ok_or("must be \"cookie\"");
    reader
        .or_ignore("affinity", is_cookie)
        .map(|()| json!({"sessionPersistence": session}))
}

/// Returns the fields of a service whose certificate is not verified. nginx verifies a backend only
/// with `proxy-ssl-verify`, which is refused.
pub(crate) fn unverified_tls(protocol: &str) -> Map<String, Value> {
    let fields = [
        ("protocol", json!(protocol)),
        ("tls", json!({"insecureSkipVerify": true})),
    ];
    fields
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

fn protocol(reader: &mut Reader<'_>) -> Option<Value> {
    match reader
        .take("backend-protocol")?
        .to_ascii_uppercase()
        .as_str()
    {
        "HTTP" => None,
        "HTTPS" => Some(unverified_tls("https").into()),
        "GRPC" => Some(json!({"protocol": "h2c"})),
        "GRPCS" => Some(unverified_tls("h2").into()),
        _ => reader.or_refuse(
            "backend-protocol",
            Err("must be HTTP, HTTPS, GRPC or GRPCS"),
        ),
    }
}

fn balancing(reader: &mut Reader<'_>) -> Option<Value> {
    let algorithm = reader.take("load-balance");
    let Some(variable) = reader.take("upstream-hash-by") else {
        let policy = match algorithm? {
            "ewma" => "PeakEwma",
            "round_robin" => "RoundRobin",
            _ => return None,
        };
        return Some(json!({"loadBalancing": {"policy": policy}}));
    };
    let key = match variable
        .strip_prefix('$')
        .filter(|it| !it.contains('$'))
        .unwrap_or_default()
    {
        "remote_addr" | "binary_remote_addr" => Ok("address".to_owned()),
        "host" => Ok("host".to_owned()),
        "uri" => Ok("path".to_owned()),
        name => match name.split_once('_') {
            Some(("http", name)) => Ok(format!("header:{}", name.replace('_', "-"))),
            Some(("cookie", name)) => Ok(format!("cookie:{name}")),
            Some(("arg", name)) => Ok(format!("query:{name}")),
            _ => Err(
                "must be one variable for the address, host, path, a header, a cookie or a \
                 parameter",
            ),
        },
    };
    Some(
        json!({"loadBalancing": {"policy": "ConsistentHash", "hashOn": reader.or_ignore("upstream-hash-by", key)?}}),
    )
}
