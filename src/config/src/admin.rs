//! The `admin` section: the admin API's address, and the clients that it accepts.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use raftgate_model::access::{Role, parse_sha256, sha256};
use raftgate_model::secret_text::{PLACEHOLDER_ERROR, is_placeholder};
use raftgate_model::{Digest, Name};

use super::ConfigError;
use super::file::{AdminFile, AdminTlsFile, ClientsChoice, OidcFile, TokenFile};
use super::validate::{Checked, address, host_and_port};

/// The length below which a token is considered guessable.
const TOKEN_CHARS_MIN: usize = 12;

/// The `admin` section: the admin API's address and authentication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdminConfig {
    /// The address on which the admin API listens.
    pub address: SocketAddr,
    /// The accepted bearer tokens. If there are none and `tls.client_ca` is not set, anyone who can
    /// reach the address may use the API, until the cluster has accounts.
    pub tokens: Vec<AdminToken>,
    /// The `host:port` at which clients reach the API, as shown by `/v1/cluster`. Defaults to the
    /// bound address. If that is a wildcard address, the node's peer host is used with the API's
    /// port.
    pub advertise: Option<String>,
    /// The HTTPS settings. Unless `insecure` is set, a non-loopback address requires both HTTPS and
    /// either `tokens` or `client_ca`.
    pub tls: Option<AdminTlsConfig>,
    /// The OpenID provider whose tokens can act as accounts.
    pub oidc: Option<OidcConfig>,
    /// Whether the console is served. Default true.
    pub console: bool,
}

impl AdminConfig {
    /// Returns an error for each token that is a placeholder, such as `${TOKEN}`.
    ///
    /// Placeholder tokens do not prevent the configuration from loading, so a restarted node keeps
    /// proxying. However, the admin API rejects them.
    pub fn placeholder_errors(&self) -> impl Iterator<Item = ConfigError> {
        let placeholders = self
            .tokens
            .iter()
            .enumerate()
            .filter(|(_, caller)| is_placeholder(&caller.token));
        placeholders.map(|(index, _)| {
            ConfigError::key(format!("admin.tokens[{index}].token"), PLACEHOLDER_ERROR)
        })
    }

    /// Returns a warning for each token that is short enough to be guessed, such as `changeme`.
    pub(super) fn weak_tokens(&self) -> impl Iterator<Item = String> {
        let is_weak =
            |token: &str| (1..TOKEN_CHARS_MIN).contains(&token.len()) && !is_placeholder(token);
        let tokens = self.tokens.iter().enumerate();
        let weak = tokens.filter(move |(_, caller)| is_weak(&caller.token));
        weak.map(|(index, _)| {
            format!(
                "configuration key `admin.tokens[{index}].token`: a token of fewer than \
                 {TOKEN_CHARS_MIN} characters can be guessed; use the output of `openssl rand \
                 -hex 32`"
            )
        })
    }
}

/// The `admin.tls` section: the admin API's certificate. The PEM files are reloaded in the same way
/// as those of [`PeerTlsConfig`](super::PeerTlsConfig).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdminTlsConfig {
    /// The certificate, followed by its chain.
    pub cert: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The CAs that issue client certificates. A caller with such a certificate needs no token, and
    /// appears in the history under the certificate's common name (or the first name listed in the
    /// certificate if there is no common name). Other callers need a token, except for `/livez` and
    /// `/readyz`.
    pub client_ca: Option<PathBuf>,
    /// Whether a certificate that no account lists is refused (`clients = "accounts"`), instead of
    /// having the role `admin`.
    pub clients_need_account: bool,
}

/// A caller of the admin API, identified by `Authorization: Bearer TOKEN`.
#[derive(Clone, PartialEq, Eq)]
pub struct AdminToken {
    /// The caller's unique name, which is recorded as the actor in the history.
    pub name: String,
    /// The secret token, which must consist of visible ASCII characters. Empty if `sha256` is set.
    pub token: String,
    /// The token's SHA-256, if the configuration has it instead of the token (`token_sha256`).
    pub sha256: Option<Digest>,
    /// The calls that the token allows. Default `admin`.
    pub role: Role,
    /// The services for which this token may register endpoints. Set only for the role `endpoints`.
    pub endpoints_of: Option<Vec<Name>>,
}

impl AdminToken {
    /// Returns the token's SHA-256.
    pub fn hash(&self) -> Digest {
        self.sha256.unwrap_or_else(|| sha256(&self.token))
    }
}

impl fmt::Debug for AdminToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AdminToken")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// The `admin.oidc` section: an OpenID provider whose tokens can act as accounts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OidcConfig {
    /// The provider's URL, which must equal `iss` in its tokens.
    pub issuer: String,
    /// The value that `aud` must contain.
    pub audience: String,
    /// The claim that an account's `subjects` are compared with. Default `sub`.
    pub subject_claim: String,
    /// The claim that an account's `groups` are compared with. Default `groups`.
    pub groups_claim: String,
    /// A PEM file of the CAs for the provider's HTTPS. Default: the system's CAs.
    pub ca: Option<PathBuf>,
}

pub(super) fn resolve(file: AdminFile) -> Checked<AdminConfig> {
    if let Some(advertise) = &file.advertise {
        host_and_port("admin.advertise", advertise)?;
    }
    let tokens = tokens(file.tokens)?;
    Ok(AdminConfig {
        address: address("admin.address", file.address)?,
        tokens,
        advertise: file.advertise,
        tls: file.tls.map(tls).transpose()?,
        oidc: file.oidc.map(oidc),
        console: file.console.unwrap_or(true),
    })
}

fn tls(file: AdminTlsFile) -> Checked<AdminTlsConfig> {
    if file.clients.is_some() && file.client_ca.is_none() {
        return Err(ConfigError::key(
            "admin.tls.clients",
            "has no effect without `admin.tls.client_ca`",
        ));
    }
    Ok(AdminTlsConfig {
        cert: file.cert,
        key: file.key,
        client_ca: file.client_ca,
        clients_need_account: matches!(file.clients, Some(ClientsChoice::Accounts)),
    })
}

fn oidc(file: OidcFile) -> OidcConfig {
    OidcConfig {
        issuer: file.issuer,
        audience: file.audience,
        subject_claim: file.subject_claim.unwrap_or_else(|| "sub".to_owned()),
        groups_claim: file.groups_claim.unwrap_or_else(|| "groups".to_owned()),
        ca: file.ca,
    }
}

fn tokens(files: Vec<TokenFile>) -> Checked<Vec<AdminToken>> {
    let mut names = BTreeSet::new();
    let mut hashes = BTreeSet::new();
    let mut tokens = Vec::new();
    for (index, file) in files.into_iter().enumerate() {
        let error = |(key, message): KeyError| {
            ConfigError::key(format!("admin.tokens[{index}].{key}"), message)
        };
        let token = token(file).map_err(error)?;
        if !names.insert(token.name.clone()) {
            let message = "duplicate token name; each token must have a unique name";
            return Err(error(("name", message.to_owned())));
        }
        if !is_placeholder(&token.token) && !hashes.insert(token.hash()) {
            let message = "another caller has the same token";
            return Err(error(("token", message.to_owned())));
        }
        tokens.push(token);
    }
    Ok(tokens)
}

/// A key of a token's entry, and the problem with it.
type KeyError = (&'static str, String);

fn token(file: TokenFile) -> Result<AdminToken, KeyError> {
    let visible = |key, text: &str, max: usize| {
        let is_valid =
            (1..=max).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_graphic());
        let message = || (key, format!("must be 1 to {max} visible ASCII characters"));
        is_valid.then_some(()).ok_or_else(message)
    };
    visible("name", &file.name, 128)?;
    let sha256 = match (&file.token, &file.token_sha256) {
        // The node still starts, but rejects this token. See `AdminConfig::placeholder_errors`.
        (Some(token), None) if is_placeholder(token) => None,
        (Some(token), None) => visible("token", token, 1024).map(|()| None)?,
        (None, Some(hash)) => Some(parse_sha256(hash).map_err(|it| ("token_sha256", it.into()))?),
        _ => return Err(("token", "set either this key or `token_sha256`".to_owned())),
    };
    let role = file.role.as_deref().map_or(Ok(Role::Admin), Role::parse);
    let role = role.map_err(|message| ("role", message))?;
    Ok(AdminToken {
        name: file.name,
        token: file.token.unwrap_or_default(),
        sha256,
        role,
        endpoints_of: services(role, &file.services).map_err(|message| ("services", message))?,
    })
}

/// Returns the services to which a token with the role `endpoints` is restricted.
fn services(role: Role, names: &[String]) -> Result<Option<Vec<Name>>, String> {
    match (role, names) {
        (Role::Endpoints, []) => {
            Err("is missing: list the services whose endpoints the token may register".to_owned())
        }
        (Role::Endpoints, _) => {
            let names: Result<_, _> = names.iter().map(|name| Name::new(name)).collect();
            names.map(Some).map_err(|error| error.to_string())
        }
        (_, []) => Ok(None),
        _ => Err(format!(
            "applies only to `role = \"endpoints\"`; this token has the role {role}"
        )),
    }
}
