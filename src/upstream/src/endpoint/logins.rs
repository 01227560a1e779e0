//! Keeps a connection that is logged in for the client that has logged in.
//!
//! NTLM, Negotiate (RFC 4559) and similar schemes authenticate a connection instead of a request, so the
//! backend serves all later requests on it as the same user. An HTTP/1.1 connection becomes *bound* once it
//! carries such a scheme in either direction, and never returns to the shared pool. Between requests it waits
//! at its endpoint, so that the limits and timeouts of idle connections apply. An HTTP/2 connection cannot be
//! taken from its other streams, so such credentials are sent over a pool of the client's own.
//!
//! A request without a client, such as a mirror's, closes the connection after its response.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderName};
use raftgate_model::Name;

use super::connection::{Channel, Connection};
use super::{Endpoint, Reuse};
use crate::error::SendFailure;
use crate::http1::{Http1, IdleInput};
use crate::http2::Http2Pool;

/// The prefixes of the schemes that authenticate a connection. `nego` covers `Negotiate` and `Nego2`.
const SCHEMES: [&[u8]; 5] = [b"ntlm", b"nego", b"kerberos", b"pku2u", b"gss"];
/// The header in which a backend announces that a login of any scheme lasts for the connection.
static PERSISTENT_AUTH: HeaderName = HeaderName::from_static("persistent-auth");

fn starts_with_scheme(text: &[u8]) -> bool {
    let text = text.trim_ascii_start();
    SCHEMES.iter().any(|scheme| {
        text.get(..scheme.len())
            .is_some_and(|start| start.eq_ignore_ascii_case(scheme))
    })
}

/// Returns true if a request with these headers has credentials that authenticate its connection.
#[inline]
pub fn logs_connection_in(headers: &HeaderMap) -> bool {
    let mut credentials = headers.get_all(AUTHORIZATION).iter();
    credentials.any(|value| starts_with_scheme(value.as_bytes()))
}

/// Returns true if a response with these headers offers or confirms a login of its connection.
#[inline]
pub(super) fn binds_connection(headers: &HeaderMap) -> bool {
    // One pass over a usual response's names costs less than two lookups.
    if !headers
        .keys()
        .any(|name| name == WWW_AUTHENTICATE || name == PERSISTENT_AUTH)
    {
        return false;
    }
    let lines = headers.get_all(WWW_AUTHENTICATE).iter();
    let mut challenges = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let mut persistence = headers.get_all(&PERSISTENT_AUTH).iter();
    challenges.any(starts_with_scheme)
        || persistence.any(|value| value.as_bytes().eq_ignore_ascii_case(b"true"))
}

/// The owner of a bound HTTP/1.1 connection.
#[derive(Debug)]
pub(crate) struct Binding {
    /// The client, which is gone if it has left or if the request had none.
    pub(super) client: Weak<Logins>,
    /// Whether the last response was a 401, so that the backend expects credentials next.
    pub(super) is_challenged: bool,
}

/// The endpoints at which one client's connection has begun to log in, with the latest last. Dropping
/// this closes the bound connections.
#[derive(Debug, Default)]
pub struct Logins(RefCell<Vec<Login>>);

#[derive(Debug)]
struct Login {
    service: Name,
    endpoint: Weak<Endpoint>,
    /// The client's own connections, if the endpoint uses HTTP/2.
    pool: Option<Rc<Http2Pool>>,
}

impl Login {
    fn is_at(&self, endpoint: &Endpoint) -> bool {
        std::ptr::eq(self.endpoint.as_ptr(), endpoint)
    }
}

impl Logins {
    /// Returns true if the client has ever begun to log in to `service`, so that a response may be
    /// personal even if its request has no credentials.
    #[inline]
    pub fn includes(&self, service: &Name) -> bool {
        let logins = self.0.borrow();
        logins.iter().any(|login| login.service == *service)
    }

    /// Returns the endpoint of the client's latest login to `service`.
    #[inline]
    pub fn endpoint(&self, service: &Name) -> Option<Rc<Endpoint>> {
        let logins = self.0.borrow();
        let latest = logins.iter().rfind(|login| login.service == *service)?;
        latest.endpoint.upgrade()
    }

    #[inline]
    fn is_at(&self, endpoint: &Endpoint) -> bool {
        self.0.borrow().iter().any(|login| login.is_at(endpoint))
    }

    /// Makes `endpoint` the latest of its service. Returns the client's own pool if it uses HTTP/2.
    pub(super) fn note(&self, endpoint: &Rc<Endpoint>) -> Option<Rc<Http2Pool>> {
        let service = endpoint.service();
        let mut logins = self.0.borrow_mut();
        logins.retain(|login| login.service != *service || login.endpoint.strong_count() > 0);
        let login = match logins.iter().position(|login| login.is_at(endpoint)) {
            Some(index) => logins.remove(index),
            None => Login {
                service: service.clone(),
                endpoint: Rc::downgrade(endpoint),
                pool: endpoint.speaks_http2().then(|| endpoint.new_bound_pool()),
            },
        };
        let pool = login.pool.clone();
        logins.push(login);
        pool
    }
}

impl Drop for Logins {
    fn drop(&mut self) {
        for login in self.0.get_mut() {
            if let Some(endpoint) = login.endpoint.upgrade() {
                endpoint.retain_bound(|_, connection| has_client(connection));
            }
        }
    }
}

fn has_client(connection: &Http1) -> bool {
    let binding = connection.binding.as_ref();
    binding.is_some_and(|binding| binding.client.strong_count() > 0)
}

impl Endpoint {
    /// Returns a connection for a request with these headers. This is one that is bound to `client` if
    /// there is one, and otherwise as in [`Endpoint::connection`].
    pub async fn connection_for(
        self: &Rc<Self>,
        client: Option<&Logins>,
        headers: &HeaderMap,
        connect_timeout: Duration,
        reuse: Reuse,
    ) -> Result<Connection, SendFailure> {
        let known = client.filter(|client| client.is_at(self));
        if self.speaks_http2() {
            if known.is_some() || logs_connection_in(headers) {
                let pool = client.and_then(|client| client.note(self));
                let pool = pool.unwrap_or_default();
                let slot = Box::pin(self.http2_slot(&pool, connect_timeout, reuse)).await?;
                return Ok(Connection(Channel::Http2(slot)));
            }
        } else if let Some(client) = known
            && reuse != Reuse::No
            && let Some(connection) = self.take_bound(client, logs_connection_in(headers))
        {
            return Ok(Connection(Channel::Http1(connection)));
        }
        self.connection(connect_timeout, reuse).await
    }

    /// Takes an idle connection of `client`. A client with concurrent streams may have several, so
    /// credentials prefer one that is in a handshake, and other requests one that is logged in.
    fn take_bound(&self, client: &Logins, has_credentials: bool) -> Option<Box<Http1>> {
        let mut bound = self.bound.borrow_mut();
        loop {
            let own = bound.iter().enumerate().filter_map(|(index, (_, idle))| {
                let binding = idle.binding.as_ref()?;
                let is_preferred = binding.is_challenged == has_credentials;
                std::ptr::eq(binding.client.as_ptr(), client).then_some((is_preferred, index))
            });
            let (_, index) = own.max()?;
            let (_, mut connection) = bound.remove(index)?;
            self.budget.remove(1);
            if connection.listen() == IdleInput::Nothing {
                return Some(connection);
            }
        }
    }

    /// Stores a bound connection for its client's next request, or closes it if there can be none.
    pub(super) fn keep_bound(&self, connection: Box<Http1>) {
        let is_unwanted = self.is_retired.get() || self.is_crowded() || self.is_forbidden();
        if is_unwanted || !has_client(&connection) {
            return connection.spare_port();
        }
        if self.budget.is_full(self.bound.borrow().len()) {
            self.close_oldest_of(&self.bound);
        }
        self.budget.add();
        let idle = (self.budget.now(), connection);
        self.bound.borrow_mut().push_back(idle);
    }

    /// Closes the idle bound connections that `is_kept` rejects.
    pub(super) fn retain_bound(&self, mut is_kept: impl FnMut(Instant, &mut Http1) -> bool) {
        let mut bound = self.bound.borrow_mut();
        let before = bound.len();
        bound.retain_mut(|(since, connection)| is_kept(*since, connection));
        self.budget.remove(before - bound.len());
    }

    fn new_bound_pool(&self) -> Rc<Http2Pool> {
        let pool = Rc::default();
        self.bound_pools.borrow_mut().push(Rc::downgrade(&pool));
        pool
    }

    /// Calls `visit` with the shared HTTP/2 pool and with that of each client.
    pub(super) fn for_each_pool(&self, visit: impl Fn(&Rc<Http2Pool>)) {
        visit(&self.shared);
        let mut pools = self.bound_pools.borrow_mut();
        pools.retain(|pool| pool.upgrade().inspect(&visit).is_some());
    }
}
