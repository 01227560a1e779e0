//! Judges the annotations that are not translated.

use super::{Reader, boolean};

/// The annotations that only tune nginx, that it no longer reads, or whose effect is our default.
const WITHOUT_EFFECT: [&str; 24] = [
    "add-base-url",
    "affinity-mode",
    "auth-always-set-cookie",
    "client-body-buffer-size",
    "enable-access-log",
    "enable-global-auth",
    "enable-opentelemetry",
    "enable-opentracing",
    "enable-rewrite-log",
    "http2-push-preload",
    "preserve-trailing-slash",
    "proxy-buffer-size",
    "proxy-buffering",
    "proxy-buffers-number",
    "proxy-busy-buffers-size",
    "proxy-http-version",
    "proxy-max-temp-file-size",
    "proxy-request-buffering",
    "secure-backends",
    "session-cookie-change-on-failure",
    "session-cookie-hash",
    "ssl-prefer-server-ciphers",
    "use-port-in-redirects",
    "websocket-services",
];

/// The annotations that look like guards, although no request gets further without them.
const HARMLESS: [&str; 8] = [
    "auth-cache-duration",
    "auth-cache-key",
    "auth-keepalive",
    "auth-realm",
    "auth-request-redirect",
    "limit-allowlist",
    "limit-whitelist",
    "modsecurity-transaction-id",
];

/// The words in the names of annotations that may guard access.
const GUARD_WORDS: [&str; 17] = [
    "allowlist",
    "auth",
    "blacklist",
    "block",
    "deny",
    "jwt",
    "lua",
    "middleware",
    "modsecurity",
    "oidc",
    "owasp",
    "plugin",
    "proxy-ssl",
    "snippet",
    "source-range",
    "waf",
    "whitelist",
];

fn may_guard(name: &str, value: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let is_off = boolean(value) == Some(false) || value == "off";
    GUARD_WORDS.iter().any(|it| name.contains(it))
        && !HARMLESS.iter().any(|it| name.starts_with(it))
        && !is_off
}

/// Judges the unread annotations of ingress-nginx, and the `others`.
pub(super) fn judge<'a>(reader: &mut Reader<'_>, others: impl Iterator<Item = (&'a str, &'a str)>) {
    const UNKNOWN_GUARD: &str =
        "may guard access and is not supported (see `ingress.ignoreAnnotations`)";
    for (name, value) in std::mem::take(&mut reader.unread) {
        if WITHOUT_EFFECT.contains(&name)
            || boolean(value) == Some(false)
            || name.starts_with("canary-")
        {
            continue;
        }
        match may_guard(name, value) {
            true => reader.refuse(name, UNKNOWN_GUARD),
            false => reader.differs(name, "is not supported, and is ignored"),
        }
    }
    // ingress-nginx may run with another prefix, and another controller may have served the Ingress.
    for (key, value) in others {
        let (prefix, name) = key.split_once('/').unwrap_or(("", key));
        if ["ingress", "nginx", "haproxy", "konghq", "apisix"]
            .iter()
            .any(|it| prefix.contains(it))
            && may_guard(name, value)
        {
            reader.refuse(key, UNKNOWN_GUARD);
        }
    }
}
