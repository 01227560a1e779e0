//! Reads the times at which the leader saw endpoints appear, so that a node which started later
//! agrees on their age.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use raftgate_base::time;
use raftgate_model::slow_start;
use raftgate_table::{Service, Snapshot};

use super::Upstreams;

/// The starting endpoints of one service.
#[derive(Debug, Default)]
pub(super) struct Starts {
    /// The version of the status documents that `added` reflects.
    version: u64,
    /// The time at which each address was added.
    pub(super) added: HashMap<String, Instant>,
}

impl Upstreams {
    /// Applies the ages that `table` has for the endpoints of a service with `slowStart`.
    pub fn follow_starts(&self, service: &Arc<Service>, table: &Snapshot) {
        if service.spec.slow_start().is_none() {
            return;
        }
        let Ok(certificate) = table.client_certificate(service) else {
            return;
        };
        self.with_runtime(service, certificate, |runtime| {
            let version = table.status().version();
            if runtime.starts.version == version {
                return;
            }
            let now = raftgate_base::clock::now();
            let starts = slow_start::of_service(table.status(), &service.id.name).into_iter();
            let added = starts.filter_map(|(address, at)| {
                let age = slow_start::age(at, now)?;
                Some((address, time::now().checked_sub(age)?))
            });
            let added = added.collect();
            runtime.starts = Starts { version, added };
        });
    }
}
