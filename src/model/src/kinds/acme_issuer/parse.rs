//! Parses `ACMEIssuer` specs.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use http::Uri;
use itertools::{Either, Itertools as _};

use super::providers::{cloudflare, route53};
use super::settings::{DnsSettings, KeyType, PointsTo, RecordWriter};
use super::spec::{
    AccountBinding, AcmeIssuerSpec, ChallengeKind, DnsProvider, RouteCertificates, Webhook,
};
use crate::hostname;
use crate::kinds::discovery::parse::{dns_key, dns_server, text};
use crate::kinds::service::parse::tls::tls;
use crate::schema::cursor::{Cursor, Object};
use crate::schema::host::hostname_or_wildcard;
use crate::schema::report::Report;
use crate::schema::secret::secret;
use crate::spec::{Secret, ServerAddress, ServiceTls};

pub(super) const CHALLENGES: [(&str, ChallengeKind); 3] = [
    ("TLS-ALPN-01", ChallengeKind::TlsAlpn),
    ("HTTP-01", ChallengeKind::Http),
    ("DNS-01", ChallengeKind::Dns),
];

pub(super) const KEY_TYPES: [(&str, KeyType); 5] = [
    ("ECDSA-P256", KeyType::P256),
    ("ECDSA-P384", KeyType::P384),
    ("RSA-2048", KeyType::Rsa2048),
    ("RSA-3072", KeyType::Rsa3072),
    ("RSA-4096", KeyType::Rsa4096),
];

pub(super) fn issuer(cursor: &Cursor<'_>, report: &mut Report) -> Option<AcmeIssuerSpec> {
    let object = cursor.object(report)?;
    let server = object.read("server", directory, report);
    if let Some(field) = object.require("agreeToTerms", report)
        && field.boolean(report) == Some(false)
    {
        field.fail(
            report,
            "must be true, because a CA requires that you accept its terms",
        );
    }
    let email = object.optional("email", |field| field.read(email, report));
    let tls = tls_of(&object, report);
    let profile = object.optional("profile", |field| text(field, report));
    let binding = object.optional("externalAccountBinding", |field| binding(field, report));
    let challenges = challenges(&object, report);
    let dns = object.optional("dns", |field| dns(field, report));
    let routes = object.optional("routes", |field| routes(field, report));
    let orders_per_hour_max = object.integer("maxOrdersPerHour", report);
    crate::managed::offers(&object, report);
    let key_type = object.choice("keyType", &KEY_TYPES, report);
    let fallback = object.optional("fallback", |field| field.name(report));
    let dns = dns?;
    let (routes, points_to) = routes?.unzip();
    Some(AcmeIssuerSpec {
        server: server?,
        email: email?,
        tls: tls?,
        profile: profile?,
        binding: binding?,
        challenges: challenges?,

        routes,
        orders_per_hour_max: orders_per_hour_max? as usize,

        key_type: key_type?,
        fallback: fallback?,
        dns,
        points_to: points_to.flatten(),
    })
}

fn tls_of(object: &Object<'_>, report: &mut Report) -> Option<Arc<ServiceTls>> {
    let settings = object.optional("tls", |field| tls(field, report))?;
    Some(Arc::new(settings.unwrap_or_default()))
}

fn directory(text: &str) -> Result<String, String> {
    match text.trim() {
        "letsencrypt" => Ok("https://acme-v02.api.letsencrypt.org/directory".to_owned()),
        "letsencrypt-staging" => {
            Ok("https://acme-staging-v02.api.letsencrypt.org/directory".to_owned())
        }
        text => match url(text) {
            Some(server) if server.is_private() => Ok(text.to_owned()),
            _ => Err(
                "must be `letsencrypt`, `letsencrypt-staging`, or the https:// URL of an ACME \
                 directory"
                    .to_owned(),
            ),
        },
    }
}

/// Returns the server of an HTTP URL that has neither credentials nor a fragment.
pub(super) fn url(text: &str) -> Option<ServerAddress> {
    let uri: Uri = text.parse().ok()?;
    let is_plain = !text.contains('#') && !uri.authority()?.as_str().contains('@');
    ServerAddress::of_url(&uri).filter(|_| is_plain)
}

fn email(text: &str) -> Result<String, &'static str> {
    let is_part = |part: &str| {
        let is_allowed = |c: char| c.is_ascii_graphic() && !"@,:?<>".contains(c);
        !part.is_empty() && part.chars().all(is_allowed)
    };
    match text.trim().split_once('@') {
        Some((user, domain)) if is_part(user) && is_part(domain) => Ok(text.trim().to_owned()),
        _ => Err("must be one email address, such as \"ops@example.com\""),
    }
}

fn binding(cursor: &Cursor<'_>, report: &mut Report) -> Option<AccountBinding> {
    let object = cursor.object(report)?;
    let key_id = object.string("keyId", report);
    let field = object.require("key", report)?;
    let key = secret(&field, report)?;
    if matches!(&key, Secret::Plain(text) if AccountBinding::decode(text).is_none()) {
        field.fail(report, "must be the HMAC key in base64, as the CA shows it");
    }
    Some(AccountBinding {
        key_id: key_id?.trim().to_owned(),
        key,
    })
}

fn challenges(object: &Object<'_>, report: &mut Report) -> Option<Vec<ChallengeKind>> {
    let has_dns = object.get("dns").is_some();
    let Some(field) = object.get("challenges") else {
        return Some(match has_dns {
            true => vec![ChallengeKind::Dns],
            false => vec![ChallengeKind::TlsAlpn, ChallengeKind::Http],
        });
    };
    let fields = field.list(report)?;
    let kinds = fields.iter().map(|it| it.choice(&CHALLENGES, report));
    let kinds: Vec<ChallengeKind> = kinds.collect::<Option<_>>()?;
    let problem = match (kinds.contains(&ChallengeKind::Dns), has_dns) {
        _ if kinds.is_empty() => "must not be empty",
        _ if !kinds.iter().all_unique() => "must not list a challenge twice",
        (true, false) => "DNS-01 needs the field `dns`",
        (false, true) => "must contain DNS-01, because `dns` has no effect otherwise",
        _ => return Some(kinds),
    };
    field.fail(report, problem);
    None
}

fn dns(cursor: &Cursor<'_>, report: &mut Report) -> Option<DnsSettings> {
    let object = cursor.object(report)?;
    let writers = ["rfc2136", "webhook", "cloudflare", "route53"].map(|name| object.get(name));
    let writer = match writers {
        [Some(field), None, None, None] => updates(&field, report).map(RecordWriter::Own),
        [None, Some(field), None, None] => {
            webhook(&field, report).map(|it| RecordWriter::Own(DnsProvider::Webhook(it)))
        }
        [None, None, Some(field), None] => cloudflare(&field, report).map(RecordWriter::Cloudflare),
        [None, None, None, Some(field)] => route53(&field, report).map(RecordWriter::Route53),
        _ => {
            let problem = "needs exactly one of `rfc2136`, `webhook`, `cloudflare` and `route53`";
            cursor.fail(report, problem);
            None
        }
    };
    let follows_aliases = object.boolean("followAliases", report);
    let resolvers = resolvers(&object, report);
    let propagation_timeout = object.duration("propagationTimeout", report);
    Some(DnsSettings {
        writer: writer?,
        follows_aliases: follows_aliases?,
        resolvers,
        propagation_timeout: propagation_timeout?,
    })
}

fn updates(cursor: &Cursor<'_>, report: &mut Report) -> Option<DnsProvider> {
    let object = cursor.object(report)?;
    let server = object.read("server", |text| dns_server(text, 53), report);
    let key = dns_key(&object, report);
    Some(DnsProvider::Updates {
        server: server?,
        key: key?,
    })
}

fn webhook(cursor: &Cursor<'_>, report: &mut Report) -> Option<Webhook> {
    let object = cursor.object(report)?;
    let read_url = |text: &str| match url(text.trim()).filter(|_| !text.contains('?')) {
        Some(server) => Ok((text.trim().trim_end_matches('/').to_owned(), server)),
        None => Err("must be an http:// or https:// URL without a query or credentials"),
    };
    let url = object.read("url", read_url, report);
    let username = object.optional("username", |field| text(field, report));
    let token = object.optional("token", |field| secret(field, report));
    let tls = tls_of(&object, report);
    let (url, server) = url?;
    if object.get("username").is_some() {
        object.require("token", report);
    }
    if let Some(field) = object.get("token").filter(|_| !server.is_private()) {
        report.warn(
            field.path(),
            "is sent unencrypted; use https if the network is not trusted",
        );
    }
    if let Some(field) = object.get("tls").filter(|_| !server.is_tls) {
        field.fail(report, "applies only to an https:// URL");
    }
    Some(Webhook {
        url,
        username: username?,
        token: token?,
        tls: tls?,
    })
}

fn resolvers(object: &Object<'_>, report: &mut Report) -> Vec<SocketAddr> {
    let resolver =
        |field: &Cursor<'_>, report: &mut Report| field.read(|text| dns_server(text, 53), report);
    object.each("resolvers", resolver, report)
}

fn routes(
    cursor: &Cursor<'_>,
    report: &mut Report,
) -> Option<(RouteCertificates, Option<PointsTo>)> {
    let object = cursor.object(report)?;
    let host = |field: &Cursor<'_>, report: &mut Report| field.read(hostname_or_wildcard, report);
    let hostnames = object.each("hostnames", host, report);
    let points_to = points_to(&object, report);
    let certificates_max = object.integer("maxCertificates", report)? as usize;
    Some((
        RouteCertificates {
            hostnames,
            certificates_max,
        },
        points_to,
    ))
}

fn points_to(object: &Object<'_>, report: &mut Report) -> Option<PointsTo> {
    let Some(field) = object.get("pointsTo") else {
        object.get("resolvers")?.fail(
            report,
            "needs `pointsTo`, because no DNS records are checked without it",
        );
        return None;
    };
    if field.list(report)?.is_empty() {
        field.fail(
            report,
            "must not be empty; remove it to order without a check",
        );
    }
    let targets: Vec<_> = object.each(
        "pointsTo",
        |field, report| field.read(target, report),
        report,
    );
    let (names, addresses) = targets.into_iter().partition_map(|target| target);
    Some(PointsTo {
        names,
        addresses,
        resolvers: resolvers(object, report),
    })
}

fn target(text: &str) -> Result<Either<String, IpAddr>, &'static str> {
    let text = text.trim();
    if let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(Either::Right(address.to_canonical()));
    }
    let name = hostname::to_ascii(hostname::without_dot(text)).to_ascii_lowercase();
    let name = hostname_or_wildcard(&name)
        .ok()
        .filter(|name| !name.starts_with('*'));
    name.map(Either::Left)
        .ok_or("must be one name or IP address without a port, such as \"edge.example.com\"")
}
