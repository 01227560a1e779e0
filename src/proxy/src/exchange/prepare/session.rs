//! Keeps a client on one endpoint, for a rule with `sessionPersistence`.
//!
//! No node stores sessions. The client's token has three numbers: the time at which it was issued,
//! the masked hash of the endpoint's address, and a tag. The tag authenticates the other two, the
//! service and the name of the cookie or header. The mask is derived from the tag, so a token shows
//! neither the address nor whether two clients share an endpoint. Both use SipHash-2-4 with the
//! cluster's secret. Nodes of all versions must accept each other's tokens.
//!
//! If the backend uses the same cookie or header, the client gets `TOKEN~VALUE`, and the backend only its value.

use std::borrow::Cow;
use std::cell::Cell;
use std::hash::Hasher as _;
use std::rc::Rc;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use http::header::{COOKIE, SET_COOKIE};
use http::{HeaderMap, HeaderValue};
use raftgate_base::time;
use raftgate_model::client_info::X_FORWARDED_PROTO;
use raftgate_model::header_value;
use raftgate_model::spec::{SESSION_KEY, SessionCarrier, SessionPersistence};
use raftgate_model::{Name, Timestamp, cookies};
use raftgate_table::Matched;
use raftgate_table::decision::Target;
use raftgate_table::policy::{cookie_value, cookie_values};
use raftgate_upstream::Endpoint;
use siphasher::sip::SipHasher24;

use super::backend::Backend;
use crate::connection::Downstream;

/// The number of cookies with the session's name that are tried. Several paths can each have one.
const COOKIES_MAX: usize = 4;
const TOKEN_BYTES: usize = 32;

/// The session of one request.
#[derive(Clone)]
pub(crate) struct Session<'a> {
    signer: Signer<'a>,
    is_https: bool,
    pin: Option<Pin>,
    /// Whether a fallback serves this request, although the session's endpoint is still usable.
    is_away: bool,
    /// The backend's value in the request.
    inner: Option<Vec<u8>>,
    /// The hash of the endpoint that responded.
    responder: Cell<Option<u64>>,
}

/// The destination of a valid token.
#[derive(Clone)]
struct Pin {
    /// The backend's service, or one of its fallbacks.
    service: Name,
    /// The index in the rule's `backendRefs`.
    backend: usize,
    endpoint: Rc<Endpoint>,
    issued_at: u64,
}

impl<'a> Session<'a> {
    /// Reads the request's session. Returns `None` until the leader has created the secret.
    pub(crate) fn of(
        connection: &Downstream,
        headers: &HeaderMap,
        matched: &Matched,
        settings: &'a SessionPersistence,
    ) -> Option<Box<Session<'a>>> {
        let key = matched.snapshot.status().get(SESSION_KEY)?;
        let hasher = SipHasher24::new_with_key(key.first_chunk()?);
        let rule = &matched.rule;
        let by_match = settings.name_by_match(&rule.route, &rule.rule, rule.rule_index);
        let signer = Signer {
            hasher,
            settings,
            name: by_match.map_or(Cow::Borrowed(settings.name()), Cow::Owned),
        };
        let pin = |token: &[u8]| {
            let token = signer.open(split(token).0)?;
            let backends = matched.rule.rule.backend_refs.iter().enumerate();
            let table = &matched.snapshot;
            let direct = backends
                .clone()
                .map(|(index, backend)| (index, &backend.name));
            let firsts = backends
                .filter_map(|(index, backend)| Some((index, table.service(&backend.name)?)));
            let fallbacks = firsts.flat_map(|(index, first)| {
                table
                    .with_fallbacks(first)
                    .skip(1)
                    .map(move |service| (index, &service.id.name))
            });
            let (backend, name) = direct
                .chain(fallbacks)
                .find(|(_, name)| signer.is_for(&token, name))?;
            let service = table.service(name)?;
            let certificate = matched.snapshot.client_certificate(service).ok()?;
            let upstreams = &connection.worker().upstreams;
            Some(Pin {
                backend,
                service: name.clone(),
                endpoint: upstreams.pinned(service, certificate, token.endpoint)?,
                issued_at: token.issued_at,
            })
        };
        let pin = match &settings.carrier {
            SessionCarrier::Cookie { .. } => cookie_values(headers, &signer.name)
                .take(COOKIES_MAX)
                .find_map(pin),
            SessionCarrier::Header(name) => {
                headers.get(name).and_then(|value| pin(value.as_bytes()))
            }
        };
        Some(Box::new(Session {
            inner: None,
            is_away: false,
            signer,
            is_https: (headers.get(X_FORWARDED_PROTO)).is_some_and(|scheme| scheme == "https"),
            pin,
            responder: Cell::new(None),
        }))
    }

    /// Gives the request the backend's own value back.
    pub(crate) fn restore(&mut self, headers: &mut HeaderMap) {
        self.inner = self.signer.restore(headers);
    }

    /// Returns the index of the session's backend.
    pub(crate) fn backend(&self) -> Option<usize> {
        self.pin.as_ref().map(|pin| pin.backend)
    }

    pub(crate) fn endpoint(&self) -> Option<Rc<Endpoint>> {
        self.pin
            .as_ref()
            .filter(|_| !self.is_away)
            .map(|pin| Rc::clone(&pin.endpoint))
    }

    /// Returns the session for the service that gets the request. The fallback of files has none.
    pub(crate) fn at(&self, target: &Target<'_>) -> Option<Box<Session<'a>>> {
        let mut session =
            (target.passed == 0 || target.has_failed_over).then(|| Box::new(self.clone()))?;
        let is_foreign = |pin: &Pin| pin.service != target.service.id.name;
        session
            .pin
            .take_if(|pin| is_foreign(pin) && !target.has_failed_over);
        session.is_away = session.pin.as_ref().is_some_and(is_foreign);
        Some(session)
    }

    /// Returns the name of the cookie or header, unless it has the backend's value.
    pub(crate) fn own_name(&self) -> Option<&str> {
        self.inner.is_none().then_some(&self.signer.name)
    }

    /// Gives a client whose response is from the cache an endpoint, and so a version of the application.
    pub(crate) fn start_without_request(&self, connection: &Downstream, backend: &Backend<'_>) {
        let upstreams = &connection.worker().upstreams;
        let choose = || {
            upstreams
                .endpoint(
                    &backend.service,
                    backend.certificate.as_ref(),
                    backend.key,
                    &[],
                )
                .ok()
        };
        if let Some(endpoint) = self.endpoint().or_else(choose) {
            self.note_responder(&endpoint);
        }
    }

    pub(crate) fn note_responder(&self, endpoint: &Endpoint) {
        self.responder.set(Some(endpoint.hash()));
    }

    /// Adds the token to a response of `service`. A cookie is set only if it changes.
    pub(crate) fn write(&self, service: &Name, headers: &mut HeaderMap) {
        let Some(endpoint) = self.responder.get() else {
            return;
        };
        let home = self.pin.as_ref().filter(|_| self.is_away);
        let (service, endpoint) = home.map_or((service, endpoint), |pin| {
            (&pin.service, pin.endpoint.hash())
        });
        let kept = self
            .pin
            .as_ref()
            .filter(|it| it.endpoint.hash() == endpoint);
        let wrapped = |inner: Option<&[u8]>| {
            let issued_at = kept.map_or_else(unix_seconds, |pin| pin.issued_at);
            let token = self.signer.seal(service, endpoint, issued_at).into_bytes();
            match inner.map(opening_quote) {
                Some((quote, inner)) => [quote, &token, b"~", inner].concat(),
                None => token,
            }
        };
        let name = &*self.signer.name;
        let cookie = |inner: Option<&[u8]>, attributes: &str| {
            header_value(
                [
                    name.as_bytes(),
                    b"=",
                    &wrapped(inner),
                    attributes.as_bytes(),
                ]
                .concat(),
            )
        };
        match &self.signer.settings.carrier {
            SessionCarrier::Cookie { attributes, .. } => {
                let mut is_set = kept.is_some();
                for (_, line) in headers
                    .iter_mut()
                    .filter(|(header, _)| *header == SET_COOKIE)
                {
                    // The backend's attributes follow its value, and stay.
                    if let Some(Ok(new)) =
                        cookie_value(line.as_bytes(), name).map(|rest| cookie(Some(rest), ""))
                    {
                        *line = new;
                        is_set = true;
                    }
                }
                let secure = if self.is_https { "; Secure" } else { "" };
                if !is_set
                    && let Ok(new) = cookie(self.inner.as_deref(), &format!("{attributes}{secure}"))
                {
                    headers.append(SET_COOKIE, new);
                }
            }
            SessionCarrier::Header(name) => {
                let own = headers.get(name).map(HeaderValue::as_bytes);
                if let Ok(value) = header_value(wrapped(own.or(self.inner.as_deref()))) {
                    headers.insert(name, value);
                }
            }
        }
    }
}

/// Splits a client's value into the token, and the backend's value if it has one.
fn split(value: &[u8]) -> (&[u8], Option<Vec<u8>>) {
    let (quote, rest) = opening_quote(value);
    // The time at the start of a token has leading zeros.
    match rest
        .split_at_checked(TOKEN_BYTES)
        .filter(|_| rest.starts_with(b"AAAA"))
    {
        Some((token, [b'~', inner @ ..])) => (token, Some([quote, inner].concat())),
        Some((token, [])) => (token, None),
        _ => (&[], Some(value.to_vec())),
    }
}

fn opening_quote(value: &[u8]) -> (&[u8], &[u8]) {
    value.split_at(value.starts_with(b"\"").into())
}

/// A decoded token, which is not authentic until [`Signer::is_for`] says so.
struct Token {
    issued_at: u64,
    endpoint: u64,
    tag: u64,
}

#[derive(Clone)]
struct Signer<'a> {
    hasher: SipHasher24,
    settings: &'a SessionPersistence,
    /// The name of the cookie or header.
    name: Cow<'a, str>,
}

impl Signer<'_> {
    /// Restores and returns the backend's value, even if its token has expired.
    fn restore(&self, headers: &mut HeaderMap) -> Option<Vec<u8>> {
        if let SessionCarrier::Header(name) = &self.settings.carrier {
            let inner = split(headers.get(name)?.as_bytes()).1?;
            headers.insert(name, HeaderValue::from_bytes(&inner).ok()?);
            return Some(inner);
        }
        let wrapped = cookie_values(headers, &self.name)
            .map(split)
            .find(|(token, inner)| !token.is_empty() && inner.is_some());
        let inner = wrapped?.1?;
        let restored =
            cookies::all(headers).filter_map(|cookie| match cookie_value(cookie, &self.name) {
                Some(value) => Some([self.name.as_bytes(), b"=", &split(value).1?].concat()),
                None => Some(cookie.to_vec()),
            });
        let line = cookies::line(restored)?;
        headers.insert(COOKIE, line);
        Some(inner)
    }

    fn seal(&self, service: &Name, endpoint: u64, issued_at: u64) -> String {
        let tag = self.tag(service, endpoint, issued_at);
        let numbers = [issued_at, endpoint ^ self.mask(tag), tag].map(u64::to_be_bytes);
        BASE64_URL_SAFE_NO_PAD.encode(numbers.as_flattened())
    }

    /// Decodes a token, unless it has expired.
    fn open(&self, text: &[u8]) -> Option<Token> {
        let mut numbers = [[0; 8]; 3];
        let length = BASE64_URL_SAFE_NO_PAD.decode_slice(text, numbers.as_flattened_mut());
        let [issued_at, masked, tag] = numbers.map(u64::from_be_bytes);
        let timeout = self.settings.absolute_timeout;
        let is_expired =
            timeout.is_some_and(|it| unix_seconds().saturating_sub(issued_at) > it.as_secs());
        (length == Ok(size_of_val(&numbers)) && !is_expired).then(|| Token {
            issued_at,
            endpoint: masked ^ self.mask(tag),
            tag,
        })
    }

    fn is_for(&self, token: &Token, service: &Name) -> bool {
        token.tag == self.tag(service, token.endpoint, token.issued_at)
    }

    fn tag(&self, service: &Name, endpoint: u64, issued_at: u64) -> u64 {
        let mut hasher = self.hasher;
        hasher.write([issued_at, endpoint].map(u64::to_be_bytes).as_flattened());
        for part in [service.as_str(), " ", &self.name] {
            hasher.write(part.as_bytes());
        }
        hasher.finish()
    }

    /// Returns the mask. Its input is shorter than that of any tag, so the two are independent.
    fn mask(&self, tag: u64) -> u64 {
        self.hasher.hash(&tag.to_be_bytes())
    }
}

fn unix_seconds() -> u64 {
    Timestamp::of(time::wall()).0 / 1000
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn tokens_expire_and_are_the_same_in_every_version() {
        let settings = SessionPersistence {
            carrier: SessionCarrier::Header(http::HeaderName::from_static("x-session")),
            absolute_timeout: Some(Duration::from_secs(60)),
        };
        let signer = Signer {
            hasher: SipHasher24::new_with_key(&[7; 16]),
            settings: &settings,
            name: settings.name().into(),
        };
        let [own, other] = ["s", "t"].map(|name| Name::new(name).unwrap());
        assert_eq!(
            signer.seal(&own, 42, 1_800_000_000),
            "AAAAAGtJ0gAwlYhkDpPnLN9CLnXyJYVq"
        );
        let aged =
            |seconds| signer.open(signer.seal(&own, 42, unix_seconds() - seconds).as_bytes());
        let token = aged(0).unwrap();
        assert_eq!(token.endpoint, 42);
        assert!(signer.is_for(&token, &own) && !signer.is_for(&token, &other));
        assert!(aged(61).is_none());
    }
}
