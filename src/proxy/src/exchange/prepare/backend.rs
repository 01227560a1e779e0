//! Chooses the backend for a request.

use std::borrow::Cow;
use std::rc::Rc;
use std::sync::Arc;

use http::header::HOST;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, StatusCode};
use raftgate_model::Name;
use raftgate_model::header_value;
use raftgate_model::spec::{Failover, Files, Filter, HeaderEdits, PathModifier};
use raftgate_table::decision::Decision;
use raftgate_table::{AttachedPolicy, Attachment, Certificate, Matched, Policy, Service, Snapshot};
use raftgate_upstream::Endpoint;
use raftgate_upstream::balance::{choose, stable_hash};

use super::first_report::await_first_report;
use super::session::Session;
use super::variables::Variables;
use crate::connection::Downstream;
use crate::exchange::Routed;
use crate::exchange::wait::Restart;
use crate::message::filter;
use crate::message::sub_path::{SubPath, after_prefix, is_same_host};

/// The backend chosen for a request.
pub(crate) struct Backend<'a> {
    pub(crate) matched: &'a Matched,
    /// The service, from the snapshot that matched the request.
    pub(crate) service: Arc<Service>,
    /// The client certificate for the service's endpoints, from the same snapshot.
    pub(crate) certificate: Option<Arc<Certificate>>,
    /// The filters of the rule.
    pub(crate) rule_filters: Cow<'a, [Filter]>,
    /// The filters that apply only to this backend.
    pub(crate) filters: Cow<'a, [Filter]>,
    /// The client's session, if the rule has `sessionPersistence`.
    pub(crate) session: Option<Box<Session<'a>>>,
    /// The hash of the request's key, if the service uses consistent hashing.
    pub(crate) key: Option<u64>,
    /// The path below which the backend is published, if a filter adapts its responses to that.
    pub(crate) sub_path: Option<Box<SubPath>>,
    /// The policies of the request.
    pub(crate) policies: &'a [AttachedPolicy],

    /// Whether the endpoints of another service have failed to serve the request.
    pub(crate) has_failed_over: bool,
    /// The means to start again after a wait, if the request has a copy.
    pub(in crate::exchange) restart: Option<Rc<Restart>>,
    rare: Option<Box<Rare<'a>>>,
}

/// The facts that few requests have.
#[derive(Default)]
struct Rare<'a> {
    /// The header modifiers of the policies, closest last.
    modifiers: Vec<Arc<Policy>>,
    /// The query after the rule's `QueryModifier`.
    query: Option<String>,
    /// The fallbacks that replace a prefix, in order.
    prefixes: Vec<&'a Failover>,
}

/// The parts of a [`Backend`] that a request needs after its exchange has ended.
pub(crate) struct DetachedBackend {
    service: Arc<Service>,
    certificate: Option<Arc<Certificate>>,
    filters: Vec<Filter>,
    key: Option<u64>,
}

impl DetachedBackend {
    pub(crate) fn attach(self, matched: &Matched) -> Backend<'_> {
        Backend {
            matched,

            service: self.service,
            certificate: self.certificate,
            rule_filters: Cow::Owned(self.filters),
            filters: Cow::Borrowed(&[]),
            policies: &[],
            has_failed_over: false,
            session: None,
            key: self.key,
            sub_path: None,
            restart: None,
            rare: None,
        }
    }
}

impl<'a> Backend<'a> {
    /// Returns the backend for the target of a decision, if it has one.
    #[inline]
    pub(crate) fn of(
        matched: &'a Matched,
        decision: &'a Decision<'a>,
        session: Option<&Session<'a>>,
    ) -> Option<Backend<'a>> {
        let target = decision.target.as_ref()?;
        Some(Backend {
            matched,
            certificate: target.certificate.cloned(),
            service: Arc::clone(target.service),
            rule_filters: Cow::Borrowed(&matched.rule.rule.filters),
            filters: Cow::Borrowed(&target.reference.filters),
            session: session.and_then(|session| session.at(target)),
            key: None,
            sub_path: None,
            restart: None,
            policies: &decision.policies,

            has_failed_over: target.has_failed_over,
            rare: target.has_failed_over.then(|| {
                Box::new(Rare {
                    prefixes: matched.prefixes_to(target),
                    ..Rare::default()
                })
            }),
        })
    }

    pub(crate) fn detached(&self) -> DetachedBackend {
        DetachedBackend {
            service: Arc::clone(&self.service),
            certificate: self.certificate.clone(),
            filters: self.all_filters().concat(),
            key: self.key,
        }
    }

    /// Returns the table that has matched the request.
    pub(crate) fn table(&self) -> &'a Snapshot {
        &self.matched.snapshot
    }

    pub(crate) fn files(&self) -> Option<&Files> {
        self.service.spec.files.as_deref()
    }

    pub(crate) fn has_idle_timeout(&self) -> bool {
        self.matched.rule.rule.timeouts().idle.is_some()
    }

    /// Returns the query that replaces the client's.
    pub(crate) fn query(&self) -> Option<&str> {
        self.rare.as_ref()?.query.as_deref()
    }

    /// Returns the fallback's path for the one that the first service would get, if they may differ.
    pub(crate) fn fallback_path(&self, path: &str) -> Option<String> {
        let prefixes = &self
            .rare
            .as_ref()
            .filter(|rare| !rare.prefixes.is_empty())?
            .prefixes;
        Some(prefixes.iter().fold(path.to_owned(), |path, failover| {
            failover.path_for(&path).unwrap_or(path)
        }))
    }

    /// Returns the target that the fallback's own guards see, if a prefix is replaced.
    pub(crate) fn fallback_target(&self, target: &PathAndQuery) -> Option<PathAndQuery> {
        let mut lists = self
            .all_filters()
            .into_iter()
            .rev()
            .filter(|_| self.has_failed_over);
        let rewritten =
            lists.find_map(|filters| self.matched.rewritten_path(filters, target.path()));
        let mut text = self.fallback_path(rewritten.as_deref().unwrap_or(target.path()))?;
        text.extend(target.query().into_iter().flat_map(|query| ["?", query]));
        text.try_into().ok()
    }

    /// Maps a URL of an endpoint with credentials to the gateway, because a client would take its own key there.
    pub(crate) fn public_location(&self, location: &HeaderValue) -> Option<HeaderValue> {
        self.service.spec.credentials.as_ref()?;
        let (scheme, rest) = str::from_utf8(location.as_bytes()).ok()?.split_once("//")?;
        ["", "http:", "https:"]
            .iter()
            .find(|own| own.eq_ignore_ascii_case(scheme))?;
        let (host, target) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        self.service
            .endpoints()
            .iter()
            .find(|endpoint| is_same_host(&endpoint.address, host))?;
        let of_fallbacks = self
            .rare
            .iter()
            .flat_map(|rare| rare.prefixes.iter().rev())
            .flat_map(|failover| &failover.prefixes);
        let of_rule = match self
            .all_filters()
            .into_iter()
            .rev()
            .find_map(|filters| filter::url_rewrite(filters)?.path.as_ref())
        {
            Some(PathModifier::ReplacePrefixMatch(new)) => Some(
                [&*self.matched.route_match().path.value, &**new]
                    .map(|prefix| prefix.trim_end_matches('/')),
            ),
            _ => None,
        };
        let pairs = of_fallbacks
            .map(|pair| pair.each_ref().map(String::as_str))
            .chain(of_rule);
        let target = pairs.fold(target.to_owned(), |target, [old, new]| {
            after_prefix(&target, new)
                .map(|rest| [old, rest].concat())
                .unwrap_or(target)
        });
        // Browsers would read a second slash as the start of another host.
        header_value(format!("/{}", target.trim_start_matches(['/', '\\']))).ok()
    }

    /// Returns the edits of response headers, in the order in which they apply.
    pub(crate) fn edits(&self) -> impl Iterator<Item = &HeaderEdits> {
        let of_policies = self
            .rare
            .iter()
            .flat_map(|it| &it.modifiers)
            .map(|policy| &policy.spec.edits);
        of_policies.chain(self.matched.rule.rule.edits())
    }

    /// Returns true if each attempt must have its endpoint's address as `Host`.
    pub(crate) fn names_endpoint(&self) -> bool {
        // A filter's host is meant for the first service.
        self.service.spec.sends_endpoint_host
            && names_endpoint(
                &self.service,
                if self.has_failed_over {
                    [&[], &[]]
                } else {
                    self.all_filters()
                },
            )
    }

    /// Returns true if a response with this status leads to the service's fallback.
    pub(crate) fn fails_over_on(&self, status: StatusCode) -> bool {
        self.service
            .spec
            .failover
            .as_ref()
            .is_some_and(|failover| failover.codes.contains(&status.as_u16()))
    }

    /// Puts the header modifiers of policies before the filters. Those of a service's policies come
    /// after the rule's filters, so that no mirror gets them.
    pub(crate) fn add_modifiers(&mut self, chain: &[AttachedPolicy]) {
        for attached in chain {
            let Some(modifiers) = attached
                .policy
                .as_ref()
                .filter(|_| attached.spec().is_some_and(|spec| !spec.filters.is_empty()))
            else {
                continue;
            };
            let filters = match attached.from {
                Attachment::Service => self.filters.to_mut(),
                _ => self.rule_filters.to_mut(),
            };
            filters.splice(..0, modifiers.spec.filters.iter().cloned());
            self.rare
                .get_or_insert_default()
                .modifiers
                .insert(0, Arc::clone(modifiers));
        }
    }

    pub(crate) fn speaks_http2(&self) -> bool {
        self.service.spec.protocol.carries_grpc()
    }

    /// Returns the team whose route this is, if that team does not own the service.
    pub(crate) fn foreign_team(&self) -> Option<&Name> {
        let Matched { snapshot, rule, .. } = self.matched;
        snapshot.foreign_team(&rule.route, &self.service.id.name)
    }

    /// Returns the filters of the rule and those of the backend.
    pub(crate) fn all_filters(&self) -> [&[Filter]; 2] {
        [&self.rule_filters, &self.filters]
    }

    /// Returns true if there are no filters and no balancing settings, as for most requests.
    pub(crate) fn is_plain(&self) -> bool {
        self.rule_filters.is_empty()
            && self.filters.is_empty()
            && self.service.spec.load_balancing.is_none()
    }

    /// Computes the values that depend on the request and its caller.
    pub(crate) fn evaluate(&mut self, variables: &Variables<'_>) {
        if let Some(query) = variables.modified_query() {
            self.rare.get_or_insert_default().query = Some(query);
        }
        variables.fill_templates(&mut self.rule_filters);
        variables.fill_templates(&mut self.filters);
        if let Some(variable) = self.service.spec.hash_on() {
            let key = variables.get(variable).filter(|key| !key.is_empty());
            self.key = key.map(|key| stable_hash(&key));
        }
        variables
            .connection
            .worker()
            .follow(&self.service, &self.matched.snapshot);
        self.sub_path = SubPath::of(self.all_filters(), variables.matched);
    }

    /// Waits for the first endpoints of a service that follows a registry.
    pub(crate) async fn await_first_report(&mut self, routed: Routed<'_>) {
        let timeout = routed.matched.rule.rule.timeouts().request;
        self.service = await_first_report(routed.connection.worker(), &self.service, timeout).await;
    }
}

/// Chooses the backend of the client's session, or else one of the rule's backends by weight.
#[inline(always)]
pub(crate) fn choose_backend<'a>(
    connection: &Downstream,
    headers: &HeaderMap,
    matched: &'a Matched,
) -> (Option<usize>, Option<Box<Session<'a>>>) {
    let rule = &matched.rule.rule;
    let references = &rule.backend_refs;
    let session = rule
        .session_persistence()
        .and_then(|settings| Session::of(connection, headers, matched, settings));
    let index = match (&**references, session.as_ref().and_then(|it| it.backend())) {
        (_, Some(pinned)) => Some(pinned),
        ([only], None) if only.weight > 0 => Some(0),
        _ => choose(
            references.iter().map(|reference| reference.weight),
            connection.worker().point(),
        ),
    };
    (index, session)
}

/// Returns true if a service has credentials, or has `hostHeader: Endpoint` and none of `filters` sets the host.
pub(crate) fn names_endpoint(service: &Service, filters: [&[Filter]; 2]) -> bool {
    let sets_host = |filters: &[Filter]| {
        filter::url_rewrite(filters).is_some_and(|it| it.hostname.is_some())
            || filter::names_request_field(filters, &HOST)
    };
    let spec = &service.spec;
    spec.credentials.is_some() || (spec.sends_endpoint_host && !filters.into_iter().any(sets_host))
}

pub(crate) fn set_host(headers: &mut HeaderMap, endpoint: &Endpoint) {
    if let Ok(host) = header_value(endpoint.authority()) {
        headers.insert(HOST, host);
    }
}
