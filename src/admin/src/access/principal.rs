//! An authenticated client, and the calls and resources that it may use.

use std::sync::Arc;

use itertools::Itertools as _;
use percent_encoding::percent_decode_str;
use raftgate_api::openapi::Right;
use raftgate_checks::{Fact, Finding, Rendered};
use raftgate_model::access::{ANONYMOUS, Credential, Role, Scope, ScopeLimits};
use raftgate_model::spelling::suggestion;
use raftgate_model::{Digest, Kind, Name, Revision, Selection, State, Timestamp};

use super::nodes::ClientNode;
use crate::protocol::problem::Problem;
use crate::protocol::render::Detail;

/// The maximum length of a person's subject in the history.
const SUBJECT_BYTES_MAX: usize = 128;

/// An authenticated client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Principal {
    /// The name of the account, of the token in the node's file, or in the certificate.
    pub(crate) name: Arc<str>,
    pub(crate) role: Role,
    pub(crate) scope: Option<Arc<Scope>>,
    pub(crate) limits: ScopeLimits,
    /// The further accounts that list the client's identity.
    pub(crate) other_accounts: Vec<String>,
    /// The only services of a token in the node's file that has the role `endpoints`.
    pub(crate) services: Option<Vec<Name>>,
    pub(crate) proof: Proof,
    /// The node whose certificate is the proof.
    pub(crate) node: Option<ClientNode>,
    /// The credential that the client's commands carry.
    pub(crate) credential: Credential,
    pub(crate) expires_at: Option<Timestamp>,
}

/// The way in which a client proved its identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Proof {
    /// None, because the API is open.
    None,
    /// The token with this hash, from the node's file.
    FileToken(Digest),
    /// A client certificate with this name.
    Certificate(Arc<str>),
    /// The account's token with this ID.
    Token(String),
    /// A token of the OpenID provider for this subject.
    Oidc(String),
}

impl Proof {
    /// Identifies a token of the node's file, with too few bits to confirm a guess of a weak one.
    pub(crate) fn fingerprint(&self) -> Option<Digest> {
        match self {
            Proof::FileToken(hash) => Some(Digest::of_parts([&hash.0[..2]])),
            _ => None,
        }
    }

    /// Describes the proof of the client `name` without any secret, as in `token:0123456789abcdef`.
    pub(crate) fn name(&self, name: &str) -> String {
        match self {
            Proof::None => "none".to_owned(),
            Proof::FileToken(_) => format!("file:{name}"),
            Proof::Certificate(name) => format!("certificate:{name}"),
            Proof::Token(id) => format!("token:{id}"),
            Proof::Oidc(subject) => format!("oidc:{subject}"),
        }
    }
}

impl Principal {
    /// Creates an admin that the node accepts without an account.
    pub(super) fn admin(name: Arc<str>, proof: Proof) -> Principal {
        Principal {
            name,
            role: Role::Admin,
            scope: None,
            limits: ScopeLimits::default(),
            other_accounts: Vec::new(),
            services: None,
            node: None,
            proof,
            credential: Credential::Node,
            expires_at: None,
        }
    }

    /// Creates the admin of a certificate that acts as no account.
    pub(super) fn of_certificate(name: Arc<str>) -> Principal {
        Principal::admin(Arc::clone(&name), Proof::Certificate(name))
    }

    /// Returns the name in the client's certificate, if the client is an admin only because no
    /// account lists that name.
    pub(super) fn unlisted_certificate(&self) -> Option<&str> {
        match (&self.proof, &self.credential, self.node) {
            (Proof::Certificate(name), Credential::Node, None) => Some(name),
            _ => None,
        }
    }

    /// Returns the client of an open API.
    pub(super) fn anonymous() -> Principal {
        Principal {
            credential: Credential::Anonymous,
            ..Principal::admin(Arc::from(ANONYMOUS), Proof::None)
        }
    }

    /// Returns the client's name in the history. It includes the subject if several people can
    /// share the account.
    pub(crate) fn actor(&self) -> String {
        let subject = match (&self.proof, &self.credential) {
            (Proof::Oidc(subject), _) => subject.as_str(),
            (Proof::Certificate(name), Credential::Account { .. }) => name,
            _ => return self.name.to_string(),
        };
        let subject = &subject[..subject.floor_char_boundary(SUBJECT_BYTES_MAX)];
        format!("{}/{}", self.name, subject.replace(char::is_control, "?"))
    }

    /// Rejects a call to `path` unless the client has the `needed` right.
    pub(crate) fn check(&self, needed: Right, path: &str) -> Result<(), Problem> {
        let name = &self.name;
        if let Some(services) = &self.services
            && !matches!(path, "/v1/whoami" | "/v1/drains")
            && !is_about_endpoints_of(services, path)
        {
            return Err(Problem::forbidden(format!(
                "the token {name:?} may only register endpoints of {}",
                services.iter().format(", ")
            )));
        }
        if !needed.roles().contains(&self.role) {
            return Err(Problem::forbidden(format!(
                "{name:?} has the role {}, but this call needs the role {}",
                self.role,
                needed.roles().iter().format(" or ")
            )));
        }
        match needed {
            Right::Metrics => self.check_unscoped("read the metrics, which cover all teams"),
            _ => Ok(()),
        }
    }

    /// Rejects an `action` on the whole cluster if the client has a scope.
    pub(crate) fn check_unscoped(&self, action: &str) -> Result<(), Problem> {
        match self.scope {
            None => Ok(()),
            Some(_) => Err(Problem::forbidden(format!(
                "only an account without a scope may {action}"
            ))),
        }
    }

    /// Rejects access to a resource outside the scope, whether or not the resource exists.
    pub(crate) fn check_name(&self, kind: Kind, name: &str) -> Result<(), Problem> {
        let mut scope = self.scope.iter();
        Ok(scope.try_for_each(|scope| scope.check_name(kind, name))?)
    }

    /// Returns true if the client may read the resources with this name.
    pub(crate) fn sees(&self, name: &str) -> bool {
        self.scope.as_ref().is_none_or(|scope| scope.owns(name))
    }

    /// Returns true if the client may see the certificate with this name. One that is named
    /// `ISSUER:HOST` belongs to the teams that have that host.
    pub(crate) fn sees_certificate(&self, name: &str) -> bool {
        match (&self.scope, name.split_once(':')) {
            (Some(scope), Some((_, host))) => scope.check_request(host, "/").is_ok(),
            _ => self.sees(name),
        }
    }

    /// Returns the revision after which the history has all changes that the client may read.
    pub(crate) fn history_start(&self, state: &State) -> Revision {
        state.history_start(|author| {
            let own = self.scope.as_ref();
            own.is_none_or(|own| author.prefixes.iter().any(|it| own.overlaps_prefix(it)))
        })
    }

    /// Returns true if the client may read all resources.
    pub(crate) fn sees_all(&self) -> bool {
        self.scope.is_none() && Right::Read.roles().contains(&self.role)
    }

    /// Returns the part of `selection` that the client may read.
    pub(crate) fn visible(&self, selection: Selection) -> Selection {
        match &self.scope {
            None => selection,
            Some(scope) => selection.with_prefixes(&scope.prefixes),
        }
    }

    /// Returns the level of detail at which the client sees specs.
    pub(crate) fn detail(&self) -> Detail {
        match self.role {
            Role::Editor | Role::Admin => Detail::Full,
            Role::Viewer | Role::Endpoints | Role::Metrics => Detail::Masked,
        }
    }

    /// Returns true if the client may see the findings about `KIND/NAME`, or about no resource.
    pub(crate) fn sees_resource(&self, resource: Option<&str>) -> bool {
        match resource.and_then(|resource| resource.split_once('/')) {
            Some(("Certificate", name)) => self.sees_certificate(name),
            Some((_, name)) => self.sees(name),
            None => true,
        }
    }

    /// Returns true if the client may learn that a resource exists.
    pub(crate) fn knows(&self, kind: Kind, name: &str) -> bool {
        self.scope
            .as_ref()
            .is_none_or(|scope| scope.knows(kind, name))
            || (kind == Kind::Certificate && self.sees_certificate(name))
    }

    /// Describes a finding without the resources of other teams.
    pub(crate) fn render(&self, finding: &Finding) -> Rendered {
        finding.render(&|kind, name| self.knows(kind, name))
    }

    /// Works like [`Principal::render`] for a phrase.
    pub(crate) fn tell(&self, fact: &Fact) -> String {
        fact.render("", &|kind, name| self.knows(kind, name))
    }

    /// Returns a "did you mean" hint with one of the client's own resources.
    pub(crate) fn suggest(&self, name: &Name, kind: Kind, state: &State) -> String {
        let visible = self.visible(Selection::default());
        let own = visible.resources_after(state, kind, None);
        suggestion(
            name.as_str(),
            own.map(|resource| resource.key.name.as_str()),
        )
    }
}

fn is_about_endpoints_of(services: &[Name], path: &str) -> bool {
    let rest = path.strip_prefix("/v1/services/");
    rest.and_then(|rest| rest.split_once('/'))
        .is_some_and(|(service, rest)| {
            let service = percent_decode_str(service).decode_utf8_lossy();
            services.iter().any(|allowed| allowed.as_str() == service)
                && (rest == "endpoints" || rest.starts_with("endpoints/"))
        })
}
