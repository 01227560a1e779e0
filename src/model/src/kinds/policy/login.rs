//! The field `authentication.oidc`: a login with OpenID Connect.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use http::header::AUTHORIZATION;
use serde_json::json;

use super::parse::group;
use super::parse::jwt::{claim_headers, safe_url, with_tls};
use crate::kinds::service::fields::tls;
use crate::limits::LOGIN_LEVEL;
use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::schema::secret::secret;
use crate::schema::{Field, Protection, Reach, Type};
use crate::spec::{AccessRule, ClaimPath, JwtMethod, KeySource, Secret};

/// The tolerated clock skew when an ID token is verified.
const LEEWAY: Duration = Duration::from_secs(60);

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
}

pub(super) fn field() -> Field {
    let text = || Type::text(1024);
    let fields = [
        Field::required("issuer", text(), "The provider's URL, exactly as in the `iss` of its tokens."),
        Field::required("clientId", text(), "The gateway's client at the provider. Its redirect URI is `https://HOST/.raftgate/callback`."),
        Field::new("clientSecret", Type::Secret(Protection::Sealed), "The client's secret. Omit it for a public client."),
        Field::new("scopes", Type::text(256).list(32), "The scopes to request in addition to `openid`.").or(["email", "profile"]),
        Field::new("sessionLifetime", Type::duration("1s", "720h"), "The time after which a user is sent to the provider again.").or("8h"),
        Field::new("claimHeaders", Type::Text(0..=1024).map(64), "Headers that pass claims to the backend, such as `{X-User: email}`. Values that the client sends in these headers are removed.").or(json!({})),
        Field::new("groupsClaim", text(), "The claim that lists the user's groups.").or("groups"),
        Field::new("groups", Type::text(256).list(64), "The only groups that a session keeps, for users whose groups exceed a cookie. Defaults to all."),
        Field::new("claims", text().list(64), "Further claims that a session keeps, for other policies, templates and scripts. It always keeps `sub`, `email`, and those that this policy's `claimHeaders` and `access` name."),
        Field::new("allowUnverifiedEmail", Type::Bool, "Whether `email` is used although the provider sends `email_verified: false`.").or(false),
        Field::new("tls", tls("no login succeeds until it does"), "The TLS settings for the provider, such as `caCertificates` for a private CA."),
    ];
    let doc = "Sends browsers to an OpenID provider, and accepts the session cookie that they get afterwards.";
    Field::new("oidc", Type::object(fields), doc)
        .reach(Reach::Cluster(
            "the provider's users would pass the `access` rules of all teams; refer to a shared policy",
        ))
        .since(LOGIN_LEVEL)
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
    let groups = object.each("groups", |field, report| field.read(group, report), report);
    let listed: Vec<&str> = object.each("claims", Cursor::string, report);
    let allows_unverified_email = object.boolean("allowUnverifiedEmail", report)?;

    let claim_headers = claim_headers?;
    let of_headers = claim_headers.iter().map(|(_, claim)| &*claim.0);
    let of_access = access
        .iter()
        .flat_map(|rule| &rule.claims)
        .map(|it| &*it.claim.0);
    let named = of_headers.chain(of_access).chain(listed);
    let mut claims: BTreeSet<String> = named.map(top_level).collect();
    let needs_verified_email = claims.contains("email") && !allows_unverified_email;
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
        tokens: Arc::new(tokens),
        client_id: client_id?.to_owned(),
        client_secret: client_secret?,
        scopes,
        session_lifetime: session_lifetime?,
        claims,
        groups,
        needs_verified_email,
        allows_unverified_email,
    })
}

/// Returns the name of the top-level claim that contains the claim `path`.
fn top_level(path: &str) -> String {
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
