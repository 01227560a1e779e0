//! Completes the keys of the node's file with the standard `OTEL_` variables.
//!
//! As the specification demands, an invalid variable is ignored with a warning, and an empty one
//! counts as unset.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use http::{HeaderMap, Uri};
use percent_encoding::percent_decode_str;
use raftgate_model::header_value;
use raftgate_model::spec::PerMillion;
use serde::de::DeserializeOwned;
use serde::de::value::{Error, StrDeserializer};

use super::settings::{
    Destination, ExportKeys, ExportSettings, OtlpProtocol, Propagators, Sampler, Signal, TlsFiles,
};

/// The methods listed in the semantic conventions for HTTP.
const KNOWN_METHODS: &str = "CONNECT,DELETE,GET,HEAD,OPTIONS,PATCH,POST,PUT,QUERY,TRACE";
const SERVICE_NAME: &str = "service.name";

type Parsed<T> = Result<T, String>;

/// The variables that start with `OTEL_`.
#[derive(Debug, Default)]
pub struct Variables {
    /// The values by name.
    pub values: BTreeMap<String, String>,
    /// The names that were looked up. All others are unsupported, or belong to an unused signal.
    known: RefCell<BTreeSet<String>>,
    warnings: RefCell<BTreeSet<String>>,
}

impl Variables {
    /// Reads the environment.
    pub fn of_process() -> Variables {
        let all = std::env::vars_os().filter_map(|(name, value)| {
            Some((
                name.into_string().ok()?,
                value.to_string_lossy().into_owned(),
            ))
        });
        Variables {
            values: all.filter(|(name, _)| name.starts_with("OTEL_")).collect(),
            ..Variables::default()
        }
    }

    /// Returns true if a variable names a collector.
    pub fn has_endpoint(&self) -> bool {
        let mut names = self.values.keys();
        names.any(|name| name.starts_with("OTEL_EXPORTER_OTLP_") && name.ends_with("_ENDPOINT"))
    }

    /// Returns the settings that result from `keys`, which take precedence, and these variables.
    pub fn complete(self, keys: &ExportKeys) -> ExportSettings {
        let is_disabled = self.get("OTEL_SDK_DISABLED", boolean) == Some(true);
        if is_disabled && keys.endpoint.is_some() {
            self.warn("OTEL_SDK_DISABLED", "the file sets `tracing.otlp_endpoint`");
        }
        let destinations = Signal::ALL.map(|signal| self.destination(signal, keys));
        let mut destinations = Vec::from_iter(destinations.into_iter().flatten());
        destinations.retain(|_| !is_disabled || keys.endpoint.is_some());
        let propagators = self.get("OTEL_PROPAGATORS", |text| {
            let warn = |reason: &String| {
                let warning =
                    format!("an entry of the variable OTEL_PROPAGATORS is ignored: {reason}");
                self.warnings.borrow_mut().insert(warning);
            };
            let entries = list(text, |entry| Ok(choice(entry).inspect_err(warn).ok()))?;
            let known = Vec::from_iter(entries.into_iter().flatten());
            Ok((!known.is_empty()).then(|| Propagators::of(&known)))
        });
        let interval = self.get("OTEL_METRIC_EXPORT_INTERVAL", milliseconds);
        let methods = self.get("OTEL_INSTRUMENTATION_HTTP_KNOWN_METHODS", text);
        let methods = methods.as_deref().unwrap_or(KNOWN_METHODS).split(',');
        ExportSettings {
            destinations,
            sampler: self.sampler(keys),
            propagators: keys
                .propagators
                .or(propagators.flatten())
                .unwrap_or(Propagators::W3C),
            metrics_interval: (keys.metrics_interval.or(interval))
                .unwrap_or(Duration::from_secs(60)),
            resource: self.resource(keys),
            known_methods: methods.map(|method| method.trim().to_owned()).collect(),
            warnings: self.into_warnings(),
        }
    }

    fn into_warnings(self) -> Vec<String> {
        for (name, value) in &self.values {
            if !value.is_empty() && !self.known.borrow().contains(name) {
                self.warn(
                    name,
                    "it is not supported, or has no effect with these settings",
                );
            }
        }
        self.warnings.take().into_iter().collect()
    }

    fn warn(&self, name: &str, reason: &str) {
        let warning = format!("the variable {name} is ignored: {reason}");
        self.warnings.borrow_mut().insert(warning);
    }

    fn get<T>(&self, name: &str, parse: impl Fn(&str) -> Parsed<T>) -> Option<T> {
        self.known.borrow_mut().insert(name.to_owned());
        let value = self.values.get(name).map(|value| value.trim());
        let parsed = parse(value.filter(|value| !value.is_empty())?);
        parsed.inspect_err(|reason| self.warn(name, reason)).ok()
    }

    /// Returns an option of the exporter: the signal's own, and the one for all signals.
    fn both<T>(
        &self,
        signal: Signal,
        key: &str,
        parse: impl Fn(&str) -> Parsed<T>,
    ) -> [Option<T>; 2] {
        let own = format!("{}_", signal.as_str().to_uppercase());
        [own.as_str(), ""]
            .map(|infix| self.get(&format!("OTEL_EXPORTER_OTLP_{infix}{key}"), &parse))
    }

    fn option<T>(&self, signal: Signal, key: &str, parse: impl Fn(&str) -> Parsed<T>) -> Option<T> {
        let [own, general] = self.both(signal, key, parse);
        own.or(general)
    }

    fn destination(&self, signal: Signal, keys: &ExportKeys) -> Option<Destination> {
        let switch = format!("OTEL_{}_EXPORTER", signal.as_str().to_uppercase());
        let is_requested = self.get(&switch, |text| {
            let uses_otlp = |name: &str| match name.to_lowercase().as_str() {
                "otlp" => Ok(true),
                "none" => Ok(false),
                "prometheus" if signal == Signal::Metrics => Ok(false),
                _ => Err("valid values are otlp and none".to_owned()),
            };
            Ok(list(text, uses_otlp)?.contains(&true))
        });
        let of_file = keys
            .signals
            .as_ref()
            .map(|signals| signals.contains(&signal));
        if !of_file.or(is_requested).unwrap_or(signal == Signal::Traces) {
            return None;
        }
        let protocol = keys.protocol.or(self.option(signal, "PROTOCOL", choice));
        let is_insecure = self.option(signal, "INSECURE", boolean) == Some(true);
        let [own, general] = self.both(signal, "ENDPOINT", |text| match text.contains("://") {
            true => ExportKeys::parse_endpoint(text),
            false if is_insecure => ExportKeys::parse_endpoint(&format!("http://{text}")),
            false => ExportKeys::parse_endpoint(&format!("https://{text}")),
        });
        let local = (is_requested == Some(true) && !self.has_endpoint()).then(|| match protocol {
            Some(OtlpProtocol::Grpc) => Uri::from_static("http://localhost:4317"),
            _ => Uri::from_static("http://localhost:4318"),
        });
        let is_whole_url = keys.endpoint.is_none() && own.is_some();
        let endpoint = keys.endpoint.clone().or(own).or(general).or(local)?;
        // The specification's default is HTTP, but the file's key has always meant gRPC.
        let suggests_grpc = keys.endpoint.is_some() || endpoint.port_u16() == Some(4317);
        let protocol = protocol.unwrap_or(match endpoint.path() {
            "/" if suggests_grpc => OtlpProtocol::Grpc,
            _ => OtlpProtocol::Http,
        });
        let url = match protocol {
            OtlpProtocol::Http if !is_whole_url => url_of(signal, &endpoint),
            _ => endpoint,
        };
        let mut headers = self.option(signal, "HEADERS", headers).unwrap_or_default();
        headers.extend(keys.headers.clone());
        let gzip = self.option(signal, "COMPRESSION", |text| {
            match text.to_lowercase().as_str() {
                "gzip" => Ok(true),
                "none" => Ok(false),
                _ => Err("valid values are gzip and none".to_owned()),
            }
        });
        let timeout = self.option(signal, "TIMEOUT", milliseconds);
        Some(Destination {
            signal,
            url,
            protocol,
            headers,
            tls: self.tls_files(signal, &keys.tls),
            gzip: keys.gzip.or(gzip).unwrap_or(false),
            timeout: keys.timeout.or(timeout).unwrap_or(Duration::from_secs(10)),
        })
    }

    fn tls_files(&self, signal: Signal, of_file: &TlsFiles) -> TlsFiles {
        let [ca, cert, key] = ["CERTIFICATE", "CLIENT_CERTIFICATE", "CLIENT_KEY"]
            .map(|key| self.option(signal, key, |text| Ok(PathBuf::from(text))));
        if cert.is_some() != key.is_some() {
            let reason = "the certificate and OTEL_EXPORTER_OTLP_CLIENT_KEY must be set together";
            self.warn("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", reason);
        }
        TlsFiles {
            ca: of_file.ca.clone().or(ca),
            identity: of_file.identity.clone().or(cert.zip(key)),
        }
    }

    fn sampler(&self, keys: &ExportKeys) -> Sampler {
        let argument = || {
            self.get("OTEL_TRACES_SAMPLER_ARG", |text| {
                let ratio = text.parse().ok().and_then(PerMillion::of);
                ratio.ok_or_else(|| "it must be a number from 0 to 1".to_owned())
            })
        };
        let of_variable = self.get("OTEL_TRACES_SAMPLER", |text| {
            let name = text.to_lowercase();
            let root = name.strip_prefix("parentbased_");
            let ratio = match root.unwrap_or(&name) {
                "always_on" => PerMillion::ALL,
                "always_off" => PerMillion::NONE,
                "traceidratio" => argument().unwrap_or(PerMillion::ALL),
                _ => {
                    return Err("valid values are always_on, always_off and traceidratio, \
                                 each also with the prefix parentbased_"
                        .to_owned());
                }
            };
            Ok(Sampler {
                ratio,
                follows_callers: root.is_some(),
            })
        });
        of_variable
            .filter(|_| keys.ratio.is_none())
            .unwrap_or(Sampler {
                ratio: keys.ratio.unwrap_or(PerMillion::ALL),
                follows_callers: true,
            })
    }

    fn resource(&self, keys: &ExportKeys) -> BTreeMap<String, String> {
        let mut attributes = BTreeMap::from([(SERVICE_NAME.to_owned(), "raftgate".to_owned())]);
        attributes.extend(
            self.get("OTEL_RESOURCE_ATTRIBUTES", pairs)
                .into_iter()
                .flatten(),
        );
        let name = keys
            .service_name
            .clone()
            .or(self.get("OTEL_SERVICE_NAME", text));
        attributes.extend(name.map(|name| (SERVICE_NAME.to_owned(), name)));
        attributes
    }
}

/// Returns a signal's URL below `base`. Providers often print the URL for traces instead of the base.
fn url_of(signal: Signal, base: &Uri) -> Uri {
    let text = base.to_string();
    let text = text.trim_end_matches('/').trim_end_matches("/v1/traces");
    let url = format!("{text}/v1/{}", signal.as_str());
    url.parse().unwrap_or_else(|_| base.clone())
}

fn text(text: &str) -> Parsed<String> {
    Ok(text.to_owned())
}

fn boolean(text: &str) -> Parsed<bool> {
    let parsed = text.to_lowercase().parse();
    parsed.map_err(|_| "valid values are true and false".to_owned())
}

fn milliseconds(text: &str) -> Parsed<Duration> {
    let number = text.parse::<u32>().ok().filter(|number| *number > 0);
    let number = number.ok_or("it must be a positive number of milliseconds")?;
    Ok(Duration::from_millis(number.into()))
}

fn choice<T: DeserializeOwned>(text: &str) -> Parsed<T> {
    T::deserialize(StrDeserializer::<Error>::new(&text.to_lowercase()))
        .map_err(|error| error.to_string().replace("variant", "value"))
}

fn list<T>(text: &str, parse: impl Fn(&str) -> Parsed<T>) -> Parsed<Vec<T>> {
    let entries = text.split(',').map(str::trim);
    entries
        .filter(|entry| !entry.is_empty())
        .map(parse)
        .collect()
}

/// Parses a percent-encoded `key=value,key=value`. An error quotes nothing, because values may be secret.
fn pairs(text: &str) -> Parsed<Vec<(String, String)>> {
    let decoded = |text: &str| {
        Some(
            percent_decode_str(text.trim())
                .decode_utf8()
                .ok()?
                .into_owned(),
        )
    };
    list(text, |entry| {
        let pair = entry.split_once('=');
        pair.and_then(|(key, value)| decoded(key).zip(decoded(value)))
            .ok_or_else(|| "its form must be key=value,key=value".to_owned())
    })
}

fn headers(text: &str) -> Parsed<HeaderMap> {
    let header = |(name, value): (String, String)| {
        let mut value = header_value(value).ok()?;
        value.set_sensitive(true);
        Some((name.parse().ok()?, value))
    };
    let all: Option<_> = pairs(text)?.into_iter().map(header).collect();
    all.ok_or_else(|| "a header's name or value has an invalid character".to_owned())
}
