//! Selects live and kept requests by their sender.

use std::net::IpAddr;

use raftgate_model::client_info::belongs_to;
use serde::{Deserialize, Serialize};

/// The facts that identify a request and its sender.
#[derive(Debug, Clone, Copy, Default)]
pub struct Requester<'a> {
    /// The request's ID.
    pub id: &'a str,
    /// The client's address.
    pub client: Option<IpAddr>,
    /// The consumer's name, or an empty text.
    pub consumer: &'a str,
}

/// The conditions on a request's sender.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RequesterFilter {
    /// The start of the ID.
    pub id: Option<String>,
    /// The client's network, with the length of its prefix.
    pub client: Option<(IpAddr, u8)>,
    /// The consumer's name.
    pub consumer: Option<String>,
}

impl RequesterFilter {
    /// Parses an address or a network.
    pub fn network(text: &str) -> Option<(IpAddr, u8)> {
        let address = || {
            text.trim_matches(['[', ']'])
                .parse()
                .map(|address: IpAddr| address.to_canonical().into())
                .ok()
        };
        let network: ipnet::IpNet = text.parse().ok().or_else(address)?;
        Some((network.network(), network.prefix_len()))
    }

    /// Returns true if there is no condition.
    pub fn is_all(&self) -> bool {
        *self == RequesterFilter::default()
    }

    pub(super) fn has_consumer(&self, consumer: &str) -> bool {
        self.consumer
            .as_ref()
            .is_none_or(|wanted| wanted == consumer)
    }

    pub(super) fn matches(&self, request: &Requester<'_>) -> bool {
        let has_client = |network| {
            request
                .client
                .is_some_and(|client| belongs_to(&[network], client))
        };
        self.has_consumer(request.consumer)
            && self.client.is_none_or(has_client)
            && self
                .id
                .as_ref()
                .is_none_or(|start| request.id.starts_with(start))
    }
}
