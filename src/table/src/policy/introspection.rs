//! Asks a provider whether an opaque token is active (RFC 7662), and keeps its results for a short time.
//!
//! Any client can invent tokens, so each call that confirms none is charged to the client's address and to the
//! provider. A token that was active before is exempt, so a flood does not lock out the known callers.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raftgate_base::time;
use raftgate_model::Digest;
use raftgate_model::spec::{ClaimPath, Introspection, JwtMethod, Secret, client_network};
use serde_json::{Map, Value};
use tokio::sync::{OnceCell, Semaphore};

use super::authentication::{Context, CredentialError};
use super::passwords::PasswordError;
use super::token_cache::allocated;
use super::tokens::{Claims, now};
use super::{AuthService, IntrospectionCall};

/// The number of calls that a node makes to one provider at a time, and the longest wait for a turn.
const CALLS_MAX: usize = 32;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// The calls without an active token that one address may cause, and that all together may.
const OF_ADDRESS: Allowance = Allowance {
    burst: 100,
    interval: Duration::from_millis(600),
};
const OF_PROVIDER: Allowance = Allowance {
    burst: 1000,
    interval: Duration::from_millis(5),
};
/// The time for which a provider's failure is the result for a token.
const FAILURE_LIFETIME: Duration = Duration::from_secs(1);
/// The age and the size at which a generation of results is full. Two generations are kept.
const GENERATION_LIFETIME: Duration = Duration::from_secs(600);
const GENERATION_BYTES_MAX: usize = 16 * 1024 * 1024;
const ENTRY_BYTES: usize = 160;

/// A rate. Its state is the time at which all calls so far are paid for.
struct Allowance {
    burst: u32,
    interval: Duration,
}

impl Allowance {
    fn wait(&self, paid_at: Instant, now: Instant) -> Duration {
        paid_at
            .saturating_duration_since(now)
            .saturating_sub(self.interval * (self.burst - 1))
    }
}

/// The result of one call.
#[derive(Debug, Clone)]
struct Known {
    result: Result<Claims, CredentialError>,
    at: Instant,
    /// The start of the latest call for this token that was not charged.
    tried_at: Instant,
}

impl Known {
    fn is_fresh(&self, cache_for: Duration) -> bool {
        let age = time::since(self.at);
        match &self.result {
            Ok(claims) => age < cache_for && !has_expired(&claims.0),
            Err(CredentialError::NoProvider) => age < FAILURE_LIFETIME,
            Err(_) => age < cache_for,
        }
    }
}

#[derive(Debug)]
struct State {
    /// The current and the previous generation of results, by the digests of their tokens.
    results: [HashMap<Digest, Known>; 2],
    bytes: usize,
    began: Instant,
    flights: HashMap<Digest, Weak<OnceCell<Known>>>,
    /// The states of [`OF_ADDRESS`] and of [`OF_PROVIDER`].
    addresses: HashMap<Option<IpAddr>, Instant>,
    paid_at: Instant,
}

impl State {
    fn get(&self, token: &Digest) -> Option<&Known> {
        self.results
            .iter()
            .find_map(|generation| generation.get(token))
    }

    fn insert(&mut self, token: Digest, known: Known) {
        if self.bytes > GENERATION_BYTES_MAX || time::since(self.began) > GENERATION_LIFETIME {
            self.results = [HashMap::new(), std::mem::take(&mut self.results[0])];
            self.bytes = 0;
            self.began = time::now();
        }
        self.bytes += ENTRY_BYTES
            + known
                .result
                .as_ref()
                .map_or(0, |claims| allocated(&claims.0));
        self.results[0].insert(token, known);
    }

    /// Returns true if a token that was active may be checked again without a charge. That is limited too, because
    /// a client could cancel each call before its result.
    fn take_exemption(&mut self, token: &Digest, now: Instant) -> bool {
        let known = self
            .results
            .iter_mut()
            .find_map(|generation| generation.get_mut(token));
        let due =
            known.filter(|known| known.result.is_ok() && now >= known.tried_at + FAILURE_LIFETIME);
        due.map(|known| known.tried_at = now).is_some()
    }

    /// Returns the call for a token that all concurrent requests share.
    fn flight(&mut self, token: Digest) -> Arc<OnceCell<Known>> {
        if self.flights.len() == self.flights.capacity() {
            self.flights.retain(|_, flight| flight.strong_count() > 0);
            self.flights.reserve(self.flights.len());
        }
        let entry = self.flights.entry(token).or_default();
        let flight = entry
            .upgrade()
            .filter(|flight| !flight.initialized())
            .unwrap_or_default();
        *entry = Arc::downgrade(&flight);
        flight
    }

    /// Charges a call in advance, because a client that leaves must not escape that.
    fn charge(&mut self, client: Option<IpAddr>, now: Instant) -> Result<(), CredentialError> {
        if self.addresses.len() == self.addresses.capacity() {
            self.addresses.retain(|_, paid_at| *paid_at > now);
            self.addresses.reserve(self.addresses.len());
        }
        let own = self.addresses.entry(client).or_insert(now);
        let wait = OF_ADDRESS.wait(*own, now);
        if !wait.is_zero() {
            return Err(CredentialError::Unchecked(PasswordError::TooManyWrong(
                wait,
            )));
        }
        if !OF_PROVIDER.wait(self.paid_at, now).is_zero() {
            return Err(CredentialError::NoProvider);
        }
        *own = now.max(*own) + OF_ADDRESS.interval;
        self.paid_at = now.max(self.paid_at) + OF_PROVIDER.interval;
        Ok(())
    }

    /// Returns the charge for a call that has not shown the client to be wrong.
    fn refund(&mut self, client: Option<IpAddr>, result: &Result<Claims, CredentialError>) {
        let earlier = |time: &mut Instant, by| *time = time.checked_sub(by).unwrap_or(*time);
        if result.is_ok() {
            earlier(&mut self.paid_at, OF_PROVIDER.interval);
        }
        if let (Ok(_) | Err(CredentialError::NoProvider), Some(own)) =
            (result, self.addresses.get_mut(&client))
        {
            earlier(own, OF_ADDRESS.interval);
        }
    }
}

#[derive(Debug)]
struct Provider {
    state: Mutex<State>,
    turns: Semaphore,
}

/// The providers that this node has called, by the digests of their settings.
#[derive(Debug, Default)]
pub(super) struct Providers(Mutex<HashMap<Digest, Arc<Provider>>>);

impl Providers {
    fn of(&self, call: &IntrospectionCall<'_>) -> Arc<Provider> {
        let endpoint = &call.settings.endpoint;
        let url = endpoint.url().unwrap_or_default();
        let parts: [&str; 5] = [
            &url,
            endpoint.tls().map_or("", |tls| &*tls.digest),
            &call.settings.client_id,
            call.secret,
            // The kept claims depend on this setting.
            if call.settings.client_as_caller {
                "client"
            } else {
                ""
            },
        ];
        let id = Digest::of_parts(parts.map(str::as_bytes));
        let mut all = self.0.lock();
        if let Some(known) = all.get(&id) {
            return Arc::clone(known);
        }
        all.retain(|_, other| time::since(other.state.lock().began) < 2 * GENERATION_LIFETIME);
        let state = State {
            results: Default::default(),
            bytes: 0,
            began: time::now(),
            flights: HashMap::new(),
            addresses: HashMap::new(),
            paid_at: time::now(),
        };
        let provider = Provider {
            state: Mutex::new(state),
            turns: Semaphore::new(CALLS_MAX),
        };
        Arc::clone(all.entry(id).or_insert(Arc::new(provider)))
    }
}

impl Provider {
    async fn ask(
        &self,
        call: &IntrospectionCall<'_>,
        client: Option<IpAddr>,
        services: &impl AuthService,
    ) -> Result<Claims, CredentialError> {
        let id = Digest::of_parts([call.token.as_bytes()]);
        let (flight, former) = {
            let mut state = self.state.lock();
            let former = state.get(&id).cloned();
            if let Some(known) = former
                .as_ref()
                .filter(|known| known.is_fresh(call.settings.cache_for))
            {
                return known.result.clone();
            }
            (state.flight(id), former)
        };
        let was_active = former.is_some_and(|known| known.result.is_ok());
        // If this client may not cause a call, the next request that waits for it tries.
        let known = flight.get_or_try_init(async || {
            let turn = tokio::time::timeout(QUEUE_TIMEOUT, self.turns.acquire()).await;
            let _turn = turn.map_err(|_| CredentialError::NoProvider)?;
            let at = time::now();
            let is_exempt = self.state.lock().take_exemption(&id, at);
            if !is_exempt {
                self.state.lock().charge(client, at)?;
            }
            let result = services
                .introspect(call)
                .await
                .ok_or(CredentialError::NoProvider)
                .and_then(|members| claims_of(members, call.settings));
            let mut state = self.state.lock();
            if !is_exempt {
                state.refund(client, &result);
            }
            let has_failed = matches!(result, Err(CredentialError::NoProvider));
            let known = Known {
                tried_at: at,
                result,
                at: if has_failed { time::now() } else { at },
            };
            // A token keeps its exemption through an outage.
            if !(has_failed && was_active) {
                state.insert(id, known.clone());
            }
            Ok::<_, CredentialError>(known)
        });
        known.await?.result.clone()
    }
}

/// The time by which the provider's clock may be ahead.
const CLOCK_SKEW_SECONDS: u64 = 60;

fn has_expired(claims: &Value) -> bool {
    claims
        .get("exp")
        .is_some_and(|end| end.as_f64().is_none_or(|end| end <= now() as f64))
}

/// The members with which providers point to a token's user, in the order in which they name the caller.
const USER_MEMBERS: [&str; 10] = [
    "sub",
    "user_id",
    "uid",
    "resource_owner_id",
    "username",
    "user_name",
    "preferred_username",
    "upn",
    "email",
    "user",
];

/// The members with which providers state a token's type.
const TYPE_MEMBERS: [&str; 3] = ["token_type", "token_use", "typ"];

/// Returns the name of a token's caller. All users of an application share its `client_id`, so that member names
/// only a token without a user.
fn caller_of(members: &Map<String, Value>, settings: &Introspection) -> Option<String> {
    let present = |name: &str| members.get(name).filter(|value| *value != "");
    let user = USER_MEMBERS.into_iter().find_map(present);
    let client = present("client_id").filter(|_| settings.client_as_caller);
    user.or(client).map(|value| match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    })
}

/// Returns true if nothing in the claims distinguishes an access token from Doorkeeper's refresh tokens.
fn is_untyped(claims: &Value) -> bool {
    claims.get("exp").is_none() && TYPE_MEMBERS.iter().all(|name| !claims[*name].is_string())
}

/// Returns the claims in a provider's response, if it describes an active access token.
fn claims_of(
    mut members: Map<String, Value>,
    settings: &Introspection,
) -> Result<Claims, CredentialError> {
    members.retain(|_, value| !value.is_null());
    if let Some(caller) = caller_of(&members, settings) {
        members.insert("sub".to_owned(), caller.into());
    }
    let claims = Value::Object(members);
    // Keycloak and Hydra also confirm refresh tokens and ID tokens.
    let mut kinds = TYPE_MEMBERS
        .into_iter()
        .filter_map(|name| claims[name].as_str());
    let is_other = |kind: &str| {
        matches!(
            &*kind.to_ascii_lowercase(),
            "refresh" | "refresh_token" | "offline" | "id" | "id_token"
        )
    };
    let reason = if claims["active"] != true {
        "the token is not active, which Keycloak also reports if its aud lacks the policy's clientId"
    } else if has_expired(&claims) {
        "the token has expired"
    } else if claims["nbf"]
        .as_f64()
        .is_some_and(|start| start > (now() + CLOCK_SKEW_SECONDS) as f64)
    {
        "the token is not valid yet"
    } else if kinds.any(is_other) {
        "the token is not an access token"
    } else if claims.get("cnf").is_some() {
        "the token is bound to a key of its client, which is not supported"
    } else {
        return Ok(Claims(Arc::new(claims)));
    };
    Err(CredentialError::InvalidToken(reason))
}

/// Returns the claims of an active token that is meant for `method`.
pub(super) async fn verify(
    token: &str,
    method: &JwtMethod,
    settings: &Introspection,
    client: Option<IpAddr>,
    context: &Context<'_, impl AuthService>,
) -> Result<Claims, CredentialError> {
    let services = context.services.ok_or(CredentialError::NotAsked)?;
    let Secret::Plain(secret) = &settings.client_secret else {
        return Err(CredentialError::NoProvider);
    };
    let hosts = context.spec.and_then(|spec| spec.allowed_hosts.as_ref());
    let call = IntrospectionCall {
        policy: context.policy,
        settings,
        secret,
        hosts,
        token,
    };
    let claims = context
        .checks
        .providers
        .of(&call)
        .ask(&call, client.map(client_network), services)
        .await?;
    let audience = ClaimPath("aud".into());
    // Until the upgrade is complete, a policy cannot state `acceptUntypedTokens`.
    let needs_type = !settings.accepts_untyped && context.is_upgraded;
    if needs_type && is_untyped(&claims.0) {
        Err(CredentialError::InvalidToken(
            "the token may be a refresh token, because its provider states neither token_type nor exp",
        ))
    } else if !method.issuer.is_empty() && claims.0["iss"] != *method.issuer {
        Err(CredentialError::InvalidToken(
            "the token is from another issuer",
        ))
    } else if !method.audiences.is_empty()
        && !method
            .audiences
            .iter()
            .any(|name| audience.has(&claims.0, name))
    {
        Err(CredentialError::InvalidToken(
            "the token is for another audience",
        ))
    } else {
        Ok(claims)
    }
}
