//! The `acme` section: the settings of a node for the time in which it orders certificates.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Uri;
use percent_encoding::percent_decode_str;
use raftgate_model::acme::api_url;
use raftgate_model::spec::ServerAddress;
use serde::Deserialize;

use super::ConfigError;
use super::file::{AcmeFile, CredentialsFile, Route53File};
use super::validate::Checked;

/// The `acme` section.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AcmeConfig {
    proxy: Option<OutboundProxy>,
    /// The hosts and domains that are reached without the proxy.
    no_proxy: Vec<String>,
    /// The tokens for Cloudflare, by name.
    pub cloudflare: BTreeMap<String, ProviderCredentials>,
    /// The access keys for Route 53, by name.
    pub route53: BTreeMap<String, ProviderCredentials>,
    /// The identities that provide temporary keys for Route 53, by name.
    pub identities: BTreeMap<String, Route53Identity>,
}

/// A source of temporary keys that AWS describes in the process's environment variables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AwsIdentity {
    /// A token that STS exchanges for the keys of a role.
    WebIdentity,
    /// The agent of EKS Pod Identity.
    PodIdentity,
}

impl AwsIdentity {
    /// Returns the environment variable that names the file with the token.
    pub fn token_variable(self) -> &'static str {
        match self {
            AwsIdentity::WebIdentity => "AWS_WEB_IDENTITY_TOKEN_FILE",
            AwsIdentity::PodIdentity => "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        }
    }
}

/// An entry of `acme.route53` that has an `identity`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route53Identity {
    /// The source of the keys.
    pub identity: AwsIdentity,
    /// The file with the token, if the environment names one.
    pub token_file: Option<PathBuf>,
    /// The URL of the API, if it is not the usual one.
    pub url: Option<String>,
}

/// The credentials for a DNS provider.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProviderCredentials {
    /// The file, which is read at each use so that other programs can rotate it.
    pub file: PathBuf,
    /// The URL of the API, if it is not the usual one.
    pub url: Option<String>,
}

/// An HTTP proxy that accepts `CONNECT`.
#[derive(Clone, PartialEq, Eq)]
pub struct OutboundProxy {
    /// The proxy's address.
    pub address: ServerAddress,
    /// The value of `Proxy-Authorization`.
    pub authorization: Option<String>,
}

impl fmt::Debug for OutboundProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OutboundProxy({})", self.address)
    }
}

impl AcmeConfig {
    /// Returns the proxy for connections to `server`. Requests without TLS never use it, because it
    /// could read their credentials.
    pub fn proxy_for(&self, server: &ServerAddress) -> Option<&OutboundProxy> {
        let host = server.host.to_ascii_lowercase();
        let matches = |domain: &String| {
            let rest = host.strip_suffix(domain.as_str());
            rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        let is_direct = !server.is_tls || self.no_proxy.iter().any(matches);
        self.proxy.as_ref().filter(|_| !is_direct)
    }
}

pub(super) fn resolve(file: AcmeFile) -> Checked<AcmeConfig> {
    if file.proxy.is_none() && !file.no_proxy.is_empty() {
        return Err(ConfigError::key("acme.no_proxy", "needs `acme.proxy`"));
    }
    let proxy = file.proxy.map(|url| {
        let problem =
            "must be http://HOST:PORT, with an optional username and password as in any URL";
        proxy(url.trim()).ok_or_else(|| ConfigError::key("acme.proxy", problem))
    });
    let mut files = BTreeMap::new();
    let mut identities = BTreeMap::new();
    for (
        name,
        Route53File {
            file,
            identity,
            url,
        },
    ) in file.route53
    {
        match (file, identity) {
            (Some(file), None) => drop(files.insert(name, CredentialsFile { file, url })),
            (None, Some(identity)) => {
                let url = checked_url("route53", &name, url)?;
                let token_file = std::env::var_os(identity.token_variable()).map(PathBuf::from);
                identities.insert(
                    name,
                    Route53Identity {
                        identity,
                        token_file,
                        url,
                    },
                );
            }
            _ => {
                let problem = "needs either `file` or `identity`";
                return Err(ConfigError::key(format!("acme.route53.{name}"), problem));
            }
        }
    }
    Ok(AcmeConfig {
        identities,
        proxy: proxy.transpose()?,
        no_proxy: file
            .no_proxy
            .iter()
            .map(|it| domain(it))
            .collect::<Checked<_>>()?,
        cloudflare: credentials("cloudflare", file.cloudflare)?,
        route53: credentials("route53", files)?,
    })
}

fn proxy(url: &str) -> Option<OutboundProxy> {
    let rest = url.strip_prefix("http://")?;
    let (login, host) = match rest.rsplit_once('@') {
        Some((login, host)) => (Some(login), host),
        None => (None, rest),
    };
    let url: Uri = format!("http://{host}").parse().ok()?;
    let encode = |login| STANDARD.encode(Vec::from_iter(percent_decode_str(login)));
    Some(OutboundProxy {
        address: ServerAddress::of_url(&url)
            .filter(|_| url.path_and_query().is_none_or(|it| it == "/"))?,
        authorization: login.map(|login| format!("Basic {}", encode(login))),
    })
}

fn domain(text: &str) -> Checked<String> {
    let name = text.trim().trim_start_matches('*').trim_start_matches('.');
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let is_name = !name.is_empty() && name.chars().all(is_allowed);
    if !is_name && name.parse::<std::net::Ipv6Addr>().is_err() {
        let problem = format!("{text:?} must be one domain or IP address, without a port or mask");
        return Err(ConfigError::key("acme.no_proxy", problem));
    }
    Ok(name.to_ascii_lowercase())
}

fn credentials(
    provider: &str,
    entries: BTreeMap<String, CredentialsFile>,
) -> Checked<BTreeMap<String, ProviderCredentials>> {
    let resolve = |(name, CredentialsFile { file, url }): (String, _)| {
        let url = checked_url(provider, &name, url)?;
        Ok((name, ProviderCredentials { file, url }))
    };
    entries.into_iter().map(resolve).collect()
}

fn checked_url(provider: &str, name: &str, url: Option<String>) -> Checked<Option<String>> {
    let url = url.as_deref().map(api_url).transpose();
    url.map_err(|problem| ConfigError::key(format!("acme.{provider}.{name}.url"), problem))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str) -> Checked<AcmeConfig> {
        resolve(toml::from_str(text).unwrap())
    }

    #[test]
    fn the_proxy_applies_to_https_outside_the_listed_domains() {
        let config = load("proxy = 'http://u:p%40ss@proxy:3128/'\nno_proxy = ['.Corp.example']");
        let config = config.unwrap();
        for (url, is_proxied) in [
            ("https://ca.example/", true),
            ("http://ca.example/", false),
            ("https://corp.example/", false),
            ("https://ca.corp.example/", false),
            ("https://mycorp.example/", true),
        ] {
            let server = ServerAddress::of_url(&url.parse().unwrap()).unwrap();
            assert_eq!(config.proxy_for(&server).is_some(), is_proxied, "{url}");
        }
        assert!(!format!("{config:?}").contains("dTpwQHNz"));
        assert_eq!(
            config.proxy.unwrap().authorization.unwrap(),
            "Basic dTpwQHNz"
        );
    }

    #[test]
    fn mistakes_name_their_key_but_no_password() {
        for (text, key) in [
            ("proxy = 'socks5://u:secret@proxy:1080'", "acme.proxy"),
            ("proxy = 'http://proxy:3128/path'", "acme.proxy"),
            ("no_proxy = ['a']", "acme.no_proxy"),
            ("route53.a = {}", "either `file` or `identity`"),
            (
                "route53.a = { file = 'f', identity = 'pod_identity' }",
                "acme.route53.a",
            ),
            (
                "proxy = 'http://p'\nno_proxy = ['10.0.0.0/8']",
                "acme.no_proxy",
            ),
            (
                "route53.a = { file = 'f', url = 'http://api' }",
                "acme.route53.a.url",
            ),
        ] {
            let error = load(text).unwrap_err().to_string();
            assert!(error.contains(key) && !error.contains("secret"), "{error}");
        }
    }
}
