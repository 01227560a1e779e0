//! The differences from ingress-nginx.

use serde::Serialize;

/// The effect of the move on an Ingress, from the mildest to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Verdict {
    /// It works as before.
    Unchanged,
    /// It is served, but behaves differently.
    Differs,
    /// Some or all of its paths are not served.
    Refused,
}

/// One reason why an Ingress does not work unchanged.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Finding {
    /// The effect.
    pub verdict: Verdict,
    /// The cause, and its fix.
    pub message: String,
}

impl Finding {
    pub(crate) fn differs(message: impl Into<String>) -> Finding {
        Finding {
            verdict: Verdict::Differs,
            message: message.into(),
        }
    }

    pub(crate) fn refused(message: impl Into<String>) -> Finding {
        Finding {
            verdict: Verdict::Refused,
            message: message.into(),
        }
    }
}

/// The defaults that differ for all Ingresses: the subject, ingress-nginx's behaviour, and ours.
pub const DIFFERENCES: [[&str; 3]; 11] = [
    [
        "request bodies",
        "up to 1 MiB, and buffered",
        "no limit, and streamed",
    ],
    ["silence", "60 s", "300 s"],
    ["connecting to a pod", "5 s", "1 s"],
    [
        "Strict-Transport-Security",
        "sent",
        "sent only with a policy",
    ],
    [
        "a host without a certificate",
        "a self-signed one",
        "`defaultCertificate`, or no handshake",
    ],
    [
        "an unknown path of a known host",
        "404",
        "wildcard hosts and rules without a host come first",
    ],
    [
        "a wildcard host",
        "one label, or several in old versions",
        "one label",
    ],
    [
        "other spellings of a guarded path",
        "may reach another path",
        "400",
    ],
    [
        "redirects from annotations",
        "drop the query",
        "keep the query",
    ],
    ["ExternalName Services", "resolved", "503"],
    [
        "the controller's ConfigMap and flags",
        "apply to all Ingresses",
        "not read",
    ],
];

/// Judges an entry of ingress-nginx's ConfigMap. Returns `None` if it has no effect on access.
pub fn judge_setting(name: &str, value: &str) -> Option<Finding> {
    const GUARDS: [&str; 11] = [
        "global-auth-url",
        "whitelist-source-range",
        "denylist-source-range",
        "block-cidrs",
        "block-user-agents",
        "block-referers",
        "enable-modsecurity",
        "main-snippet",
        "http-snippet",
        "server-snippet",
        "location-snippet",
    ];
    let replacement = match name {
        _ if matches!(value.trim(), "" | "false") => return None,
        _ if GUARDS.contains(&name) => {
            let text = format!(
                "`{name}` may guard all Ingresses, and is not read; write a Policy with `listeners` instead"
            );
            return Some(Finding::refused(text));
        }
        "use-proxy-protocol" => "set `ingress.proxyProtocol`",
        "use-forwarded-headers" | "enable-real-ip" => "set `ingress.trustedProxies`",
        "force-ssl-redirect" => "add the annotation of this name to each Ingress",
        "ssl-protocols" | "ssl-ciphers" => "raftgate accepts TLS 1.2 and 1.3 with modern ciphers",
        _ => return None,
    };
    Some(Finding::differs(format!(
        "`{name}` is not read; {replacement}"
    )))
}
