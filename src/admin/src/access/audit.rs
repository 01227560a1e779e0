//! Records writes, refusals, backups and tails in the audit log.
//!
//! Each call has a [`Trail`], to which the layers and handlers add what they learn. The line is
//! written when the call ends, even if the client disconnects while its write is being committed.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use axum::extract::Request;
use axum::response::Response;
use parking_lot::{Mutex, MutexGuard};
use raftgate_api::AuditGap;
use raftgate_model::access::AccessChange;
use raftgate_model::block::Target;
use raftgate_model::secret_text::masked;
use raftgate_model::{CommandBody, Operation, Outcome};
use raftgate_observe::{AuditEntry, AuditLog, CounterVec, LogThrottle};

use super::Principal;
use crate::protocol::call::is_write;
use crate::protocol::headers::REVISION;
use crate::protocol::problem::Problem;
use crate::protocol::render::{now, time};

/// The maximum number of resources that one line names.
const RESOURCES_MAX: usize = 100;
/// The maximum length of a text that the client chooses.
const TEXT_BYTES_MAX: usize = 1024;

/// The number of lines that are kept in memory.
const KEPT_LINES_MAX: usize = 1_000;
/// The maximum number of resources that a line in memory names.
const KEPT_RESOURCES_MAX: usize = 10;

/// The address of the client, which the server attaches to each request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClientAddress(pub(crate) SocketAddr);

/// The lines in a node's memory.
#[derive(Debug, Default)]
struct Kept {
    /// The latest lines, newest first.
    lines: VecDeque<AuditEntry>,
    /// The period before them, if it may have had lines.
    gap: Option<AuditGap>,
}

/// The destination of the audit lines.
#[derive(Debug)]
pub(crate) struct Audit {
    /// The file, or `None` for the program's log.
    file: Option<AuditLog>,
    kept: Mutex<Kept>,
    refusals: CounterVec,
    /// The refusals of unknown clients, by address, credential and status.
    strangers: LogThrottle<(Option<IpAddr>, Option<String>, Option<u16>)>,
    /// The refusals for which `strangers` has no room.
    addresses: LogThrottle<Option<IpAddr>>,
    /// The refusals for which `addresses` has no room either.
    others: LogThrottle<()>,
}

/// The facts about one call. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Trail(Arc<Mutex<Facts>>);

#[derive(Debug, Default)]
struct Facts {
    entry: AuditEntry,
    has_proposed: bool,
    is_poll: bool,
    /// Whether the last command had no effect.
    unchanged: bool,
    endpoint: Option<String>,
}

/// A call in flight. Its line is written on drop.
pub(crate) struct Recording<'a> {
    audit: &'a Audit,
    pub(crate) trail: Trail,
    address: Option<IpAddr>,
    is_recorded: bool,
    /// Whether the call is a renewal unless it proposes a change.
    may_renew: bool,
}

impl Audit {
    pub(crate) fn new(file: Option<AuditLog>, refusals: CounterVec, has_restarted: bool) -> Audit {
        let gap = has_restarted.then(|| AuditGap {
            until: time(now()),
            reason: "it restarted".to_owned(),
            ..AuditGap::default()
        });
        Audit {
            file,
            kept: Mutex::new(Kept {
                gap,
                ..Kept::default()
            }),
            refusals,
            strangers: LogThrottle::default(),
            addresses: LogThrottle::default(),
            others: LogThrottle::default(),
        }
    }

    /// Starts to record a call.
    pub(crate) fn begin(&self, request: &Request) -> Recording<'_> {
        let path = request.uri().path();
        let address = request.extensions().get::<ClientAddress>();
        let address = address.map(|address| address.0.ip().to_canonical());
        let trail = Trail::default();
        trail.facts().entry = AuditEntry {
            address: address.map(|address| address.to_string()),
            // The query is omitted, because a client may mistakenly put a token there.
            call: format!("{} {path}", request.method()),
            ..AuditEntry::default()
        };
        Recording {
            audit: self,
            trail,
            address,
            is_recorded: is_write(request)
                || matches!(
                    path,
                    "/v1/backup" | "/v1/tail" | "/v1/requests" | "/v1/open-requests"
                ),
            may_renew: request.method() == http::Method::PUT && path.contains("/endpoints/"),
        }
    }

    /// Records an action of the node itself.
    pub(crate) fn note(&self, entry: AuditEntry) {
        self.write(entry);
    }

    /// Returns up to `limit` of the latest lines, newest first.
    pub(crate) fn latest(&self, limit: usize) -> Vec<AuditEntry> {
        self.kept.lock().lines.iter().take(limit).cloned().collect()
    }

    /// Returns the period whose lines are no longer in memory.
    pub(crate) fn gap(&self) -> Option<AuditGap> {
        self.kept.lock().gap.clone()
    }

    /// Waits until the file has the lines so far, so that a crash loses none of an acknowledged write.
    pub(crate) async fn flush(&self) {
        if let Some(file) = &self.file {
            file.flush().await;
        }
    }

    fn keep(&self, mut entry: AuditEntry) {
        let omitted = entry.resources.len().saturating_sub(KEPT_RESOURCES_MAX);
        if omitted > 0 {
            *entry.more_resources.get_or_insert(0) += omitted;
            entry.resources.truncate(KEPT_RESOURCES_MAX);
            entry.created.retain(|it| entry.resources.contains(it));
            entry.deleted.retain(|it| entry.resources.contains(it));
        }
        let mut kept = self.kept.lock();
        kept.lines.push_front(entry);
        if kept.lines.len() > KEPT_LINES_MAX
            && let Some(oldest) = kept.lines.pop_back()
        {
            let until = oldest.time;
            kept.gap = Some(AuditGap {
                from: kept
                    .gap
                    .take()
                    .map_or_else(|| Some(until.clone()), |it| it.from),
                until,
                reason: format!("it keeps only {KEPT_LINES_MAX} lines"),
                ..AuditGap::default()
            });
        }
    }

    fn write(&self, mut entry: AuditEntry) {
        entry.time = time(now());
        let optional = [
            &mut entry.credential,
            &mut entry.message,
            &mut entry.refusal,
            &mut entry.endpoint,
        ];
        let texts = optional.into_iter().flatten().chain(&mut entry.resources);
        for text in texts.chain([&mut entry.call]) {
            *text = masked(text).into_owned();
            text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        }
        // The console's editor makes a dry run after each pause in typing.
        if !entry.dry_run || entry.refusal.is_some() {
            self.keep(entry.clone());
        }
        match &self.file {
            Some(file) => file.record(entry),
            None => {
                let line = serde_json::to_string(&entry).unwrap_or_default();
                tracing::info!(target: "audit", "{line}");
            }
        }
    }
}

impl Trail {
    fn facts(&self) -> MutexGuard<'_, Facts> {
        self.0.lock()
    }

    /// Records the authenticated client.
    pub(crate) fn client(&self, principal: &Principal) {
        let entry = &mut self.facts().entry;
        entry.account = Some(principal.name.to_string());
        entry.credential = Some(principal.proof.name(&principal.name));
    }

    /// Records the options of the call.
    pub(crate) fn options(&self, message: Option<&str>, is_dry_run: bool) {
        let entry = &mut self.facts().entry;
        entry.message = message.map(str::to_owned);
        entry.dry_run = is_dry_run;
    }

    /// Records the resource of a command that names none itself.
    pub(crate) fn resource(&self, kind: raftgate_model::Kind, name: &str) {
        self.facts().entry.resources.push(format!("{kind}/{name}"));
    }

    /// Records the callers that the call blocks or unblocks.
    pub(crate) fn blocks<'a>(&self, targets: impl ExactSizeIterator<Item = &'a Target>) {
        let entry = &mut self.facts().entry;
        entry.more_resources = targets
            .len()
            .checked_sub(RESOURCES_MAX)
            .filter(|more| *more > 0);
        entry.resources.extend(
            targets
                .take(RESOURCES_MAX)
                .map(|target| format!("Block/{target}")),
        );
    }

    /// Records the trial that the call starts or ends.
    pub(crate) fn trial(&self, id: &str) {
        self.facts().entry.resources.push(format!("Trial/{id}"));
    }

    pub(crate) fn invitation(&self, id: &str) {
        self.facts()
            .entry
            .resources
            .push(format!("Invitation/{id}"));
    }

    /// Records the resources of a command that is about to be proposed.
    pub(crate) fn proposal(&self, body: &CommandBody) {
        let mut facts = self.facts();
        facts.has_proposed = true;
        let entry = &mut facts.entry;
        let operations: &[Operation] = match body {
            CommandBody::Transaction(transaction) => {
                // A later attempt replaces the earlier one.
                entry.resources.clear();
                entry.deleted.clear();
                entry.more_resources = None;
                &transaction.operations
            }
            CommandBody::Stage(chunk) => &chunk.operations,
            CommandBody::ChangeAccess {
                account, change, ..
            } => {
                entry.resources.push(match change {
                    AccessChange::Initialize(token) => format!("Account/{account}/{}", token.id),
                    _ => format!("Account/{account}"),
                });
                &[]
            }
            _ => &[],
        };
        let room = RESOURCES_MAX.saturating_sub(entry.resources.len());
        for operation in operations.iter().take(room) {
            let key = operation.key();
            let name = format!("{}/{}", key.kind, key.name);
            if operation.spec().is_none() {
                entry.deleted.push(name.clone());
            }
            entry.resources.push(name);
        }
        if operations.len() > room {
            *entry.more_resources.get_or_insert(0) += operations.len() - room;
        }
    }

    /// Omits the line of a successful call that a client repeats while it waits.
    pub(crate) fn poll(&self) {
        self.facts().is_poll = true;
    }

    /// Records that the write needs no command.
    pub(crate) fn unchanged(&self) {
        self.facts().unchanged = true;
    }

    /// Records the address of a registration.
    pub(crate) fn endpoint(&self, address: &str) {
        self.facts().endpoint = Some(address.to_owned());
    }

    /// Records the effect of a command.
    pub(crate) fn outcome(&self, outcome: &Outcome) {
        self.facts().unchanged = matches!(outcome, Outcome::Applied { changed: false, .. });
        if let Outcome::Applied { results, .. } = outcome {
            let listed = results.iter().take(RESOURCES_MAX);
            let created = listed.filter(|item| item.created);
            let names = created.map(|item| format!("{}/{}", item.key.kind, item.key.name));
            self.facts().entry.created = names.collect();
        }
    }
}

impl Recording<'_> {
    /// Records the response, and writes the line.
    pub(crate) fn end(self, response: &Response, problem: Option<&Problem>) {
        let entry = &mut self.trail.facts().entry;
        let status = response.status().as_u16();
        entry.status = Some(status);
        let revision = response.headers().get(REVISION);
        entry.revision = revision.and_then(|value| value.to_str().ok()?.parse().ok());
        // Other details can quote the body.
        if let Some(problem) = problem.filter(|_| matches!(status, 401 | 403)) {
            entry.refusal = Some(problem.detail().to_owned());
            entry.credential = entry
                .credential
                .take()
                .or(problem.credential.as_deref().map(str::to_owned));
        }
    }
}

impl Drop for Recording<'_> {
    fn drop(&mut self) {
        let Facts {
            mut entry,
            has_proposed,
            is_poll,
            unchanged,
            endpoint,
        } = std::mem::take(&mut *self.trail.facts());
        if let Some(status @ (401 | 403)) = entry.status {
            let refusals = &self.audit.refusals;
            refusals.with_label_values(&[status.to_string()]).inc();
            if entry.account.is_none() {
                let now = Instant::now();
                let key = (self.address, entry.credential.clone(), entry.status);
                // A client chooses its credentials, so it could hide others by filling a throttle.
                entry.count = if self.audit.strangers.has_room(&key, now) {
                    self.audit.strangers.note(key, now)
                } else if self.audit.addresses.has_room(&self.address, now) {
                    self.audit.addresses.note(self.address, now)
                } else {
                    self.audit.others.note((), now)
                };
                if entry.count.is_none() {
                    return;
                }
            }
        } else if entry.account.is_none()
            || !self.is_recorded
            || (self.may_renew && !has_proposed)
            || is_poll
        {
            return;
        }
        self.audit.write(AuditEntry {
            unchanged: unchanged && entry.status.is_some_and(|status| status < 300),
            endpoint,
            ..entry
        });
    }
}
