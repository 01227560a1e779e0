//! The field `authentication.oidc`: a login with OpenID Connect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use http::header::AUTHORIZATION;
use serde_json::json;

use super::parse::claimed_group;
use super::parse::jwt::{claim_headers, safe_url, with_tls};
use crate::kinds::service::fields::tls;
use crate::schema::cursor::{Cursor, Object};
use crate::schema::report::Report;
use crate::schema::secret::secret;
use crate::schema::{Field, Protection, Reach, Type};
use crate::spec::{AccessRule, AllowedHosts, ClaimPath, JwtMethod, KeySource, Secret};

/// The tolerated clock skew when an ID token is verified.
const LEEWAY: Duration = Duration::from_secs(60);

/// The parts of Entra ID's issuers that stand for several tenants.
const ANY_TENANT: [&str; 2] = ["/organizations/", "/common/"];
/// The parameters of the redirect to the provider that the gateway sets, or that would replace them.
const OWN_PARAMETERS: [&str; 11] = [
    "client_id",
    "code_challenge",
    "code_challenge_method",
    "nonce",
    "redirect_uri",
    "request",
    "request_uri",
    "response_mode",
    "response_type",
    "scope",
    "state",
];
const CLIENT_AUTHENTICATIONS: [(&str, ClientAuthentication); 2] = [
    ("client_secret_basic", ClientAuthentication::Basic),
    ("client_secret_post", ClientAuthentication::Post),
];

/// A way to present the client's secret to the provider.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientAuthentication {
    /// The `Authorization` header.
    Basic,
    /// The form in the body.
    Post,
}

/// The times at which sessions are confirmed by the provider.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Renewal {
    /// The time between two renewals.
    pub interval: Duration,
    /// The further time for which a session is valid while the provider is unreachable.
    pub outage_grace: Duration,
}

/// Returns the issuer of one tenant, if `issuer` stands for several.
pub fn issuer_of_tenant(issuer: &str, tenant: &str) -> Option<String> {
    let any = ANY_TENANT.into_iter().find(|it| issuer.contains(it))?;
    Some(issuer.replacen(any, &format!("/{tenant}/"), 1))
}

/// The settings of a login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Login {
    /// The checks of ID tokens, and the use of their claims.
    pub tokens: Arc<JwtMethod>,
    /// The gateway's name at the provider.
    pub client_id: String,
    /// The gateway's password at the provider, or `None` for a public client.
    pub client_secret: Option<Secret>,
    /// The requested scopes, other than `openid`.
    pub scopes: Vec<String>,
    /// The time from a login to the end of its session.
    pub session_lifetime: Duration,
    /// The names of the top-level claims that a session keeps.
    pub claims: BTreeSet<String>,
    /// The groups that a session keeps. An empty list keeps all.
    pub groups: Vec<Box<str>>,
    /// Whether the login fails if the provider reports the email address as unverified.
    pub needs_verified_email: bool,
    /// Whether `email` is kept although it is not verified.
    pub allows_unverified_email: bool,
    /// The subset of `claims` that this policy uses, and so cannot do without.
    pub needed_claims: BTreeSet<String>,
    /// The domains of which a user needs a verified address, in lower case. An empty list allows all.
    pub email_domains: Vec<String>,
    /// The checks of ID tokens for each allowed tenant, which replace `tokens` if there are any.
    pub tenants: BTreeMap<String, Arc<JwtMethod>>,
    /// The further parameters of the redirect to the provider.
    pub parameters: BTreeMap<String, String>,
    /// The way to present `client_secret`, or `None` to follow the provider's metadata.
    pub client_authentication: Option<ClientAuthentication>,
    /// The renewal of sessions, if they are renewed.
    pub renewal: Option<Renewal>,
    /// Whether backends get the user's access token.
    pub forwards_access_token: bool,
    /// Whether a browser's logout also ends the session at the provider.
    pub has_provider_logout: bool,
    /// Whether that logout revokes the refresh token, or `None` to follow the provider's metadata.
    pub revokes: Option<bool>,
    /// Whether the provider can end sessions.
    pub has_back_channel: bool,
    /// The only hosts to which tokens and secrets may be sent, if they are limited.
    pub allowed_hosts: Option<AllowedHosts>,
}

fn renewal_type() -> Type {
    Type::object([
        Field::new(
            "interval",
            Type::duration("1s", "24h"),
            "The time after which the next request renews the session.",
        )
        .or("5m"),
        Field::new(
            "outageGrace",
            Type::duration("0s", "24h"),
            "The further time for which a session is valid if the provider is unreachable.",
        )
        .or("1h"),
    ])
}

fn provider_fields() -> impl Iterator<Item = Field> {
    let fields = [
        Field::new(
            "renewal",
            renewal_type(),
            "Renews sessions with a refresh token, so that changes at the provider apply. `{}` \
             has the defaults.",
        ),
        Field::new(
            "forwardAccessToken",
            Type::Bool,
            "Whether backends get the user's access token in `Authorization`. It needs `renewal`.",
        ),
        Field::new(
            "providerLogout",
            Type::Bool,
            "Whether a logout also ends the session at the provider.",
        ),
        Field::new(
            "backChannelLogout",
            Type::Bool,
            "Whether the provider can end sessions, by a POST to `https://HOST/.raftgate/logout`.",
        ),
        Field::new(
            "emailDomains",
            Type::text(253).list(64),
            "The domains of which a user needs a verified email address. Defaults to all.",
        ),
        Field::new(
            "tenants",
            Type::text(64).list(256),
            "The IDs of the allowed tenants, for an issuer of Entra ID with `/organizations/` or \
             `/common/`.",
        ),
        Field::new(
            "parameters",
            Type::text(1024).map(16),
            "Further parameters of the redirect to the provider, such as `prompt` and `hd`.",
        ),
        Field::new(
            "clientAuthentication",
            Type::choice(&CLIENT_AUTHENTICATIONS),
            "The way to send the secret. Defaults to the first of these that the provider lists.",
        ),
    ];
    let revoke = Field::new(
        "revokeRefreshToken",
        Type::Bool,
        "Whether `providerLogout` revokes the refresh token. At some providers, that ends the \
         user's other sessions too. Defaults to `true` if the provider has a logout page.",
    );
    fields.into_iter().chain([revoke])
}

pub(super) fn field() -> Field {
    let text = || Type::text(1024);
    let fields = [
        Field::required(
            "issuer",
            text(),
            "The provider's URL, exactly as in the `iss` of its tokens.",
        ),
        Field::required(
            "clientId",
            text(),
            "The gateway's client at the provider. Its redirect \
            URI is `https://HOST/.raftgate/callback`.",
        ),
        Field::new(
            "clientSecret",
            Type::Secret(Protection::Sealed),
            "The client's secret. Omit it for a public client.",
        ),
        Field::new(
            "scopes",
            Type::text(256).list(32),
            "The scopes to request in addition to `openid`.",
        )
        .or(["email", "profile"]),
        Field::new(
            "sessionLifetime",
            Type::duration("1s", "720h"),
            "The time after which a user is sent to the provider again.",
        )
        .or("8h"),
        Field::new(
            "claimHeaders",
            Type::Text(0..=1024).map(64),
            "Headers that pass claims to the \
            backend, such as `{X-User: email}`. Values that the client sends in these headers are \
            removed.",
        )
        .or(json!({})),
        Field::new(
            "groupsClaim",
            text(),
            "The claim that lists the user's groups.",
        )
        .or("groups"),
        Field::new(
            "groups",
            Type::text(256).list(64),
            "The only groups that a session keeps. \
            Defaults to all, or to those that policies name if all would exceed a \
            cookie.",
        ),
        Field::new(
            "claims",
            text().list(64),
            "Further claims that a session keeps, for other \
            policies, templates and scripts. It always keeps `sub`, `email`, and those that this \
            policy's `claimHeaders` and `access` name.",
        ),
        Field::new(
            "allowUnverifiedEmail",
            Type::Bool,
            "Whether `email` is used although the provider sends `email_verified: false`.",
        )
        .or(false),
        Field::new(
            "tls",
            tls("no login succeeds until it does"),
            "The TLS settings for the provider, such as `caCertificates` for a private CA.",
        ),
    ];
    let doc = "Sends browsers to an OpenID provider, and accepts the session cookie that they get \
               afterwards.";
    Field::new(
        "oidc",
        Type::object(fields.into_iter().chain(provider_fields())),
        doc,
    )
    .reach(Reach::Cluster(
        "the provider's users would pass the `access` rules of all teams; refer to a shared policy",
    ))
}

/// Parses the field. The session keeps the claims that `access` needs.
pub(super) fn parse(
    cursor: &Cursor<'_>,
    access: &[AccessRule],
    report: &mut Report,
) -> Option<Login> {
    let object = cursor.object(report)?;
    let issuer = object.read("issuer", safe_url, report);
    let keys = issuer.as_deref().map(|url| KeySource::Issuer(url.into()));
    let keys = match object.get("tls") {
        None => keys,
        Some(field) => with_tls(&field, keys, report),
    };
    let client_id = object.string("clientId", report);
    let client_secret = object.optional("clientSecret", |field| secret(field, report));
    let scopes = object.require("scopes", report)?.list(report)?;
    let mut scopes = Vec::from_iter(scopes.iter().filter_map(|field| field.read(scope, report)));
    scopes.retain(|scope| scope != "openid");
    let session_lifetime = object.duration("sessionLifetime", report);
    let claim_headers = claim_headers(&object, report);
    let groups_claim = object.string("groupsClaim", report);
    let groups: Vec<_> = object.each(
        "groups",
        |field, report| field.read(claimed_group, report),
        report,
    );
    check_named_groups(&object, &groups, access, report);
    let listed: Vec<&str> = object.each("claims", Cursor::string, report);
    let allows_unverified_email = object.boolean("allowUnverifiedEmail", report)?;
    let mut flag = |name| object.get(name).and_then(|it| it.boolean(report)) == Some(true);
    let forwards_access_token = flag("forwardAccessToken");
    let has_provider_logout = flag("providerLogout");
    let has_back_channel = flag("backChannelLogout");
    let revokes = object.get("revokeRefreshToken").and_then(|field| {
        if !has_provider_logout {
            field.fail(report, "needs `providerLogout: true`");
        }
        field.boolean(report)
    });
    let renewal = object.optional("renewal", |field| renewal(field, report));
    if forwards_access_token && renewal == Some(None) {
        let message = "needs `renewal`, because access tokens expire; add `renewal: {}`";
        object.get("forwardAccessToken")?.fail(report, message);
    }
    let email_domains = nonempty(&object, "emailDomains", email_domain, report);
    let tenants = nonempty(&object, "tenants", tenant, report);
    let parameters = object.optional("parameters", |field| parameters(field, report));
    let client_authentication = object.optional("clientAuthentication", |field| {
        if object.get("clientSecret").is_none() {
            field.fail(report, "needs `clientSecret`; omit it for a public client");
        }
        field.choice(&CLIENT_AUTHENTICATIONS, report)
    });

    let claim_headers = claim_headers?;
    let of_headers = claim_headers.iter().map(|(_, claim)| &*claim.0);
    let of_access = access
        .iter()
        .flat_map(|rule| &rule.claims)
        .map(|it| &*it.claim.0);
    let named = of_headers.chain(of_access).chain(listed);
    let mut claims: BTreeSet<String> = named.map(top_level).collect();
    let needs_verified_email = claims.contains("email") && !allows_unverified_email;
    let mut needed_claims = claims.clone();
    if !groups.is_empty() || access.iter().any(|rule| !rule.groups.is_empty()) {
        needed_claims.insert(top_level(groups_claim?));
    }
    claims.extend(["sub", "email", groups_claim?].map(top_level));
    let tokens = JwtMethod {
        issuer: issuer?.into(),
        audiences: [client_id?.into()].into(),
        keys: keys?,
        secret: None,
        algorithms: Box::default(),
        leeway: LEEWAY,
        header: AUTHORIZATION,
        cookie: None,
        query_param: None,
        claim_headers,
        groups_claim: ClaimPath(groups_claim?.into()),
        forward: false,
    };
    Some(Login {
        tenants: tenant_methods(&object, &tokens, tenants, report)?,
        tokens: Arc::new(tokens),
        allowed_hosts: None,
        client_id: client_id?.to_owned(),
        client_secret: client_secret?,
        scopes,
        session_lifetime: session_lifetime?,
        claims,
        groups,
        needs_verified_email,
        allows_unverified_email,
        needed_claims,
        email_domains,
        parameters: parameters?.unwrap_or_default(),
        client_authentication: client_authentication?,
        renewal: renewal?,
        forwards_access_token,
        has_provider_logout,
        revokes,
        has_back_channel,
    })
}

/// Warns of the groups that `access` names, but that no session can have.
fn check_named_groups(
    login: &Object<'_>,
    kept: &[Box<str>],
    access: &[AccessRule],
    report: &mut Report,
) {
    let named = access.iter().flat_map(|rule| &rule.groups);
    for group in named.filter(|it| !kept.is_empty() && !kept.contains(it)) {
        let message = format!(
            "omits the group {group:?}, which `access` names, so its members get 403; add it here"
        );
        report.warn(format!("{}/groups", login.path()), &message);
    }
}

fn renewal(cursor: &Cursor<'_>, report: &mut Report) -> Option<Renewal> {
    let object = cursor.object(report)?;
    let interval = object.duration("interval", report);
    let outage_grace = object.duration("outageGrace", report);
    Some(Renewal {
        interval: interval?,
        outage_grace: outage_grace?,
    })
}

/// Parses a list that limits the users. An empty one would seem to allow no user, but would allow all.
fn nonempty(
    object: &Object<'_>,
    name: &'static str,
    read: fn(&str) -> Result<String, &'static str>,
    report: &mut Report,
) -> Vec<String> {
    if let Some(field) = object.get(name).filter(Cursor::is_empty_list) {
        field.fail(report, "must not be empty; list a value, or omit the field");
    }
    object.each(name, |field, report| field.read(read, report), report)
}

fn email_domain(text: &str) -> Result<String, &'static str> {
    let is_label = |label: &str| {
        !label.is_empty()
            && label
                .bytes()
                .all(|it| it.is_ascii_alphanumeric() || it == b'-')
    };
    let is_valid = text.split('.').all(is_label);
    is_valid
        .then(|| text.to_ascii_lowercase())
        .ok_or("must be one domain in ASCII such as example.com, without @ or *")
}

fn tenant(text: &str) -> Result<String, &'static str> {
    let is_valid = text.len() == 36 && text.bytes().all(|it| it.is_ascii_hexdigit() || it == b'-');
    is_valid
        .then(|| text.to_ascii_lowercase())
        .ok_or("must be a tenant's ID, which is a GUID, and not its domain")
}

fn tenant_methods(
    login: &Object<'_>,
    tokens: &JwtMethod,
    tenants: Vec<String>,
    report: &mut Report,
) -> Option<BTreeMap<String, Arc<JwtMethod>>> {
    let Some(field) = login.get("tenants") else {
        if tokens.issuer.contains("login.microsoftonline.")
            && issuer_of_tenant(&tokens.issuer, "").is_some()
        {
            let message = "stands for all tenants, so no login succeeds until `tenants` lists the \
                           allowed ones";
            report.warn(format!("{}/issuer", login.path()), message);
        }
        return Some(BTreeMap::new());
    };
    let method = |tenant: String| {
        let issuer = issuer_of_tenant(&tokens.issuer, &tenant)?.into();
        Some((
            tenant,
            Arc::new(JwtMethod {
                issuer,
                ..tokens.clone()
            }),
        ))
    };
    let methods = tenants.into_iter().map(method).collect::<Option<_>>();
    let message = "needs an `issuer` for several tenants, such as https://login.microsoftonline.com/organizations/v2.0";
    field.check(report, methods.ok_or(message))
}

fn parameters(cursor: &Cursor<'_>, report: &mut Report) -> Option<BTreeMap<String, String>> {
    let parameters = cursor.texts(report)?;
    for name in parameters.keys() {
        let is_word = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
        if OWN_PARAMETERS.contains(&name.as_str()) {
            cursor.fail(
                report,
                format!("the gateway decides the parameter {name:?}; remove it"),
            );
        } else if name.is_empty() || !name.bytes().all(is_word) {
            cursor.fail(
                report,
                "a parameter's name must consist of letters, digits, _, - and .",
            );
        }
    }
    Some(parameters)
}

/// Returns the name of the top-level claim that contains the claim `path`.
pub(super) fn top_level(path: &str) -> String {
    match path
        .strip_prefix('/')
        .and_then(|rest| rest.split('/').next())
    {
        Some(first) => first.replace("~1", "/").replace("~0", "~"),
        None => path.to_owned(),
    }
}

fn scope(text: &str) -> Result<String, &'static str> {
    let is_valid = text
        .bytes()
        .all(|byte| byte.is_ascii_graphic() && !b"\"\\,".contains(&byte));
    is_valid
        .then(|| text.to_owned())
        .ok_or("must be one scope, without spaces or commas; write a list such as [email, groups]")
}
