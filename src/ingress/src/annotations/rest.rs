//! Judges the annotations that are not translated.

use super::{Reader, boolean};

/// The annotations of ingress-nginx 1.15 that change requests or responses, and that are not translated.
/// nginx ignores other names too, or they only tune it.
const UNSUPPORTED: [&str; 32] = [
    "affinity-canary-behavior",
    "auth-cache-duration",
    "auth-cache-key",
    "auth-request-redirect",
    "connection-proxy-header",
    "custom-headers",
    "custom-http-errors",
    "default-backend",
    "fastcgi-index",
    "fastcgi-params-configmap",
    "limit-allowlist",
    "limit-connections",
    "limit-rate",
    "limit-rate-after",
    "limit-whitelist",
    "mirror-target",
    "proxy-cookie-domain",
    "proxy-cookie-path",
    "proxy-next-upstream",
    "proxy-next-upstream-timeout",
    "proxy-next-upstream-tries",
    "proxy-redirect-from",
    "proxy-redirect-to",
    "satisfy",
    "service-upstream",
    "session-cookie-conditional-samesite-none",
    "session-cookie-domain",
    "session-cookie-secure",
    "ssl-ciphers",
    "upstream-hash-by-subset",
    "upstream-hash-by-subset-size",
    "use-port-in-redirects",
];

/// The annotations that look like guards, although no request gets further without them.
const HARMLESS: [&str; 10] = [
    "auth-always-set-cookie",
    "auth-cache-duration",
    "auth-cache-key",
    "auth-keepalive",
    "auth-realm",
    "auth-request-redirect",
    "enable-global-auth",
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
        let is_default = matches!(value, "off" | "all") || boolean(value) == Some(false);
        if may_guard(name, value) && !name.starts_with("canary-") {
            reader.refuse(name, UNKNOWN_GUARD);
        } else if UNSUPPORTED.contains(&name) && (!is_default || name == "proxy-next-upstream") {
            reader.differs(name, "is not supported, and is ignored");
        } else if matches!(name, "proxy-buffering" | "proxy-request-buffering") && value == "on" {
            reader.differs(
                name,
                "is ignored; give the Service a BackendPolicy with `buffering`",
            );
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
