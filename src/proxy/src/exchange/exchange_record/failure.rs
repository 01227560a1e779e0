//! Keeps the few facts that describe a request if it fails.

use std::rc::Rc;

use super::ExchangeRecord;
use crate::model::Timestamp;
use crate::observe::{ErrorExample, ErrorKind};
use crate::time;
use crate::upstream::Endpoint;

const TARGET_BYTES_MAX: usize = 128;

/// The facts. They are cheap to note, because most requests do not need them.
#[derive(Debug)]
pub(super) struct FailureFacts {
    /// The start of the host and the path.
    target: [u8; TARGET_BYTES_MAX],
    length: usize,
    pub(super) endpoint: Option<Rc<Endpoint>>,
    pub(super) detail: String,
    /// Whether the status is the backend's.
    pub(super) is_of_backend: bool,
    /// Whether `detail` is a cause for admins, which the client's response must not replace.
    pub(super) has_cause: bool,
}

impl FailureFacts {
    pub(super) fn new() -> FailureFacts {
        FailureFacts {
            target: [0; TARGET_BYTES_MAX],
            length: 0,
            endpoint: None,
            detail: String::new(),
            is_of_backend: false,
            has_cause: false,
        }
    }

    pub(super) fn add_to_target(&mut self, text: &str) {
        let length = text.len().min(TARGET_BYTES_MAX - self.length);
        self.target[self.length..][..length].copy_from_slice(&text.as_bytes()[..length]);
        self.length += length;
    }
}

impl ExchangeRecord {
    #[cold]
    pub(super) fn count_error_response(&mut self, seconds: f64) {
        let revision = self.revision();
        let facts = &self.failure;
        let kind = ErrorKind {
            rule: self
                .rule
                .as_ref()
                .map(|it| (it.route.clone(), it.rule_index)),
            service: self.service.as_ref().map(|it| it.id.name.clone()),
            status: self.status.as_u16(),
            error: (!facts.is_of_backend).then(|| self.error.unwrap_or_default()),
        };
        let example = || {
            let target = String::from_utf8_lossy(&facts.target[..facts.length]);
            let rest = if facts.length == TARGET_BYTES_MAX {
                "…"
            } else {
                ""
            };
            ErrorExample {
                at: Timestamp::of(time::wall()),
                request: format!("{} {target}{rest}", self.method),
                endpoint: facts
                    .endpoint
                    .as_ref()
                    .map_or("", |it| it.address())
                    .to_owned(),
                detail: super::cut(&facts.detail),
                seconds,
            }
        };
        let metrics = &self.connection.worker().metrics;
        metrics.note_error_response(kind, revision, time::now(), example);
    }
}
