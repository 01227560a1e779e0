//! The form in which a request is kept. One allocation has all its texts.

use std::net::IpAddr;

use raftgate_model::trial::TrialId;

use super::{Fault, KeptAttempt, KeptRequest};
use crate::RequestOutcome;

/// The memory of a list node, of reference counts, and of the rounding of short texts.
const OVERHEAD: usize = 64;

#[derive(Debug)]
pub(super) struct Packed {
    pub(super) millis: u64,
    client: Option<IpAddr>,
    peer: Option<IpAddr>,
    revision: u64,
    trial: Option<TrialId>,
    status: u16,
    outcome: Option<RequestOutcome>,
    bytes: u64,
    seconds: f64,
    rule: Option<u32>,
    /// The fault, without its text.
    fault: Fault<'static>,
    attempts: Box<[KeptAttempt]>,
    /// The texts with these `lengths`, and then each policy with a space.
    texts: Box<str>,
    lengths: [u32; 17],
}

impl Packed {
    pub(super) fn of(request: &KeptRequest<'_>) -> Packed {
        let (fault, error) = match request.fault {
            Fault::Gateway(error) => (Fault::Gateway(""), error),
            Fault::Status => (Fault::Status, ""),
            Fault::Backend => (Fault::Backend, ""),
            Fault::Grpc(status) => (Fault::Grpc(status), ""),
            Fault::ClientLeft => (Fault::ClientLeft, ""),
            Fault::Slow(side) => (Fault::Slow(side), ""),
        };
        let parts = [
            error,
            request.rule.map_or("", |(_, name)| name),
            request.id,
            request.listener,
            request.scheme,
            request.protocol,
            request.method,
            request.host,
            request.path,
            request.kind,
            request.route,
            request.service,
            request.endpoint,
            request.consumer,
            request.detail,
            request.policy,
            request.refusal,
        ];
        let lengths = parts.map(|part| part.len() as u32);
        let of_policies: usize = request.policies.iter().map(|name| name.len() + 1).sum();
        let mut texts = String::with_capacity(lengths.iter().sum::<u32>() as usize + of_policies);
        texts.extend(parts.into_iter().filter(|part| !part.is_empty()));
        for name in &request.policies {
            texts.extend([name, " "]);
        }
        Packed {
            millis: request.millis,
            client: request.client,
            peer: request.peer,
            revision: request.revision,
            trial: request.trial,
            status: request.status,
            outcome: request.outcome,
            bytes: request.bytes,
            seconds: request.seconds,
            rule: request.rule.map(|(index, _)| index),
            fault,
            attempts: request.attempts.into(),
            texts: texts.into(),
            lengths,
        }
    }

    pub(super) fn unpack(&self) -> KeptRequest<'_> {
        let mut rest = &*self.texts;
        let [
            error,
            rule,
            id,
            listener,
            scheme,
            protocol,
            method,
            host,
            path,
            kind,
            route,
            service,
            endpoint,
            consumer,
            detail,
            policy,
            refusal,
        ] = self.lengths.map(|length| {
            let text;
            (text, rest) = rest.split_at(length as usize);
            text
        });
        KeptRequest {
            id,
            listener,
            scheme,
            protocol,
            method,
            host,
            path,
            kind,
            route,
            service,
            endpoint,
            consumer,
            detail,
            policy,
            refusal,
            millis: self.millis,
            client: self.client,
            peer: self.peer,
            revision: self.revision,
            trial: self.trial,
            status: self.status,
            outcome: self.outcome,
            bytes: self.bytes,
            seconds: self.seconds,
            rule: self.rule.map(|index| (index, rule)),
            fault: match self.fault {
                Fault::Gateway(_) => Fault::Gateway(error),
                other => other,
            },
            policies: rest.split_terminator(' ').collect(),
            attempts: &self.attempts,
        }
    }

    /// Returns its memory. An allocator rounds a size up by at most a quarter.
    pub(super) fn cost(&self) -> usize {
        let of_attempts = self.attempts.iter().map(|attempt| {
            OVERHEAD
                + size_of_val(attempt)
                + attempt.service.len()
                + attempt.endpoint.len()
                + attempt.result.len()
        });
        OVERHEAD + (size_of::<Packed>() + self.texts.len() + of_attempts.sum::<usize>()) * 5 / 4
    }
}
