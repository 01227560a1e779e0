//! Tests of accounts in the state machine, and of the declarations that scopes rely on.

use serde_json::json;

use super::*;
use crate::limits::ACCESS_EVENTS_MAX;
use crate::schema::Type;
use crate::{
    Attributed, Command, CommandBody, IdempotencyKey, Kind, Operation, Outcome, Refusal,
    ResourceKey, Revision, State, StateBuilder, Transaction,
};

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn token(number: u8) -> Token {
    let new = NewToken::of([number; 32], [number; 32]);
    Token::new(&new.id, sha256(&new.text), Timestamp(5), None)
}

fn apply(state: &mut State, actor: &str, body: CommandBody) -> Result<bool, AccessRefusal> {
    let command = Command {
        proposed_at: Timestamp(5),
        actor: actor.to_owned(),
        body,
    };
    match state.apply(&command) {
        Outcome::Applied { changed, .. } => Ok(changed),
        Outcome::Refused {
            refusal: Refusal::Access(refusal),
            ..
        } => Err(refusal),
        other => panic!("{other:?}"),
    }
}

fn change(state: &mut State, account: &str, change: AccessChange) -> Result<bool, AccessRefusal> {
    let body = CommandBody::ChangeAccess {
        account: name(account),
        change,
        idempotency: None,
    };
    apply(state, "test", body)
}

fn put(role: &str) -> AccessChange {
    let spec = AccountSpec::parse(&json!({"role": role})).unwrap();
    AccessChange::Put {
        document: spec.document().unwrap(),
        expected: None,
    }
}

/// Returns a state with the accounts `admin` (token 1) and `ci` (token 2).
fn two_accounts() -> State {
    let mut state = State::default();
    change(&mut state, "admin", AccessChange::Initialize(token(1))).unwrap();
    change(&mut state, "ci", put("editor")).unwrap();
    change(&mut state, "ci", AccessChange::AddToken(token(2))).unwrap();
    state
}

fn write(route: &str) -> CommandBody {
    CommandBody::Transaction(Transaction {
        preconditions: Vec::new(),
        operations: vec![Operation::Put {
            key: ResourceKey::new(Kind::Route, name(route)),
            spec: Bytes::from_static(b"{}"),
        }],
        idempotency: Some(IdempotencyKey {
            scoped_key: route.to_owned(),
            request_sha256: [0; 32],
        }),
    })
}

fn by_ci(state: &State, body: CommandBody) -> CommandBody {
    let credential = Credential::Account {
        name: name("ci"),
        version: state.access().get(&name("ci")).unwrap().version,
        token: Some(token(2).sha256),
    };
    let message = Some("a reason".to_owned());
    CommandBody::Attributed(Box::new(Attributed {
        credential,
        message,
        body,
    }))
}

#[test]
fn a_write_is_refused_if_its_credential_ended_earlier_in_the_log() {
    for (ending, refusal) in [
        (
            AccessChange::RevokeToken(token(2).id),
            AccessRefusal::Revoked,
        ),
        (AccessChange::Delete, AccessRefusal::Revoked),
        (put("viewer"), AccessRefusal::AccountChanged),
    ] {
        let mut state = two_accounts();
        let [early, late] = ["early", "late"].map(|route| by_ci(&state, write(route)));
        assert_eq!(apply(&mut state, "ci", early.clone()), Ok(true));
        change(&mut state, "ci", ending).unwrap();
        assert_eq!(apply(&mut state, "ci", late), Err(refusal));
        assert_eq!(
            apply(&mut state, "ci", early),
            Ok(true),
            "a retry keeps its outcome"
        );
        assert_eq!(state.revision(), Revision(1));
    }
}

#[test]
fn the_first_account_ends_anonymous_writes() {
    let mut state = State::default();
    assert_eq!(apply(&mut state, ANONYMOUS, write("a")), Ok(true));
    assert_eq!(
        change(&mut state, "ci", put("admin")),
        Err(AccessRefusal::NotInitialized)
    );
    let mut state = two_accounts();
    assert_eq!(
        apply(&mut state, ANONYMOUS, write("a")),
        Err(AccessRefusal::Closed)
    );
}

#[test]
fn changes_keep_an_admin_and_unique_tokens() {
    use AccessChange::{AddToken, Delete, Initialize};
    let mut state = two_accounts();
    for (account, attempt, outcome) in [
        ("admin", Initialize(token(1)), Ok(false)),
        (
            "admin",
            Initialize(token(9)),
            Err(AccessRefusal::AlreadyInitialized),
        ),
        ("admin", Delete, Err(AccessRefusal::LastAdmin)),
        ("admin", put("editor"), Err(AccessRefusal::LastAdmin)),
        (
            "admin",
            AddToken(token(2)),
            Err(AccessRefusal::TokenIdInUse),
        ),
        ("ci", AddToken(token(2)), Ok(false)),
        ("ci", put("editor"), Ok(false)),
        (
            "other",
            AddToken(token(3)),
            Err(AccessRefusal::NoSuchAccount),
        ),
        ("ci", put("admin"), Ok(true)),
        ("admin", Delete, Ok(true)),
    ] {
        assert_eq!(
            change(&mut state, account, attempt.clone()),
            outcome,
            "{attempt:?}"
        );
    }
    assert!(state.access().token(&token(1).id).is_none());
    assert!(state.access().token(&token(2).id).is_some());
}

#[test]
fn an_expired_token_makes_room() {
    let mut state = two_accounts();
    let expired = Token {
        expires_at: Some(Timestamp(4)),
        ..token(3)
    };
    change(&mut state, "ci", AccessChange::AddToken(expired)).unwrap();
    for number in 4..=18 {
        change(&mut state, "ci", AccessChange::AddToken(token(number))).unwrap();
    }
    assert!(state.access().token(&token(3).id).is_none());
    let outcome = change(&mut state, "ci", AccessChange::AddToken(token(19)));
    assert_eq!(outcome, Err(AccessRefusal::TooManyTokens));
}

#[test]
fn snapshots_keep_everything_and_backups_omit_the_tokens() {
    let mut state = two_accounts();
    let body = by_ci(&state, write("a"));
    apply(&mut state, "ci", body).unwrap();
    for number in 0..ACCESS_EVENTS_MAX {
        change(&mut state, &format!("a{number}"), put("viewer")).unwrap();
    }
    for (original, has_token) in [(state.clone(), true), (state.backup(), false)] {
        let mut builder = StateBuilder::new();
        original.records().for_each(|it| builder.add(it).unwrap());
        let copy = builder.finish().unwrap();
        assert_eq!(copy.message_at(Revision(1)), Some("a reason"));
        assert_eq!(copy.access().events().count(), ACCESS_EVENTS_MAX);
        assert!(copy.access().get(&name("admin")).unwrap().is_admin());
        assert_eq!(copy.access().token(&token(2).id).is_some(), has_token);
    }
    assert_ne!(state.state_digest(), two_accounts().state_digest());
    for (number, refusal) in AccessRefusal::ALL.into_iter().enumerate() {
        assert_eq!(refusal as usize, number);
    }
}

#[test]
fn mistakes_in_an_account_are_named() {
    let scoped = |field: &str, entry: &str| {
        let mut spec = json!({"role": "editor", "scope": {"prefixes": ["a-"]}});
        spec["scope"][field] = json!([entry]);
        spec
    };
    for (spec, expected) in [
        (json!({}), ": missing field `role`"),
        (json!({"role": "ops"}), "/role: unknown variant"),
        (
            json!({"role": "editor", "scopes": {}}),
            "/scopes: unknown field",
        ),
        (
            json!({"role": "editor", "scope": null}),
            "/scope: must be an object",
        ),
        (
            json!({"role": "editor", "scope": {"prefixes": []}}),
            "/scope/prefixes: must have",
        ),
        (
            json!({"role": "admin", "scope": {"prefixes": ["a-"]}}),
            "/scope: the role admin",
        ),
        (
            json!({"role": "viewer", "groups": [""]}),
            "/groups/0: must be",
        ),
        (
            scoped("prefixes", ""),
            "/scope/prefixes/0: a prefix must not be empty",
        ),
        (
            scoped("prefixes", "shop-*"),
            "/scope/prefixes/0: a prefix is not a pattern",
        ),
        (
            scoped("hostnames", "https://a.example"),
            "/scope/hostnames/0: must have no scheme",
        ),
        (
            scoped("hostnames", "a.example/shop/*"),
            "/scope/hostnames/0: the path must be",
        ),
        (
            scoped("networks", "10.0.0.1/8"),
            "/scope/networks/0: 10.0.0.1/8 has host bits",
        ),
        (scoped("use", "login"), "/scope/use/0: must be KIND/NAME"),
        (
            scoped("use", "Route/a"),
            "/scope/use/0: no resource can refer",
        ),
    ] {
        let error = AccountSpec::parse(&spec).unwrap_err().remove(0);
        let text = format!("{}: {}", error.path, error.message);
        assert!(text.starts_with(expected), "{spec}: {text}");
    }
    let parsed = AccountSpec::parse(&scoped("hostnames", " Bücher.Example./a/./b/ ")).unwrap();
    assert_eq!(
        parsed.scope.unwrap().hostnames,
        ["xn--bcher-kva.example/a/b"]
    );
}

/// The free-text fields of the kinds that teams write which are known to name no other resource,
/// host or address of the gateway's choosing. The fields of an issuer are covered by its rule.
const PLAIN_TEXT: &str = "addresses.allow addresses.deny allow.claims allow.groups authentication.exemptAddresses \
     respond.exemptAddresses respond.body respond.contentType rateLimit.by apiKey.header \
     apiKey.queryParam basic.realm jwt.issuer jwt.audiences jwt.header jwt.cookie jwt.queryParam \
     jwt.claimHeaders jwt.groupsClaim keys.keys tls.caCertificates http.path http.pathOverride \
     http.allowedHeaders http.allowedResponseHeaders cors.allowHeaders cors.exposeHeaders \
     compression.contentTypes rules.name path.value method.service method.method headers.name \
     headers.value queryParams.name queryParams.value set.name set.value add.name add.value \
     requestHeaderModifier.remove responseHeaderModifier.remove path.replaceFullPath \
     path.replacePrefixMatch active.path active.service discovery.service discovery.tags \
     discovery.metadata set.template add.template cookie.name cookie.path header.name \
     loadBalancing.hashOn errorPages.contentType errorPages.body oidc.issuer oidc.clientId \
     oidc.scopes oidc.claimHeaders oidc.groupsClaim oidc.groups oidc.claims oidc.emailDomains \
     oidc.tenants oidc.parameters introspection.clientId introspection.issuer introspection.audiences \
     introspection.claimHeaders introspection.groupsClaim introspection.header introspection.cookie \
     introspection.queryParam";

#[test]
fn every_field_that_teams_write_has_a_rule_or_is_known_to_be_plain_text() {
    fn visit(parent: &str, ty: &Type, undecided: &mut Vec<String>) {
        for field in ty.fields() {
            let place = format!("{parent}.{}", field.name);
            let is_text = matches!(field.ty.element(), Type::Text(_) | Type::Name | Type::Json);
            let is_listed = PLAIN_TEXT.split_whitespace().any(|known| known == place);
            if field.reach.is_none()
                && (matches!(field.ty.element(), Type::Host | Type::Address)
                    || (is_text && !is_listed))
            {
                undecided.push(place);
            }
            visit(field.name, &field.ty, undecided);
        }
    }
    let mut undecided = Vec::new();
    for kind in Kind::ALL.map(Kind::info) {
        if kind.is_delegable {
            visit(kind.name, kind.spec(), &mut undecided);
        }
    }
    assert_eq!(
        undecided, [""; 0],
        "declare a `Reach`, or add the field to PLAIN_TEXT"
    );
}
