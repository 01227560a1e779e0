//! Declares the fields of an `ACMEIssuer`.

use super::parse::{CHALLENGES, KEY_TYPES};
use super::providers::{cloudflare_fields, route53_fields};
use crate::Kind;
use crate::kinds::{discovery, service};
use crate::schema::{Field, Protection, Type};

pub(super) const TEXT: Type = Type::Text(1..=512);
pub(super) const SEALED: Type = Type::Secret(Protection::Sealed);

fn tls(doc: &'static str) -> Field {
    let settings = service::fields::tls("no certificate can be ordered until it does");
    Field::new("tls", settings, doc)
}

pub(super) fn spec() -> Type {
    let binding = Type::object([
        Field::required("keyId", TEXT, "The key's ID."),
        Field::required("key", SEALED, "The HMAC key, in base64."),
    ]);
    Type::object([
        Field::required(
            "server",
            TEXT,
            "The URL of the CA's ACME directory, `letsencrypt` or `letsencrypt-staging`.",
        ),
        Field::required(
            "agreeToTerms",
            Type::Bool,
            "Must be `true`, which accepts the CA's terms of service.",
        ),
        Field::new("email", TEXT, "The address at which the CA can reach you."),
        tls("The TLS settings for connections to the CA."),
        Field::new(
            "profile",
            TEXT,
            "A profile of the CA, such as `shortlived`. A change applies from the next renewal.",
        ),
        Field::new(
            "keyType",
            Type::choice(&KEY_TYPES),
            "The type of the certificates' keys. A change applies from the next renewal.",
        )
        .or("ECDSA-P256"),
        Field::new(
            "fallback",
            Type::reference(Kind::AcmeIssuer, "there is no fallback until it does"),
            "An issuer of another CA. It orders a certificate if this one still fails in the last \
             sixth of that certificate's lifetime.",
        ),
        Field::new(
            "externalAccountBinding",
            binding,
            "The credentials that some CAs issue to their customers.",
        ),
        Field::new(
            "challenges",
            Type::choice(&CHALLENGES).list(CHALLENGES.len()),
            "The challenges to use. A new host starts with the one that worked last, and tries \
             the next after a failure. Defaults to `[TLS-ALPN-01, HTTP-01]`, or with `dns` to \
             `[DNS-01]`.",
        ),
        Field::new(
            "dns",
            dns(),
            "The settings for `DNS-01`, which wildcards need.",
        ),
        Field::new(
            "routes",
            routes(),
            "If set, each host of a route gets its own certificate, unless a valid one covers it.",
        ),
        Field::new(
            "maxOrdersPerHour",
            Type::Integer(1..=100_000),
            "The limit on orders. A renewal that is due does not count. \
             A fifth is reserved for early or failed renewals.",
        )
        .or(100),
        crate::managed::offers_field(),
    ])
}

fn routes() -> Type {
    Type::object([
        Field::new(
            "hostnames",
            Type::Host.list(64),
            "The hosts that get a certificate. `*.example.com` matches subdomains at any depth. \
             Defaults to all hosts.",
        ),
        Field::new(
            "maxCertificates",
            Type::Integer(1..=100_000),
            "The maximum number of certificates. Hosts that already have one go first.",
        )
        .or(1_000),
        Field::new(
            "pointsTo",
            TEXT.list(32),
            "The cluster's public names or addresses. If set, a new host is ordered only once its DNS records lead \
             there and allow the CA.",
        ),
        Field::new(
            "resolvers",
            TEXT.list(8),
            "The IP addresses of the DNS servers that `pointsTo` queries, each with an optional port. Defaults to \
             the servers in `/etc/resolv.conf`.",
        ),
    ])
}

fn dns() -> Type {
    let [key_name, key_secret, key_algorithm] = discovery::fields::dns_key();
    let updates = Type::object([
        Field::required(
            "server",
            TEXT,
            "The IP address of the zone's primary server, with an optional TCP port.",
        ),
        key_name,
        key_secret,
        key_algorithm,
    ]);
    let webhook = Type::object([
        Field::required(
            "url",
            TEXT,
            "The URL to which `/present` and `/cleanup` are appended.",
        ),
        Field::new(
            "token",
            SEALED,
            "A bearer token, or the password of `username`.",
        ),
        Field::new("username", TEXT, "The username for Basic authentication."),
        tls("The TLS settings for connections to the webhook."),
    ]);
    Type::object([
        Field::new(
            "rfc2136",
            updates,
            "A name server that accepts signed updates.",
        ),
        Field::new(
            "webhook",
            webhook,
            "An HTTP service that changes the records.",
        ),
        Field::new("cloudflare", cloudflare_fields(), "Zones at Cloudflare."),
        Field::new("route53", route53_fields(), "Zones at Amazon Route 53."),
        Field::new(
            "followAliases",
            Type::Bool,
            "Whether a record is written at the target of a CNAME at `_acme-challenge.HOST`.",
        )
        .or(true),
        Field::new(
            "resolvers",
            TEXT.list(8),
            "The IP addresses of the DNS servers that find aliases and name servers, each with an \
             optional port. Defaults to the servers in `/etc/resolv.conf`.",
        ),
        Field::new(
            "propagationTimeout",
            Type::duration("0s", "1h"),
            "The time within which all name servers of the zone must have a new record. `0s` \
             skips the check.",
        )
        .or("5m"),
    ])
}
