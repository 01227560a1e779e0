//! Trials, which serve a change to a share of the requests before it becomes a revision.
//!
//! A trial needs no command of its own. Its operations are a staged upload, which an activation
//! promotes and a discard aborts, so the log decides any race between them. Its author and settings
//! are a [`Running`] status document, which an [`Ended`] one replaces. Grants and counts are never
//! in the log while the trial runs.

mod counts;
mod outcome;

mod settings;
#[cfg(test)]
mod tests;

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use itertools::Itertools as _;
use serde::{Deserialize, Serialize};

pub use self::counts::{AddressCounts, Class, Counts, Group, ROUTES_MAX, Response, Seat, Tally};
pub use self::outcome::{Media, Outcome, Outcomes, Sender, Share, Symptom};

pub use self::settings::{Expectation, Settings, parse_share, percentage};
use crate::access::Credential;
use crate::{
    Digest, IdempotencyKey, Kind, NodeId, Precondition, ResourceKey, Revision, Status, Stored,
    Timestamp, UploadId,
};

/// The start of the name of the cookie that keeps a browser in its group.
pub const COOKIE_PREFIX: &str = "raftgate-trial-";
/// The maximum number of running trials.
pub const TRIALS_MAX: usize = 8;
/// The maximum number of running trials of all teams together. Each team may have one.
pub const TEAM_TRIALS_MAX: usize = 6;
/// The number of ended trials that are kept.
pub const ENDED_MAX: usize = 100;

/// The start of a trial's upload ID. Other IDs are UUIDs, whose seventh byte is never zero.
const UPLOAD_PREFIX: [u8; 7] = *b"trial\0\0";
/// The first revision of trials. All real revisions are lower, and the ages of managed routes higher.
const FIRST_REVISION: u64 = 1 << 47;

/// The ID of a trial, which is shown as eight hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct TrialId(pub u32);

impl TrialId {
    /// Returns the revision that the trial's resources have in its table.
    pub fn revision(self) -> Revision {
        Revision(FIRST_REVISION + u64::from(self.0))
    }

    /// Returns the trial whose resources have `revision`.
    #[inline]
    pub fn of_revision(revision: Revision) -> Option<TrialId> {
        let offset = revision.0.checked_sub(FIRST_REVISION)?;
        u32::try_from(offset).ok().map(TrialId)
    }

    /// Returns the ID of the trial's upload. It names the team, so that the log can limit each team.
    pub fn upload(self, team: Option<&str>) -> UploadId {
        let mut bytes = [0; 16];
        bytes[..7].copy_from_slice(&UPLOAD_PREFIX);
        if let Some(team) = team {
            bytes[7..12].copy_from_slice(&Digest::of_parts([team.as_bytes()]).0[..5]);
            bytes[7] |= 1;
        }
        bytes[12..].copy_from_slice(&self.0.to_be_bytes());
        UploadId(bytes)
    }
}

impl Kind {
    /// Returns true if a change of this kind can be split by request.
    pub fn can_be_tried(self) -> bool {
        matches!(
            self,
            Kind::Route | Kind::GrpcRoute | Kind::Service | Kind::Policy
        )
    }
}

/// The meaning of an upload ID from [`TrialId::upload`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrialUpload {
    /// The stored form.
    pub id: UploadId,
    /// The trial whose changes the upload has.
    pub trial: TrialId,
    /// The digest of the team that has started the trial.
    team: Option<[u8; 5]>,
}

impl TrialUpload {
    /// Decodes an ID, unless it is that of an ordinary upload.
    pub(crate) fn of(id: UploadId) -> Option<TrialUpload> {
        let (team, trial) = id.0.strip_prefix(&UPLOAD_PREFIX)?.split_first_chunk()?;
        let trial = TrialId(u32::from_be_bytes(trial.try_into().ok()?));
        let team = (team[0] != 0).then_some(*team);
        Some(TrialUpload { id, trial, team })
    }

    /// Returns true if this trial may start while the `running` ones do.
    pub(crate) fn has_slot(self, running: &[TrialUpload]) -> bool {
        let teams = running.iter().filter_map(|other| other.team).collect_vec();
        let is_free = |own| teams.len() < TEAM_TRIALS_MAX && !teams.contains(&own);
        running.len() < TRIALS_MAX && self.team.is_none_or(is_free)
    }
}

impl fmt::Display for TrialId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

impl FromStr for TrialId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<TrialId, &'static str> {
        let has_digits = text.len() == 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u32::from_str_radix(text, 16).ok().filter(|_| has_digits);
        number
            .map(TrialId)
            .ok_or("expected the eight characters of an ID that `raftgate trial list` shows")
    }
}

impl From<TrialId> for String {
    fn from(id: TrialId) -> String {
        id.to_string()
    }
}

impl TryFrom<String> for TrialId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<TrialId, &'static str> {
        text.parse()
    }
}

/// The facts about a trial that are known at its start.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The trial's ID.
    pub id: TrialId,
    /// The author's name in the history.
    pub actor: String,
    /// The author's account, if it has a scope.
    pub team: Option<String>,
    /// The author's reason.
    pub message: Option<String>,
    /// The time of the start, for display.
    pub started_at: Timestamp,
    /// The first changed resources, each with `created`, `updated` or `deleted`.
    pub changes: Vec<(ResourceKey, String)>,
    /// The number of further changes.
    pub changes_omitted: usize,
    /// The duration and the thresholds.
    pub settings: Settings,
    /// The hash of the request, if that had an idempotency key.
    pub request: Option<Digest>,
}

impl Record {
    /// Returns the ID of the upload that has the operations.
    pub fn upload(&self) -> UploadId {
        self.id.upload(self.team.as_deref())
    }

    /// Returns the key of the activation. Its remembered outcome tells a later leader the verdict.
    pub fn activation_key(&self) -> IdempotencyKey {
        IdempotencyKey {
            scoped_key: format!("\0trial\0{}\0{}", self.id, self.started_at.0),
            request_sha256: [0; 32],
        }
    }
}

/// The status document of a trial that has no verdict yet.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Running {
    /// The author, the changes and the settings.
    pub record: Record,
    /// The author's credential, which must still be valid at the promotion.
    pub credential: Credential,
    /// The Raft term of the start. A later leader aborts the trial.
    pub term: u64,
    /// The author's conditions, and that no resource of the trial has changed.
    pub preconditions: Vec<Precondition>,
}

impl Stored for Running {
    const PREFIX: &'static str = "transient/trials/running/";
}

/// The status document of a trial that has a verdict.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Ended {
    /// The author, the changes and the settings.
    pub record: Record,
    /// The time of the verdict, for display.
    pub ended_at: Timestamp,
    /// The revision that the trial has become, or `None` if it was aborted.
    pub revision: Option<Revision>,
    /// The reason for the end.
    pub verdict: Verdict,
    /// The last figures, unless they were lost with the leader.
    pub progress: Option<Progress>,
}

impl Stored for Ended {
    const PREFIX: &'static str = "transient/trials/ended/";
}

impl Ended {
    /// Returns the changes that replace the [`Running`] document. If too many verdicts are kept, the
    /// team with the most loses its oldest, so that no team can push out those of another.
    pub fn changes(&self, status: &Status) -> Vec<(String, Option<Bytes>)> {
        let id = self.record.id.to_string();
        let mut changes = vec![Running::remove(&id), self.put(&id)];
        let mut kept = Ended::all(status)
            .filter(|(own, _)| *own != id)
            .collect_vec();
        kept.sort_by_key(|(_, ended)| ended.ended_at);
        while kept.len() >= ENDED_MAX {
            let counts = kept.iter().counts_by(|(_, ended)| &ended.record.team);
            let most = counts.values().max();
            let is_of_largest = |(_, ended): &(&str, Ended)| counts.get(&ended.record.team) == most;
            let oldest = kept.iter().position(is_of_largest).unwrap_or_default();
            changes.push(Ended::remove(kept.remove(oldest).0));
        }
        changes
    }
}

/// The reason for the end of a trial.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// The kind of reason.
    pub cause: Cause,
    /// The reason in words.
    pub reason: String,
    /// The expectation with which the responses would have passed.
    pub suggestion: Option<String>,
}

impl Verdict {
    /// Creates a verdict without a suggestion.
    pub fn new(cause: Cause, reason: impl Into<String>) -> Verdict {
        Verdict {
            cause,
            reason: reason.into(),
            suggestion: None,
        }
    }
}

/// The kinds of reasons for the end of a trial.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Cause {
    /// The trial has had enough requests, and was no worse than its control group.
    Passed,
    /// The trial has had more bad responses than its control group.
    Worse,
    /// The trial has had too few requests.
    Quiet,
    /// A client has ended the trial.
    Manual,
    /// Another write, or a change of the author's rights, prevents the promotion.
    Conflict,
    /// A node has failed, or could not compile the change.
    Node,
    /// The leader has changed.
    Leader,
}

impl Cause {
    /// Returns the name in the admin API.
    pub fn as_str(self) -> &'static str {
        match self {
            Cause::Passed => "passed",
            Cause::Worse => "worse",
            Cause::Quiet => "quiet",
            Cause::Manual => "manual",
            Cause::Conflict => "conflict",
            Cause::Node => "node",
            Cause::Leader => "leader",
        }
    }
}

/// The leader's view of a trial.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Progress {
    /// The step from 1 to 3, or 0 until the first node is ready.
    pub step: u8,
    /// The percentage of the affected requests in each group.
    pub share: u8,
    /// The nodes that take part.
    pub nodes: Vec<NodeId>,
    /// The seconds since the first node was ready.
    pub elapsed: f64,
    /// The responses of the trial group and of the control group.
    pub groups: [Counts; 2],
    /// Earlier totals, oldest first.
    pub points: Vec<Point>,
    /// The changed routes that have had no request with the change.
    pub idle_routes: Vec<String>,
}

/// The totals of both groups at one time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Point {
    /// The seconds since the first node was ready.
    pub elapsed: f64,
    /// The requests of each group.
    pub requests: [u64; 2],
    /// The bad responses of each group.
    pub bad: [u64; 2],
}
