//! Parses and validates a listener's `tls` key. Cipher suite names and files are checked by the
//! code that uses them.

use std::fmt;
use std::path::PathBuf;

use raftgate_model::redirect::HttpsRedirect;
use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::{ClientAuth, ConfigError, ListenerConfig, ListenerTlsConfig, TlsVersion};

/// Resolves a listener's `redirect_to_https`. The port for `true` is set by [`aim_redirects`].
pub(super) fn redirect(
    key: String,
    value: Option<toml::Value>,
    has_tls: bool,
) -> Result<Option<HttpsRedirect>, ConfigError> {
    let redirect = match value {
        None | Some(toml::Value::Boolean(false)) => return Ok(None),
        Some(toml::Value::Boolean(true)) => Some(HttpsRedirect::Matching(443)),
        Some(toml::Value::Integer(port @ 1..)) => port.try_into().ok().map(HttpsRedirect::Port),
        Some(_) => None,
    };
    let message = match redirect {
        None => "must be true, false, or the port that clients use for HTTPS",
        Some(_) if has_tls => "belongs to a listener without `tls`; move it there",
        Some(_) => return Ok(redirect),
    };
    Err(ConfigError::key(key, message))
}

/// Points the redirects without a port to the first HTTPS listener, if there is one.
pub(super) fn aim_redirects(listeners: &mut [ListenerConfig]) {
    let secured = listeners.iter().filter(|listener| listener.is_https());
    let Some(https) = secured
        .map(|listener| listener.address.port())
        .find(|port| *port != 0)
    else {
        return;
    };
    for listener in listeners {
        if let Some(HttpsRedirect::Matching(port)) = &mut listener.redirect_to_https {
            *port = https;
        }
    }
}

/// A listener's `tls` key: `true`, `false`, or a section with settings.
#[derive(Debug)]
pub(super) enum ListenerTlsFile {
    Switch(bool),
    Section(ListenerTlsSection),
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ListenerTlsSection {
    min_version: Option<TlsVersionChoice>,
    cipher_suites: Option<Vec<String>>,
    client_ca: Option<PathBuf>,
    pub(super) client_crl: Option<PathBuf>,
    client_auth: Option<ClientAuthChoice>,
    session_tickets: Option<bool>,
    pub(super) mode: Option<String>,
}

impl ListenerTlsSection {
    /// Returns true if a key other than `mode` is set.
    pub(super) fn has_settings(&self) -> bool {
        self.min_version.is_some()
            || self.cipher_suites.is_some()
            || self.client_ca.is_some()
            || self.client_crl.is_some()
            || self.session_tickets.is_some()
    }
}

/// Uses a custom visitor, because an untagged enum would not report which key is wrong.
impl<'de> Deserialize<'de> for ListenerTlsFile {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ListenerTlsFile, D::Error> {
        struct SwitchOrSection;

        impl<'de> Visitor<'de> for SwitchOrSection {
            type Value = ListenerTlsFile;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("true, false or a table")
            }

            fn visit_bool<E>(self, is_on: bool) -> Result<ListenerTlsFile, E> {
                Ok(ListenerTlsFile::Switch(is_on))
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<ListenerTlsFile, A::Error> {
                ListenerTlsSection::deserialize(MapAccessDeserializer::new(map))
                    .map(ListenerTlsFile::Section)
            }
        }

        deserializer.deserialize_any(SwitchOrSection)
    }
}

/// A TLS version. A number is also accepted, because `1.3` in an environment variable is parsed as
/// a number.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum TlsVersionChoice {
    Text(String),
    Number(f64),
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ClientAuthChoice {
    Require,
    Request,
}

/// Validates a listener's `tls` setting. `key` is the path of the setting, used in error messages.
pub(super) fn resolve(
    key: &str,
    file: Option<ListenerTlsFile>,
) -> Result<Option<ListenerTlsConfig>, ConfigError> {
    let section = match file {
        None | Some(ListenerTlsFile::Switch(false)) => return Ok(None),
        Some(ListenerTlsFile::Switch(true)) => return Ok(Some(ListenerTlsConfig::default())),
        Some(ListenerTlsFile::Section(section)) => section,
    };
    let min_version = section.min_version.map(|choice| match choice {
        TlsVersionChoice::Text(text) => text,
        TlsVersionChoice::Number(number) => number.to_string(),
    });
    let min_version = match min_version.as_deref() {
        None | Some("1.2") => TlsVersion::Tls12,
        Some("1.3") => TlsVersion::Tls13,
        Some(other) => {
            let message = format!("`{other}` is not a supported version; use \"1.2\" or \"1.3\"");
            return Err(ConfigError::key(format!("{key}.min_version"), message));
        }
    };
    if section.cipher_suites.as_ref().is_some_and(Vec::is_empty) {
        return Err(ConfigError::key(
            format!("{key}.cipher_suites"),
            "must not be empty; remove the key to allow all suites",
        ));
    }
    let of_clients = [
        ("client_auth", section.client_auth.is_some()),
        ("client_crl", section.client_crl.is_some()),
    ];
    if let Some((name, _)) = of_clients
        .iter()
        .find(|(_, is_set)| *is_set && section.client_ca.is_none())
    {
        return Err(ConfigError::key(
            format!("{key}.{name}"),
            format!("requires `{key}.client_ca`, the CA that issues client certificates"),
        ));
    }
    Ok(Some(ListenerTlsConfig {
        min_version,
        cipher_suites: section.cipher_suites.unwrap_or_default(),
        client_ca: section.client_ca,
        client_auth: match section.client_auth {
            Some(ClientAuthChoice::Request) => ClientAuth::Request,
            Some(ClientAuthChoice::Require) | None => ClientAuth::Require,
        },
        session_tickets: section.session_tickets.unwrap_or(true),
    }))
}
