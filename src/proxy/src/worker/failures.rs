//! Records the connections that have no valid request: streams, malformed requests and failed handshakes.

use std::fmt::Display;
use std::net::IpAddr;

use raftgate_base::time;
use raftgate_model::Timestamp;
use raftgate_model::spec::Logged;
use raftgate_observe::kept::{Fault, KeptRequest};
use raftgate_observe::{RequestOutcome, Tailed};

use super::Worker;
use crate::listener::Listener;

/// A handshake in progress.
#[derive(Clone, Copy)]
pub(crate) struct Handshake<'a> {
    pub(crate) listener: &'a Listener,
    pub(crate) protocol: &'static str,
    pub(crate) client: IpAddr,
    /// The server name, or an empty text.
    pub(crate) host: &'a str,
}

impl Worker {
    /// Passes a connection's entry to the tails and the access log, and keeps it if it has failed. Only a
    /// malformed request has an `outcome`. `logged` is the selection of the connection's policies.
    pub(crate) fn write_entry(
        &self,
        mut tailed: Tailed,
        outcome: Option<RequestOutcome>,
        has_failed: bool,
        logged: Option<Logged>,
    ) {
        if let Some(outcome) = outcome {
            tailed.entry.set_outcome(outcome);
        }
        let record = KeptRequest {
            outcome,
            scheme: tailed.scheme.unwrap_or_default(),
            listener: tailed.listener.as_deref().unwrap_or_default(),
            ..KeptRequest::of_connection(&tailed.entry, Timestamp::of(time::wall()))
        };

        let (completed, requester) = record.filtered();
        for tail in self.records.tails.reserve_for(&completed, &requester) {
            tail.push(tailed.clone());
        }
        if has_failed {
            self.keep(record);
        }
        if logged.is_none_or(|logged| logged.includes(has_failed, || self.random())) {
            self.recorders.sinks.borrow().log(tailed.entry, None);
        }
    }

    /// Keeps a connection, with an ID by which its details can be shown.
    fn keep(&self, record: KeptRequest<'_>) {
        let made = format!("{:032x}", self.random_id());
        let id = if record.id.is_empty() {
            &made
        } else {
            record.id
        };
        self.records.kept.add(&KeptRequest { id, ..record });
    }

    /// Counts and keeps a failed handshake. `reason` is the metric's label.
    #[cold]
    pub(crate) fn note_failed_handshake(
        &self,
        handshake: Handshake<'_>,
        reason: &str,
        cause: &dyn Display,
    ) {
        let Handshake {
            listener,
            protocol,
            client,
            host,
        } = handshake;
        self.metrics
            .tls_handshake_failures
            .with_label_values(&[reason])
            .inc();
        let listener = &listener.of_host(host).unwrap_or(&listener.options).name;
        tracing::debug!(listener, %client, error = %cause, "{protocol} handshake failed");
        // A balancer's health check closes before its ClientHello. Plain HTTP is kept with its response.
        if (reason == "closed" && host.is_empty()) || reason == "plain_http" {
            return;
        }
        let lacks_name = reason == "no_certificate" && protocol == "TLS" && host.is_empty();
        let cause = if lacks_name {
            &"the client sent no server name, and no certificate is the default"
        } else {
            cause
        };
        self.keep(KeptRequest {
            millis: Timestamp::of(time::wall()).0,
            client: Some(client),
            peer: Some(client),
            listener,
            protocol,
            host,
            revision: self.live.load().revision.0,
            fault: Fault::Gateway(reason),
            detail: &format!("the handshake failed: {:.200}", cause.to_string()),
            ..KeptRequest::default()
        });
    }
}
