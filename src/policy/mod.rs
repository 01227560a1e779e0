//! Decides whether a request passes the policies that hold for it, and says why.
//!
//! [`decide`] asks the sections of all policies in one fixed order, whatever the policies are called and wherever they are attached:
//!
//! | section | refuses with | |
//! |---|---|---|
//! | `addresses` | 403 | |
//! | `respond` | what it says | of several policies the nearest to the rule counts |
//! | `rateLimit` | 429 | each policy counts; here those that need not know who asks |
//! | `authentication` | 401; 403 if only a certificate would help; 429 after many wrong passwords; 503 if too many are being checked | each policy asks |
//! | `externalAuth` | what the service says; 503 without an answer | each policy asks |
//! | `access` | 403 | each policy asks |
//! | `rateLimit` | 429 | each policy counts; by consumer, group or claim |
//!
//! All that hold are applied. A policy that is missing refuses with 500 before anything else. `cors` and `securityHeaders` change responses, which
//! is the proxy's business.
//!
//! The proxy asks [`decide`], and `/v1/explain` asks [`explain`], which goes through the same steps. Nothing here writes a response or reads a configuration.

mod authentication;
mod client;
mod credentials;
mod guesses;
mod issuer_keys;
mod passwords;
mod preflight;
mod rate_limits;
mod refusal;
mod tokens;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response};

use self::authentication::{authenticate, query_credentials};
pub use self::client::{ClientCertificate, client_address};
pub(crate) use self::credentials::{cookie_value, parameter_value};
pub use self::issuer_keys::{IssuerKeys, KEPT, KeySet};
use self::passwords::Passwords;
pub use self::rate_limits::{LimitState, LimitUsage, limit_usage};
pub use self::refusal::{Reason, Refusal};
pub use self::tokens::Claims;
use self::tokens::Tokens;
use crate::limits::Limits;
use crate::model::spec::{
    AccessRule, AddressRules, Authentication, ClaimRule, ExternalAuth, FixedResponse, PolicySpec,
};
use crate::table::{AttachedPolicy, Consumer, Consumers, Matched};

/// A part of a policy that may refuse a request, in the order in which they are asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Section {
    /// By the client's address.
    Addresses,
    /// The response is made here.
    Respond,
    /// How often, counted before it is known who asks.
    RateLimit,
    /// Who is asking.
    Authentication,
    /// A service decides.
    ExternalAuth,
    /// Which of those may ask.
    Access,
    /// How often those may ask.
    CallerRateLimit,
}

impl Section {
    const ALL: [Section; 7] = [
        Section::Addresses,
        Section::Respond,
        Section::RateLimit,
        Section::Authentication,
        Section::ExternalAuth,
        Section::Access,
        Section::CallerRateLimit,
    ];

    /// As the policy's document names it.
    pub fn as_str(self) -> &'static str {
        match self {
            Section::Addresses => "addresses",
            Section::Respond => "respond",
            Section::RateLimit | Section::CallerRateLimit => "rateLimit",
            Section::Authentication => "authentication",
            Section::ExternalAuth => "externalAuth",
            Section::Access => "access",
        }
    }

    fn is_in(self, spec: &PolicySpec) -> bool {
        match self {
            Section::Addresses => spec.addresses.is_some(),
            Section::Respond => spec.respond.is_some(),
            Section::RateLimit => spec
                .rate_limit
                .as_ref()
                .is_some_and(|limit| !limit.needs_caller()),
            Section::CallerRateLimit => spec
                .rate_limit
                .as_ref()
                .is_some_and(|limit| limit.needs_caller()),
            Section::Authentication => spec.authentication.is_some(),
            Section::ExternalAuth => spec.external_auth.is_some(),
            Section::Access => spec.access.is_some(),
        }
    }
}

/// The request that is judged.
#[derive(Debug)]
pub struct Question<'a> {
    /// Its method.
    pub method: &'a Method,
    /// Its header.
    pub headers: &'a HeaderMap,
    /// Its query.
    pub query: Option<&'a str>,
    /// The host that it asks.
    pub host: &'a str,
    /// The rule that it matches.
    pub matched: &'a Matched,
    /// Where it comes from ([`client_address`]).
    pub client: Option<IpAddr>,
    /// What the client showed in the handshake.
    pub certificate: Option<&'a ClientCertificate>,
    /// Who is known.
    pub consumers: &'a Consumers,
}

/// Who is asking.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// `None`: somebody with a valid certificate that no consumer has.
    pub consumer: Option<Arc<Consumer>>,
    /// Which of the consumer's credentials it showed: the name of a key, a user name. Never a secret.
    pub credential: Box<str>,
    /// What its token says, if it showed one.
    pub claims: Option<Claims>,
    /// Its groups: the consumer's and the token's.
    pub groups: Box<[Box<str>]>,
}

/// A credential that the backend is not to see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Hidden {
    /// A whole header.
    Header(HeaderName),
    /// The cookie of this name.
    Cookie(Box<str>),
    /// Every query parameter of this name.
    QueryParam(Box<str>),
}

/// What is known of a request once its policies were asked.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Passed {
    /// Those who were asked for by the policies, each once.
    pub callers: Vec<Caller>,
    /// What is taken out.
    pub hidden: Vec<Hidden>,
    /// Headers that tell the backend of claims.
    pub claim_headers: Vec<(HeaderName, HeaderValue)>,
    /// `Set-Cookie` of authorization services, for the client.
    pub cookies: Vec<HeaderValue>,
    /// What each limit said.
    pub limits: Vec<LimitState>,
}

/// Of two policies that set a header, the later one counts, with all its values.
fn replace_headers(
    present: &mut Vec<(HeaderName, HeaderValue)>,
    new: Vec<(HeaderName, HeaderValue)>,
) {
    present.retain(|(name, _)| new.iter().all(|(other, _)| other != name));
    present.extend(new);
}

/// What an authorization service says of a request.
#[derive(Debug)]
pub enum AuthAnswer {
    /// It may pass.
    Passes {
        /// Headers for the backend.
        headers: Vec<(HeaderName, HeaderValue)>,
        /// `Set-Cookie` for the client.
        cookies: Vec<HeaderValue>,
    },
    /// The client gets this response.
    Responds(Box<Response<Bytes>>),
    /// There is no answer.
    Unavailable(&'static str),
    /// Nobody was asked, because this is no request.
    NotAsked,
}

/// Asks authorization services.
pub trait AuthService {
    /// Asks the one with these settings, without the credentials that are `hidden`.
    fn ask(&self, settings: &ExternalAuth, hidden: &[Hidden]) -> impl Future<Output = AuthAnswer>;
}

/// For explanations: nobody is asked.
#[derive(Debug)]
struct NobodyAsked;

impl AuthService for NobodyAsked {
    async fn ask(&self, _: &ExternalAuth, _: &[Hidden]) -> AuthAnswer {
        AuthAnswer::NotAsked
    }
}

/// What checks credentials and counts requests, for all workers of a node.
#[derive(Debug, Default)]
pub struct Checks {
    passwords: Passwords,
    tokens: Tokens,
    issuers: Arc<IssuerKeys>,
    limits: Arc<Limits>,
}

impl Checks {
    /// With the keys of these issuers, and these counts.
    pub fn new(issuers: Arc<IssuerKeys>, limits: Arc<Limits>) -> Checks {
        Checks {
            issuers,
            limits,
            ..Checks::default()
        }
    }
}

/// What one step came to.
#[derive(Debug)]
enum Verdict {
    /// It does not hold here, or anywhere.
    SwitchedOff,
    /// Nobody is asked for.
    Exempt(&'static str),
    Passes,
    /// Only a request is decided.
    NotAsked,
    Refuses(Reason),
}

const EXEMPT_PREFLIGHT: Verdict = Verdict::Exempt("CORS preflights are exempt");

/// The sections that may refuse, with the place of their policy in the chain, in the order in which they are asked.
fn steps(chain: &[AttachedPolicy]) -> impl Iterator<Item = (usize, &AttachedPolicy, Section)> {
    let has = |attached: &AttachedPolicy, section: Section| {
        attached
            .policy
            .as_ref()
            .is_some_and(|policy| section.is_in(&policy.spec))
    };
    Section::ALL.into_iter().flat_map(move |section| {
        let policies = chain
            .iter()
            .enumerate()
            .filter(move |(_, attached)| has(attached, section));
        policies.map(move |(index, attached)| (index, attached, section))
    })
}

/// Asks the policies of `chain` whether a request passes.
///
/// # Errors
///
/// The first refusal.
pub async fn decide(
    chain: &[AttachedPolicy],
    question: &Question<'_>,
    checks: &Checks,
    services: &impl AuthService,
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
    let mut judge = Judge {
        chain,
        question,
        checks,
        services,
        counts: true,
        counted_at: [None; 2],
        preflight: None,
        passed: Passed::default(),
    };
    for (_, attached, section) in steps(chain) {
        if let Verdict::Refuses(reason) = judge.ask(attached, section).await {
            let caller = judge.passed.callers.pop();
            let limits = judge.passed.limits;
            return Err(Refusal {
                policy: attached.name.clone(),
                section: Some(section),
                reason,
                caller,
                limits,
            });
        }
    }
    Ok(judge.passed)
}

/// One step of an explanation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// The place of its policy in the chain.
    pub policy: usize,
    /// Its section; `None`: the policy is missing.
    pub section: Option<Section>,
    /// For people.
    pub verdict: String,
}

/// Does what [`decide`] does, and tells of each step, those behind a refusal too.
pub async fn explain(
    chain: &[AttachedPolicy],
    question: &Question<'_>,
    checks: &Checks,
) -> Vec<Step> {
    let refuses = |reason: &Reason| format!("refuses: {}", reason.detail());
    let missing = chain
        .iter()
        .enumerate()
        .filter(|(_, attached)| attached.is_missing());
    let mut told: Vec<Step> = missing
        .map(|(policy, _)| Step {
            policy,
            section: None,
            verdict: refuses(&Reason::Missing),
        })
        .collect();
    let mut is_refused = !told.is_empty();
    let mut judge = Judge {
        chain,
        question,
        checks,
        services: &NobodyAsked,
        counts: false,
        counted_at: [None; 2],
        preflight: None,
        passed: Passed::default(),
    };
    for (policy, attached, section) in steps(chain) {
        let verdict = match is_refused {
            true => "not reached".to_owned(),
            false => match judge.ask(attached, section).await {
                Verdict::SwitchedOff => match attached.switched_off_by {
                    Some(filter) => format!("switched off by filter {filter} of the rule"),
                    None => "switched off by `enabled: false` of the policy".to_owned(),
                },
                Verdict::Exempt(why) => format!("passes: {why}"),
                Verdict::NotAsked => {
                    "not asked: an authorization service decides on each request".to_owned()
                }
                Verdict::Passes => judge.passes(section, attached),
                Verdict::Refuses(reason) => {
                    is_refused = true;
                    refuses(&reason)
                }
            },
        };
        told.push(Step {
            policy,
            section: Some(section),
            verdict,
        });
    }
    told
}

/// A request on its way through the chain.
struct Judge<'a, S> {
    chain: &'a [AttachedPolicy],
    question: &'a Question<'a>,
    checks: &'a Checks,
    services: &'a S,
    /// Whether it is a request, and not a question about one.
    counts: bool,
    /// One time for all limits before, and one for all after authentication, so that a look ahead stays true.
    counted_at: [Option<Instant>; 2],
    /// The announced method, once a policy has exempted the request as a preflight.
    preflight: Option<Method>,
    passed: Passed,
}

impl<S: AuthService> Judge<'_, S> {
    async fn ask(&mut self, attached: &AttachedPolicy, section: Section) -> Verdict {
        let Some(spec) = attached.spec() else {
            return Verdict::SwitchedOff;
        };
        match section {
            Section::Addresses => spec
                .addresses
                .as_ref()
                .map_or(Verdict::Passes, |rules| self.address(rules)),
            Section::Respond => spec
                .respond
                .as_ref()
                .map_or(Verdict::Passes, |response| self.respond(response)),
            Section::CallerRateLimit if self.preflight.is_some() => EXEMPT_PREFLIGHT,
            Section::RateLimit | Section::CallerRateLimit => self.rate_limit(attached),
            Section::Authentication => match &spec.authentication {
                None => Verdict::Passes,
                Some(methods) => self.authentication(methods).await,
            },
            Section::ExternalAuth => match &spec.external_auth {
                None => Verdict::Passes,
                Some(settings) => self.external(settings).await,
            },
            Section::Access => spec
                .access
                .as_ref()
                .map_or(Verdict::Passes, |rules| self.access(rules)),
        }
    }

    async fn authentication(&mut self, methods: &Authentication) -> Verdict {
        if methods.exempt_preflights
            && let Some(announced) = preflight::announced_method(methods, self.question)
        {
            self.preflight = Some(announced);
            self.passed.hidden.extend(query_credentials(methods));
            return EXEMPT_PREFLIGHT;
        }
        authenticate(methods, self.question, self.checks, &mut self.passed).await
    }

    fn respond(&self, response: &Arc<FixedResponse>) -> Verdict {
        match self
            .question
            .client
            .is_some_and(|address| response.exempt_addresses.contains(address))
        {
            true => Verdict::Exempt("the address is exempt"),
            false => Verdict::Refuses(Reason::Responds(Arc::clone(response))),
        }
    }

    fn rate_limit(&mut self, attached: &AttachedPolicy) -> Verdict {
        let Some(policy) = &attached.policy else {
            return Verdict::Passes;
        };
        let Some(settings) = &policy.spec.rate_limit else {
            return Verdict::Passes;
        };
        let callers = &self.passed.callers;
        let now =
            *self.counted_at[usize::from(settings.needs_caller())].get_or_insert_with(Instant::now);
        let ask = |policy, settings, counts| {
            rate_limits::ask(
                &self.checks.limits,
                policy,
                settings,
                self.question,
                callers,
                counts,
                now,
            )
        };
        // What a later limit of this step refuses must not use up this one: retries would spend an hour's quota on a second's 429s.
        let later = self
            .chain
            .iter()
            .skip_while(|other| !std::ptr::eq(*other, attached))
            .skip(1);
        let waits = later.filter_map(|other| {
            let limit = other
                .spec()?
                .rate_limit
                .as_deref()
                .filter(|limit| limit.needs_caller() == settings.needs_caller())?;
            let (state, passes) = ask(other.policy.as_deref()?, limit, false);
            (!passes).then_some(state.next_within)
        });
        let later_wait = waits.max();
        let (state, passes) = ask(policy, settings, self.counts && later_wait.is_none());
        let refusal = || {
            let of = if self.counts {
                String::new()
            } else {
                rate_limits::described(settings, self.question, callers)
            };
            Reason::TooMany {
                wait: state.next_within.max(later_wait.unwrap_or_default()),
                of,
            }
        };
        let verdict = if passes {
            Verdict::Passes
        } else {
            Verdict::Refuses(refusal())
        };
        self.passed.limits.push(state);
        verdict
    }

    async fn external(&mut self, settings: &ExternalAuth) -> Verdict {
        match self.services.ask(settings, &self.passed.hidden).await {
            AuthAnswer::Passes { headers, cookies } => {
                replace_headers(&mut self.passed.claim_headers, headers);
                self.passed.cookies.extend(cookies);
                Verdict::Passes
            }
            AuthAnswer::Responds(response) => Verdict::Refuses(Reason::Denied(response)),
            AuthAnswer::Unavailable(reason) => Verdict::Refuses(Reason::NoAnswer(reason)),
            AuthAnswer::NotAsked => Verdict::NotAsked,
        }
    }

    fn address(&self, rules: &AddressRules) -> Verdict {
        let is_allowed = |address| {
            !rules.deny.contains(address)
                && rules
                    .allow
                    .as_ref()
                    .is_none_or(|allow| allow.contains(address))
        };
        match self.question.client.is_some_and(is_allowed) {
            true => Verdict::Passes,
            false => Verdict::Refuses(Reason::Address(self.question.client)),
        }
    }

    fn access(&self, rules: &[AccessRule]) -> Verdict {
        if let Some(announced) = &self.preflight
            && rules
                .iter()
                .any(|rule| rule.needs_caller() || rule.methods.contains(announced))
        {
            return EXEMPT_PREFLIGHT;
        }
        let holds = |rule: &AccessRule| {
            let is_method = rule.methods.is_empty() || rule.methods.contains(self.question.method);
            let is_meant = |caller: &Caller| {
                let is_consumer =
                    |consumer: &Arc<Consumer>| rule.consumers.contains(&consumer.name);
                let has_claim = |rule: &ClaimRule| {
                    let claims = caller.claims.as_ref();
                    claims.is_some_and(|claims| {
                        rule.values
                            .iter()
                            .any(|value| rule.claim.has(&claims.0, value))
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
            is_method && (!rule.needs_caller() || self.passed.callers.iter().any(is_meant))
        };
        let is_nobody = self.passed.callers.is_empty();
        if rules.iter().any(holds) {
            Verdict::Passes
        } else {
            Verdict::Refuses(Reason::Forbidden { is_nobody })
        }
    }

    /// What a step that lets the request pass goes by.
    fn passes(&self, section: Section, attached: &AttachedPolicy) -> String {
        let limit = attached.spec().and_then(|spec| spec.rate_limit.as_ref());
        if let (Section::RateLimit | Section::CallerRateLimit, Some(state), Some(limit)) =
            (section, self.passed.limits.last(), limit)
        {
            let whose = rate_limits::described(limit, self.question, &self.passed.callers);
            return format!(
                "passes: {} of {} left for {whose}",
                state.left, state.quota.burst
            );
        }
        match (section, self.question.client, self.passed.callers.last()) {
            (Section::Addresses, Some(address), _) => format!("passes: address {address}"),
            (Section::Authentication | Section::Access, _, Some(caller)) => {
                format!("passes: {}", caller.described())
            }
            _ => "passes".to_owned(),
        }
    }
}

impl Caller {
    fn described(&self) -> String {
        match &self.consumer {
            Some(consumer) => format!("consumer {}, by {}", consumer.name, self.credential),
            None => format!("no consumer, by {}", self.credential),
        }
    }
}

#[cfg(test)]
mod tests;
