//! The fields `consumerJwt` and `introspection` of `authentication`, and those that they share with `jwt`.
//!
//! Each adds a [`JwtMethod`] without keys to the end of [`Authentication::jwt`](crate::spec::Authentication::jwt).
//! That entry says where the token is and what its claims mean, as for any issuer. Only the verification differs.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;

use super::parse::jwt::{claim_headers, safe_url, with_tls};
use crate::kinds::route::parse::matches::header_name;
use crate::kinds::service::fields::tls;
use crate::limits::LEVEL_OF_0_8;
use crate::schema::cursor::{Cursor, Object};
use crate::schema::report::Report;
use crate::schema::secret::secret;
use crate::schema::{Field, Protection, Reach, Type};
use crate::spec::{ClaimPath, JwtMethod, KeySource, Secret};

const TEXT: Type = Type::Text(1..=1024);
const ENTRIES_MAX: usize = 64;

/// The settings for tokens that consumers sign themselves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerJwt {
    /// The claim, or the member of the token's header, that names the key.
    pub claim: ClaimPath,
    /// The longest time until a token's `exp`. Without it, a token needs no `exp`.
    pub lifetime_max: Option<Duration>,
}

/// The provider that says whether an opaque token is active (RFC 7662).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Introspection {
    /// The endpoint's URL, with its TLS settings.
    pub endpoint: KeySource,
    /// The gateway's client at the provider.
    pub client_id: Box<str>,
    /// The client's secret. In a compiled table it is plain, unless the node cannot decrypt it.
    pub client_secret: Secret,
    /// The time for which a result is used.
    pub cache_for: Duration,
    /// Whether `client_id` names the caller if the provider's response points to no user.
    pub client_as_caller: bool,
    /// Whether a token passes although the provider states neither its type nor its expiry.
    pub accepts_untyped: bool,
}

/// The methods whose tokens no issuer's keys verify.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TokenMethods {
    /// The field `consumerJwt`.
    pub consumers: Option<ConsumerJwt>,
    /// The field `introspection`.
    pub introspection: Option<Introspection>,
}

/// The way in which the token of a [`JwtMethod`] is verified.
#[derive(Debug, Clone, Copy)]
pub enum Verifier<'a> {
    /// The keys or the secret of the method's issuer.
    Issuer,
    /// A consumer's signing key.
    Consumer(&'a ConsumerJwt),
    /// A call to the provider.
    Provider(&'a Introspection),
}

impl TokenMethods {
    /// The value of a policy that has neither method.
    pub const NONE: &'static TokenMethods = &TokenMethods {
        consumers: None,
        introspection: None,
    };

    /// Pairs each entry of the policy's `jwt` with its verifier.
    pub fn verifiers<'a>(
        &'a self,
        methods: &'a [Arc<JwtMethod>],
    ) -> impl Iterator<Item = (&'a Arc<JwtMethod>, Verifier<'a>)> {
        let own = self.consumers.iter().map(Verifier::Consumer);
        let own = own.chain(self.introspection.iter().map(Verifier::Provider));
        let issuers = std::iter::repeat_n(
            Verifier::Issuer,
            methods.len().saturating_sub(own.clone().count()),
        );
        methods.iter().zip(issuers.chain(own))
    }
}

/// Returns the fields that say where a token is, and whether the backend gets it.
pub(super) fn place_fields() -> [Field; 4] {
    [
        Field::new(
            "header",
            TEXT,
            "The header that carries the token. In `Authorization`, the token must follow `Bearer`.",
        )
        .or("Authorization"),
        Field::new("cookie", TEXT, "A cookie that carries the token if neither `header` nor `queryParam` does."),
        Field::new("queryParam", TEXT, "A query parameter that carries the token if `header` does not."),
        Field::new(
            "forward",
            Type::Bool,
            "Whether the token is forwarded to the backend. Other values in `queryParam` and \
             `cookie` are always removed.",
        )
        .or(true),
    ]
}

/// Returns the fields that give a meaning to the claims of a trusted issuer.
pub(super) fn claim_fields() -> [Field; 3] {
    [
        Field::new(
            "audiences",
            TEXT.list(ENTRIES_MAX),
            "The accepted audiences; `aud` must contain at least one of them. A policy without \
             them accepts any audience, and needs `intended: [any-audience]`.",
        ),
        Field::new(
            "claimHeaders",
            Type::Text(0..=1024).map(ENTRIES_MAX),
            "Headers that pass claims to the backend, such as `{X-User: sub}`. Values that the \
             client sends in these headers are removed.",
        )
        .or(json!({})),
        Field::new(
            "groupsClaim",
            TEXT,
            "The claim that lists the caller's groups.",
        )
        .or("groups"),
    ]
}

pub(super) fn leeway_field() -> Field {
    Field::new(
        "leeway",
        Type::duration("0s", "1h"),
        "The clock skew that is allowed when checking `exp` and `nbf`.",
    )
    .or("60s")
}

pub(super) fn consumer_field() -> Field {
    let own = [
        Field::new(
            "claim",
            TEXT,
            "The claim whose value is the `issuer` of a signing key. It may also be in the token's header, \
             like `kid`.",
        )
        .or("iss"),
        Field::new("audiences", TEXT.list(ENTRIES_MAX), "The accepted values of `aud`. Defaults to all."),
        Field::new(
            "maxLifetime",
            Type::duration("1s", "8760h"),
            "The longest time until a token's `exp`. Without it, a token needs no `exp`.",
        ),
        leeway_field(),
    ];
    let fields = own.into_iter().chain(place_fields()).map(Field::harmless);
    let doc =
        "Accepts the tokens that consumers sign with their `signingKeys`. Write at least `{}`.";
    Field::new("consumerJwt", Type::object(fields), doc).harmless()
}

pub(super) fn introspection_field() -> Field {
    let own = [
        Field::required("url", TEXT, "The provider's introspection endpoint.")
            .reach(Reach::Cluster("the gateway would connect to any address"))
            .confined(),
        Field::required("clientId", TEXT, "The gateway's client at the provider."),
        Field::required("clientSecret", Type::Secret(Protection::Sealed), "The client's secret."),
        Field::new("issuer", TEXT, "The required value of `iss`. A consumer's `subjects` can name it."),
        Field::new(
            "cacheFor",
            Type::duration("1s", "5m"),
            "The time for which a node keeps a result, so a revoked token may still pass for this long.",
        )
        .or("30s"),
        Field::new(
            "clientAsCaller",
            Type::Bool,
            "Whether `client_id` names the caller if the response points to no user. A new policy is stored with \
             `false`. A stored policy without this field uses `true`.",
        )
        .since(LEVEL_OF_0_8),
        Field::new(
            "acceptUntypedTokens",
            Type::Bool,
            "Whether a token passes if the response has neither `token_type` nor `exp`, so that it may be a refresh \
             token.",
        )
        .or(false)
        .since(LEVEL_OF_0_8),
        Field::new(
            "tls",
            tls("no token can be checked until it does"),
            "The TLS settings for the endpoint, such as `caCertificates` for a private CA.",
        ),
    ];
    let fields = own.into_iter().chain(claim_fields()).chain(place_fields());
    Field::new("introspection", Type::object(fields), "Accepts the opaque tokens that a provider confirms (RFC 7662).")
        .reach(Reach::Cluster(
            "the provider's tokens would pass the `access` rules of all teams; refer to a shared policy",
        ))
        .confined()
}

/// Parses both fields. Returns their settings, and their entries for `jwt`.
pub(super) fn parse(
    methods: &Cursor<'_>,
    report: &mut Report,
) -> (TokenMethods, Vec<Arc<JwtMethod>>) {
    let of_consumers = methods
        .peek("consumerJwt")
        .and_then(|field| consumer_jwt(&field, report));
    let of_provider = methods
        .peek("introspection")
        .and_then(|field| introspection(&field, report));
    let (consumers, first) = of_consumers.unzip();
    let (introspection, second) = of_provider.unzip();
    (
        TokenMethods {
            consumers,
            introspection,
        },
        first.into_iter().chain(second).map(Arc::new).collect(),
    )
}

/// Parses the audiences and the [place](place_fields) of a token.
fn without_keys(object: &Object<'_>, report: &mut Report) -> Option<JwtMethod> {
    let text = |field: &Cursor<'_>, report: &mut Report| field.string(report).map(Box::<str>::from);
    let audiences = object.each("audiences", text, report);
    if let Some(field) = object.get("audiences").filter(Cursor::is_empty_list) {
        field.fail(
            report,
            "must not be empty: list the `aud` values used in tokens for these services",
        );
    }
    let header = object.read("header", header_name, report);
    let cookie = object.optional("cookie", |field| text(field, report));
    let query_param = object.optional("queryParam", |field| text(field, report));
    let forward = object.boolean("forward", report);
    Some(JwtMethod {
        issuer: Box::default(),
        audiences,
        keys: KeySource::Secret,
        secret: None,
        algorithms: Box::default(),
        leeway: Duration::ZERO,
        header: header?,
        cookie: cookie?,
        query_param: query_param?,
        claim_headers: Box::default(),
        groups_claim: ClaimPath(Box::default()),
        forward: forward?,
    })
}

/// Works like [`without_keys`], and also parses the [`claim_fields`].
pub(super) fn with_claims(object: &Object<'_>, report: &mut Report) -> Option<JwtMethod> {
    let method = without_keys(object, report);
    let claim_headers = claim_headers(object, report);
    let groups_claim = object.string("groupsClaim", report);
    Some(JwtMethod {
        claim_headers: claim_headers?,
        groups_claim: ClaimPath(groups_claim?.into()),
        ..method?
    })
}

fn consumer_jwt(cursor: &Cursor<'_>, report: &mut Report) -> Option<(ConsumerJwt, JwtMethod)> {
    let object = cursor.object(report)?;
    let method = without_keys(&object, report);
    let claim = object.string("claim", report);
    let lifetime_max = object.optional("maxLifetime", |field| field.duration(report));
    let leeway = object.duration("leeway", report)?;
    let settings = ConsumerJwt {
        claim: ClaimPath(claim?.into()),
        lifetime_max: lifetime_max?,
    };
    Some((settings, JwtMethod { leeway, ..method? }))
}

fn introspection(cursor: &Cursor<'_>, report: &mut Report) -> Option<(Introspection, JwtMethod)> {
    let object = cursor.object(report)?;
    let method = with_claims(&object, report);
    let private = |text: &str| {
        safe_url(text).map_err(|_| "must begin with https://, because it receives the tokens")
    };
    let mut endpoint = object
        .read("url", private, report)
        .map(|url| KeySource::Url(url.into()));
    if let Some(field) = object.get("tls") {
        endpoint = with_tls(&field, endpoint, report);
    }
    let client_id = object.string("clientId", report);
    let client_secret = object
        .require("clientSecret", report)
        .and_then(|field| secret(&field, report));
    let issuer = object.optional("issuer", |field| field.string(report));
    let client_as_caller = object.optional("clientAsCaller", |field| field.boolean(report));
    let settings = Introspection {
        client_as_caller: client_as_caller?.unwrap_or(true),
        accepts_untyped: object.boolean("acceptUntypedTokens", report)?,
        cache_for: object.duration("cacheFor", report)?,
        endpoint: endpoint?,
        client_id: client_id?.into(),
        client_secret: client_secret?,
    };
    Some((
        settings,
        JwtMethod {
            issuer: issuer?.unwrap_or_default().into(),
            ..method?
        },
    ))
}
