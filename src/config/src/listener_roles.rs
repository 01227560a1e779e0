//! The keys of a `[[listener]]` that say what it serves: `protocol`, `routes` and `tls.mode`.

use raftgate_model::spec::{
    CrlSource, FLOWS_PER_ADDRESS_MAX, ListenerRole, STREAM_IDLE_TIMEOUT, StreamMode,
};

use super::ConfigError;
use super::file::ListenerFile;
use super::listener_tls::ListenerTlsFile;
use super::validate::Checked;
use super::value::Span;

/// Returns the value of a key in any letter case.
fn choice<T: Copy>(key: String, text: Option<&str>, values: &[(&str, T)]) -> Checked<Option<T>> {
    let Some(text) = text else { return Ok(None) };
    let found = values
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(text));
    found.map(|(_, value)| Some(*value)).ok_or_else(|| {
        let names: Vec<&str> = values.iter().map(|(name, _)| *name).collect();
        ConfigError::key(key, format!("`{text}` is not one of {}", names.join(", ")))
    })
}

/// Returns a listener's role, and fills in the keys that follow from it.
pub(super) fn resolve(index: usize, file: &mut ListenerFile) -> Checked<ListenerRole> {
    let key = |key: &str| format!("listener[{index}].{key}");
    let protocols = [
        ("http", (None, false)),
        ("https", (None, true)),
        ("tls", (Some(StreamMode::Terminate), true)),
        ("tcp", (Some(StreamMode::Tcp), false)),
        ("udp", (Some(StreamMode::Udp), false)),
    ];
    let has_tls = file
        .tls
        .as_ref()
        .map(|it| !matches!(it, ListenerTlsFile::Switch(false)));
    let protocol = choice(key("protocol"), file.protocol.as_deref(), &protocols)?;
    let (mut stream, needs_tls) = protocol.unwrap_or((None, has_tls == Some(true)));
    if has_tls.is_some_and(|it| it != needs_tls) {
        return Err(ConfigError::key(
            key("tls"),
            "contradicts `protocol`; remove one of them",
        ));
    }
    if let ListenerTlsFile::Section(section) =
        file.tls.get_or_insert(ListenerTlsFile::Switch(needs_tls))
    {
        let modes = [("terminate", false), ("passthrough", true)];
        if choice(key("tls.mode"), section.mode.as_deref(), &modes)? == Some(true) {
            let problem = match stream.replace(StreamMode::Passthrough) {
                None => Some("passthrough needs `protocol = \"tls\"`"),
                Some(_) => section.has_settings().then_some(
                    "passthrough allows no other key in `tls`, because the backend runs the \
                     handshake",
                ),
            };
            problem.map_or(Ok(()), |it| Err(ConfigError::key(key("tls.mode"), it)))?;
        }
    }
    if let Some(mode) = stream {
        if let Some(stray) = stray_key(file, mode) {
            let problem = format!("does not apply to protocol {}; remove it", mode.protocol());
            return Err(ConfigError::key(key(stray), problem));
        }
        file.stream_idle_timeout
            .get_or_insert(Span(STREAM_IDLE_TIMEOUT));
        if mode == StreamMode::Udp {
            file.connections_per_address_max
                .get_or_insert(FLOWS_PER_ADDRESS_MAX.into());
        }
    }
    let routes = [("all", false), ("named", true)];
    Ok(ListenerRole {
        stream,
        is_named: choice(key("routes"), file.routes.as_deref(), &routes)? == Some(true),
        client_crl: match &file.tls {
            Some(ListenerTlsFile::Section(section)) => {
                section.client_crl.clone().map(CrlSource::File)
            }
            _ => None,
        },
        http3: file.http3 == Some(true),
        merges_slashes: file.merge_slashes == Some(true),
        ignores_sampling: file.ignore_client_sampling == Some(true),
        ..ListenerRole::default()
    })
}

/// Returns a key that has no effect on whole connections.
fn stray_key(file: &ListenerFile, mode: StreamMode) -> Option<&'static str> {
    let is_udp = mode == StreamMode::Udp;
    let keys = [
        ("proxy_protocol", is_udp && file.proxy_protocol),
        ("drain_timeout", is_udp && file.drain_timeout.is_some()),
        (
            "header_read_timeout",
            is_udp && file.header_read_timeout.is_some(),
        ),
        (
            "stream_idle_timeout",
            is_udp && file.stream_idle_timeout.is_some(),
        ),
        (
            "hostname",
            file.hostname.is_some() && mode.route_kind().claims_listeners(),
        ),
        ("redirect_to_https", file.redirect_to_https.is_some()),
        ("http2", file.http2.is_some()),
        ("http3", file.http3.is_some()),
        ("trusted_proxies", !file.trusted_proxies.is_empty()),
        ("debug_headers", file.debug_headers),
        ("hide_names", file.hide_names == Some(true)),
        ("merge_slashes", file.merge_slashes.is_some()),
        (
            "ignore_client_sampling",
            file.ignore_client_sampling.is_some(),
        ),
        ("min_revision", file.min_revision),
        ("escaped_slashes", file.escaped_slashes.is_some()),
        ("idle_timeout", file.idle_timeout.is_some()),
        ("header_bytes_max", file.header_bytes_max.is_some()),
        ("body_bytes_max", file.body_bytes_max.is_some()),
        ("body_rate_min", file.body_rate_min.is_some()),
        ("body_rate_window", file.body_rate_window.is_some()),
    ];
    keys.into_iter()
        .find_map(|(key, is_set)| is_set.then_some(key))
}
