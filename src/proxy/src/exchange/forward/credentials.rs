//! Adds a service's credentials. This is the last step before sending, so no other part sees them.

use http::Request;
use raftgate_model::client_info::is_spelled_like;
use raftgate_model::overrides::{overrides_method, remove_where};
use raftgate_model::spec::BackendCredentials;

use crate::message::error::ProxyError;

pub(super) fn add<B>(
    credentials: &BackendCredentials,
    request: &mut Request<B>,
) -> Result<(), ProxyError> {
    let overrides = request
        .headers()
        .iter()
        .filter(|(name, _)| overrides_method(name))
        .flat_map(|(_, value)| value.as_bytes().split(|byte| *byte == b','));
    let is_echoed = overrides
        .chain([request.method().as_str().as_bytes()])
        .any(|method| {
            [b"TRACE", b"TRACK"]
                .iter()
                .any(|echoed| method.trim_ascii().eq_ignore_ascii_case(*echoed))
        });
    remove_where(request.headers_mut(), |name| {
        credentials
            .headers
            .iter()
            .any(|(own, _)| is_spelled_like(name, own))
    });
    for (name, value) in credentials.values().filter(|_| !is_echoed) {
        let value = value.ok_or_else(|| {
            ProxyError::configuration("this node cannot decrypt the service's credentials")
        })?;

        request.headers_mut().insert(name, value);
    }
    Ok(())
}
