//! The field `authentication.allowedHosts`, which limits the servers that token issuers can name.

use std::net::IpAddr;
use std::sync::Arc;

use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::schema::{Field, Reach, Type};
use crate::spec::{IssuerTls, JwtMethod, KeySource, PolicySpec, hostname_or_wildcard};
use crate::{Digest, hostname};

/// The hosts to which the gateway may connect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AllowedHosts(Vec<String>);

/// The addresses that an allowed host may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostAddresses {
    /// All addresses, because an entry names the host.
    Any,
    /// Only public addresses, because anybody may choose the address of a host below a wildcard.
    Public,
}

impl AllowedHosts {
    /// Creates a list from the results of [`AllowedHosts::entry`].
    pub(crate) fn new(entries: Vec<String>) -> AllowedHosts {
        AllowedHosts(entries)
    }

    /// Parses a host, an IP address, a wildcard or `*`.
    pub(crate) fn entry(text: &str) -> Result<String, String> {
        match text.parse::<IpAddr>() {
            Ok(address) => Ok(address.to_string()),
            Err(_) if text == "*" => Ok(text.to_owned()),
            Err(_) => hostname_or_wildcard(&hostname::without_dot(text).to_ascii_lowercase()),
        }
    }

    /// Returns the entries.
    pub fn entries(&self) -> &[String] {
        &self.0
    }

    /// Returns the addresses that `host` may have, or `None` if it is not allowed.
    pub fn addresses_of(&self, host: &str) -> Option<HostAddresses> {
        let host = hostname::without_dot(host.trim_matches(['[', ']'])).to_ascii_lowercase();
        let covers = |entry: &String| {
            entry
                .strip_prefix('*')
                .is_some_and(|end| host.ends_with(end))
        };
        if self.0.contains(&host) {
            return Some(HostAddresses::Any);
        }
        let may_be_public = host.parse().map_or(host != "localhost", is_public_address);
        (may_be_public && self.0.iter().any(covers)).then_some(HostAddresses::Public)
    }

    /// Returns the host of a URL, if it is not allowed.
    pub fn refused_host(&self, url: &str) -> Option<String> {
        let uri: http::Uri = url.parse().ok()?;
        let host = uri.host()?.trim_matches(['[', ']']);
        self.addresses_of(host)
            .is_none()
            .then(|| host.to_ascii_lowercase())
    }

    /// Gives the issuers of a policy their own sources, so that they share no keys with other policies.
    pub(super) fn separate(&self, spec: &mut PolicySpec) {
        let namespace = spec.namespace.as_deref().unwrap_or_default();
        let mut methods = Vec::from_iter(spec.authentication.iter_mut().flat_map(|it| &mut it.jwt));
        if let Some(login) = &mut spec.login {
            login.allowed_hosts = Some(self.clone());
            methods.extend(login.tenants.values_mut().chain([&mut login.tokens]));
        }
        for method in methods.into_iter().filter(|it| it.keys.url().is_some()) {
            let JwtMethod { keys, .. } = Arc::make_mut(method);
            let (source, settings, digest) = match keys.clone() {
                KeySource::WithTls(source, tls) => (source, tls.settings, tls.digest),
                plain => (Arc::new(plain), Arc::default(), Arc::default()),
            };
            let parts = [&*digest, namespace]
                .into_iter()
                .chain(self.0.iter().map(String::as_str));
            let digest = Digest::of_parts(parts.map(str::as_bytes))
                .to_string()
                .into();
            *keys = KeySource::WithTls(source, IssuerTls { settings, digest });
        }
    }
}

/// Returns false for the addresses of private networks, of this machine, and for special uses.
pub fn is_public_address(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => !matches!(
            address.octets(),
            [0 | 10 | 127 | 224.., ..]
                | [100, 64..128, ..]
                | [169, 254, ..]
                | [172, 16..32, ..]
                | [192, 168, ..]
                | [192, 0, 0, _]
                | [198, 18..20, ..]
        ),
        // The excluded networks are Teredo and 6to4, which embed an address of IPv4.
        IpAddr::V6(address) => {
            let [first, second, ..] = address.segments();
            (0x2000..0x4000).contains(&first) && (first, second) != (0x2001, 0) && first != 0x2002
        }
    }
}

pub(super) fn field() -> Field {
    let doc = "The only hosts from which keys and tokens are fetched, including those that an \
               issuer names. `*` and wildcards allow only public addresses. Defaults to all hosts.";
    Field::new("allowedHosts", Type::text(253).list(1024), doc)
        .reach(Reach::Cluster("it concerns only token issuers"))
}

pub(super) fn parse(cursor: &Cursor<'_>, report: &mut Report) -> Option<AllowedHosts> {
    let entries = cursor.list(report)?;
    let entries = entries
        .iter()
        .map(|it| it.read(AllowedHosts::entry, report));
    Vec::from_iter(entries)
        .into_iter()
        .collect::<Option<_>>()
        .map(AllowedHosts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_allows_only_public_addresses() {
        let hosts = |entries: &[&str]| {
            AllowedHosts(
                entries
                    .iter()
                    .map(|it| AllowedHosts::entry(it).unwrap())
                    .collect(),
            )
        };
        let (any, public) = (Some(HostAddresses::Any), Some(HostAddresses::Public));
        for (entries, host, expected) in [
            (&["Login.Test."][..], "login.test", any),
            (&["login.test"], "LOGIN.test.", any),
            (&["login.test"], "a.login.test", None),
            (&["*.login.test"], "a.login.test", public),
            (&["*.login.test"], "alogin.test", None),
            (&["10.0.0.1", "::1"], "[::1]", any),
            (&["*"], "localhost", None),
            (&["*"], "10.0.0.1", None),
            (&["*"], "100.100.0.1", None),
            (&["*"], "[::ffff:192.168.0.1]", None),
            (&["*"], "[fd00::1]", None),
            (&["*"], "[64:ff9b::a00:1]", None),
            (&["*"], "198.51.100.1", public),
            (&["*"], "[2001:db8::1]", public),
        ] {
            assert_eq!(
                hosts(entries).addresses_of(host),
                expected,
                "{entries:?} {host}"
            );
        }
    }
}
