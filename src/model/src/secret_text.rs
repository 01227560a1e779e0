//! Detects unexpanded placeholders in secret values, and masks secrets in messages.

use std::borrow::Cow;
use std::sync::LazyLock;

use regex::{Regex, RegexSet};

/// The error for a secret that is a placeholder.
pub const PLACEHOLDER_ERROR: &str = "the value is a placeholder, but raftgate does not expand \
                                     variables or templates: replace it with the secret, or with \
                                     {fromEnv: NAME} in a file for `apply`";

/// The replacement for a secret in a message.
pub const HIDDEN: &str = "[hidden]";

const PLACEHOLDERS: [&str; 11] = [
    // These patterns are unlikely to occur in a random secret, so they may match anywhere in the
    // text.
    r"\$\{[A-Za-z_][A-Za-z0-9_.]*(:?[-=?+:][^}]*)?\}",
    r"\$\([A-Z_][A-Z0-9_]{2,}\)",
    r"\{\{-? *[.$]?[A-Za-z_][A-Za-z0-9_.-]{2,}( [^}]*)?\}\}",
    // The remaining patterns must match the whole text.
    r"^([$#%]\{.*\}[#%]?|\$?\{\{.*\}\}|\$\(.*\)|\(\(.*\)\)|<%.*%>|\{%.*%\})$",
    // `$ecret1` is a plausible password, unlike `$SECRET` and `$api_key`.
    r"^\$([A-Z_][A-Z0-9_]*|[a-z]+(_[a-z0-9]+)+|env:[A-Za-z0-9_]+)$",
    r"^\$[A-Za-z]*([Kk]ey|[Tt]oken|[Ss]ecret|[Pp]assword)$",
    r"^%[A-Za-z_][A-Za-z0-9_]*%$",
    r"^(__[A-Z][A-Z0-9_]*__|@[A-Z][A-Z0-9_]*@|\{[A-Za-z_]+\})$",
    r"^<+([A-Za-z][A-Za-z _.:/-]*[0-9]{0,2}|[A-Za-z0-9]+([ _-][A-Za-z0-9]+){2,})>+$",
    r"(?i-u)^(your|insert|replace)[ _-][a-z _-]*(key|token|secret|password|here)$",
    r"(?i-u)^replace[ _-]?me$",
];

/// Returns true if `text` is a variable, a template or a hint such as `<your-key>`.
pub fn is_placeholder(text: &str) -> bool {
    static PATTERNS: LazyLock<RegexSet> =
        LazyLock::new(|| RegexSet::new(PLACEHOLDERS).expect("valid patterns"));
    PATTERNS.is_match(text.trim())
}

/// Hides the secrets that have a known form: generated tokens and API keys, JWTs, private keys, and
/// credentials in URLs.
pub fn masked(message: &str) -> Cow<'_, str> {
    static SECRETS: LazyLock<Regex> = LazyLock::new(|| {
        let forms = [
            r"rgt_[0-9a-fA-F_]{24,}",
            r"rg_[A-Za-z0-9_-]{43,}",
            r"rgi_[A-Za-z0-9_-]{16,}",
            r"eyJ[A-Za-z0-9_-]+\.[A-Za-z0-9_-]+\.[A-Za-z0-9_-]*",
            r"-----BEGIN [A-Z ]*PRIVATE KEY-----(?:[A-Za-z0-9+/= \r\n]|\\[rn]){40,}",
            r"(?<scheme>://)[^/@ :]*:[^/@ ]+(?<at>@)",
        ];
        Regex::new(&forms.join("|")).expect("a valid pattern")
    });
    SECRETS.replace_all(message, format!("${{scheme}}{HIDDEN}${{at}}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_distinguished_from_secrets() {
        let placeholders = "${X};${PARTNER_API_KEY_SECRET};${TOKEN:-none};sk-${KEY};$X;$API_KEY;\
                            $api_key;$token;$env:KEY;{{ x }};{{.Values.key}};${{ secrets.KEY \
                            }};%X%;$(X);$(cat key.txt);<your-key>;<API KEY>;<%= key \
                            %>;#{key};#{KEY}#;__TOKEN__;((key));your-api-key-here;REPLACE_ME; \
                            ${X}\n";
        for text in placeholders.split(';') {
            assert!(is_placeholder(text), "{text}");
        }
        let secrets = "$2y$10$N9qo8uLOickgx2ZMRZoMyeIjZAgcfl7p92ldGxad68LJZdL17lhWy;$ecret1;\
                       pa$$word;100%sure%;a<b>c;$Tr0ub4dor&3;<x9Kq2mZ7pL>;k${9;x{{y;rg_Zm9v-_;\
                       c2VjcmV0Cg==;correct horse battery staple;{8f3a2c1e-77aa};secret";
        for text in secrets.split(';') {
            assert!(!is_placeholder(text), "{text}");
        }
    }

    #[test]
    fn known_forms_of_secrets_are_masked() {
        let body = "A".repeat(43);
        for (message, expected) in [
            (format!("no \"rg_{body}\" here"), "no \"[hidden]\" here"),
            (
                format!("file -----BEGIN PRIVATE KEY-----\n{body}\n: missing"),
                "file [hidden]: missing",
            ),
            ("got eyJhbGc.eyJzdWI.c2ln".to_owned(), "got [hidden]"),
            (
                "http://ada:engine@host:1/".to_owned(),
                "http://[hidden]@host:1/",
            ),
            (
                "route rg_shop at http://host:1/a@b".to_owned(),
                "route rg_shop at http://host:1/a@b",
            ),
        ] {
            assert_eq!(masked(&message), expected);
        }
    }
}
