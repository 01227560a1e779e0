//! Describes the client of an exchange, which a trusted proxy may have reported.

use std::net::IpAddr;

use http::HeaderMap;
use raftgate_model::client_info::{X_FORWARDED_PROTO, scheme};
use raftgate_table::policy::client_address;

use super::ExchangeRecord;
use crate::connection::Downstream;

/// A trusted proxy's description of its client.
#[derive(Debug, Default)]
pub(super) struct Reported {
    address: Option<IpAddr>,
    is_secured: Option<bool>,
}

impl Reported {
    #[inline]
    pub(super) fn client(&self, connection: &Downstream) -> IpAddr {
        self.address.unwrap_or(connection.peer())
    }

    #[inline]
    pub(super) fn of(connection: &Downstream, headers: &HeaderMap) -> Reported {
        if !connection.is_trusted() {
            return Reported::default();
        }
        Reported {
            address: client_address(headers, &connection.listener().options.trusted_proxies),
            is_secured: headers
                .get(X_FORWARDED_PROTO)
                .map(|scheme| scheme == "https"),
        }
    }
}

impl ExchangeRecord {
    pub(crate) fn client(&self) -> IpAddr {
        self.reported.client(&self.connection)
    }

    pub(super) fn scheme(&self) -> &'static str {
        scheme(
            self.reported
                .is_secured
                .unwrap_or(self.connection.secured().is_some()),
        )
    }

    pub(super) fn listener_name(&self, host: &str) -> &str {
        let listener = self.connection.listener();
        &listener.of_host(host).unwrap_or(&listener.options).name
    }
}
