//! Reads the request to explain, and prepares it as a listener would.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr};

use http::{HeaderMap, HeaderName, Method, StatusCode, Uri, Version, header};
use raftgate_admission::at;
use raftgate_api::{self as api, field_names};
use raftgate_config::LocalConfig;
use raftgate_model::client_info::{self, ClientInfo};
use raftgate_model::header_value;
use raftgate_model::path::{
    EscapedSlashes, PathError, escaped_for_clients, is_whole_server, normalize,
};
use raftgate_model::redirect::HttpsRedirect;
use raftgate_model::spec::{FieldError, Subject};
use raftgate_model::{MethodRefusal, Name, Revision, head_size, hostname};
use raftgate_table::body::{BodyFormat, BodyRefusal, WantedFields};
use raftgate_table::decision::Facts;
use raftgate_table::policy::client_address;
use raftgate_table::{OpenListener, RequestView, Snapshot};
use serde_json::Value;

use crate::Listener;
use crate::protocol::fields::{Fields, type_of};

/// The client address to assume if `sourceAddress` is absent.
const SOURCE_DEFAULT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The request to explain.
#[derive(Debug)]
pub(super) struct Question {
    pub(super) listener: OpenListener,
    /// Whether any listener on the address accepts the host.
    is_accepted: bool,
    pub(super) is_secured: bool,
    pub(super) redirect_to_https: Option<HttpsRedirect>,
    pub(super) host: String,
    pub(super) path: String,
    /// Whether the path has a `%2F` that is forwarded only if its decoded form is safe.
    has_checked_slash: bool,
    /// The path before it was normalised.
    pub(super) sent_path: String,
    /// The limit for a body, if the listener is from the node's file.
    body_bytes_max: Option<u64>,
    /// The refusal of a target or of headers that are too large.
    oversize: Option<(StatusCode, &'static str)>,
    pub(super) query: Option<String>,
    pub(super) method: Method,
    pub(super) headers: HeaderMap,
    /// The same headers, and those that the gateway computes for the rules.
    matched_headers: HeaderMap,
    body: String,
    /// The address of the connection's other end.
    pub(super) source: IpAddr,
    /// The listener's trusted proxies.
    trusted_proxies: Vec<(IpAddr, u8)>,
    /// The revision to evaluate, or `None` for the live one.
    pub(super) revision: Option<Revision>,
}

impl Question {
    pub(super) fn read(
        body: &Value,
        listeners: &[Listener],
        local: &LocalConfig,
    ) -> Result<Question, Vec<FieldError>> {
        let fields = Fields::read(body, "", field_names::<api::ExplainRequest>())?;
        Question::of(&fields, listeners, local).map_err(|error| vec![error])
    }

    fn of(
        fields: &Fields<'_>,
        listeners: &[Listener],
        local: &LocalConfig,
    ) -> Result<Question, FieldError> {
        let method = fields
            .get("method")
            .map_or(Ok("GET"), |_| fields.string("method"))?;
        let method = method
            .parse()
            .map_err(|_| at("/method", format!("{method:?} is not a method")))?;
        let mut headers = headers(fields.get("headers"))?;
        let body = fields
            .get("body")
            .map_or(Ok(""), |_| fields.string("body"))?;
        if !body.is_empty() {
            headers.insert(header::CONTENT_LENGTH, body.len().into());
        }
        let url = fields.string("url")?;
        if url.contains('#') {
            return Err(at(
                "/url",
                "a fragment (`#...`) is never sent to a server; remove it",
            ));
        }
        let uri: Uri = escaped_for_clients(url)
            .parse()
            .map_err(|error| at("/url", format!("is not a URL: {error}")))?;
        if let Some(scheme) = uri
            .scheme_str()
            .filter(|scheme| !["http", "https"].contains(scheme))
        {
            return Err(at(
                "/url",
                format!("the URL scheme must be http, https, tcp or tls, not {scheme}"),
            ));
        }
        let named = listener(fields, &uri, listeners)?;
        let host = host(&uri, &mut headers)?;
        let taking = taking(named, listeners, &host);
        let listener = taking.unwrap_or(named);
        let source = source(fields)?;
        let oversize = oversize(
            &method,
            &uri,
            &headers,
            local.header_limits.get(named.open.name()).copied(),
        );
        set_forwarding_headers(&mut headers, listener, source)?;
        let merged = listener.open.role.merged_path(uri.path());
        let merged = merged.as_deref().unwrap_or(uri.path());
        let normal = normalize(merged, listener.escaped_slashes);
        let has_checked_slash = normal == Err(PathError::EscapedSlash)
            && local.checks_slashes.contains(listener.open.name());
        let path = match is_whole_server(&method, uri.path()) {
            true => Ok(Cow::Borrowed("*")),
            false if has_checked_slash => normalize(merged, EscapedSlashes::Keep),
            false => normal,
        };
        let path = path.map_err(|error| at("/url", error.to_string()))?;

        Ok(Question {
            listener: listener.open.clone(),
            is_accepted: taking.is_some(),
            is_secured: listener.tls,
            redirect_to_https: listener.redirect_to_https,
            host,
            path: path.into_owned(),
            has_checked_slash,
            sent_path: uri.path().to_owned(),
            body_bytes_max: local.body_limits.get(listener.open.name()).copied(),
            oversize,
            query: uri.query().map(str::to_owned),
            method,
            matched_headers: headers.clone(),
            body: body.to_owned(),
            headers,
            source,
            trusted_proxies: listener.trusted_proxies.clone(),
            revision: revision(fields)?,
        })
    }

    /// Returns the error response, if any, that the proxy sends before matching rules.
    pub(super) fn refusal(&self) -> Option<(StatusCode, &'static str)> {
        let refusal =
            MethodRefusal::of(&self.method).map(|refusal| (refusal.status(), refusal.detail()));
        self.oversize.or(refusal).or((!self.is_accepted).then_some((
            StatusCode::NOT_FOUND,
            "no listener on this address accepts the host",
        )))
    }

    /// Returns the facts that the listener would know.
    pub(super) fn facts(&self, table: &Snapshot) -> Facts<'_> {
        let name = Name::new(self.listener.name()).ok();
        let resource = name.and_then(|name| table.listener_resources().get(&name));
        Facts {
            sent_path: Some(&self.sent_path),
            has_checked_slash: self.has_checked_slash,
            body_bytes_max: resource
                .map_or(self.body_bytes_max, |resource| resource.spec.body_bytes_max),
            ..Facts::default()
        }
    }

    /// Computes the headers for the conditions on the address and the body.
    pub(super) fn examine(&mut self, table: &Snapshot) -> Result<(), BodyRefusal> {
        let client = self.client();
        Subject::describe(&mut self.matched_headers, client, !self.body.is_empty());
        let limit = self.facts(table).body_bytes_max;
        let Some(wanted) = WantedFields::of(table, self.listener.routes(), &self.view(), limit)
        else {
            return Ok(());
        };
        // The question has the body as text, so it is already decompressed.
        let format = BodyFormat::of(&self.headers)?.decompressed();
        let body = self.body.as_bytes();
        if body.len() as u64 > wanted.bytes_max() && !format.is_multipart(body) {
            return Err(BodyRefusal::TooLarge);
        }
        wanted.read(format, body)?.add_to(&mut self.matched_headers)
    }

    pub(super) fn client(&self) -> Option<IpAddr> {
        client_address(&self.headers, &self.trusted_proxies)
    }

    pub(super) fn view(&self) -> RequestView<'_> {
        RequestView {
            listener: self.listener.name(),
            host: &self.host,
            path: &self.path,
            query: self.query.as_deref(),
            method: &self.method,
            headers: &self.matched_headers,
        }
    }
}

/// Checks the size that the request has in HTTP/1.1.
fn oversize(
    method: &Method,
    uri: &Uri,
    headers: &HeaderMap,
    bytes_max: Option<usize>,
) -> Option<(StatusCode, &'static str)> {
    let target = uri
        .path_and_query()
        .map_or(1, |target| target.as_str().len());
    let lines = headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len());
    let bytes = method.as_str().len() + target + "  HTTP/1.1\r\n\r\n".len() + lines.sum::<usize>();
    let too_large = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
    if target > head_size::target_bytes_max(bytes_max.unwrap_or(usize::MAX)) {
        Some((StatusCode::URI_TOO_LONG, head_size::TARGET_LONG))
    } else if headers.len() > head_size::FIELDS_MAX {
        Some((too_large, head_size::HEAD_FIELDS))
    } else {
        (bytes > bytes_max?).then_some((too_large, head_size::HEAD_LONG))
    }
}

pub(super) fn revision(fields: &Fields<'_>) -> Result<Option<Revision>, FieldError> {
    let Some(value) = fields.get("revision") else {
        return Ok(None);
    };
    let number = value.as_u64().ok_or_else(|| {
        at(
            "/revision",
            format!("expected a revision, found {}", type_of(value)),
        )
    })?;
    Ok(Some(Revision(number)))
}

/// Returns the client address of the request.
pub(super) fn source(fields: &Fields<'_>) -> Result<IpAddr, FieldError> {
    if fields.get("sourceAddress").is_none() {
        return Ok(SOURCE_DEFAULT);
    }
    let text = fields.string("sourceAddress")?;
    text.parse()
        .map_err(|_| at("/sourceAddress", format!("{text:?} is not an IP address")))
}

/// Sets the forwarding headers as the proxy does before matching. Assumes that there is no client
/// certificate.
fn set_forwarding_headers(
    headers: &mut HeaderMap,
    listener: &Listener,
    source: IpAddr,
) -> Result<(), FieldError> {
    // The proxy does not match rules for a request without a host.
    let Some(authority) = headers.get(header::HOST).cloned() else {
        return Ok(());
    };
    let address = header_value(source.to_string())
        .map_err(|_| at("/sourceAddress", "not a valid header value"))?;
    let is_trusted = client_info::belongs_to(&listener.trusted_proxies, source);
    let makes_claims = headers
        .keys()
        .any(|name| client_info::is_claim(name.as_str()));
    client_info::set_client_certificate(headers, None, is_trusted);
    let sender = ClientInfo {
        address: &address,
        is_trusted,
        is_secured: listener.tls,
        makes_claims,
        version: Version::HTTP_11,
    };
    client_info::set_forwarded(headers, &authority, true, sender);
    if let Some(port) = listener
        .open
        .role
        .port
        .filter(|_| !(is_trusted && makes_claims))
    {
        headers.insert(client_info::X_FORWARDED_PORT, port.into());
    }
    Ok(())
}

/// Returns the listener named in the request. Falls back to the listener on the URL's port,
/// then to the first listener with the URL's scheme, and then to the first listener.
fn listener<'a>(
    fields: &Fields<'_>,
    uri: &Uri,
    listeners: &'a [Listener],
) -> Result<&'a Listener, FieldError> {
    let given = fields
        .get("listener")
        .map(|_| fields.string("listener"))
        .transpose()?;
    let is_ipv6 = uri.host().is_some_and(|host| host.starts_with('['));
    let is_https = uri.scheme_str() == Some("https");
    let port = uri.port_u16().unwrap_or(if is_https { 443 } else { 80 });
    let at_port = listeners
        .iter()
        .filter(|listener| listener.open.port() == port || listener.open.address.port() == port);
    let found = match given {
        Some(name) => listeners
            .iter()
            .find(|listener| listener.open.name() == name),
        None => at_port
            .min_by_key(|listener| listener.open.address.is_ipv6() != is_ipv6)
            .or_else(|| listeners.iter().find(|listener| listener.tls == is_https))
            .or(listeners.first()),
    };
    found.ok_or_else(|| {
        let known: Vec<&str> = listeners
            .iter()
            .map(|listener| listener.open.name())
            .collect();
        at(
            "/listener",
            format!(
                "this node has no such listener; available listeners: {}",
                known.join(", ")
            ),
        )
    })
}

/// Among the listeners on the same address as `named`, returns the one with the most specific
/// hostname that accepts `host`.
fn taking<'a>(named: &'a Listener, listeners: &'a [Listener], host: &str) -> Option<&'a Listener> {
    let shares = |other: &Listener| {
        other.open.name() == named.open.name()
            || (other.open.address == named.open.address && named.open.address.port() != 0)
    };
    hostname::taking(
        listeners.iter().filter(|other| shares(other)),
        |other| other.open.hostname.as_deref(),
        host,
    )
}

/// Returns the host from the URL, falling back to the `Host` header. The host is normalized in the
/// same way as in the proxy: it is lowercased, and any port or trailing dot is removed. Stores the
/// original authority in `Host`.
fn host(uri: &Uri, headers: &mut HeaderMap) -> Result<String, FieldError> {
    if let Some(authority) = uri.authority() {
        let field = header_value(authority.as_str())
            .map_err(|_| at("/url", "the host is not a valid header value"))?;
        headers.insert(header::HOST, field);
    }
    let path = if uri.authority().is_some() {
        "/url"
    } else {
        "/headers/host"
    };
    let mut given = headers.get_all(header::HOST).iter();
    let Some(field) = given.next() else {
        return Ok(String::new());
    };
    if given.next().is_some() {
        return Err(at(
            path,
            "duplicate Host header; the proxy would respond with 400",
        ));
    }
    let host = field.to_str().ok().and_then(hostname::host_of);
    let host = host.ok_or_else(|| {
        at(
            path,
            format!("{field:?} is not a valid host and port; the proxy would respond with 400"),
        )
    })?;
    Ok(hostname::without_dot(host).to_ascii_lowercase())
}

/// Parses an object that maps header names to a value or a list of values.
fn headers(value: Option<&Value>) -> Result<HeaderMap, FieldError> {
    let mut headers = HeaderMap::new();
    let Some(value) = value else {
        return Ok(headers);
    };
    let object = value.as_object().ok_or_else(|| {
        at(
            "/headers",
            format!("expected an object, found {}", type_of(value)),
        )
    })?;
    for (text, values) in object {
        let path = format!("/headers/{text}");
        let name =
            HeaderName::from_bytes(text.as_bytes()).map_err(|_| at(&path, "not a header name"))?;
        let values = values
            .as_array()
            .map_or(std::slice::from_ref(values), Vec::as_slice);
        for value in values {
            let text = value.as_str().ok_or_else(|| {
                at(
                    &path,
                    format!("expected a string, found {}", type_of(value)),
                )
            })?;
            let value = header_value(text).map_err(|_| at(&path, "not a header value"))?;
            let appended = headers.try_append(name.clone(), value);
            appended.map_err(|_| at("/headers", "too many headers"))?;
        }
    }
    Ok(headers)
}

#[cfg(test)]
mod tests;
