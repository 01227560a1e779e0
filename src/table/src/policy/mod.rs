//! Decides whether a request passes the policies that apply to it, and explains why.
//!
//! [`decide`] evaluates the sections of all policies in a fixed order, regardless of the policies'
//! names and where they are attached:
//!
//! | section | rejects with | notes |
//! |---|---|---|
//! | `addresses` | 403 | |
//! | `respond` | the configured response | the policy closest to the rule wins |
//! | `concurrency`, `rateLimit` | 429 | limits that do not depend on the caller |
//! | `authentication` | 401, 403, 429 or 503 | see below; 403 for a blocked consumer |
//! | `externalAuth` | the service's response | 503 if the service does not respond |
//! | `access` | 403 | |
//! | `concurrency`, `rateLimit` | 429 | limits by consumer, group or claim |
//!
//! Authentication normally rejects with 401. It uses 403 if only a client certificate would be
//! accepted, 429 after too many wrong passwords, and 503 if too many passwords are being checked.
//!
//! Every applicable policy is enforced. If a policy is missing, the request fails closed with 500
//! before any other check. `cors` and `securityHeaders` only modify responses, so the proxy handles
//! them.
//!
//! The proxy calls [`decide`]. `/v1/explain` calls [`explain`], which runs the same steps. This
//! module neither writes responses nor reads the configuration.

mod authentication;
mod bearer;
mod cache_needs;
mod caching;
mod client;
mod confinement;
mod connections;
mod consumer_tokens;
mod credentials;
mod explanation;
mod fairness;
mod grants;
mod guesses;
mod hashes;
mod introspection;
mod issuer_keys;
mod key_owner;
mod logouts;
mod passwords;
mod preflight;
mod rate_limits;
mod refusal;
mod sections;
mod services;
mod session_claims;
mod session_tokens;
mod sessions;
mod strangers;
mod token_cache;
mod tokens;
mod withheld;

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use http::{HeaderMap, HeaderName, HeaderValue, Method};
use raftgate_base::limits::Limits;
use raftgate_model::Name;
use raftgate_model::spec::{
    AccessRule, AddressRules, Authentication, ClaimRule, ExternalAuth, FixedResponse,
};
use raftgate_overload::{Place, Places};

pub use self::authentication::NO_CREDENTIAL;
use self::authentication::{Context, authenticate, query_credentials};
pub use self::cache_needs::{
    NeededParameters, is_keyed_by_caller, keep_header, keeping_needed_headers,
};
pub use self::caching::{
    Audience, cache_bypass, has_unkeyed_cookie, identity_by_rule, is_impersonal, keyed_cookies,
    may_be_credential, personal_template, remove_ignored, withheld_headers,
};
pub use self::client::{ClientCertificate, client_address};
pub use self::confinement::Confinement;
pub use self::connections::{Closed, Connection, section_for_requests};
pub use self::credentials::{cookie_value, cookie_values, parameter_value};
pub use self::explanation::{CheckedStep, explain_passed};
pub use self::explanation::{Step, explain};
pub use self::fairness::Standing;
pub use self::grants::Grant;
pub use self::issuer_keys::{IssuerKeys, KEPT, KeySet, Provider};
pub use self::key_owner::key_owner;
pub use self::logouts::{LogoutQueue, QueuedLogout};
use self::passwords::Passwords;
pub use self::rate_limits::{LimitState, LimitUsage, limit_usage};
pub use self::refusal::{Reason, Refusal};
pub use self::sections::{Section, steps};
use self::services::NoAuthService;
pub use self::services::{AuthAnswer, AuthService, IntrospectionCall};
pub use self::session_claims::User;
pub use self::session_tokens::SessionTokens;
pub use self::sessions::{
    CROSS_ORIGIN, LOGIN_COOKIE_PREFIX, LOGOUT_MARK_PREFIX, Session, SessionCookies, SessionError,
    Sessions, is_cross_origin, login_cookie, login_cookies,
};
pub use self::strangers::ADDRESS as STRANGER;
pub use self::strangers::section_against_strangers;
pub use self::tokens::Claims;
use self::tokens::Tokens;
pub use self::tokens::{Purpose, TokenError, UNKNOWN_KEY, denies_email, unverified_claims};
pub use self::withheld::{IdentityHeaders, hide};

use crate::{AttachedPolicy, Consumer, Consumers, Matched};

/// The request to evaluate.
#[derive(Debug)]
pub struct Question<'a> {
    /// The request method.
    pub method: &'a Method,
    /// The request headers.
    pub headers: &'a HeaderMap,
    /// The query string.
    pub query: Option<&'a str>,
    /// The requested host.
    pub host: &'a str,
    /// The rule that matched the request.
    pub matched: &'a Matched,
    /// The client's address ([`client_address`]).
    pub client: Option<IpAddr>,
    /// The client certificate from the TLS handshake.
    pub certificate: Option<&'a ClientCertificate>,
    /// The known consumers.
    pub consumers: &'a Consumers,
}

/// An authenticated caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// The consumer, or `None` if the certificate or token is valid but does not belong to a
    /// consumer.
    pub consumer: Option<Arc<Consumer>>,
    /// A description of the credential used, such as a key name or username. Never a secret.
    pub credential: Box<str>,
    /// The claims of the caller's token, if any.
    pub claims: Option<Claims>,
    /// The groups of the consumer and of the token.
    pub groups: Box<[Box<str>]>,
}

/// A credential to remove before the request reaches the backend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Hidden {
    /// A whole header.
    Header(HeaderName),
    /// The cookie with this name.
    Cookie(Box<str>),
    /// Every query parameter with this name.
    QueryParam(Box<str>),
}

/// The result of evaluating the policies for a request that passed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Passed {
    /// The authenticated callers, without duplicates.
    pub callers: Vec<Caller>,
    /// The credentials to remove from the request.
    pub hidden: Vec<Hidden>,
    /// The headers that pass claims to the backend.
    pub claim_headers: Vec<(HeaderName, HeaderValue)>,
    /// The `Set-Cookie` values from authorization services, to be sent to the client.
    pub cookies: Vec<HeaderValue>,
    /// The state of each evaluated rate limit.
    pub limits: Vec<LimitState>,
    /// The places of `concurrency`, which the request must keep until it ends.
    pub places: Vec<Arc<Place>>,
    /// The sections with `reportOnly` that would have refused the request, with their policies.
    pub unrefused: Vec<(Name, Section)>,
}

/// Adds the `new` headers, replacing any existing headers with the same names. If two policies set
/// a header, the later policy wins.
fn replace_headers(
    present: &mut Vec<(HeaderName, HeaderValue)>,
    new: Vec<(HeaderName, HeaderValue)>,
) {
    present.retain(|(name, _)| new.iter().all(|(other, _)| other != name));
    present.extend(new);
}

/// The credential verifiers and rate limit counters that all workers of a node share.
#[derive(Debug, Default)]
pub struct Checks {
    passwords: Passwords,
    tokens: Tokens,
    providers: introspection::Providers,
    issuers: Arc<IssuerKeys>,
    limits: Arc<Limits>,
    places: Arc<Places>,
}

impl Checks {
    /// Creates checks that use these issuer keys, rate limit counters and places.
    pub fn new(issuers: Arc<IssuerKeys>, limits: Arc<Limits>, places: Arc<Places>) -> Checks {
        Checks {
            issuers,
            limits,
            places,
            ..Checks::default()
        }
    }
}

/// The result of one step.
#[derive(Debug)]
enum StepOutcome {
    /// The policy is disabled, for this rule or globally.
    SwitchedOff,
    /// The request is exempt. The value gives the reason.
    Exempt(&'static str),
    Passes,
    /// The step is skipped, because it only runs for real requests.
    NotAsked,
    Refuses(Reason),
}

/// The maximum number of login cookies that are removed from a request. Browsers keep at most 180
/// cookies for a site.
const LOGIN_COOKIES_MAX: usize = 200;

const EXEMPT_PREFLIGHT: StepOutcome = StepOutcome::Exempt("CORS preflights are exempt");

/// Evaluates the policies of `chain` for a request.
///
/// # Errors
///
/// Returns the first rejection.
pub async fn decide(
    chain: &[AttachedPolicy],
    question: &Question<'_>,
    checks: &Checks,
    services: &impl AuthService,
) -> Result<Passed, Refusal> {
    decide_confined(
        chain,
        question,
        checks,
        services,
        &mut Confinement::default(),
        &[],
    )
    .await
}

/// Works like [`decide`], and adds the callers that count only in a namespace to `confinement`.
/// The request has already passed the rate limits of the `counted` policies.
///
/// # Errors
///
/// Returns the first rejection.
pub async fn decide_confined(
    chain: &[AttachedPolicy],
    question: &Question<'_>,
    checks: &Checks,
    services: &impl AuthService,
    confinement: &mut Confinement,
    counted: &[Name],
) -> Result<Passed, Refusal> {
    if let Some(missing) = chain.iter().find(|attached| attached.is_missing()) {
        return Err(Refusal {
            policy: missing.name.clone(),
            section: None,
            reason: Reason::Missing,
            caller: None,
            limits: Vec::new(),
        });
    }
    let mut evaluation = Evaluation {
        chain,
        question,
        checks,
        services,
        counts: true,
        counted,
        counted_at: [None; 2],
        preflight: None,
        passed: Passed::default(),
        confinement,
    };
    if question.matched.snapshot.has_logins() {
        let names = login_cookies(question.headers).take(LOGIN_COOKIES_MAX);
        evaluation
            .passed
            .hidden
            .extend(names.map(|(name, _)| Hidden::Cookie(name.into())));
    }
    for (_, attached, section) in steps(chain) {
        if let StepOutcome::Refuses(reason) = evaluation.ask(attached, section).await {
            let caller = evaluation.passed.callers.pop();
            let limits = evaluation.passed.limits;
            return Err(Refusal {
                policy: attached.name.clone(),
                section: Some(section),
                reason,
                caller,
                limits,
            });
        }
    }
    Ok(evaluation.passed)
}

/// The state of a request's evaluation against a policy chain.
struct Evaluation<'a, S> {
    chain: &'a [AttachedPolicy],
    question: &'a Question<'a>,
    checks: &'a Checks,
    services: &'a S,
    /// Whether this is a real request, which counts against rate limits, rather than an
    /// explanation.
    counts: bool,
    /// The policies whose rate limits the request has passed on its way to another service.
    counted: &'a [Name],
    /// One timestamp for all limits before authentication and another for all limits after it, so
    /// that peeking at a later limit gives the same result as applying that limit.
    counted_at: [Option<Instant>; 2],
    /// The announced method, once a policy has exempted the request as a preflight.
    preflight: Option<Method>,
    passed: Passed,
    confinement: &'a mut Confinement,
}

impl<S: AuthService> Evaluation<'_, S> {
    async fn ask(&mut self, attached: &AttachedPolicy, section: Section) -> StepOutcome {
        let Some(spec) = attached.spec() else {
            return StepOutcome::SwitchedOff;
        };
        match section {
            Section::Addresses => spec
                .addresses
                .as_ref()
                .map_or(StepOutcome::Passes, |rules| self.address(rules)),
            Section::Respond => spec
                .respond
                .as_ref()
                .map_or(StepOutcome::Passes, |response| self.respond(response)),
            Section::Concurrency
            | Section::CallerConcurrency
            | Section::RateLimit
            | Section::CallerRateLimit
                if self.counted.contains(&attached.name) =>
            {
                StepOutcome::Passes
            }
            Section::CallerConcurrency | Section::CallerRateLimit if self.preflight.is_some() => {
                EXEMPT_PREFLIGHT
            }
            Section::Concurrency | Section::CallerConcurrency => {
                Box::pin(self.concurrency(attached)).await
            }
            Section::RateLimit | Section::CallerRateLimit => self.rate_limit(attached),
            Section::Authentication => match &spec.authentication {
                None => StepOutcome::Passes,
                Some(methods) => {
                    let access = spec.access.as_deref().unwrap_or_default();
                    match Box::pin(self.authentication(&attached.name, methods, access)).await {
                        StepOutcome::Passes if self.is_blocked() => {
                            StepOutcome::Refuses(Reason::Blocked)
                        }
                        outcome => outcome,
                    }
                }
            },
            Section::ExternalAuth => match &spec.external_auth {
                None => StepOutcome::Passes,
                Some(settings) => Box::pin(self.external(settings)).await,
            },
            Section::Access => spec.access.as_ref().map_or(StepOutcome::Passes, |rules| {
                self.access(&attached.name, rules)
            }),
        }
    }

    async fn authentication(
        &mut self,
        policy: &Name,
        methods: &Authentication,
        access: &[AccessRule],
    ) -> StepOutcome {
        if methods.exempt_preflights
            && let Some(announced) = preflight::announced_method(
                methods,
                self.question.matched.snapshot.key_headers(policy),
                self.question,
            )
        {
            self.preflight = Some(announced);
            self.passed.hidden.extend(query_credentials(methods));
            return EXEMPT_PREFLIGHT;
        }
        let table = &*self.question.matched.snapshot;
        let host = self.question.host;
        let sessions = table.login(policy).map(|login| Sessions {
            table,
            policy,
            login,
            host,
        });
        let namespace = table.namespace_of(policy);
        let consumers = self.question.consumers;
        let question = Question {
            consumers: namespace.map_or(consumers, |it| consumers.of_namespace(it)),
            ..*self.question
        };
        // Equal callers must stay apart if only one of them is confined.
        let keeps_apart = namespace.is_some() || !self.confinement.is_empty();
        let earlier = keeps_apart.then(|| std::mem::take(&mut self.passed.callers));
        let context = Context {
            policy,
            spec: table.policy_spec(policy),
            checks: self.checks,
            is_upgraded: table.is_upgraded(),
            services: self.counts.then_some(self.services),
        };
        let verdict = authenticate(
            methods,
            access,
            sessions,
            &question,
            &context,
            &mut self.passed,
        )
        .await;
        if let Some(earlier) = earlier {
            let count = earlier.len();
            self.passed.callers.splice(..0, earlier);
            if let Some(namespace) = namespace {
                self.confinement
                    .add(count..self.passed.callers.len(), namespace);
            }
        }
        verdict
    }

    /// Returns true if an authenticated consumer is blocked, and counts a real request as a hit.
    fn is_blocked(&self) -> bool {
        let Matched { snapshot, rule, .. } = self.question.matched;
        let mut consumers = self
            .passed
            .callers
            .iter()
            .filter_map(|caller| caller.consumer.as_ref());
        let block = consumers.find_map(|consumer| {
            snapshot
                .blocks()
                .of_consumer(&consumer.name, Some(&rule.route))
        });
        block
            .filter(|_| self.counts)
            .inspect(|block| block.note_hit());
        block.is_some()
    }

    /// Lets a request pass a limit with `reportOnly` that it exceeds.
    fn report(&mut self, policy: &Name, section: Section) -> StepOutcome {
        self.passed.unrefused.push((policy.clone(), section));
        StepOutcome::Exempt("it exceeds the limit, which has `reportOnly`")
    }

    /// Returns the callers that count for a policy.
    fn callers_for(&self, policy: &Name) -> Cow<'_, [Caller]> {
        self.confinement
            .callers_for(&self.passed.callers, self.question.matched, policy)
    }

    fn respond(&self, response: &Arc<FixedResponse>) -> StepOutcome {
        match self
            .question
            .client
            .is_some_and(|address| response.exempt_addresses.contains(address))
        {
            true => StepOutcome::Exempt("the address is exempt"),
            false => StepOutcome::Refuses(Reason::Responds(Arc::clone(response))),
        }
    }

    async fn external(&mut self, settings: &ExternalAuth) -> StepOutcome {
        match self.services.ask(settings, &self.passed.hidden).await {
            AuthAnswer::Passes { headers, cookies } => {
                replace_headers(&mut self.passed.claim_headers, headers);
                self.passed.cookies.extend(cookies);
                StepOutcome::Passes
            }
            AuthAnswer::Responds(response) => StepOutcome::Refuses(Reason::Denied(response)),
            AuthAnswer::Unavailable(reason) => StepOutcome::Refuses(Reason::NoAnswer(reason)),
            AuthAnswer::NotAsked => StepOutcome::NotAsked,
        }
    }

    fn address(&self, rules: &AddressRules) -> StepOutcome {
        if self
            .question
            .client
            .is_some_and(|address| rules.allows(address))
        {
            StepOutcome::Passes
        } else {
            StepOutcome::Refuses(Reason::Address(self.question.client))
        }
    }

    fn access(&self, policy: &Name, rules: &[AccessRule]) -> StepOutcome {
        if let Some(announced) = &self.preflight
            && rules
                .iter()
                .any(|rule| rule.needs_caller() || rule.methods.contains(announced))
        {
            return EXEMPT_PREFLIGHT;
        }
        let callers = self.callers_for(policy);
        let applies = |rule: &AccessRule| {
            let is_method = rule.methods.is_empty() || rule.methods.contains(self.question.method);
            let matches_caller = |caller: &Caller| {
                let is_consumer =
                    |consumer: &Arc<Consumer>| rule.consumers.contains(&consumer.name);
                let has_claim = |wanted: &ClaimRule| {
                    caller.claims.as_ref().is_some_and(|claims| {
                        let mut values = wanted.values.iter();
                        values.any(|value| wanted.claim.has(&claims.0, value))
                            && !claims.is_unverified_for(wanted, rule)
                    })
                };
                (rule.consumers.is_empty() || caller.consumer.as_ref().is_some_and(is_consumer))
                    && (rule.groups.is_empty()
                        || caller
                            .groups
                            .iter()
                            .any(|group| rule.groups.contains(group)))
                    && rule.claims.iter().all(has_claim)
            };
            is_method && (!rule.needs_caller() || callers.iter().any(matches_caller))
        };
        let is_nobody = callers.is_empty();
        if rules.iter().any(applies) {
            StepOutcome::Passes
        } else {
            StepOutcome::Refuses(Reason::Forbidden { is_nobody })
        }
    }
}

impl Caller {
    /// Returns the result of a script's `caller()`.
    pub fn for_scripts(&self) -> serde_json::Value {
        let mut caller = serde_json::json!({"groups": self.groups, "claims": {}});
        if let Some(consumer) = &self.consumer {
            caller["consumer"] = consumer.name.as_str().into();
        }
        if let Some(claims) = &self.claims {
            caller["claims"] = (*claims.0).clone();
        }
        caller
    }

    fn described(&self) -> String {
        match &self.consumer {
            Some(consumer) => format!("consumer {}, by {}", consumer.name, self.credential),
            None => format!("no consumer, by {}", self.credential),
        }
    }
}

#[cfg(test)]
mod tests;
