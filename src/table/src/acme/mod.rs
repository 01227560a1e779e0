//! The table's part of ACME: the issuers, the certificates that resources request, the certificates
//! that were issued, and the challenges to which this node responds.
//!
//! Resources and issued certificates are indexed separately, and meet only when a certificate is
//! chosen. An issued certificate is therefore served only while a resource or a route has its host.

mod coverage;
mod issued;
mod issuer;
mod standing;
mod wanted;

use std::sync::Arc;

use imbl::OrdMap;
use raftgate_identity::secrets::Keyring;
use raftgate_model::acme::{CHALLENGE_PATH, Challenge, is_of_acme, ordered_hosts};
use raftgate_model::hostname::specificity;
use raftgate_model::spec::{AcmeRequest, ChallengeKind};
use raftgate_model::{Name, Revision, Status};

use self::issued::{Candidate, IssuedCertificates};
pub use self::issued::{CopiesError, account_url, open_copies, secret_location};
pub use self::issuer::Issuer;
pub use self::standing::{Attempt, Standing, Wait};
pub use self::wanted::{Source, Wanted};

use super::snapshot::Snapshot;

/// A `Certificate` with `acme`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) name: Name,
    pub(super) created_revision: Revision,
    pub(super) is_default: bool,
    pub(super) acme: AcmeRequest,
}

impl Request {
    /// Returns the entries under which the request is indexed.
    fn patterns(&self) -> impl Iterator<Item = &str> {
        let hosts = self.acme.hosts.iter().map(String::as_str);
        hosts.chain(self.is_default.then_some(DEFAULT))
    }
}

/// The pattern under which default certificates are indexed.
pub const DEFAULT: &str = "*";

/// The ACME state of one snapshot. Cloning takes O(1) time.
#[derive(Debug, Clone, Default)]
pub(super) struct Acme {
    pub(super) issuers: OrdMap<Name, Arc<Issuer>>,
    pub(super) requests: OrdMap<Name, Arc<Request>>,
    /// The requests that list each host or wildcard.
    by_pattern: OrdMap<String, Vec<Arc<Request>>>,
    issued: IssuedCertificates,
}

impl Acme {
    pub(super) fn insert_request(&mut self, request: Arc<Request>) {
        for pattern in request.patterns() {
            let requests = self.by_pattern.entry(pattern.to_owned()).or_default();
            requests.push(Arc::clone(&request));
        }
        self.requests.insert(request.name.clone(), request);
    }

    pub(super) fn remove_request(&mut self, name: &Name) {
        let Some(request) = self.requests.remove(name) else {
            return;
        };
        for pattern in request.patterns() {
            let mut requests = self.by_pattern.remove(pattern).unwrap_or_default();
            requests.retain(|other| other.name != *name);
            if !requests.is_empty() {
                self.by_pattern.insert(pattern.to_owned(), requests);
            }
        }
    }

    /// Updates the issued certificates and the challenges to match `status`.
    pub(super) fn follow(&mut self, status: &Status, keyring: &Keyring) {
        self.issued.follow(status, keyring);
    }

    /// Returns the requests that list exactly this host or wildcard, or [`DEFAULT`].
    pub(super) fn requests_of(&self, pattern: &str) -> &[Arc<Request>] {
        self.by_pattern.get(pattern).map_or(&[], Vec::as_slice)
    }

    /// Returns the certificates that can serve `pattern` for a request, best first.
    pub(super) fn issued_for(&self, request: &Request, pattern: &str) -> Vec<Candidate<'_>> {
        let first = request.acme.hosts.first().filter(|_| pattern == DEFAULT);
        let issuer = self.issuers.get(&request.acme.issuer);
        let mut issued = self.issued_by(issuer, first.map_or(pattern, String::as_str));
        if first.is_some() && issued.len() > 1 {
            // The first host may also be in another resource's certificate.
            let hosts = ordered_hosts(&request.acme.hosts);
            issued.sort_by_key(|it| (it.is_former, it.certificate.hosts != hosts));
        }
        issued
    }

    /// Returns the certificates that can serve `pattern` as the host of a route, best first.
    pub(super) fn issued_for_routes(&self, pattern: &str) -> Vec<Candidate<'_>> {
        let issuer = self.issuer_of_routes(pattern);
        issuer.map_or_else(Vec::new, |_| self.issued_by(issuer, pattern))
    }

    /// Returns the certificates that list `pattern`: those of the issuer and its fallback first.
    fn issued_by(&self, issuer: Option<&Arc<Issuer>>, pattern: &str) -> Vec<Candidate<'_>> {
        let issuers = [issuer, issuer.and_then(|it| self.fallback_of(it))];
        let is_current = |server: &str| issuers.iter().flatten().any(|it| it.spec.server == server);
        self.issued.of(pattern, is_current)
    }

    fn fallback_of(&self, issuer: &Issuer) -> Option<&Arc<Issuer>> {
        let fallback = self.issuers.get(issuer.spec.fallback.as_ref()?)?;
        (fallback.spec.server != issuer.spec.server).then_some(fallback)
    }

    /// Returns the issuer whose `routes` match a host most specifically, or else the first by name.
    pub(super) fn issuer_of_routes(&self, host: &str) -> Option<&Arc<Issuer>> {
        let rank = |issuer: &Issuer| {
            let patterns = &issuer.spec.routes.as_ref()?.hostnames;
            let named = patterns
                .iter()
                .map(|pattern| specificity(Some(pattern), host));
            named.max().unwrap_or_else(|| specificity(None, host))
        };
        let ranked = self
            .issuers
            .values()
            .rev()
            .filter_map(|it| Some((rank(it)?, it)));
        ranked
            .max_by_key(|(rank, _)| *rank)
            .map(|(_, issuer)| issuer)
    }

    pub(super) fn has_issued(&self) -> bool {
        !self.issued.is_empty()
    }
}

impl Snapshot {
    /// Returns the status documents from which this snapshot was built.
    pub fn status(&self) -> &Status {
        self.acme.issued.status()
    }

    /// Returns the issuer with this name.
    pub fn acme_issuer(&self, name: &Name) -> Option<&Arc<Issuer>> {
        self.acme.issuers.get(name)
    }

    /// Returns the issuers, by name.
    pub fn acme_issuers(&self) -> impl Iterator<Item = &Arc<Issuer>> {
        self.acme.issuers.values()
    }

    /// Returns true if there is an issuer, or something that an issuer has left behind.
    pub fn uses_acme(&self) -> bool {
        let mut documents = self.status().under("");
        !self.acme.issuers.is_empty() || documents.any(|(key, _)| is_of_acme(key))
    }

    /// Returns the response to a request for `path`, if that is the path of a pending HTTP-01
    /// challenge. The host is ignored, because a proxy in front may have redirected the CA.
    pub fn http_challenge(&self, path: &str) -> Option<&str> {
        let token = path.strip_prefix(CHALLENGE_PATH)?;
        self.challenge(|it| it.kind == ChallengeKind::Http && it.token == token)
            .or_else(|| self.acme.issued.probe(token))
    }

    /// Returns the key authorization of the pending TLS-ALPN-01 challenge for `host`.
    pub fn alpn_challenge(&self, host: &str) -> Option<&str> {
        self.challenge(|it| it.kind == ChallengeKind::TlsAlpn && it.host == host)
    }

    /// Returns true if the CA or a probe may be about to fetch the response to an HTTP-01 challenge for `host`.
    pub fn awaits_http_challenge(&self, host: &str) -> bool {
        self.challenge(|it| it.kind == ChallengeKind::Http && it.host.eq_ignore_ascii_case(host))
            .is_some()
            || self.acme.issued.is_probed(host)
    }

    fn challenge(&self, is_wanted: impl Fn(&Challenge) -> bool) -> Option<&str> {
        let found = self
            .acme
            .issued
            .challenges()
            .iter()
            .find(|it| is_wanted(it));
        found.map(|challenge| challenge.key_authorization.as_str())
    }

    /// Returns the reason why this node cannot use the issued certificate with this ID.
    pub fn issued_error(&self, id: &str) -> Option<&str> {
        self.acme.issued.error(id)
    }
}
