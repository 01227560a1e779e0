//! What a service says of itself when it registers.

use std::time::Duration;

use serde_json::{Value, json};

use super::duration::format_duration;

/// An endpoint that registered itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    /// `host:port`.
    pub address: String,
    /// As in a service's spec.
    pub weight: u32,
    /// How long it stays after the last renewal.
    pub ttl: Duration,
    /// Whether it gets no new requests.
    pub is_draining: bool,
}

impl Registration {
    /// Its document. Equal registrations have equal ones.
    pub fn document(&self) -> Value {
        let status = if self.is_draining {
            "Draining"
        } else {
            "Ready"
        };
        json!({"address": self.address, "weight": self.weight, "ttl": format_duration(self.ttl), "status": status})
    }
}
