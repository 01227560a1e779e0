//! The data that an endpoint sends when it registers with a service.

use std::time::Duration;

use serde_json::{Value, json};

use crate::spec::format_duration;

/// An endpoint that registered itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    /// The endpoint's address as `host:port`.
    pub address: String,
    /// The load-balancing weight, as in a service's spec.
    pub weight: u32,
    /// How long the registration remains valid after its last renewal.
    pub ttl: Duration,
    /// Whether the endpoint should receive no new requests.
    pub is_draining: bool,
}

impl Registration {
    /// Returns the registration as a document. Equal registrations have equal documents.
    pub fn document(&self) -> Value {
        let status = if self.is_draining {
            "Draining"
        } else {
            "Ready"
        };
        json!({"address": self.address, "weight": self.weight, "ttl": format_duration(self.ttl), "status": status})
    }
}
